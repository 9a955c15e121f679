"""Nodes and clients of a supported release work with a table that has options they do not know."""

import os
from unittest.mock import patch

import pytest

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from kvorum.wire.messages import TableAnswer, TableSet
from tests.compatibility.old_writer import write_keys
from tests.compatibility.release_order import SUPPORTED
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.table_options import restore_options, table_at
from tests.support.waiting import wait_until

OPTIONS = {"tier": "cold"}


@pytest.mark.long
@pytest.mark.parametrize("release", SUPPORTED, ids=lambda release: release.name)
def test_rolled_back_node_does_not_reset_an_unknown_option(release, source_of, tmp_path):
    port = free_port_range(2)
    members = (Member(1, "a", "127.0.0.1", port), Member(2, "b", "127.0.0.1", port + 1))
    topology = founding_view(make_topology(members, 2, 16, os.urandom(ENTROPY_BYTES)))
    with RunningCluster(topology, tmp_path, "lmdb", []) as cluster:
        a, b = cluster.processes.values()
        cluster.start()
        cluster.wait_until_ready()
        with cluster.connect() as client:
            restore_options(client, "default", OPTIONS)
        assert b.stop() == 0
        with patch.dict(os.environ, PYTHONPATH=str(source_of(release))):
            b.start()
            write_keys(a.address, 2, ["key"], "value")
        with cluster.connect() as client:
            change = TableSet(0, "default", max_siblings=7)
            client.runtime.run(ControlRequest(change, TableAnswer, target=2))
            wait_until(
                lambda: table_at(client, 1, "default").max_siblings == 7, "a lacks the change"
            )
            assert table_at(client, 1, "default").extra_options == OPTIONS
        assert b.stop() == 0
        b.start()
        cluster.wait_until_ready()
        with cluster.connect() as client:
            wait_until(
                lambda: table_at(client, 2, "default").extra_options == OPTIONS,
                "b has not learned the option after its upgrade",
            )
