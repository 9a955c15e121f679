"""A leader must not serve an old version with which a lagging owner has repaired its record."""

import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.storage.flush import drain
from kvorum.testing import Cluster

pytestmark = pytest.mark.pure


@pytest.fixture
def table():
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("seats", resolution="atomic")
        repair_leader_with_old_version(cluster, client.table("seats"))
        yield client.table("seats")


def repair_leader_with_old_version(cluster, table):
    """Overwrite a key, corrupt its record on the leader, and replace that with the old one."""
    table.set("key", b"old")
    cluster.sleep(1.5)
    node = cluster._machine("a").process.node
    row = node.requests.locator.engine_key(node.registry.by_name("seats").id, b"key", b"")
    partition, old = node.ring.partition_of_engine_key(row), node.records.get(row)
    table.set("key", b"new")
    cluster.sleep(1.5)
    process = next(
        process
        for process in cluster._world.running
        if partition in process.node.feature(AtomicTables).groups.leaders
    )
    log = process.node.feature(AtomicTables).groups.find(partition)
    log.compact_past(log.applied_index)
    drain(process.store.buffer)
    process.machine.rot(row)
    assert process.node.records.get(row) == b""
    process.defer(lambda: process.node.merger.merge_received(row, old))


@pytest.mark.parametrize(
    "read", [lambda table: table["key"], lambda table: next(table.items())[1].value]
)
def test_leader_does_not_return_a_record_that_a_lagging_owner_has_repaired(table, read):
    assert read(table) == b"new"


def test_leader_does_not_update_a_record_that_a_lagging_owner_has_repaired(table):
    table.update("key", lambda values: values[0] + b"er")
    assert table["key"] == b"newer"
