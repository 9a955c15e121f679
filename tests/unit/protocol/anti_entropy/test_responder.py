"""Tests the responding side of a Merkle diff: response size limits and invalid queries."""

import pytest

from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import LEAVES, MerkleTrees, entry_hash, leaf_of, leaf_start
from kvorum.protocol.anti_entropy.merkle_diff import LEAVES_MAX, SIZE_FACTOR_MAX, pack_hashes
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.storage.engine import EngineFailed
from kvorum.storage.flush import drain
from kvorum.wire.batch_client import OP_PUT
from kvorum.wire.messages.anti_entropy import (
    AntiEntropyMessage,
    AnyAntiEntropyMessage,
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

LAST = leaf_start(LEAVES)
STEP_US = 20_000


class ResponderScenario:
    """Member 1 stores some records, and members 2 and 3 send it queries about them."""

    def __init__(self, records: int = 3, count: int = 3, n: int = 3) -> None:
        self.harness = OneNode(count=count, n=n).connect()
        self.harness.advance(STEP_US)
        self.keys: list[bytes] = []
        for number in range(records):
            self.hold(b"k%d" % number)

    def hold(self, name: bytes) -> None:
        self.keys = sorted([*self.keys, self.harness.hold(name)])

    @property
    def trees(self) -> MerkleTrees:
        return self.harness.node.records.trees

    @property
    def anti_entropy(self) -> AntiEntropy:
        return self.harness.node.anti_entropy

    def send_queries(self, *queries: AnyAntiEntropyMessage, member: int = 2) -> None:
        for query in queries:
            self.harness.env.sent.clear()
            assert self.harness.node.on_control(member, query) is None

    def responses(self, member: int = 2) -> list[AntiEntropyMessage]:
        """Let the background task run, and return the responses that were sent to ``member``."""
        self.harness.advance(STEP_US)
        kinds = (BlocksResponse, LeavesResponse, RecordsResponse, SubrangesResponse)
        return [m for to, m in self.harness.env.sent if to == member and isinstance(m, kinds)]

    def blocks(self, blocks: list[int], hashes: list[int]) -> tuple[list[int], list[int]]:
        self.send_queries(BlocksQuery(7, blocks, pack_hashes(hashes)))
        (response,) = self.responses()
        assert isinstance(response, BlocksResponse)
        assert response.number == 7
        return response.differing, response.unknown

    def leaves(self, leaves: list[int], values: list[int]) -> LeavesResponse:
        self.send_queries(LeavesQuery(7, leaves, pack_hashes(values)))
        (response,) = self.responses()
        assert isinstance(response, LeavesResponse)
        assert response.number == 7
        return response

    def query(
        self,
        peer_hashes: dict[bytes, int] | None = None,
        number: int = 7,
        start: bytes = b"",
        end: bytes = LAST,
        leaves: list[int] | None = None,
    ) -> RecordsQuery:
        """Build a key query for ``leaves``, by default for all leaves that contain a record."""
        peer_hashes = peer_hashes or {}
        if leaves is None:
            leaves = sorted({leaf_of(key) for key in self.keys})
        return RecordsQuery(
            number, leaves, start, end, [*peer_hashes], pack_hashes([*peer_hashes.values()])
        )

    def hash(self, key: bytes) -> int:
        return entry_hash(key, self.harness.store.get(key) or b"")

    def sent(self, member: int = 2) -> list[bytes]:
        return [entry.key for entry in self.harness.asked(member) if entry.op == OP_PUT]


def only_entries_response(responses: list[AntiEntropyMessage]) -> RecordsResponse:
    (response,) = responses
    assert isinstance(response, RecordsResponse)
    return response


@pytest.mark.parametrize(
    "query",
    [
        BlocksQuery(7, [0], pack_hashes([1])),
        LeavesQuery(7, [0], pack_hashes([1])),
        SubrangesQuery(7, 0, [leaf_start(0), leaf_start(1)], pack_hashes([1])),
        RecordsQuery(7, [0], b"", LAST, [], b""),
    ],
)
def test_responder_forgets_query_after_responding(query: AnyAntiEntropyMessage) -> None:
    scenario = ResponderScenario()
    scenario.send_queries(query)
    assert scenario.anti_entropy._responder._open == {2: query}
    assert scenario.responses()
    assert scenario.anti_entropy._responder._open == {}


# Block queries.


def test_merkle_block_with_an_outdated_leaf_is_reported_as_unknown() -> None:
    scenario = ResponderScenario()
    scenario.send_queries(BlocksQuery(7, [0, 1], pack_hashes([1, 1])))
    scenario.trees.mark_stale(63)
    (response,) = scenario.responses()
    assert response == BlocksResponse(7, [1], [0], size_factor=SIZE_FACTOR_MAX)


@pytest.mark.parametrize("block", [-1, 1024, 1 << 62, -(1 << 62)])
def test_responder_ignores_out_of_range_blocks(block: int) -> None:
    assert ResponderScenario().blocks([block, 5], [1, 1]) == ([5], [])


# Leaf queries.


@pytest.mark.parametrize("leaf", [-1, LEAVES, 1 << 62])
def test_responder_ignores_out_of_range_leaves(leaf: int) -> None:
    assert ResponderScenario().leaves([leaf, 5], [1, 1]) == LeavesResponse(
        7, [5], pack_hashes([0]), []
    )


def test_response_to_oversized_leaf_query_is_truncated() -> None:
    most = LEAVES_MAX * SIZE_FACTOR_MAX
    many = list(range(2 * most))
    response = ResponderScenario(records=0).leaves(many, [1] * len(many))
    assert response.differing == many[:most]
    assert response.values == bytes(8 * most)
    assert ResponderScenario().leaves([1, 2], [1]).differing == [1]


# Key queries.


def test_responder_requests_only_valid_record_keys_within_the_queried_range() -> None:
    scenario = ResponderScenario(records=0)
    inside = leaf_start(9) + b"x" * 36
    peer_hashes = dict.fromkeys(
        [
            b"",
            b"\1",
            b"\1\0",
            b"\1\0\x09",
            leaf_start(9) + b"short",
            leaf_start(8) + b"x" * 36,
            leaf_start(10) + b"x" * 36,
            SPACE_HINTS + inside[1:],
            b"\0" + inside[1:],
            inside,
            inside + b"beyond",
        ],
        1,
    )
    scenario.send_queries(scenario.query(peer_hashes, leaves=[9], end=inside + b"\0"))
    assert only_entries_response(scenario.responses()).wanted == [inside]


# Replaced queries, engine failures and the cost of responses.


@pytest.mark.parametrize("again", [False, True], ids=["about leaves", "about keys"])
def test_new_query_stops_sending_records_for_the_previous_query(again: bool) -> None:
    scenario = ResponderScenario(records=60)
    scenario.send_queries(scenario.query(number=7))
    while not scenario.sent():
        scenario.harness.advance(100)
    before = len(scenario.sent())
    assert before < 20, "records are sent gradually"
    peer_hashes = {key: scenario.hash(key) for key in scenario.keys}
    scenario.send_queries(
        scenario.query(peer_hashes, number=8) if again else LeavesQuery(8, [], b"")
    )
    (response,) = scenario.responses()
    assert isinstance(response, RecordsResponse if again else LeavesResponse)
    assert response.number == 8
    while scenario.sent():
        scenario.harness.accepts(2)
    assert scenario.responses() == [response], "the replaced query gets no response"
    assert scenario.sent() == []


def test_query_gets_no_response_if_the_engine_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scenario = ResponderScenario()

    def scan(*_: object) -> list[tuple[bytes, bytes]]:
        raise EngineFailed("the disk is gone")

    with monkeypatch.context() as patched:
        patched.setattr(type(scenario.harness.engine), "scan", scan)
        scenario.send_queries(scenario.query())
        before = scenario.harness.node.background.spent
        assert scenario.responses() == []
        assert scenario.harness.node.background.spent > before
    scenario.send_queries(scenario.query())
    scenario.responses()
    assert scenario.sent() == scenario.keys


def test_larger_queries_use_more_of_the_background_budget() -> None:
    scenario = ResponderScenario(records=0)

    def cost(query: AntiEntropyMessage) -> int:
        before = scenario.harness.node.background.spent
        scenario.send_queries(query)
        scenario.responses()
        return scenario.harness.node.background.spent - before

    for small, large in (
        (BlocksQuery(1, [1], bytes(8)), BlocksQuery(1, [*range(128)], bytes(8 * 128))),
        (LeavesQuery(1, [1], bytes(8)), LeavesQuery(1, [*range(512)], bytes(8 * 512))),
    ):
        assert 0 < cost(small) < cost(large)
    few = cost(scenario.query(leaves=[1]))
    for number in range(10):
        scenario.hold(b"k%d" % number)
    assert 0 < few < cost(scenario.query())


def test_step_reads_few_of_the_records_that_were_removed_since_the_last_flush(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A dropped table leaves gigabytes of such records between those of the other tables."""
    scenario = ResponderScenario(records=3000)
    harness = scenario.harness
    assert drain(harness.store.buffer)
    first, *removed, last = scenario.keys
    for key in removed:
        harness.node.records.forget(key, harness.store.get(key))
    read, scan = [], harness.engine.scan
    monkeypatch.setattr(harness.engine, "scan", lambda *a: read.extend(rows := scan(*a)) or rows)
    leaves = [leaf_of(first), leaf_of(last)]
    scenario.send_queries(RecordsQuery(7, leaves, b"", LAST, [], b""))
    steps = []
    while scenario.anti_entropy.work_for(1000):
        steps.append(len(read))
        read.clear()
    assert 0 < max(steps) < len(removed) // 4
