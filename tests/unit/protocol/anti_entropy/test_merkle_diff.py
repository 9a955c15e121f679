"""Tests the initiating side of a Merkle diff, with the test acting as the peer.

A diff compares blocks, then leaves, then keys, and finally sends the records that differ.
"""

from typing import Final

import pytest

from kvorum.base.thresholds import BUSY_ROUNDS_MAX
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import LEAVES, MerkleTrees, leaf_start
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.protocol.anti_entropy.merkle_diff import (
    BASE_ROUND_TRIP_US,
    BLOCKS_MAX,
    KEYS_MAX,
    LEAVES_MAX,
    QUERY_COST,
    SIZE_FACTOR_MAX,
    MerkleDiff,
    ReplicaReader,
    pack_hashes,
)
from kvorum.wire.batch_client import NOT_ASSIGNED, OK, OP_PUT
from kvorum.wire.messages.anti_entropy import (
    AntiEntropyMessage,
    BlocksQuery,
    BlocksResponse,
    LeavesQuery,
    LeavesResponse,
    RecordsQuery,
    RecordsResponse,
    SubrangesQuery,
    SubrangesResponse,
)
from tests.support.fakes.recording import OneNode
from tests.support.records import BOOK

SHIFT: Final = 6
SIZE = 1 << SHIFT
TWO_BLOCKS = [(0, 2 * SIZE)]
LEAF = SIZE + 6  # A leaf in the second block.
EVERYTHING = [(0, LEAVES)]
PARTITION = LEAVES // 8
STORED_RECORD = encode_stored_record(NO_LOCAL_DOT, b"alice", BOOK)
STEPS_MAX = 2_000
AMPLE_BUDGET: Final = 1 << 20  # A work budget that is larger than the cost of any step.


def key_in(leaf: int, number: int = 0) -> bytes:
    return leaf_start(leaf) + b"%036d" % number


class DiffScenario:
    """Member 1 runs a Merkle diff with member 2."""

    def __init__(
        self,
        spans: list[tuple[int, int]] | None = None,
        thorough: bool = False,
        busy_leaves: dict[int, int] | None = None,
        harness: OneNode | None = None,
    ) -> None:
        self.harness = harness or OneNode().connect()
        node = self.harness.node
        self.reader = ReplicaReader(
            node, node.records, node.partitions, node.reap_generations, node.background, {}
        )
        self.resume_count = 0
        self.diff = MerkleDiff(
            self.reader,
            2,
            {} if busy_leaves is None else busy_leaves,
            7,
            TWO_BLOCKS if spans is None else spans,
            thorough,
            self.on_resume,
        )

    def on_resume(self, descent: MerkleDiff) -> None:
        assert descent is self.diff
        self.resume_count += 1

    @property
    def trees(self) -> MerkleTrees:
        return self.harness.node.records.trees

    def hold(self, *keys: bytes) -> "DiffScenario":
        for key in keys:
            self.harness.node.records.write(key, self.harness.store.get(key), STORED_RECORD)
        return self

    def next_query(self) -> AntiEntropyMessage | None:
        """Run the diff until it sends a query, and return the query, or None if the diff ends."""
        descent = self.diff
        self.harness.env.sent.clear()
        for _ in range(STEPS_MAX):
            if descent.finished:
                return None
            if descent.pause_until > self.harness.env.now:
                self.harness.env.now = descent.pause_until
            assert descent.work_for(AMPLE_BUDGET) > 0
            if descent.waiting:
                ((member, message),) = self.harness.env.sent
                assert member == 2
                assert isinstance(message, AntiEntropyMessage)
                return message
        raise AssertionError("the diff neither sent a query nor finished")

    def expect_blocks_query(self) -> BlocksQuery:
        query = self.next_query()
        assert isinstance(query, BlocksQuery)
        return query

    def expect_leaves_query(self) -> LeavesQuery:
        query = self.next_query()
        assert isinstance(query, LeavesQuery)
        return query

    def expect_keys_query(self) -> RecordsQuery:
        query = self.next_query()
        assert isinstance(query, RecordsQuery)
        return query

    def respond_blocks(
        self, differing: list[int], unknown: list[int] | None = None
    ) -> "DiffScenario":
        self.diff.on_response(BlocksResponse(7, differing, unknown or []))
        return self

    def respond_leaves(
        self, differing: dict[int, int], unknown: list[int] | None = None
    ) -> "DiffScenario":
        response = LeavesResponse(
            7, [*differing], pack_hashes([*differing.values()]), unknown or []
        )
        self.diff.on_response(response)
        return self

    def respond_entries(
        self, end: bytes, wanted: list[bytes] | None = None, sent: int = 0, failed: int = 0
    ) -> "DiffScenario":
        self.diff.on_response(RecordsResponse(7, end, wanted or [], sent, failed))
        return self

    def advance_to_keys_query(self, *leaves: int) -> RecordsQuery:
        """Advance to the key query by reporting that ``leaves`` (by default ``LEAF``) differ."""
        differing = dict.fromkeys(leaves or (LEAF,), 1)
        self.expect_blocks_query()
        self.respond_blocks([1])
        self.expect_leaves_query()
        self.respond_leaves(differing)
        self.expect_leaves_query()
        self.respond_leaves(differing)
        return self.expect_keys_query()

    def sent(self) -> list[bytes]:
        return [entry.key for entry in self.harness.asked(2) if entry.op == OP_PUT]


