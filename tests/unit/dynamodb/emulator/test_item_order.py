"""Small tables return their items in key order, and strict mode reverses what AWS leaves open."""

from random import Random

import pytest

from kvorum.dynamodb.emulator import item_order
from kvorum.model.key_hashing import REPEATABLE_HASH_KEY, TABLE_ID_OFFSET, Locator, engine_key
from tests.support.fakes.dynamodb import refused, table
from tests.support.fakes.emulator import EmulatorNode, item

KEYS = [(pk, sk) for pk in ("a", "a\0", "ab", "b") for sk in "12"]
BY_EMAIL = {
    "IndexName": "by-email",
    "KeyConditionExpression": "email = :e",
    "ExpressionAttributeValues": {":e": {"S": "x"}},
}


def keys_of(items):
    return [(one["pk"]["S"], one["sk"]["S"]) for one in items]


@pytest.fixture
def node():
    node = EmulatorNode()
    for key in Random(1).sample(KEYS, len(KEYS)):
        node.put(*key, email="x")
    return node


@pytest.mark.parametrize("limit", [{}, {"Limit": 1}, {"Limit": 3}])
def test_scan_and_equal_index_keys_follow_the_primary_key(node, limit):
    assert (
        keys_of(node.items(**limit)) == keys_of(node.items(IndexName="by-email", **limit)) == KEYS
    )
    assert keys_of(node.items("query", **BY_EMAIL, **limit)) == KEYS
    assert keys_of(node.items("query", **BY_EMAIL, **limit, ScanIndexForward=False)) == KEYS[::-1]
    assert keys_of(node.db.execute_statement(Statement="SELECT * FROM things")["Items"]) == KEYS


def test_numbers_are_sorted_by_value():
    db, numbers = EmulatorNode().db, ["-10", "-2", "0.5", "9", "10"]
    db.create_table(**table("numbers", "id:N"))
    for number in numbers:
        db.put_item(TableName="numbers", Item={"id": {"N": number}})
    assert [one["id"]["N"] for one in db.scan(TableName="numbers")["Items"]] == numbers


@pytest.mark.parametrize("forward", [True, False])
def test_query_of_an_index_keeps_the_order_of_its_sort_key(forward):
    node, expected = EmulatorNode(), [(1, "x"), (1, "y"), (1, "z"), (2, "a"), (10, "b"), (10, "c")]
    for age, sk in expected:
        node.put("a", sk, age=age)
    request = {"IndexName": "by-age", "ScanIndexForward": forward, "Limit": 2}
    request["KeyConditions"] = {
        "pk": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "a"}]}
    }
    for names in ("xyzabc", "zyxacb"):
        found = "".join(sk for _, sk in keys_of(node.items("query", **request)))
        assert found == (names if forward else names[::-1])
        node.strict("scan-order")


def test_strict_scan_reverses_the_partitions_but_not_their_items(node):
    expected = [(pk, sk) for pk in ("b", "ab", "a\0", "a") for sk in "12"]
    assert keys_of(node.strict("scan-order", "short-pages").items()) == expected
    assert node.explained() == {"scan-order"}


def test_order_is_not_explained_if_aws_defines_it():
    node = EmulatorNode().strict("scan-order")
    node.put("a", "1")
    node.put("a", "2")
    assert (keys_of(node.items()), node.explained()) == (KEYS[:2], set())


def test_segments_and_starting_keys_without_an_item_work_in_key_order(node):
    segments = [keys_of(node.items(Segment=one, TotalSegments=3, Limit=1)) for one in range(3)]
    assert sorted(key for keys in segments for key in keys) == KEYS
    assert segments == [sorted(keys) for keys in segments]
    assert keys_of(node.items(ExclusiveStartKey=item("aa"))) == KEYS[4:]
    assert "starting key" in refused(node.items, ExclusiveStartKey={"pk": {"S": "a"}})


@pytest.mark.parametrize("limits", [(100, 1), (1, 100)], ids=["grows", "shrinks"])
@pytest.mark.parametrize("strict", [False, True])
def test_scan_keeps_its_order_when_the_rules_change_between_pages(
    node, monkeypatch, limits, strict
):
    monkeypatch.setattr(item_order, "SORTED_ITEMS_MAX", limits[0])
    first = node.db.scan(TableName="things", Limit=3)
    monkeypatch.setattr(item_order, "SORTED_ITEMS_MAX", limits[1])
    if strict:
        node.strict("scan-order")
    node.items()  # Another Scan begins under the new rules.
    rest = node.items(ExclusiveStartKey=first["LastEvaluatedKey"], Limit=2)
    assert sorted(keys_of(first["Items"] + rest)) == KEYS


def test_positions_on_the_in_memory_node_do_not_depend_on_the_table_id():
    ids, locator = (b"1" * 8, b"2" * 8), Locator(REPEATABLE_HASH_KEY)
    keys = [engine_key(REPEATABLE_HASH_KEY, one, b"ann", b"") for one in ids]
    assert keys == [locator.engine_key(one, b"ann", b"") for one in ids]
    assert keys[0] != keys[1]
    assert keys[0][:TABLE_ID_OFFSET] == keys[1][:TABLE_ID_OFFSET]
