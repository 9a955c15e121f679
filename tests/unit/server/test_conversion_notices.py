"""A long conversion is postponed only if it is optional, and a peer would replace the node."""

from contextlib import nullcontext
from threading import Event

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.server import conversion_notices
from kvorum.server.conversion_notices import UNKNOWN_ROLE, ConversionNotices
from kvorum.server.disk.start_conversion import TABLE_LAYOUT, ConversionPostponed
from kvorum.wire.messages import Reject
from kvorum.wire.messages.handshake import ROLE_CONVERTING

MEMBERS = tuple(Member(at + 1, name, "127.0.0.1", 7401 + at) for at, name in enumerate("abc"))
TOPOLOGY = make_topology(MEMBERS, 3, 16, bytes(ENTROPY_BYTES))


@pytest.mark.parametrize(
    ("goal", "code", "replace_after_s", "percent", "is_postponed"),
    [
        ("rocksdb", UNKNOWN_ROLE, 600, 5, True),
        ("rocksdb", UNKNOWN_ROLE, 600, 10, False),
        ("rocksdb", UNKNOWN_ROLE, 0, 5, False),
        ("rocksdb", ROLE_CONVERTING, 600, 5, False),
        (TABLE_LAYOUT, UNKNOWN_ROLE, 600, 5, False),
    ],
)
def test_progress_after_twenty_seconds_decides(
    goal, code, replace_after_s, percent, is_postponed, monkeypatch
):
    is_last_asked, now = Event(), [0.0]

    async def ask(hello, member):
        assert (hello.role, hello.member, hello.target) == (ROLE_CONVERTING, 1, member.id)
        if member is MEMBERS[-1]:
            is_last_asked.set()  # The other response has been handled by now.
        return Reject(code, "")

    monkeypatch.setattr(conversion_notices, "monotonic", lambda: now[0])
    config = NodeConfig(replace_after_s=replace_after_s)
    with ConversionNotices(goal, TOPOLOGY, 1, config, ask).running() as on_progress:
        assert is_last_asked.wait(60)
        now[0] = 20.0
        with pytest.raises(ConversionPostponed) if is_postponed else nullcontext():
            on_progress(percent, 100)
