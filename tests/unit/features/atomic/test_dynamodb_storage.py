"""Native writes to the storage tables of the DynamoDB API, in a simulated cluster."""

import pytest

from kvorum.errors import BadRequest
from kvorum.testing import Cluster

STORAGE = ["dynamodb", "dynamodb.carts.0123456789ab", "dynamodb.a.b.0123456789ab.2"]


def test_only_internal_dynamodb_tables_refuse_native_writes():
    with Cluster(engine="memory") as cluster:
        client = cluster.client()
        for name in STORAGE:
            client.create_table(name, resolution="atomic")
            with pytest.raises(BadRequest, match="DynamoDB"):
                client.table(name).put("alice", b"book")
            assert not client.table(name).get("alice")
        client.create_table("dynamodb.carts.backup", resolution="atomic")
        client.create_table("dynamodb.plain.0123456789ab")
        for name in ("dynamodb.carts.backup", "dynamodb.plain.0123456789ab"):
            client.table(name).put("alice", b"book")
            assert client.table(name)["alice"] == b"book"
