"""Atomic tables, tested through the client API of a simulated cluster."""

import asyncio

import pytest

import kvorum
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import record_offset
from kvorum.testing import Cluster
from tests.support.due_rows import queued_keys


async def book_seat(name: str) -> tuple[bool, str | None]:
    """Try to book the seat with a new client. Return whether that worked, and who has the seat."""
    async with kvorum.aconnect() as client:
        seats = client.table("seats", values=kvorum.TEXT)
        try:
            return True, (await seats.put("12A", name, if_absent=True)).value
        except kvorum.Conflict as conflict:
            return False, conflict.found.value


@pytest.mark.long
def test_exactly_one_of_a_thousand_concurrent_conditional_puts_succeeds() -> None:
    async def compete() -> list[tuple[bool, str | None]]:
        return await asyncio.gather(*(book_seat(str(number)) for number in range(1000)))

    with Cluster(), kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        results = asyncio.run(compete())
        (winner,) = [number for number, (got_it, _) in enumerate(results) if got_it]
        assert {name for _, name in results} == {str(winner)}


def test_minority_side_refuses_immediately_and_names_the_missing_nodes() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        names = [str(number) for number in range(12)]
        client.table("seats").put_many((name, b"ann") for name in names)
        cluster.partition("a", "bc")  # Node a is the Raft leader of some partitions.
        seats = cluster.client("a", timeout_seconds=0.5).table("seats")
        for name in names:
            with pytest.raises(kvorum.QuorumNotMet, match="owners are unreachable: "):
                seats.put(name, b"ben")
            with pytest.raises(kvorum.QuorumNotMet, match="owners are unreachable: "):
                seats.get(name)
        status = cluster.client("a").status("a")
        assert (status.partitions_led, status.logs_behind > 0) == (0, True)
        cluster.heal()
        assert {seats.get(name).value for name in names} == {b"ann"}


@pytest.mark.parametrize("seed", [3, 4, 6])
def test_put_forwarded_to_an_unreachable_leader_is_retried_at_the_new_leader(seed: int) -> None:
    with Cluster(seed=seed) as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        names = [str(number) for number in range(12)]
        client.table("seats").put_many((name, b"ann") for name in names)
        seats = cluster.client("b", timeout_seconds=2).table("seats")
        seats.put(names[0], b"ben")
        cluster.partition("a", "bc", at_once=True)
        for name in names:
            seats.put(name, b"ben")


def test_restarted_node_regains_leadership_of_its_partitions() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats")

        def leads() -> list[int]:
            seats.put_many((str(number), b"ann") for number in range(40))
            return [client.status(node).partitions_led for node in "abc"]

        before = leads()
        cluster.kill("b")
        seats.put_many((str(number), b"ben") for number in range(40))
        cluster.start("b")
        cluster.sleep(2 * sum(before))
        assert leads() == before
        assert min(before) > 0


def test_replica_that_lost_data_becomes_a_voter_again_without_new_writes() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        client.table("seats").put_many((str(number), b"ann") for number in range(12))
        process = cluster._world.process(3)
        with cluster.scheduler:
            process.node.feature(AtomicTables).groups.on_data_lost()
        assert client.status("c").logs_behind > 0
        cluster.sleep(5)
        assert client.status("c").logs_behind == 0


def test_tombstones_are_removed_even_if_the_clock_was_once_years_ahead() -> None:
    years = 3 * 365 * 86_400
    with Cluster(1) as cluster, kvorum.connect() as client:
        cluster.later(years)
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats")
        index = seats.put("12A", b"ann").index
        seats.delete("12A")
        cluster.later(-years)
        (machine,) = cluster._machines("a")
        assert machine.process
        records = machine.process.node.records
        (key,) = set(queued_keys(records))
        assert records.get(key)
        cluster.sleep(200)  # Wait until the Raft log has compacted the entry.
        assert records.get(key) is None
        assert seats.put("12A", b"ben").index > index


def test_expired_values_are_deleted_on_time_while_a_region_is_unreachable() -> None:
    """No tombstone can be reaped meanwhile."""
    with Cluster(1, regions=("eu", "us")) as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats")
        cluster.cut("us")
        for number in range(3):
            for ttl_seconds in (20, 60):
                seats.put(
                    "row", b"ann", sort_key=f"{number}-{ttl_seconds}", ttl_seconds=ttl_seconds
                )
            cluster.sleep(80)
            (machine,) = cluster._machines("a")
            assert machine.process
            stored = machine.process.store.scan(SPACE_RECORDS, SPACE_HINTS, 100)
            assert len(stored) == 2 * number + 2
            assert not any(is_live(copy, record_offset(copy), 0) for _, copy in stored)


@pytest.mark.parametrize("stopped", "abc")
def test_atomic_writes_keep_succeeding_when_one_owner_stops_cleanly(stopped: str) -> None:
    """The clients use only the other two nodes, so they cannot hide a refusal by a retry."""

    async def add_during_stop(cluster: Cluster) -> None:
        async def add(node: str, key: str) -> None:
            async with kvorum.aconnect(cluster.address(node), only_given=True) as client:
                numbers = client.table("numbers", values=kvorum.JSON)
                for expected in range(1, 13):
                    assert (await numbers.add(key, 1)).value == expected
                    if (key, expected) == (f"{others[0]}0", 4):
                        with cluster.scheduler:
                            machine.stop()

        await asyncio.gather(
            *(add(node, f"{node}{number}") for node in others for number in range(8))
        )

    others = "abc".replace(stopped, "")
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("numbers", resolution="atomic")
        (machine,) = cluster._machines(stopped)
        asyncio.run(add_during_stop(cluster))
        cluster.sleep(1)
        assert machine.process is None
