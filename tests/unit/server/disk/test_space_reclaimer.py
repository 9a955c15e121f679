"""Which removals cause an early flush or a compaction."""

from random import Random

import pytest

from kvorum.server.disk.space_reclaimer import SpaceReclaimer
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain
from tests.support.fakes.stores import store_on

MB = 1 << 20


@pytest.fixture
def buffer():
    return store_on(Disk(), DurableMemoryEngine(), Random(1).randbytes).buffer


@pytest.mark.parametrize(
    ("megabytes", "expected"),
    [
        ([1000, 999, 1000, 999, 998], []),
        ([1000, None, 1000], []),
        ([10, 0, 0], []),
        ([1000, 990, 980, 980], ["flush"]),
        ([1000, 750, 750, 750, 750], ["flush", "flush", "compact"]),
        ([1000, 700, 400, 100, 100, 100], ["flush"] * 4 + ["compact"]),
    ],
)
def test_only_a_large_decline_causes_work(buffer, megabytes, expected):
    events = []
    reclaimer = SpaceReclaimer(buffer, lambda: events.append("compact"))
    for size in megabytes:
        buffer.delete(b"\x01key")
        reclaimer.check(None if size is None else size * MB)
        if buffer.wants_freeze:
            events.append("flush")
            assert drain(buffer)
    assert events == expected


def test_compaction_waits_until_the_removals_have_reached_the_engine(buffer):
    requests = []
    reclaimer = SpaceReclaimer(buffer, lambda: requests.append(True))
    for size in (100 * MB, 0, 0, 0):
        reclaimer.check(size)
    assert buffer.freeze()
    reclaimer.check(0)
    assert not requests
    assert drain(buffer)
    reclaimer.check(0)
    assert requests
    assert buffer.engine.data_bytes == 0


def test_removed_keys_are_flushed_once_scans_keep_stepping_over_them(buffer):
    reclaimer = SpaceReclaimer(buffer, pytest.fail)
    for number in range(5000):
        buffer.delete(b"\x01job %04d" % number)
    for start, wants_flush in ((b"\x01other", False), (b"\x01job", True)):
        for _ in range(20):
            assert not buffer.scan(start, b"\x02", 1)
        reclaimer.check(0)
        assert buffer.wants_freeze == wants_flush
