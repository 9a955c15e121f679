"""Writes wait while compactions make room, and the nodes do not report full disks."""

from functools import partial

import pytest

from kvorum.errors import Overloaded
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft import upkeep
from kvorum.storage.engine import EngineStats, RunStats
from kvorum.testing import Cluster

pytestmark = pytest.mark.pure
MB = 1 << 20
DISK_MB = 1000


class Files:
    """Makes a node's engine report the sizes of RocksDB, with 300 MiB of current data."""

    def __init__(self, nodes, name, monkeypatch):
        self.used, self.merged = 300, 0
        self.node = nodes._machine(name).process.node
        meter = self.node.space.meter
        meter.estimate_gain = lambda _: (self.used - 300) * MB
        meter._free_space = lambda: (DISK_MB - self.used - self.merged) * MB
        meter._flushed_segments = -1  # The meter reads the statistics as if after a flush.
        monkeypatch.setattr(self.node.store.buffer.engine, "stats", self.stats)

    def stats(self):
        used, merged = self.used * MB, self.merged * MB
        return EngineStats(0, used, 0, 0, used, merged, 0, RunStats(used, merged_bytes=merged))


@pytest.fixture
def nodes():
    with Cluster(3) as nodes:
        yield nodes


def fill(nodes, names, used, monkeypatch):
    files = [Files(nodes, name, monkeypatch) for name in names]
    for one in files:
        one.used = used
        one.node.space.meter._engine = one.stats()
    nodes.sleep(1)
    return files


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
@pytest.mark.parametrize("names", ["bc", "abc"])
def test_write_waits_until_a_compaction_has_made_room(nodes, names, resolution, monkeypatch):
    with nodes.client(timeout_seconds=5) as client:
        client.create_table("pages", resolution=resolution)
        table = client.table("pages")
        table["key"] = b"old"
        files = fill(nodes, names, 488, monkeypatch)
        began = nodes.time()
        with pytest.raises(Overloaded, match=r"no room on .*compaction.*nothing was written"):
            table["key"] = b"late"
        assert nodes.time() - began > 4
        assert table["key"] == b"old"
        assert all(client.status(name).writable for name in "abc")
        for one in files:
            one.node.timers.at(one.node.env.now + 2_000_000, partial(setattr, one, "used", 300))
        table["key"] = b"new"
        assert table["key"] == b"new"


def test_one_compacting_node_delays_no_write(nodes, monkeypatch):
    fill(nodes, "a", 488, monkeypatch)
    with nodes.client() as client:
        began = nodes.time()
        for key in map(str, range(20)):
            client.table("default")[key] = b"value"
        assert nodes.time() - began < 0.5


def test_writes_get_the_last_room_as_the_compaction_advances(monkeypatch):
    with Cluster(1) as nodes, nodes.client(timeout_seconds=2) as client:
        (files,) = fill(nodes, "a", 480, monkeypatch)  # About 4 MiB would still fit.

        def accepted_writes():
            for number in range(100):
                try:
                    client.table("default")["key"] = bytes(100_000)
                except Overloaded:
                    return number
            return 100

        assert 15 < accepted_writes() < 30
        assert accepted_writes() == 0
        files.merged = 150
        assert 10 < accepted_writes() < 20


def test_large_record_that_fits_only_after_a_compaction_asks_for_one(monkeypatch):
    with Cluster(1) as nodes, nodes.client(timeout_seconds=2) as client:
        (files,) = fill(nodes, "a", 478, monkeypatch)
        meter = files.node.space.meter
        meter.estimate_gain = lambda _: 5 * MB
        nodes.sleep(1)
        assert not meter.needs_room
        with pytest.raises(Overloaded, match="no room on a"):
            client.table("default")["key"] = bytes(16 * MB)
        assert meter.needs_room


@pytest.mark.parametrize(("used", "is_limited"), [(440, True), (300, False)])
def test_raft_logs_are_cut_to_a_share_of_the_disk_only_if_it_is_low(used, is_limited, monkeypatch):
    """The entries that are cut count as stored changes, which a consumer that lags can lose."""
    monkeypatch.setattr(upkeep, "LOGS_DISK_DIVISOR", DISK_MB)
    with Cluster(3) as nodes, nodes.client() as client:
        client.create_table("pages", resolution="atomic")
        files = fill(nodes, "abc", used, monkeypatch)
        for one in files:
            one.node.space.meter.estimate_gain = None
            one.node.space.meter.on_compacted()
        for _ in range(2):
            for number in range(60):
                client.table("pages")[str(number % 20)] = bytes([number]) * 30_000
            nodes.sleep(4)
            for one in files:
                logs = one.node.feature(AtomicTables).groups.logs
                assert (sum(log.size_bytes for log in logs.values()) <= MB) == is_limited
                one.used = 300  # The limit outlasts the shortage while the writes continue.
        assert client.table("pages")["19"][0] == 59
