"""A rolling upgrade from 0.8.0 raises the durability once, and a rollback still works."""

import os
from unittest.mock import patch

import pytest

from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.quorum import Durability
from tests.compatibility.old_writer import write_keys
from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.table_options import table_at
from tests.support.waiting import wait_until

NAMES = ("default", "carts", "cache")


@pytest.mark.long
@pytest.mark.parametrize("release", EARLIER_SUPPORTED, ids=lambda release: release.name)
def test_durability_is_raised_once_after_the_last_node(release, source_of, tmp_path):
    port = free_port_range(2)
    members = (Member(1, "a", "127.0.0.1", port), Member(2, "b", "127.0.0.1", port + 1))
    entropy = os.urandom(ENTROPY_BYTES)
    topology = make_topology(members, 2, 16, entropy, default_durability=Durability.ONE)
    old_release = patch.dict(os.environ, PYTHONPATH=str(source_of(release)))
    with RunningCluster(topology, tmp_path, "lmdb", []) as cluster:
        a, b = cluster.processes.values()

        def restart(node):
            assert node.stop() == 0
            node.start()
            write_keys(a.address, 2, ["key"], "value")

        def wait_for(*expected):
            def are_shown():
                tables = [table_at(client, member, name) for member in (1, 2) for name in NAMES]
                return tuple(table.durability for table in tables) == 2 * expected

            with cluster.connect() as client:
                wait_until(are_shown, f"the durabilities are not {expected}")
                assert not table_at(client, 1, "default").extra_options

        with old_release:
            cluster.start()
            cluster.wait_until_ready()
        with cluster.connect() as client:
            client.create_table("carts", durability="one")
            client.create_table("cache", durability="none")
        restart(a)
        wait_for("one", "one", "none")
        restart(b)
        wait_for("quorum", "quorum", "none")
        with cluster.connect() as client:
            assert client.create_table("carts", durability="one").durability == "quorum"
            client.set_table("carts", durability="one")
        with old_release:
            restart(b)
            restart(a)
        wait_for("quorum", "one", "none")
        with cluster.connect() as client:
            client.set_table("cache", durability="one")
        restart(a)
        restart(b)
        wait_for("quorum", "one", "quorum")
