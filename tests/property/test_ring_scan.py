"""A ring scan returns each record of a table once and in order, and reads no record twice."""

import random
from bisect import bisect_left
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.bulk_reads import LEADER_READS_AT_ONCE
from kvorum.dynamodb.operations.store.table_scan import ring_segment_start, walk_ring
from kvorum.features.atomic.occupancy import Occupancy
from kvorum.model.key_hashing import MAX_PARTITIONS, SPACE_RECORDS, partition_range
from kvorum.wire.scan_result import LeaderScanResult

OWN, OTHER = b"own", b"other"
CHUNK_RECORDS = 64  # The number of records, of any table, that a node reads for one response.
PARTITIONS = 128
SHIFT = (MAX_PARTITIONS // PARTITIONS).bit_length() - 1
OCCUPIED_MAX = 5


def partition_of(key: bytes) -> int:
    return (key[1] << 8 | key[2]) >> SHIFT


class FakeNodes:
    """Fake nodes that serve scan requests from sorted records, and count the records read."""

    def __init__(self, records: dict[bytes, bytes], local_size: int = 1 << 30) -> None:
        self.keys = sorted(records)
        self.records = records
        self.read = 0
        self.requests = 0
        self.queries = 0
        self.rounds = 0
        ring = SimpleNamespace(
            partitions=PARTITIONS,
            replica_groups=1,
            partition_of_engine_key=partition_of,
            partition_range=lambda partition: partition_range(partition, SHIFT),
        )
        node = SimpleNamespace(
            ring=ring,
            records=SimpleNamespace(
                table_stats=SimpleNamespace(of=lambda table: (local_size, 200 * local_size))
            ),
            feature=lambda kind: SimpleNamespace(occupancy=self),
        )
        self.node = node

    def scan_request(
        self, table: bytes, start: bytes, end: bytes, reverse: bool
    ) -> Callable[[], bytes]:
        def answer() -> bytes:
            first, last = bisect_left(self.keys, start), bisect_left(self.keys, end)
            keys = self.keys[first : min(last, first + CHUNK_RECORDS)]
            self.read += len(keys)
            self.requests += 1
            reached = keys[-1] + b"\0" if len(keys) == CHUNK_RECORDS else end
            rows = [(key, b"") for key in keys if self.records[key] == table]
            return msgspec.msgpack.encode(LeaderScanResult(start, reached, rows))

        return answer

    def find(self, table: bytes, first: int, on_done: Callable[[Occupancy], None]) -> None:
        """Report the next few occupied partitions, so that a scan needs several queries."""
        self.queries += 1
        numbers = {partition_of(key) for key in self.keys if self.records[key] == table}
        occupied = sorted(number for number in numbers if number >= first)[:OCCUPIED_MAX]
        end = occupied[-1] + 1 if len(occupied) == OCCUPIED_MAX else PARTITIONS
        on_done(Occupancy(occupied, end))

    def wait_for(self, start: Callable[[Callable[[Occupancy], None]], None]) -> Steps[Occupancy]:
        results: list[Occupancy] = []
        start(results.append)
        yield
        return results[0]

    def try_send_all(self, requests: list[Callable[[], bytes]]) -> Steps[list[bytes]]:
        yield
        self.rounds += bool(requests)
        return [request() for request in requests]

    def pause(self, seconds: float) -> Steps[None]:
        yield


def walk(
    nodes: FakeNodes, low: bytes, high: bytes, limit: int, wants_all: bool = False, hint: int = 0
) -> list[bytes]:
    keys: list[bytes] = []

    def take(read: LeaderScanResult) -> Steps[bool]:
        yield
        keys.extend(key for key, _ in read.rows)
        return len(keys) >= limit

    for _ in walk_ring(
        cast(ApiCall, cast(Any, nodes)), OWN, low, high, take, wants_all, True, hint
    ):
        pass
    return keys


def position(partition: int, number: int) -> bytes:
    return SPACE_RECORDS + (partition << SHIFT).to_bytes(2, "big") + number.to_bytes(4, "big")


# Maps a partition to its record count and to k, where every k-th record belongs to the scanned
# table.
crowds = st.dictionaries(
    st.integers(0, PARTITIONS - 1), st.tuples(st.integers(1, 300), st.integers(1, 200)), max_size=20
)


@given(
    crowds,
    st.integers(0, 5),
    st.integers(1, 5),
    st.integers(1, 2000),
    st.sampled_from([0, 1000, 20_000, 1 << 30]),
    st.booleans(),
    st.sampled_from([0, 1, 200, 1 << 40]),
)
def test_ring_scan_returns_each_record_once_and_in_order(
    crowds: dict[int, tuple[int, int]],
    segment: int,
    segments: int,
    limit: int,
    local_size: int,
    wants_all: bool,
    hint: int,
) -> None:
    records = {
        position(partition, number): OTHER if number % every else OWN
        for partition, (count, every) in crowds.items()
        for number in range(count)
    }
    low, high = (ring_segment_start(min(segment + more, segments), segments) for more in (0, 1))
    expected = [key for key in sorted(records) if low <= key < high and records[key] == OWN]
    nodes = FakeNodes(records, local_size)
    keys = walk(nodes, low, high, limit, wants_all, hint)
    assert keys == expected[: len(keys)]
    assert len(keys) >= min(limit, len(expected))
    assert nodes.read <= len(records)


def test_page_of_a_large_table_reads_few_extra_records() -> None:
    records = {position(partition, n): OWN for partition in range(PARTITIONS) for n in range(300)}
    nodes = FakeNodes(records)
    assert (
        len(walk(nodes, ring_segment_start(0, 1), ring_segment_start(1, 1), 1000))
        < 1000 + CHUNK_RECORDS
    )
    assert nodes.read < 2000
    assert nodes.queries == 0


@pytest.mark.parametrize("count", [200, 5000, 40_000])
@pytest.mark.parametrize("limit", [1, 10, 150])
def test_scan_with_a_limit_usually_needs_one_round_of_reads(count: int, limit: int) -> None:
    draw = random.Random(count)
    records = {SPACE_RECORDS + draw.randbytes(16): OWN for _ in range(count)}
    nodes, pages = FakeNodes(records, count), 20
    for low in draw.sample(nodes.keys[:-limit], pages):
        keys = walk(nodes, low + b"\0", ring_segment_start(1, 1), limit, hint=limit)
        assert keys[:limit] == nodes.keys[nodes.keys.index(low) + 1 :][:limit]
    # The fake nodes act as leaders, which get a limited number of reads at once.
    assert nodes.rounds <= 1.3 * pages * -(-nodes.requests // (pages * LEADER_READS_AT_ONCE))
    assert nodes.read <= pages * (1.5 * limit + 2 * CHUNK_RECORDS)


@pytest.mark.parametrize(("local_size", "empty_reads"), [(3, 0), (1 << 30, 1)])
def test_scan_of_a_sparse_table_skips_empty_partitions(local_size: int, empty_reads: int) -> None:
    records = {position(partition, 0): OWN for partition in (9, 70, PARTITIONS - 1)}
    nodes = FakeNodes(records, local_size)
    assert walk(nodes, ring_segment_start(0, 1), ring_segment_start(1, 1), 1000) == list(records)
    assert (nodes.queries, nodes.requests) == (1, len(records) + empty_reads)
