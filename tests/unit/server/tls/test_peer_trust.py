"""Only a node with the current cluster file is a peer, also on a connection that is open."""

import asyncio
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum.server.tls import certificates, contexts, open_peers
from kvorum.server.tls.certificates import encode_foreign_file, with_rotated_secret
from kvorum.server.tls.node_identity import Security
from kvorum.server.tls.peer_trust import PeerTrust, split_proofs
from tests.support.fakes.socket_transport import SocketTransport
from tests.support.fakes.tls_layer import reload, secure_node

COMPANY = certificates.new_cluster()
OLD = PeerTrust((COMPANY.trusted,), (bytes(32),), requires_proof=False)
BOTH = with_rotated_secret(OLD, finish=False)
NEW = with_rotated_secret(BOTH, finish=True)


class Pair:
    """A connection between two nodes, in memory. Each list has the caller's side first."""

    def __init__(self, caller: Security, called: Security) -> None:
        called.handshakes = Mock(add=lambda connection: connection.advance_handshake())
        self.inner = [Mock(), Mock()]
        self._sides = [
            caller.open(self.inner[0], called.member, Mock()),
            called.guard_members(lambda: self.inner[1])(),
        ]
        self._sockets = [
            Mock(is_closing=bool, get_extra_info=SocketTransport().get_extra_info) for _ in range(2)
        ]
        for side, socket in zip(self._sides, self._sockets, strict=True):
            side.connection_made(socket)

    def exchange(self) -> list[bool]:
        """Let both sides keep sending, and return which of them has received data."""
        for sender in 4 * (0, 1):
            self._sides[sender].write(b"data")
            written, receiver = self._sockets[sender].write, self._sockets[1 - sender]
            data = b"".join(call.args[0] for call in written.call_args_list)
            written.reset_mock()
            if not (receiver.close.called or receiver.abort.called):
                self._sides[1 - sender].data_received(data)
        for inner in self.inner:
            for call in inner.data_received.call_args_list:
                assert not call.args[0].replace(b"data", b"")
        return [inner.data_received.called for inner in self.inner]

    async def closed_sides(self) -> list[bool]:
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        return [inner.end.called for inner in self.inner]


def node(folder: Path, name: str, trust: PeerTrust) -> Security:
    return secure_node(folder, name, encode_foreign_file(trust), COMPANY)


@pytest.mark.parametrize(
    ("first", "second", "are_peers"), [(OLD, BOTH, True), (BOTH, NEW, True), (OLD, NEW, False)]
)
def test_peers_must_share_a_secret(tmp_path: Path, first, second, are_peers) -> None:
    a, b = node(tmp_path, "a", first), node(tmp_path, "b", second)
    assert Pair(a, b).exchange() == Pair(b, a).exchange() == [are_peers] * 2


@pytest.mark.parametrize("is_required", [False, True])
def test_peer_without_proof_is_refused_whatever_the_cluster_file_says(
    tmp_path, monkeypatch, is_required
) -> None:
    a = node(tmp_path, "a", replace(OLD, requires_proof=is_required))
    monkeypatch.setattr(contexts, "PROOF_PROTOCOL", "none")
    b = node(tmp_path, "b", OLD)
    assert (Pair(a, b).exchange()[0], Pair(b, a).exchange()[1]) == (False, False)


def test_proof_has_a_fixed_format_and_fits_only_its_certificate() -> None:
    sent = OLD.prove(b"certificate")
    assert sent.hex() == "0109f505b149f98bae4793997cdfb8181b6219a32a2203dce40a4cd1d52c961fac"
    assert not any(split_proofs(sent[:length]) for length in range(len(sent)))
    proofs, rest = split_proofs(sent + b"rest")
    assert (OLD.refusal(b"certificate", proofs), rest) == ("", b"rest")
    assert OLD.refusal(b"another", proofs)
    assert OLD.refusal(b"certificate", [])


def test_stored_cluster_file_requires_the_proof(tmp_path: Path) -> None:
    block = b"-----BEGIN KVORUM PROOF REQUIRED-----\nAQH/\n-----END KVORUM PROOF REQUIRED-----\n"
    assert block in certificates.foreign_file(OLD.authorities)
    assert secure_node(
        tmp_path, "a", encode_foreign_file(OLD) + block, COMPANY
    ).trust.requires_proof


@pytest.mark.parametrize("company", [None, COMPANY], ids=["CA", "secret"])
def test_rotation_closes_the_connections_of_a_forgotten_node(
    tmp_path, monkeypatch, company
) -> None:
    monkeypatch.setattr(open_peers, "PAUSE_SECONDS", 0)
    if company:
        old, both, new = map(encode_foreign_file, (OLD, BOTH, NEW))
    else:
        rotated = certificates.rotated(COMPANY, new_keys=False)
        old, both, new = COMPANY.encode(), rotated.encode(), certificates.finished(rotated).encode()

    async def rotate() -> None:
        a, b, forgotten = (secure_node(tmp_path, name, old, company) for name in "abc")
        first = Pair(b, a)
        first.exchange()
        assert reload(b, old) == ["certificate_renewed"]
        assert await first.closed_sides() == [False, False]
        reload(a, both)
        reload(b, both)
        assert await first.closed_sides() == [True, False]

        kept, inbound, outbound = Pair(b, a), Pair(forgotten, a), Pair(a, forgotten)
        assert all(kept.exchange() + inbound.exchange() + outbound.exchange())
        unfinished = Pair(forgotten, a)
        reload(a, new)
        assert await kept.closed_sides() == [False, False]
        assert await inbound.closed_sides() == [False, True]
        assert await outbound.closed_sides() == [True, False]
        assert not unfinished.exchange()[1] or (await unfinished.closed_sides())[1]

    asyncio.run(rotate())
