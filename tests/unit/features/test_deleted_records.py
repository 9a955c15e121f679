"""All readers agree that a key is gone, however it was deleted, and its record is then reaped."""

import pytest

from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.testing import Cluster


def clear_counter(cluster):
    client = cluster.client("a")
    for key in ("kept", "gone"):
        client.counters("things")[key].add(5)
        client.table("things").delete(key)
    client.counters("things")["kept"].add(1)


def empty_set_concurrently(cluster):
    left, right = (cluster.client(name).sets("things") for name in "ab")
    for key in ("kept", "gone"):
        left[key].add(1, 2)
    cluster.sleep(1)
    cluster.partition("a", "b")
    left["gone"].discard(1)
    right["gone"].discard(2)


def empty_map_concurrently(cluster):
    left, right = (cluster.client(name).maps("things") for name in "ab")
    for key in ("kept", "gone"):
        left[key].update({"x": 1, "y": 2})
    cluster.sleep(1)
    cluster.partition("a", "b")
    del left["gone"]["x"]
    del right["gone"]["y"]


@pytest.mark.parametrize(
    ("resolution", "delete"),
    [("counter", clear_counter), ("set", empty_set_concurrently), ("map", empty_map_concurrently)],
)
def test_deleted_key_is_not_read_listed_or_counted_and_is_reaped(resolution, delete):
    with Cluster() as cluster:
        client = cluster.client("a")
        client.create_table("things", resolution=resolution, r=1, w=1)
        cluster.kill("c")  # Reaping needs all owners, so it cannot hide the record.
        delete(cluster)
        cluster.heal()
        cluster.sleep(15)

        def stored_keys():
            stores = [process.store for process in cluster._world.running]
            return [len(store.scan(SPACE_RECORDS, SPACE_HINTS, 10)) for store in stores]

        table = client.table("things")
        assert stored_keys() == [2, 2]
        assert not table.get("gone").values
        assert not list(table.range("gone"))
        assert len(list(table.range("kept"))) == 1
        assert len(list(table.keys())) == len(list(table.items())) == 1
        assert [each.node.records.table_stats.records for each in cluster._world.running] == [1, 1]
        cluster.start("c")
        cluster.sleep(30)
        assert stored_keys() == [1, 1, 1]
