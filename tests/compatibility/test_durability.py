"""An upgrade of data from 0.8.0 raises the durability once, and a rollback does not repeat that."""

import os
import subprocess
import sys
from unittest.mock import patch

import pytest

from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.quorum import Durability
from tests.compatibility.old_writer import write_keys
from tests.compatibility.release_order import PREVIOUS, release_named
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.table_options import table_at
from tests.support.waiting import wait_until

NAMES = ("default", "carts", "cache")
CREATE_TABLES = """
import kvorum, sys
client = kvorum.connect(sys.argv[1], timeout_seconds=60)
client.create_table("carts")
client.create_table("cache", durability="none")
"""


@pytest.mark.long
def test_durability_is_raised_once_after_the_last_node(source_of, tmp_path):
    port = free_port_range(2)
    members = (Member(1, "a", "127.0.0.1", port), Member(2, "b", "127.0.0.1", port + 1))
    entropy = os.urandom(ENTROPY_BYTES)
    topology = make_topology(members, 2, 16, entropy, default_durability=Durability.ONE)
    with RunningCluster(topology, tmp_path, "lmdb", []) as cluster:
        a, b = cluster.processes.values()

        def restart(node):
            assert node.stop() == 0
            node.start()
            write_keys(a.address, 2, ["key"], "value")

        def wait_for(*expected, members=(1, 2)):
            def are_shown():
                tables = [table_at(client, member, name) for member in members for name in NAMES]
                return tuple(table.durability for table in tables) == len(members) * expected

            with cluster.connect() as client:
                wait_until(are_shown, f"the durabilities are not {expected}")
                assert not table_at(client, 1, "default").extra_options

        with patch.dict(os.environ, PYTHONPATH=str(source_of(release_named("0.8.0")))):
            cluster.start()
            write_keys(a.address, 2, ["key"], "value")
            subprocess.run([sys.executable, "-c", CREATE_TABLES, a.address], check=True)
        assert (a.stop(), b.stop()) == (0, 0)
        a.start()
        write_keys(a.address, 1, ["key"], "value")
        wait_for("one", "one", "none", members=[1])
        cluster.start_again("b")
        wait_for("quorum", "quorum", "none")
        with cluster.connect() as client:
            assert client.create_table("carts", durability="one").durability == "quorum"
            client.set_table("carts", durability="one")
        with patch.dict(os.environ, PYTHONPATH=str(source_of(PREVIOUS))):
            restart(b)
            restart(a)
        wait_for("quorum", "one", "none")
        restart(a)
        restart(b)
        wait_for("quorum", "one", "none")
