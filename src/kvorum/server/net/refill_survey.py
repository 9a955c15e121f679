"""Runs the survey of a damaged node over sockets (``protocol/health/survey.py``).

A node without a store listens only so that other damaged nodes learn of its state, and
closes all other connections at once.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

from kvorum.base.durations import REFILL_SURVEY_INTERVAL
from kvorum.client.net.tls import node_of
from kvorum.model.cluster.node_names import certifies
from kvorum.model.cluster.topology import Member
from kvorum.protocol.health.survey import Outcome_co, Survey
from kvorum.server.tls.peer_trust import PROOF_BYTES, PROOF_PROTOCOL
from kvorum.wire.codec import MessageInvalid, decode_hello, decode_reply, encode
from kvorum.wire.framing import HANDSHAKE_BYTES_MAX, FrameInvalid, FrameReader
from kvorum.wire.messages import Hello, RefillResponse, Reject

if TYPE_CHECKING:
    from kvorum.server.tls.node_identity import Security

TIMEOUT_SECONDS: Final = 5.0
RESPONSE_BYTES_MAX: Final = 64 << 20
_FAILURES: Final = (OSError, EOFError, FrameInvalid, MessageInvalid)


async def await_verdict(
    survey: Survey[Outcome_co],
    sockets: list[socket.socket],
    security: "Security | None",
    on_obstacles: Callable[[str], None],
) -> Outcome_co:
    """Repeat the survey until the node need not wait any longer."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(*_FAILURES):
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await _authenticate(reader, writer, security)
                hello = decode_hello(await _read_frame(reader, HANDSHAKE_BYTES_MAX))
            if response := survey.respond(hello):
                writer.write(encode(response))

    context = None if security is None or security.plain_too else security.contexts.native
    servers = [await asyncio.start_server(respond, sock=sock, ssl=context) for sock in sockets]
    try:
        while True:
            members = survey.members
            replies = await asyncio.gather(
                *(ask(survey.question(one.id), one, security) for one in members)
            )
            by_member = list(zip(members, replies, strict=True))
            verdict = survey.conclude(
                {one.id: reply for one, reply in by_member if isinstance(reply, RefillResponse)}
            )
            obstacles = [f"node {one.name} {reply.text}" for one, reply in by_member if reply.text]
            if survey.obstacle:
                obstacles.append(survey.obstacle)
            if obstacles:
                on_obstacles("; ".join(obstacles))
            if verdict is not None:
                return verdict
            await asyncio.sleep(REFILL_SURVEY_INTERVAL.us / 1_000_000)
    finally:
        for server in servers:
            server.close()


async def ask(hello: Hello, member: Member, security: "Security | None") -> Reject:
    """Return a member's response. Its text completes a sentence that begins with the member."""
    contexts: list[ssl.SSLContext | None] = [] if security is None else [security.contexts.outbound]
    if security is None or security.plain_too:
        contexts.append(None)
    cause = ""
    for context in contexts:
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                return await _exchange(hello, member, context, security)
        except _FAILURES as error:
            cause = str(error) or "timed out"
    return Reject("", f"is unreachable ({cause})")


async def _exchange(
    hello: Hello,
    member: Member,
    context: ssl.SSLContext | None,
    security: "Security | None",
) -> Reject:
    reader, writer = await asyncio.open_connection(member.host, member.port, ssl=context)
    with closing(writer):
        certificate = writer.get_extra_info("peercert")
        if context is not None and not certifies(node_of(certificate), member.name):
            return Reject("certificate", "has the certificate of another node")
        await _authenticate(reader, writer, security)
        writer.write(encode(hello))
        reply = decode_reply(await _read_frame(reader, RESPONSE_BYTES_MAX))
    if isinstance(reply, RefillResponse):
        return reply
    if not isinstance(reply, Reject):
        return Reject("", "has sent an unexpected response")
    return Reject(reply.code, f"rejects this node: {reply.text}")


async def _authenticate(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, security: "Security | None"
) -> None:
    """On a TLS connection, raise `OSError` unless the peer is a member (``tls/peer_trust.py``)."""
    tls = writer.get_extra_info("ssl_object")
    if security is None or tls is None:
        return
    if not node_of(tls.getpeercert()):
        raise PermissionError("the peer has no certificate of a node")
    proofs = None
    if tls.selected_alpn_protocol() == PROOF_PROTOCOL:
        writer.write(security.trust.prove(security.contexts.certificate))
        (count,) = await reader.readexactly(1)
        proofs = [await reader.readexactly(PROOF_BYTES) for _ in range(count)]
    if refusal := security.trust.refusal(tls.getpeercert(binary_form=True), proofs):
        raise PermissionError(refusal)


async def _read_frame(reader: asyncio.StreamReader, bytes_max: int) -> bytes:
    frames = FrameReader(bytes_max)
    while data := await reader.read(1 << 16):
        if payloads := frames.feed(data):
            return payloads[0]
    raise ConnectionResetError("the connection was closed")
