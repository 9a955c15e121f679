"""Drops, damage and scans in stores that hold the records of each table together."""

import pytest

from kvorum.model.keyspace import SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.identity import read_identity
from kvorum.testing import Cluster

RECORDS = 40


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        for name in ("kept", "other"):
            cluster.client().create_table(name, resolution="lww")
            cluster.client().table(name).set_many(values(), w=3)
        flush(cluster)
        yield cluster


def values():
    return {f"key {number}": b"%d" % number for number in range(RECORDS)}


def flush(cluster):
    for process in cluster._world.running:
        process.store.buffer.flush_requested = True
        process.keep_disk_busy()
    cluster.sleep(0.5)


def files_of(cluster, name):
    """Return the format of a node's directory, and the number of its records in each layout."""
    machine = cluster._machine(name)
    spaces = [place[:1] for place in machine.engine.records]
    counts = spaces.count(SPACE_RECORDS), spaces.count(SPACE_BY_TABLE)
    return read_identity(machine.disk).format, *counts


def assert_has_values(cluster, name, table="kept"):
    copies = cluster.client(name).local_get_many(table, list(values()), node=name)
    assert [copy.values[0] for copy in copies] == list(values().values())


def drop_other_table(cluster):
    cluster.client().drop_table("other")
    cluster.sleep(2)
    assert cluster.client().status("a").counters["dropped_records"] == RECORDS


def test_drop_logs_a_range_instead_of_a_delete_for_each_record(cluster):
    node = cluster._machine("a").process.node
    before = node.store.position
    drop_other_table(cluster)
    assert node.store.position - before < RECORDS // 4
    flush(cluster)
    assert files_of(cluster, "a") == (3, 0, RECORDS)


def test_drop_waits_while_the_flush_cannot_keep_up(cluster):
    machine = cluster._machine("a")
    machine.engine.full, machine.process.store.buffer.freeze_bytes = True, 1
    cluster.client().drop_table("other")
    cluster.sleep(2)
    assert cluster.client().status("a").counters["dropped_records"] < RECORDS
    machine.engine.full = False
    cluster.sleep(3)
    assert files_of(cluster, "a") == (3, 0, RECORDS)


def leaves_of(cluster, name):
    return cluster._machine(name).process.node.scrub.encoded()


def crash_after_drop(cluster):
    drop_other_table(cluster)
    cluster.kill("a", at_once=True)
    cluster.start("a", at_once=True)
    return leaves_of(cluster, "a") == leaves_of(cluster, "b") != b""


def test_start_after_a_crash_subtracts_a_dropped_range_from_the_leaves(cluster):
    assert crash_after_drop(cluster)
    assert cluster.client().status("a").records == RECORDS
    assert_has_values(cluster, "a")


def test_unreadable_block_of_one_table_costs_no_other_record(cluster):
    """The block covers half of the ring, and no other replica can supply any record."""
    machine = cluster._machine("a")
    other = machine.process.node.registry.by_name("other").id
    cluster.kill("abc", at_once=True)
    places = sorted(place for place in machine.engine.records if place[1:9] == other)
    machine.engine.unreadable.append((places[5], places[25]))
    machine.has_damaged_files = True
    cluster.start("a", at_once=True)
    cluster.sleep(15)
    assert machine.repair.report.is_in_place
    assert_has_values(cluster, "a")
    copies = cluster.client("a").local_get_many("other", list(values()), node="a")
    assert sum(bool(copy.values) for copy in copies) >= RECORDS - 21


def test_scan_omits_a_record_that_has_become_corrupt_since_it_was_read_ahead(cluster):
    machine = cluster._machine("a")
    disk_store = machine.process.store
    at = SPACE_RECORDS
    for _ in range(8):
        at = disk_store.scan(at, SPACE_HINTS, 2)[0][0] + b"\0"  # One row would not read ahead.
    key = disk_store.scan(at, SPACE_HINTS, 1)[0][0]
    machine.rot(key)
    assert disk_store.scan(at, SPACE_HINTS, 1)[0][0] == key, "the row was not read ahead"
    assert disk_store.get(key) == b""
    assert disk_store.scan(at, SPACE_HINTS, 1)[0][0] > key
