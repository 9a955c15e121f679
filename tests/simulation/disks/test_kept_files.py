"""A refilled node deletes its old files only if it has copied a disk that vouched for the data."""

import pytest

from kvorum.model.keyspace import SPACE_RECORDS
from kvorum.protocol.health.repair import ARCHIVE_FOLDER, ASIDE_FOLDER
from kvorum.simulator.runtime import machine as machines
from kvorum.status.node_states import faults_of
from kvorum.testing import Cluster

pytestmark = pytest.mark.long

VALUES = {f"order {number}": b"%d" % number for number in range(100)}


def flush(cluster):
    for process in cluster._world.running:
        process.store.buffer.flush_requested = True
        process.keep_disk_busy()
    cluster.sleep(2)


def first_record(machine):
    return min(key for key in machine.rows if key.startswith(SPACE_RECORDS))


def begin_refill(cluster):
    """Damage node a, and return when it has set its files aside but has copied nothing."""
    cluster.client().table("default").set_many(VALUES)
    flush(cluster)
    machine = cluster._machine("a")
    key, process = first_record(machine), machine.process
    machine.engine.misdirect(machine.place_of(key), None)
    machine.has_damaged_files = True
    process.defer(lambda: process.node.scrub.verify(key, key + b"\0", None))
    for _ in range(2_000):
        if machine.disk.names_in(ASIDE_FOLDER):
            return machine
        cluster.sleep(0.01)
    pytest.fail("node a does not set its files aside")


def new_disk(machine):
    machine.kill()
    machine.wipe()
    machine.start()


def corrupt_record(machine):
    machine.rot(first_record(machine))


def clean_restart(machine):
    machine.stop_clean()
    machine.world.schedule.after(200_000, machine.start)


@pytest.mark.parametrize(
    ("nodes", "accident", "victims", "are_kept"),
    [
        (2, new_disk, "b", True),
        (2, corrupt_record, "b", True),
        (2, clean_restart, "b", False),
        (3, new_disk, "b", False),
        (3, new_disk, "bc", True),
    ],
)
def test_old_files_are_kept_if_all_sources_lose_data(
    monkeypatch, nodes, accident, victims, are_kept
):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    cluster = Cluster(nodes=nodes)
    with cluster:
        machine = begin_refill(cluster)
        for name in victims:
            accident(cluster._machine(name))
        cluster.sleep(10)
        assert not machine.disk.names_in(ASIDE_FOLDER)
        assert bool(machine.disk.names_in(ARCHIVE_FOLDER)) == are_kept
        cluster.kill("a")
        cluster.start("a")
        with cluster.client() as client:
            faults = faults_of(client.status("a"))
            assert any(ARCHIVE_FOLDER in fault for fault in faults) == are_kept
            if not are_kept:
                found = client.table("default").get_many(list(VALUES))
                assert [one.value for one in found] == list(VALUES.values())
