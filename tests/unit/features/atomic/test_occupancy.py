"""A partition counts as empty only if every owner can show that it has no value of the table."""

import pytest

from kvorum.base.thresholds import OCCUPIED_MAX
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.occupancy import LOCAL_TIMEOUT_US, Occupancy
from kvorum.features.rebalancing.transitions import successor_of
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages.occupancy import OccupancyQuery, OccupancyResponse
from tests.support.fakes.announcements import learn_peer
from tests.support.fakes.atomic_table import AtomicTable


class Seats(AtomicTable):
    """Adds occupancy queries."""

    @property
    def everything(self) -> Occupancy:
        return Occupancy(list(range(self.ring.partitions)), self.ring.partitions)

    def start_query(self, member: int = 1, first: int = 0) -> list[Occupancy]:
        results: list[Occupancy] = []
        self.cluster[member].node.feature(AtomicTables).occupancy.find(
            self.id, first, results.append
        )
        return results

    def find(self, member: int = 1, first: int = 0) -> Occupancy:
        results = self.start_query(member, first)
        self.cluster.settle()
        (result,) = results
        return result

    def response_of(self, member: int, epoch: int | None = None) -> OccupancyResponse:
        epoch = self.ring.topology.epoch if epoch is None else epoch
        queries = self.cluster[member].node.feature(AtomicTables).occupancy
        return queries.on_query(1, OccupancyQuery(b"id", self.id, epoch, 0))


@pytest.mark.parametrize(("count", "n"), [(1, 1), (3, 3), (5, 2)])
def test_only_partitions_with_values_of_the_table_are_occupied(count: int, n: int) -> None:
    seats = Seats(count, n)
    seats.cluster[1].hold(seats.cluster[1].owned_key())  # A record of another table.
    assert seats.find() == ([], seats.ring.partitions)
    partitions = sorted({seats.put(key) for key in (b"a", b"b", b"c")})
    for member in seats.cluster.nodes:
        assert seats.find(member) == (partitions, seats.ring.partitions)
    assert seats.find(first=partitions[0] + 1).occupied == partitions[1:]


def test_node_in_another_region_asks_the_primary_region() -> None:
    seats = Seats(2, 1, ("eu", "us"))
    for member, node in seats.cluster.nodes.items():
        everything = list(range(seats.ring.partitions))
        node.node.catch_up.on_synced(3 - member, everything, whole=everything)
    assert seats.response_of(2).end == 0
    partition = seats.put()
    assert seats.find(2).occupied == [partition]


def test_follower_reports_an_entry_that_it_has_not_applied() -> None:
    seats = Seats()
    partition = seats.put()
    (follower, *_) = [
        member
        for member, node in seats.cluster.nodes.items()
        if node.store.get(node.key(table=seats.id)) is None
    ]
    assert seats.response_of(follower).occupied == [partition]


def test_replica_that_missed_a_write_does_not_hide_it() -> None:
    seats = Seats()
    seats.cluster.stop(3)
    partition = seats.put()
    for other in (1, 2):
        seats.cluster.join(3, other)
    assert seats.response_of(3).occupied == []
    assert seats.find(3).occupied == [partition]


def test_partition_is_empty_again_after_its_last_value_is_deleted() -> None:
    seats = Seats()
    seats.put()
    seats.put(flags=TOMBSTONE)
    seats.cluster.live(2)
    assert seats.find().occupied == []


def test_damaged_record_keeps_its_partition_occupied() -> None:
    seats = Seats(1, 1)
    partition = seats.put()
    node = seats.cluster[1]
    node.damage(node.key(table=seats.id))
    node.node.records.table_stats.reset_counts()  # This makes the node read the partition.
    assert seats.find().occupied == [partition]


@pytest.mark.parametrize("problem", ["down", "not announced"])
def test_partitions_of_a_member_that_cannot_be_asked_are_occupied(problem: str) -> None:
    seats = Seats(5, 2)
    if problem == "down":
        seats.cluster.stop(3)
    else:
        learn_peer(seats.cluster[1].node, 3, without=OccupancyQuery)
    results = seats.start_query()
    assert 3 not in dict(seats.cluster[1].env.sent)
    seats.cluster.settle()
    assert results == [(seats.ring.partitions_of(3), seats.ring.partitions)]


def test_table_that_the_owners_do_not_know_is_not_reported_as_empty() -> None:
    """The scan then reads a partition, and fails because the table was dropped."""
    seats = Seats()
    seats.id = b"no table"
    assert seats.find() == seats.everything


def test_query_ends_without_a_member_that_does_not_respond() -> None:
    seats = Seats()
    seats.cluster.cut(3)
    results = seats.start_query()
    seats.cluster.advance(LOCAL_TIMEOUT_US + 10_000)
    seats.cluster.heal(3)
    seats.cluster.settle()  # The late response is ignored.
    assert results == [seats.everything]


def test_replica_that_is_catching_up_or_non_voting_is_not_trusted() -> None:
    seats = Seats()
    node = seats.cluster[2].node
    node.catch_up.on_record_lost(1)
    node.feature(AtomicTables).groups.open(2).become_non_voting()
    assert seats.response_of(2).occupied == [1, 2]


def test_log_that_was_not_loaded_since_the_start_may_have_any_entry() -> None:
    seats = Seats()
    partition = seats.put()
    follower = next(
        node
        for node in seats.cluster.nodes.values()
        if not node.store.get(node.key(table=seats.id))
    )
    groups = follower.restart().node.feature(AtomicTables).groups
    assert groups.may_have_unapplied(seats.id) == [partition]


def test_responses_for_another_topology_are_not_used() -> None:
    seats = Seats()
    assert seats.response_of(2, seats.ring.topology.epoch + 1).end == 0
    results = seats.start_query()
    node = seats.cluster[1]
    responses = [
        (member, seats.cluster[member].node.on_control(1, query)) for member, query in node.env.sent
    ]
    node.learn(successor_of(node.topology, 1, list(node.topology.members)))
    node.sync()
    for member, response in responses:
        node.node.on_control(member, response)
    assert results == [seats.everything]


def test_response_for_a_large_table_covers_only_the_next_partitions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(OCCUPIED_MAX, "value", 2)
    seats = Seats()
    partitions = sorted({seats.put(b"%d" % number) for number in range(8)})
    seats.cluster.live(2)
    assert seats.find() == (partitions[:2], partitions[1] + 1)
