"""A client that sends raw bytes to a node, to imitate a misbehaving client or peer."""

import socket
from typing import Self

from kvorum.model.cluster.topology import Topology
from kvorum.wire.capabilities import announce_as_member
from kvorum.wire.codec import decode_reply, encode
from kvorum.wire.framing import FrameReader
from kvorum.wire.messages import ROLE_CLIENT, Hello, Reject, StoreStart, Welcome

READ_TIMEOUT_SECONDS = 30.0  # The maximum time to wait for the next byte.
START = StoreStart(b"stranger", 1, b"no nonce")


class RawClient:
    """A raw connection to a node, which splits the received data into frames."""

    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=READ_TIMEOUT_SECONDS)
        self._reader = FrameReader(1 << 30)
        self._payloads: list[bytes] = []

    def send(self, *frames: bytes) -> None:
        """Send frames. It is not an error if the node has already closed the connection."""
        try:
            self.socket.sendall(b"".join(frames))
        except (ConnectionError, BrokenPipeError):
            return

    def next_payload(self) -> bytes | None:
        """Return the next frame's payload, or None if the node has closed the connection."""
        while not self._payloads:
            try:
                data = self.socket.recv(1 << 16)
            except ConnectionError:
                return None
            if not data:
                return None
            self._payloads += self._reader.feed(data)
        return self._payloads.pop(0)

    def greet(self, hello: Hello) -> Welcome | Reject:
        """Send a handshake and return the node's response."""
        self.send(encode(hello))
        payload = self.next_payload()
        assert payload is not None, "the node closed the connection without a response"
        return decode_reply(payload)

    def rest(self) -> bytes:
        """Read until the node closes the connection. Raises ``TimeoutError`` if it stays open."""
        parts = []
        try:
            while data := self.socket.recv(1 << 16):
                parts.append(data)
        except ConnectionError:
            pass
        return b"".join(parts)

    def is_cut_off(self) -> bool:
        """Return whether the node closes the connection, ignoring any frames before that."""
        try:
            while self.next_payload() is not None:
                pass
        except TimeoutError:
            return False
        return True

    def close(self) -> None:
        self.socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def client_hello() -> Hello:
    return Hello(1, 1, ROLE_CLIENT, software="stranger")


def member_hello(
    topology: Topology, member: int, target: int, role: str, start: StoreStart = START
) -> Hello:
    """Return the handshake that ``member`` would send.

    Use a member that is not running. Otherwise the node takes the sender for a clone of that
    member.
    """
    hello = Hello(1, 1, role, topology.cluster_id, member, target, start, 0, "stranger", 1)
    return announce_as_member(hello)
