"""Which changes of the data cause an early flush or a compaction, also across restarts."""

from itertools import pairwise
from random import Random

import pytest

from kvorum.model.keyspace import KEY_COMPACTION
from kvorum.server.disk.space_reclaimer import SpaceReclaimer
from kvorum.storage.compaction import History, decode_history
from kvorum.storage.flush import drain
from tests.support.fakes.volume import MB, Volume


class Node:
    """A reclaimer whose engine has files of ``used`` MiB, with sorted runs or with pages."""

    def __init__(self, used, has_runs=False, disk=100_000):
        self.volume, self.now, self.events = Volume(), 0, []
        self.buffer, self._has_runs, self._disk = self.volume.buffer, has_runs, disk
        self.data = used
        self.restart()
        self.resize(used)

    def restart(self):
        self.volume.restart()
        self.on_end = None
        meter = self.volume.meter
        self.reclaimer = SpaceReclaimer(
            self.buffer, meter, lambda: self.data and self.data * MB, self
        )

    def resize(self, used, **sizes):
        self.volume.level(used, self._disk - used, compaction=used * self._has_runs, **sizes)

    def request_trim(self):
        self.events.append("trim")

    def request_compaction(self, on_end):
        assert self.on_end is None
        self.events.append("compact")
        self.on_end = on_end

    def finish(self, used=None):
        """End the compaction. Without the new size of the files, it fails."""
        on_end, self.on_end = self.on_end, None
        on_end(used is not None)
        if used is not None:
            self.resize(used)

    def run(self, *sizes, flushes=True):
        """Run one check for each size of the data, and return what they have caused."""
        self.events = []
        for self.data in sizes:
            self.now += 1
            self.buffer.delete(b"\x01key")
            self.volume.meter.measure(None)
            self.reclaimer.check(self.now)
            assert self.buffer.end_turn()
            if self.buffer.wants_freeze and flushes:
                self.events.append("flush")
                assert drain(self.buffer)
        return self.events


@pytest.mark.parametrize("has_runs", [False, True])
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
def test_only_a_large_decline_causes_work_at_once(megabytes, expected, has_runs):
    assert Node(megabytes[0], has_runs).run(*megabytes) == expected


def test_compaction_waits_until_the_removals_have_reached_the_engine():
    node = Node(100)
    assert not node.run(100, 0, 0, 0, flushes=False)
    assert node.buffer.freeze()
    assert not node.run(0, flushes=False)
    assert drain(node.buffer)
    assert node.run(0, flushes=False) == ["compact"]
    assert node.buffer.engine.data_bytes == 0


def test_decline_that_never_ends_is_not_awaited_forever():
    node = Node(10_000)
    assert "compact" not in node.run(*range(10_000, 7800, -1))
    assert "compact" in node.run(*range(7800, 7700, -1))


@pytest.mark.parametrize("has_runs", [False, True])
@pytest.mark.parametrize("checks", [0, 1, 3], ids=["at once", "while flushing", "while compacting"])
def test_restart_after_deletes_does_not_keep_their_space(checks, has_runs):
    node = Node(1000, has_runs)
    node.run(1000, *[50] * checks)
    node.restart()
    assert node.run(50, 50, 50) == ["flush", "compact"]
    node.finish(50)
    assert not node.run(50)
    node.restart()
    assert not node.run(*[50] * 100)


def test_overwritten_values_are_compacted_only_once_the_overwrites_have_ended():
    node = Node(1000, has_runs=True)
    for used in range(1000, 1900, 5):
        node.resize(used)
        assert not node.run(1000)
    assert not node.run(*[1000] * 90)
    assert node.run(*[1000] * 10) == ["flush", "compact"]


def test_values_that_were_overwritten_in_the_log_cause_only_a_flush():
    node = Node(50, has_runs=True)
    for _ in range(30):
        node.buffer.put(b"\x02hot key", bytes(MB))
    assert node.run(*[50] * 30) == ["flush"]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (bytes(100_000), []),
        (Random(1).randbytes(100_000), ["flush", "compact"]),
        (b"", ["flush", "compact"]),
    ],
    ids=["compressible", "incompressible", "not sampled"],
)
def test_few_deletes_rewrite_a_compressed_store_only_if_they_may_fill_its_files(value, expected):
    node = Node(30, has_runs=True)
    runs = node.volume.sizes.runs._replace(value_bytes=300 * MB)
    node.volume.sizes = node.volume.sizes._replace(runs=runs)
    node.run(300)
    for _ in range(105):
        node.buffer.removed_values.add(value)
    node.run(290)
    node.restart()
    assert node.run(*[290] * 20) == expected


def test_rows_that_its_own_flush_replaces_do_not_cancel_a_compaction():
    node = Node(60, has_runs=True)
    assert node.run(*[48] * 6) == ["flush"]
    node.resize(61)
    assert node.run(48) == ["compact"]


def test_values_that_the_node_does_not_count_cause_only_one_compaction():
    node = Node(100, has_runs=True)
    assert node.run(*[50] * 10) == ["flush", "compact"]
    node.finish(100)
    assert not node.run(*[50] * 20)
    node.restart()
    assert not node.run(*[50] * 20)
    node.resize(130)
    assert node.run(*[50] * 10) == ["flush", "compact"]


def test_shortage_causes_one_compaction_and_another_after_a_small_removal():
    node = Node(4900, has_runs=True, disk=10_000)
    assert node.run(*[4900] * 4) == ["flush", "compact"]
    node.finish(4900)
    assert not node.run(*[4900] * 4)
    node.restart()
    assert not node.run(*[4900] * 4)
    assert node.run(*[4800] * 4) == ["flush", "compact"]


def test_writes_can_wait_while_the_node_counts_its_records_after_a_crash():
    node = Node(3000, has_runs=True, disk=10_000)
    node.run(3000)
    node.data = None
    node.restart()
    node.resize(4900)
    assert node.run(None, None) == ["flush", "compact"]
    assert node.volume.meter.lasting_level.name == "AMPLE"


def test_failed_compaction_is_repeated_at_growing_intervals_and_writes_do_not_wait_for_it():
    node, attempts = Node(4900, has_runs=True, disk=10_000), []
    for _ in range(1100):
        if "compact" in node.run(3000):
            attempts.append(node.now)
            node.finish()
    pauses = [later - earlier - 2 for earlier, later in pairwise(attempts)]
    assert pauses == [1, 2, 4, 8, 16, 32, 64, 128, 256, 256, 256]
    assert node.volume.meter.lasting_level.name == "FULL"


def test_leftover_files_of_a_merge_are_removed_on_an_idle_node():
    node = Node(100, has_runs=True)
    node.resize(100, temporary=50, merged=50)
    assert node.run(100) == ["trim"]


def test_stored_history():
    node = Node(1000)
    node.run(1000)
    assert node.buffer.get(KEY_COMPACTION) == bytes.fromhex("0000803e00000000") + bytes(25)
    sample = bytes.fromhex("0000803e00000000 0000200000000000 02 0000500000000000 0000100000000000")
    assert decode_history(sample) == History(1000 * MB, 2 * MB, 2, 5 * MB, MB)
    assert decode_history(None) == decode_history(sample[1:]) == History()


def test_removed_keys_are_flushed_once_scans_keep_stepping_over_them():
    node = Node(0)
    for number in range(5000):
        node.buffer.delete(b"\x01job %04d" % number)
    for start, expected in ((b"\x01other", []), (b"\x01job", ["flush"])):
        for _ in range(20):
            assert not node.buffer.scan(start, b"\x02", 1)
        assert node.run(0) == expected
