"""Tests that a hint is evicted only if enough owners have its write, as durably as promised."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.records.merge import dot_set_of, update
from kvorum.model.records.record import first_record, lww_record
from kvorum.protocol.hints.eviction import SKIP_OWNER_US, is_covered, version_metadata
from kvorum.storage.store import Store
from kvorum.wire.batch_client import OK, OVERLOADED
from kvorum.wire.messages.handoff import CoverageQuery, CoverageResponse
from tests.support.fakes.hints import HintHolder
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.records import BOOK, dot, value

SMALL_HINT_LIMITS = NodeConfig(hint_bytes_max=1_000, hint_bytes_per_peer_max=1_000)
MISSING, HELD, ON_DISK = range(3)
CHECK_INTERVAL_US = 1_000_000


def record_of_bytes(size: int, actor: int = 8) -> bytes:
    return first_record(value(dot(actor, 1), b"x" * size))


LARGE_RECORD = record_of_bytes(300)


class EvictionScenario(HintHolder):
    """A node with hints of 300 bytes each, and a limit of 1,000 bytes for all hints."""

    def __init__(
        self, hints: int = 2, w: int = 2, disks: int = 1, config: NodeConfig = SMALL_HINT_LIMITS
    ) -> None:
        super().__init__(hints, LARGE_RECORD, w, disks, config=config)

    def overflow(self) -> None:
        """Try to store another hint, which is refused for lack of space."""
        name = self.owned_keys(len(self.hinted) + 2, owned=False)[-1]
        assert self.keep(name, record_of_bytes(600), w=2, disks=1) == OVERLOADED

    def pop_queries(self) -> dict[int, CoverageQuery]:
        queries = {to: m for to, m in self.env.sent if isinstance(m, CoverageQuery)}
        self.env.sent = [sent for sent in self.env.sent if not isinstance(sent[1], CoverageQuery)]
        return queries

    def wait_for_queries(self) -> dict[int, CoverageQuery]:
        """Return the eviction queries by member, waiting for one check interval if
        there are none.
        """
        queries = self.pop_queries()
        if not queries:
            self.advance(CHECK_INTERVAL_US)
            queries = self.pop_queries()
        return queries

    def respond(self, member: int, query: CoverageQuery, *states: int) -> None:
        assert self.node.on_control(member, CoverageResponse(query.number, bytes(states))) is None


@pytest.mark.parametrize(
    ("w", "disks", "states", "goes"),
    [
        (1, 1, (MISSING, ON_DISK, MISSING), True),
        (1, 1, (MISSING, HELD, HELD), False),
        (2, 1, (MISSING, HELD, ON_DISK), True),
        (2, 2, (MISSING, HELD, ON_DISK), False),
        (2, 0, (MISSING, HELD, HELD), True),
        (2, 1, (MISSING, MISSING, ON_DISK), False),
        (3, 1, (MISSING, ON_DISK, ON_DISK), False),
        (3, 3, (ON_DISK, ON_DISK, ON_DISK), True),
    ],
)
def test_hint_is_evicted_only_if_the_owners_satisfy_its_quorum_and_durability(
    w: int, disks: int, states: tuple[int, ...], goes: bool
) -> None:
    scenario = EvictionScenario(hints=1, w=w, disks=disks)
    scenario.overflow()
    queries = scenario.wait_for_queries()
    for member, state in zip((2, 3, 4), states, strict=True):
        scenario.respond(member, queries[member], state)
    assert (scenario.hints.count == 0) is goes


def test_replica_that_times_out_does_not_count_as_holding_a_hinted_write() -> None:
    scenario = EvictionScenario()
    scenario.overflow()
    queries = scenario.wait_for_queries()
    scenario.respond(3, queries[3], ON_DISK, ON_DISK)
    scenario.advance(2 * CHECK_INTERVAL_US)
    assert scenario.hints.count == 2
    later = scenario.pop_queries()
    assert later == {}, "eviction pauses after a round without success"
    scenario.respond(4, queries[4], ON_DISK, ON_DISK)
    assert scenario.hints.count == 2, "a response to an old query is ignored"


def test_hint_eviction_tries_another_nodes_hints_when_none_can_be_evicted() -> None:
    """Only this node has the writes hinted for one owner, but the other hint is replicated."""
    scenario = EvictionScenario(hints=1)
    first, other = scenario.owned_keys(2, owned=False)
    assert scenario.keep(other, record_of_bytes(20), owner=3, w=2, disks=1) == OK
    scenario.overflow()
    for name, state in ((first, MISSING), (other, ON_DISK)):
        for member, query in scenario.wait_for_queries().items():
            assert query.keys == [scenario.key(name)]
            scenario.respond(member, query, state)
    assert scenario.hints.count == 1
    assert not scenario.hints.holds(scenario.key(other))


def test_hint_updated_while_its_eviction_is_in_progress_is_kept() -> None:
    scenario = EvictionScenario(hints=1)
    scenario.overflow()
    queries = scenario.wait_for_queries()
    scenario.keep(scenario.hinted[0], record=record_of_bytes(10, actor=9))
    for member in (2, 3, 4):
        scenario.respond(member, queries[member], ON_DISK)
    assert scenario.hints.count == 1


def test_hint_eviction_starts_when_hints_for_one_node_near_their_limit() -> None:
    """Otherwise the next hint for this owner would be refused although total space is plentiful."""
    roomy = NodeConfig(hint_bytes_max=100_000, hint_bytes_per_peer_max=1_000)
    scenario = EvictionScenario(hints=2, config=roomy)
    assert scenario.node.hints.bytes * 8 < roomy.hint_bytes_max
    assert sorted(scenario.wait_for_queries()) == [2, 3, 4]
    assert EvictionScenario(hints=1, config=roomy).wait_for_queries() == {}


def test_hint_eviction_is_retried_later_if_no_owner_is_reachable() -> None:
    scenario = EvictionScenario()
    scenario.env.unreachable.update({2: None, 3: None, 4: None})
    scenario.overflow()
    scenario.advance(2 * CHECK_INTERVAL_US)
    assert scenario.pop_queries() == {}
    assert scenario.hints.count == 2
    scenario.env.unreachable.clear()
    queries = scenario.pop_queries()
    for _ in range(4 * SKIP_OWNER_US // CHECK_INTERVAL_US):
        if not queries:
            scenario.advance(CHECK_INTERVAL_US // 4)
            queries = scenario.pop_queries()
    assert sorted(queries) == [2, 3, 4]
    for member, query in queries.items():
        scenario.respond(member, query, ON_DISK, ON_DISK)
    assert scenario.hints.count == 0


# The owner's side of an eviction query.


@pytest.mark.parametrize("durable", [True, False])
def test_replica_syncs_to_disk_before_confirming_that_a_hint_can_be_evicted(durable: bool) -> None:
    owner = OneNode(durable=durable).connect()
    query = CoverageQuery(7, [owner.hold()], [version_metadata(BOOK)])
    response = CoverageResponse(7, bytes((ON_DISK if durable else HELD,)))
    if durable:
        assert owner.node.on_control(2, query) is None
        assert (2, response) not in owner.env.sent
        owner.sync()
        assert (2, response) in owner.env.sent
    assert owner.node.on_control(2, query) == response


def test_version_metadata_suffices_to_decide_whether_a_record_covers_a_hint() -> None:
    second = update(LARGE_RECORD, dot_set_of(LARGE_RECORD), value(dot(8, 2), b"more"))
    assert is_covered(version_metadata(LARGE_RECORD), second)
    assert not is_covered(version_metadata(second), LARGE_RECORD)
    assert len(version_metadata(LARGE_RECORD)) < 100
    early, late = (lww_record(value(dot(8, 1), b"v" * 50, clock=clock)) for clock in (3, 4))
    assert is_covered(version_metadata(early), late)
    assert is_covered(version_metadata(early), early)
    assert not is_covered(version_metadata(late), early)


def test_response_to_eviction_query_from_before_restart_is_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An owner responds only after a disk sync, and the hint may have changed since the query."""
    before = EvictionScenario()
    before.overflow()
    late = before.wait_for_queries()
    monkeypatch.setattr(Store, "nonce", b"restart!")
    scenario = EvictionScenario()
    scenario.overflow()
    queries = scenario.wait_for_queries()
    for member in queries:
        scenario.respond(member, late[member], ON_DISK, ON_DISK)
    assert scenario.hints.count == 2
    for member in queries:
        scenario.respond(member, queries[member], ON_DISK, ON_DISK)
    assert scenario.hints.count == 0


def test_eviction_keeps_space_for_new_hints_during_a_long_outage() -> None:
    """A full hint store must evict hints rather than refuse healthy writes (Scylla #8863)."""
    cluster = Cluster(count=4, config=SMALL_HINT_LIMITS)
    harness = cluster[1]
    keys = [
        key
        for key in (b"%d" % number for number in range(400))
        if 1 in harness.owners_of(key) and 2 in harness.owners_of(key)
    ][:30]
    cluster.stop(2)
    outcomes = []
    for key in keys:
        harness.put(key=key, value=b"x" * 100, w=2, durability=1)
        cluster.settle()
        cluster.sync()
        cluster.advance(600_000)
        outcomes += harness.client.outcomes()
    assert len(outcomes) == 30
    assert all(type(outcome).__name__ == "Stored" for _, outcome in outcomes)
    evicted = sum(cluster[member].env.counters.hints_shed for member in (1, 3, 4))
    accepted = sum(cluster[member].env.counters.hints_taken for member in (1, 3, 4))
    assert evicted > 5
    assert accepted > 10
    assert all(cluster[member].node.hints.bytes <= 1_000 for member in (1, 3, 4))
