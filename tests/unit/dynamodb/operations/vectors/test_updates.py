"""An update maintains a vector index only if it changes an attribute of the item's entry."""

import pytest

from kvorum.dynamodb.operations import leader_functions
from kvorum.dynamodb.operations.store import vector_entries
from tests.support.fakes.dynamodb import refused, stored_values
from tests.support.fakes.vectors import NAME, VectorTable, item, typed, vector_index


@pytest.fixture
def docs():
    docs = VectorTable(vector_index(key="shop", filters="kind"), others="shop kind")
    docs.put("a", (3, 4), shop="north", kind="book")
    return docs


def assignment(name, value):
    return {
        "TableName": NAME,
        "Key": item("a"),
        "UpdateExpression": "SET #name = :value",
        "ExpressionAttributeNames": {"#name": name},
        "ExpressionAttributeValues": {":value": typed(value)},
    }


def search(docs, shop="north", kind="book"):
    return docs.search((0, 0), 1, "shop = :s AND kind = :k", s=shop, k=kind)


@pytest.mark.pure
def test_update_of_another_attribute_decodes_the_item_once_and_skips_its_vector(docs, monkeypatch):
    calls = []

    def record(module, name):
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda value: calls.append(name) or function(value))

    record(vector_entries, "packed")
    record(leader_functions, "decode_json")
    docs.client.update_item(**assignment("views", 1))
    assert calls == ["decode_json"]
    assert search(docs) == [("a", 5)]


@pytest.mark.parametrize(
    ("name", "value", "condition", "score"),
    [
        ("vector", (6, 8), {}, 10),
        ("vector", (3, 4), {}, 5),
        ("shop", "south", {"shop": "south"}, 5),
        ("kind", "pen", {"kind": "pen"}, 5),
    ],
)
def test_update_of_the_vector_or_the_search_schema_replaces_the_entry(
    docs, name, value, condition, score
):
    docs.client.update_item(**assignment(name, value))
    assert search(docs, **condition) == [("a", score)]
    assert len(stored_values(docs.node, NAME, 1)) == 1


def test_update_of_one_component_is_validated_and_indexed(docs):
    request = assignment("vector", 0) | {"UpdateExpression": "SET #name[0] = :value"}
    docs.client.update_item(**request)
    assert search(docs) == [("a", 4)]
    request["ExpressionAttributeValues"] = {":value": typed("text")}
    assert "vector[0]" in refused(docs.client.update_item, **request)
