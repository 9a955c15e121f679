"""Consumers that read the Raft logs of atomic tables from the leaders, under faults.

Like the consumers of an ordinary change feed, they receive every committed change once and in
order.
"""

import pytest

import kvorum
import kvorum.simulator.workloads.atomic_table
from kvorum.client.arguments import BYTES
from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.ops.requests import Get
from kvorum.errors import BadRequest
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.entry import changes_of, log_key, parse_log_key
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.records.stored_record import record_of
from kvorum.simulator.workloads.change_feed import RETRY_US, FeedConsumer
from kvorum.testing import Cluster
from kvorum.wire.client_frames import DEFAULT, LEADER_SCAN, get_frame
from kvorum.wire.scan_result import decode_scan_result
from tests.support.plans import draw_atomic
from tests.support.seeds import assert_seeds_pass

SEEDS = 4
GAPS_MAX = 50
LAST_INDEX = 1 << 62

pytestmark = pytest.mark.pure  # ``LogRead`` inherits from a compiled class.


class LogRead(Get[bytes]):
    """A request for the log entries from index ``first`` on.

    Returns an encoded ``LeaderScanResult``.
    """

    def __init__(self, table: str, partition: int, first: int, owner: int = 0) -> None:
        Get.__init__(self, table, b"any", b"", 0, DEFAULT, BYTES)
        self.partition = partition
        self.first = first
        # The owner's position in the preference list, counted from 1, or 0 for the leader.
        self.owner = owner

    def frame(self, number: int, contact: NodeConnection, lowest_open: int) -> bytes:
        low, high = log_key(self.partition, self.first), log_key(self.partition, LAST_INDEX)
        return get_frame(number, LEADER_SCAN, self.table_id, low, high, self.owner, DEFAULT)


def test_log_entries_that_the_leader_lacks_can_be_read_from_other_owners() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        for name in (b"ann", b"ben", b"cleo"):
            client.table("seats").put("12a", name)
        cluster.sleep(1)  # Wait until all owners know that the last entry is committed.
        nodes = [machine.process.node for machine in cluster._machines("abc") if machine.process]
        (leader,) = [
            leader
            for node in nodes
            for leader in node.feature(AtomicTables).groups.leaders.values()
            if any(b"cleo" in entry for entry in entries_of(leader.log))
        ]
        log = leader.log

        def read(node: str, first: int, owner: int = 0) -> tuple[int, int, int]:
            response = cluster.client(node).runtime.run(
                LogRead("seats", log.partition, first, owner)
            )
            scan = decode_scan_result(response.value or b"")
            start, end = [parse_log_key(key)[1] for key in (scan.start, scan.end)]
            return start, end, len(scan.rows)

        full_log = log.first_stored_index, log.last_index + 1, 3
        assert [read(node, 1) for node in "abc"] == [full_log] * 3
        assert read("a", 1 << 61) == (log.last_index + 1, log.last_index + 1, 0)
        with cluster.scheduler:
            log._store.drop_range(log._key(0), log._key(log.last_index))
        assert [read(node, 1) for node in "abc"] == [(log.last_index, log.last_index + 1, 1)] * 3
        for node in "abc":
            assert sorted(read(node, 1, owner) for owner in (1, 2, 3))[:2] == [full_log] * 2
            with pytest.raises(kvorum.QuorumNotMet, match="replica 4 of the partition"):
                read(node, 1, 4)


def entries_of(log: RaftLog) -> list[bytes]:
    return [log.entry_at(number) for number in range(log.first_stored_index, log.last_index + 1)]


class LeaderLogConsumer(FeedConsumer):
    """A consumer that polls the logs of all partitions in turn."""

    _partition_number = 0  # The partition that is being read.
    _owner = 0
    _saw_changes = False  # Whether the current pass over the partitions has returned any change.
    _gaps = 0  # The number of consecutive responses that lacked the next entries.

    def _ask(self, position: list[int]) -> None:
        read = LogRead(
            self._table, self._partition_number, position[self._partition_number] + 1, self._owner
        )
        self._client.ask(read, lambda: self._on_entries(read, position))

    def _on_entries(self, read: LogRead, position: list[int]) -> None:
        if read.error is not None:
            self._owner = (self._owner + 1) % 4 if self._owner else 0
            self._world.schedule.after(RETRY_US, self._ask, position)
            return
        scan = decode_scan_result(read.outcome().value or b"")
        if parse_log_key(scan.start)[1] > read.first > 1:
            # Another owner may have the missing entries. Only faults can remove them from all
            # owners.
            self._owner = (self._owner + 1) % 4
            self._gaps += 1
            if self._gaps > GAPS_MAX:
                self._fatal_error = BadRequest(f"no owner has the row {read.first}")
            else:
                self._world.schedule.after(RETRY_US, self._ask, position)
            return
        self._owner = self._gaps = 0
        for entry_key, entry in scan.rows:
            for key, copy in changes_of(entry):
                self._received.setdefault(key, []).append(
                    (parse_log_key(entry_key)[1], record_of(copy))
                )
                self._saw_changes = True
        last = parse_log_key(scan.end)[1] - 1
        if last == position[self._partition_number]:
            self._partition_number = (self._partition_number + 1) % len(position)
            if not self._partition_number:
                self._empty_responses = 0 if self._saw_changes else self._empty_responses + 1
                self._saw_changes = False
        self._ask([*position[: read.partition], last, *position[read.partition + 1 :]])


@pytest.mark.long
def test_reading_the_logs_of_the_leaders_returns_every_change_exactly_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kvorum.simulator.workloads.atomic_table, "FeedConsumer", LeaderLogConsumer)
    assert_seeds_pass(draw_atomic, SEEDS)
