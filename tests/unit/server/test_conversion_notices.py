"""A node that converts its store tells the other members about it."""

from threading import Event

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.server.conversion_notices import ConversionNotices
from kvorum.wire.messages import Reject
from kvorum.wire.messages.handshake import ROLE_CONVERTING

MEMBERS = tuple(Member(at + 1, name, "127.0.0.1", 7401 + at) for at, name in enumerate("abc"))
TOPOLOGY = make_topology(MEMBERS, 3, 16, bytes(ENTROPY_BYTES))


def test_every_other_member_gets_a_notice():
    is_last_asked, notices = Event(), []

    async def ask(hello, member):
        notices.append((hello.role, hello.member, hello.target, member.id))
        if member is MEMBERS[-1]:
            is_last_asked.set()
        return Reject(ROLE_CONVERTING, "")

    with ConversionNotices("rocksdb", TOPOLOGY, 1, NodeConfig(), ask).running():
        assert is_last_asked.wait(60)
    assert notices[:2] == [(ROLE_CONVERTING, 1, 2, 2), (ROLE_CONVERTING, 1, 3, 3)]
