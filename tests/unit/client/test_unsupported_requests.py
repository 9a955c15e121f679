"""A client sends a control request only to nodes that have announced its type."""

import pytest

import kvorum
from kvorum.testing import Cluster
from kvorum.wire.messages import TableCreate
from tests.support.older_nodes import withdraw_support


def test_request_that_the_node_would_not_understand_is_refused_unsent():
    with Cluster(nodes=1) as cluster:
        client = cluster.client(timeout_seconds=1)
        assert client.runtime.all_nodes_handle(TableCreate)
        withdraw_support(client, TableCreate)
        assert not client.runtime.all_nodes_handle(TableCreate)
        with pytest.raises(kvorum.QuorumNotMet, match=cluster.address("a")):
            client.create_table("carts")
        assert [table.name for table in client.tables()] == ["default"]
