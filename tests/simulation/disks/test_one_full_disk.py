"""One full disk of three makes no request fail, whichever node receives it."""

from typing import Any

import pytest

import kvorum
from kvorum.features.atomic.feature import AtomicTables
from kvorum.testing import Cluster

KEYS = [f"key{number}" for number in range(30)]


@pytest.mark.parametrize("has_leaders", [True, False])
@pytest.mark.parametrize("entry", ["a", "b"])
def test_other_owners_take_over_the_raft_groups_of_a_node_with_a_full_disk(
    entry: str, has_leaders: bool
) -> None:
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("seats", resolution="atomic")
        if has_leaders:
            client.table("seats").put_many((key, b"free") for key in KEYS)
        full = cluster._machine("a")
        full.disk.free_bytes = 0
        run = client.runtime.run

        def through_entry(request: Any) -> Any:
            """Send a request to one node only, as clients of the HTTP and DynamoDB APIs do."""
            request.target = cluster._machine(entry).member
            return run(request)

        seats = client.table("seats")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(client.runtime), "run", lambda _, request: through_entry(request))
            for key in KEYS * 2:
                started_at = cluster.now
                seats.set(key, b"ann")
                assert seats.get(key).value == b"ann"
                assert cluster.now - started_at < 1_000_000
        assert full.process is not None
        assert not full.process.store.writable
        assert not full.process.node.feature(AtomicTables).groups.leaders


def test_native_client_writes_ordinary_tables_through_the_other_nodes() -> None:
    with Cluster() as cluster:
        table = cluster.client("a").table("default")
        cluster._machine("a").disk.free_bytes = 0
        for key in KEYS:
            table.put(key, b"ann")
        assert {found.value for found in table.get_many(KEYS)} == {b"ann"}


def test_node_that_cannot_write_still_serves_reads_while_tombstones_are_due() -> None:
    with Cluster() as cluster:
        table = cluster.client().table("default")
        table.put_many((key, b"ann") for key in KEYS)
        table.put_many((f"other {key}", b"bob") for key in KEYS)
        table.delete_many([f"other {key}" for key in KEYS])
        cluster._machine("a").disk.free_bytes = 0
        table.put("first", b"refused by a")
        cluster.sleep(30)
        cluster.kill("b")
        assert {found.value for found in table.get_many(KEYS)} == {b"ann"}


def test_forwarded_put_passes_over_an_owner_that_cannot_write() -> None:
    with Cluster(6) as cluster:
        cluster._machine("a").disk.fail_append = True
        table = kvorum.connect(cluster.address("d"), only_given=True).table("default")
        keys = [f"key{number}" for number in range(200)]
        for key in keys:
            table.put(key, b"ann")
        assert {found.value for found in table.get_many(keys)} == {b"ann"}


def errors_of_forwarded_puts(failed: str, dead: str, sloppy: bool) -> set[type[Exception]]:
    """Return the errors of puts through f, for the keys that a, b and c own."""
    with Cluster(6) as cluster:
        cluster.client().create_table("t", sloppy=sloppy)
        table = kvorum.connect(cluster.address("f"), only_given=True).table("t")
        stored = {key: table.put(key, b"ann", w=3) for key in KEYS}
        keys = [key for key in KEYS if {ack.member for ack in stored[key].acks} == {1, 2, 3}]
        for name in failed:
            cluster._machine(name).disk.fail_append = True
        for name in dead:
            cluster.kill(name)
        cluster.sleep(8)
        errors = set()
        for key in keys:
            with pytest.raises(kvorum.KvorumError) as raised:
                table.put(key, b"bob")
            errors.add(raised.type)
        return errors


@pytest.mark.parametrize(("failed", "dead", "sloppy"), [("abcdef", "", True), ("ab", "c", False)])
def test_forwarded_put_is_overloaded_if_no_owner_can_write(failed, dead, sloppy) -> None:
    assert errors_of_forwarded_puts(failed, dead, sloppy) == {kvorum.Overloaded}
