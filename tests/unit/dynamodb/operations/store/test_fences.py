"""Writes that were prepared before a change of their table, and arrive after its backfill."""

import json

import pytest

from kvorum.dynamodb.operations import leader_functions
from kvorum.dynamodb.operations.store import fences
from kvorum.features.atomic.description_fences import FENCE_PREFIX
from kvorum.features.atomic.mutations import is_alive
from kvorum.features.atomic.node_fences import NodeFences
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.stored_record import partition_key_of, record_of
from tests.support.fakes.dynamodb import DynamoNode, defined, index, suspended, table

KEY = {"id": {"S": "late"}}
ITEM = KEY | {"g": {"S": "a"}, "h": {"S": "b"}}
PUT = {"TableName": "items", "Item": ITEM}
WRITES = {
    "PutItem": PUT,
    "UpdateItem": {
        "TableName": "items",
        "Key": KEY,
        "AttributeUpdates": {name: {"Value": ITEM[name]} for name in "gh"},
    },
    "BatchWriteItem": {"RequestItems": {"items": [{"PutRequest": {"Item": ITEM}}]}},
    "TransactWriteItems": {"TransactItems": [{"Put": PUT}]},
}


def call(node, operation, **request):
    response = node.call(operation, json.dumps({"TableName": "items"} | request).encode())
    assert response.status == 200, response.body
    return response.json()


def new_node():
    node = DynamoNode()
    call(
        node,
        "CreateTable",
        **table("items", "id", "g", GlobalSecondaryIndexes=[index("by-g", "g")]),
    )
    return node


def add_index(node):
    updates = [{"Create": index("by-h", "h")}]
    call(
        node, "UpdateTable", AttributeDefinitions=defined("h"), GlobalSecondaryIndexUpdates=updates
    )
    return call(node, "DescribeTable")["Table"]["GlobalSecondaryIndexes"][-1]["IndexStatus"]


@pytest.fixture
def silent_member(monkeypatch):
    monkeypatch.setattr(NodeFences, "raise_everywhere", lambda *given: given[-1](False))


@pytest.fixture(params=["nodes", "partitions"])
def each_kind_of_fence(request):
    if request.param == "partitions":
        request.getfixturevalue("silent_member")


def count_fences(node):
    rows = node.one.store.scan(SPACE_RECORDS, SPACE_HINTS, 10_000)
    return sum(
        partition_key_of(row).startswith(FENCE_PREFIX) and is_alive(record_of(row))
        for _, row in rows
    )


@pytest.mark.usefixtures("each_kind_of_fence")
@pytest.mark.parametrize("operation", WRITES)
@pytest.mark.parametrize("variant", ["ordinary", "long work", "old index deleted"])
def test_delayed_write_is_in_an_index_that_became_active_meanwhile(operation, variant, monkeypatch):
    if variant == "long work":
        monkeypatch.setattr(leader_functions, "is_long_work", lambda *_: True)
    node = new_node()
    client, (delayed,) = suspended(node, 2, operation, WRITES[operation])
    if variant == "old index deleted":
        call(node, "UpdateTable", GlobalSecondaryIndexUpdates=[{"Delete": {"IndexName": "by-g"}}])
    assert add_index(node) == "ACTIVE"
    assert call(node, "Scan")["Items"] == []
    delayed._run_next_step()
    assert node.answer_to(client).status == 200
    assert call(node, "Scan", IndexName="by-h")["Items"] == [ITEM]


@pytest.mark.usefixtures("silent_member")
def test_table_stays_writable_if_its_fences_have_outlived_a_lost_description(monkeypatch):
    node, swap = new_node(), fences._swap
    monkeypatch.setattr(fences, "_swap", lambda *given: swap(*given[:-1], given[-1] + b"0"))
    add_index(node)
    call(node, "PutItem", **PUT)
    assert call(node, "Scan", IndexName="by-h")["Items"] == [ITEM]


def test_node_keeps_one_fence_until_the_table_is_deleted():
    node = new_node()
    add_index(node)
    assert (count_fences(node), len(NodeFences(node.one.node).versions)) == (0, 1)
    call(node, "DeleteTable")
    assert not NodeFences(node.one.node).versions


@pytest.mark.usefixtures("silent_member")
def test_fences_of_partitions_exist_only_from_a_backfill_until_the_table_is_deleted():
    node = new_node()
    assert count_fences(node) == 0
    add_index(node)
    assert count_fences(node) == node.one.node.ring.partitions
    call(node, "DeleteTable")
    assert count_fences(node) == 0