def test_merkle_diff_sends_the_requested_records_and_waits_for_their_acks() -> None:
    keys = [key_in(LEAF, number) for number in range(3)]
    scenario = DiffScenario().hold(*keys)
    query = scenario.advance_to_keys_query()
    scenario.respond_entries(query.end, wanted=keys[:2])
    assert scenario.diff.work_for(AMPLE_BUDGET) > QUERY_COST
    assert scenario.diff.waiting
    assert scenario.sent() == keys[:2]
    assert [record_of(entry.body) for entry in scenario.harness.asked(2)] == [BOOK, BOOK]
    counters = scenario.harness.env.counters
    assert counters.exchange_sent == 2
    assert counters.exchange_bytes == 2 * (len(keys[0]) + len(STORED_RECORD))
    assert scenario.diff.work_for(AMPLE_BUDGET) == 1, "the diff must wait for the acks"
    scenario.harness.env.now += 5
    scenario.harness.answers(2, OK, NOT_ASSIGNED)
    assert scenario.resume_count == 1
    assert scenario.diff.progress_at == scenario.harness.env.now
    assert scenario.next_query() is None
    assert (scenario.diff.repaired, scenario.diff.undelivered) == (1, 1)


# Limits on the size of queries.


def test_diff_sends_one_query_of_bounded_size_at_a_time() -> None:
    scenario = DiffScenario(EVERYTHING)
    queried_blocks: list[int] = []
    leaves: list[int] = []
    query = scenario.next_query()
    while query is not None:
        assert scenario.diff.work_for(AMPLE_BUDGET) == 1
        if isinstance(query, BlocksQuery):
            assert len(query.blocks) <= BLOCKS_MAX
            assert len(query.hashes) == 8 * len(query.blocks)
            queried_blocks += query.blocks
            scenario.respond_blocks(query.blocks if query.blocks[0] == 0 else [])
        else:
            assert isinstance(query, LeavesQuery)
            assert len(query.leaves) <= LEAVES_MAX
            leaves += query.leaves
            scenario.respond_leaves({})
        query = scenario.next_query()
    assert queried_blocks == [*range(LEAVES // SIZE)]
    assert leaves == [*range(BLOCKS_MAX * SIZE)]


@pytest.mark.parametrize(
    ("took", "takes", "times"),
    [
        (BASE_ROUND_TRIP_US, SIZE_FACTOR_MAX, 1),
        (3 * BASE_ROUND_TRIP_US, SIZE_FACTOR_MAX, 3),
        (100 * BASE_ROUND_TRIP_US, SIZE_FACTOR_MAX, SIZE_FACTOR_MAX),
        (100 * BASE_ROUND_TRIP_US, 1, 1),
    ],
    ids=["fast peer", "slow peer", "very slow peer", "peer without larger queries"],
)  # fmt: skip
def test_merkle_query_size_grows_with_round_trip_time(took: int, takes: int, times: int) -> None:
    scenario = DiffScenario(EVERYTHING).hold(
        *[key_in(LEAF, number) for number in range(2 * times * KEYS_MAX)]
    )
    scenario.expect_blocks_query()
    scenario.harness.env.now += took
    scenario.diff.on_response(BlocksResponse(7, [*range(BLOCKS_MAX)], [], size_factor=takes))
    assert len(scenario.expect_leaves_query().leaves) == times * LEAVES_MAX
    for _ in range(2 * BLOCKS_MAX * SIZE // LEAVES_MAX):
        query = scenario.respond_leaves({LEAF: 1}).next_query()
        if isinstance(query, RecordsQuery):
            break
    assert isinstance(query, RecordsQuery)
    assert len(query.keys) == times * KEYS_MAX


@pytest.mark.parametrize("where", ["nowhere", "start", "before", "beyond"])
def test_diff_fails_if_response_ends_outside_the_queried_key_range(where: str) -> None:
    scenario = DiffScenario().hold(key_in(LEAF))
    query = scenario.advance_to_keys_query()
    ends = {
        "nowhere": b"",
        "start": query.start,
        "before": leaf_start(LEAF - 1),
        "beyond": query.end + b"\0",
    }
    scenario.respond_entries(ends[where], sent=1)
    assert scenario.next_query() is None
    assert scenario.diff.failed
    assert scenario.diff.synced_partitions([0]) == []


# Writes that arrive during the diff.


def report_leaf_twice(scenario: DiffScenario, first: int, second: int | None) -> None:
    """Report the peer's hash of ``LEAF`` as ``first``, and as ``second`` when it is rechecked.

    If ``second`` is None, the leaf is equal on both nodes at the recheck.
    """
    scenario.expect_blocks_query()
    scenario.respond_blocks([1]).expect_leaves_query()
    scenario.respond_leaves({LEAF: first}).expect_leaves_query()
    scenario.respond_leaves({LEAF: second} if second is not None else {})


def test_merkle_leaf_that_keeps_changing_is_eventually_compared_key_by_key() -> None:
    harness = OneNode().connect()
    busy_leaves: dict[int, int] = {}
    for rounds in range(BUSY_ROUNDS_MAX.value):
        scenario = DiffScenario(busy_leaves=busy_leaves, harness=harness)
        report_leaf_twice(scenario, 1, 2)
        assert scenario.next_query() is None
        assert busy_leaves == {LEAF: rounds + 1}
    scenario = DiffScenario(busy_leaves=busy_leaves, harness=harness)
    report_leaf_twice(scenario, 1, 2)
    assert scenario.expect_keys_query().leaves == [LEAF]
    assert busy_leaves == {}


# Leaves whose hashes are being recomputed.


def test_partition_is_not_reported_as_synced_while_a_local_merkle_leaf_is_stale() -> None:
    scenario = DiffScenario([(0, SIZE), (PARTITION, PARTITION + SIZE)])
    scenario.trees.mark_stale(5)
    assert scenario.expect_blocks_query().blocks == [PARTITION >> SHIFT]
    assert scenario.respond_blocks([]).next_query() is None
    assert scenario.diff.synced_partitions([0, 1]) == [1]


def test_partition_is_not_reported_as_synced_while_a_peer_merkle_leaf_is_stale() -> None:
    scenario = DiffScenario([(0, SIZE), (PARTITION, PARTITION + SIZE)])
    scenario.expect_blocks_query()
    assert scenario.respond_blocks([], unknown=[PARTITION >> SHIFT]).next_query() is None
    assert scenario.diff.synced_partitions([0, 1]) == [0]


# Invalid responses.


@pytest.mark.parametrize("block", [-1, LEAVES >> SHIFT, 1 << 62])
def test_diff_ignores_out_of_range_blocks_in_response(block: int) -> None:
    scenario = DiffScenario()
    scenario.expect_blocks_query()
    assert scenario.respond_blocks([block, 1], unknown=[block]).expect_leaves_query().leaves == [
        *range(SIZE, 2 * SIZE)
    ]
    assert not scenario.diff.uncertain


def test_diff_ignores_leaves_that_it_did_not_query() -> None:
    scenario = DiffScenario()
    scenario.expect_blocks_query()
    scenario.respond_blocks([1]).expect_leaves_query()
    others = [-1, 0, LEAVES, 1 << 62]
    scenario.respond_leaves(dict.fromkeys(others, 1), unknown=others)
    assert scenario.next_query() is None
    assert scenario.diff.synced_partitions([0]) == [0]


@pytest.mark.parametrize("key", [b"", b"\1", b"\0unadopted", b"\0" + key_in(LEAF)[1:]])
def test_diff_never_sends_hints_or_metadata_even_if_peer_requests_them(key: bytes) -> None:
    """The store also contains hints and metadata, and a peer may request a truncated key."""
    scenario = DiffScenario().hold(key_in(LEAF))
    query = scenario.advance_to_keys_query()
    scenario.harness.store.put(SPACE_HINTS + key_in(LEAF)[1:], STORED_RECORD)
    scenario.harness.store.put(b"\0" + key_in(LEAF)[1:], STORED_RECORD)
    scenario.respond_entries(query.end, wanted=[key, SPACE_HINTS + key_in(LEAF)[1:], key_in(LEAF)])
    scenario.diff.work_for(AMPLE_BUDGET)
    assert scenario.sent() == [key_in(LEAF)]


def test_diff_ignores_leaves_whose_hash_is_missing_from_response() -> None:
    scenario = DiffScenario(thorough=True).hold(key_in(LEAF))
    scenario.expect_blocks_query()
    scenario.respond_blocks([1]).expect_leaves_query()
    scenario.diff.on_response(LeavesResponse(7, [LEAF, LEAF + 1], pack_hashes([1]) + b"\0" * 7, []))
    assert scenario.expect_keys_query().leaves == [LEAF]


def test_unsolicited_subrange_response_fails_the_diff() -> None:
    scenario = DiffScenario().hold(key_in(LEAF))
    scenario.advance_to_keys_query()
    scenario.diff.on_response(SubrangesResponse(7, [0]))
    assert scenario.next_query() is None
    assert scenario.diff.failed


def test_diff_ignores_subranges_that_it_did_not_query() -> None:
    scenario = DiffScenario().hold(*[key_in(LEAF, number) for number in range(5 * KEYS_MAX)])
    scenario.expect_blocks_query()
    scenario.diff.on_response(BlocksResponse(7, [1], []))
    for _ in range(2):
        scenario.expect_leaves_query()
        scenario.respond_leaves({LEAF: 1})
    query = scenario.next_query()
    while isinstance(query, RecordsQuery):
        scenario.respond_entries(query.end)
        query = scenario.next_query()
    assert isinstance(query, SubrangesQuery)
    scenario.diff.on_response(SubrangesResponse(7, [-1, 0, 10_000]))
    key_query = scenario.expect_keys_query()
    assert query.bounds[0] == key_query.start < key_query.end <= query.bounds[1]
