"""The only node describes its tables with exact counts, as other emulators do."""

from tests.support.fakes.emulator import EmulatorNode, item


def test_item_counts_of_a_table_and_its_indexes_follow_every_write():
    node, things = EmulatorNode(), {"TableName": "things"}

    def counts():
        described = node.db.describe_table(**things)["Table"]
        indexes = described["GlobalSecondaryIndexes"] + described["LocalSecondaryIndexes"]
        return [one["ItemCount"] for one in (described, *indexes)]

    assert counts() == [0, 0, 0]
    node.put("a", email="old", age=1)
    node.put("b")
    assert counts() == [2, 1, 1]
    node.put("a", email="new")
    assert counts() == [2, 1, 0]
    absent = {"Key": item("d"), "ConditionExpression": "attribute_not_exists(pk)"}
    node.db.transact_write_items(
        TransactItems=[
            {"Put": things | {"Item": item("c", email="x")}},
            {"Delete": things | {"Key": item("b")}},
            {"ConditionCheck": things | absent},
        ]
    )
    assert counts() == [2, 2, 0]
    node.db.delete_item(**things, Key=item("a"))
    assert counts() == [1, 1, 0]
    node.control("POST", "empty")
    assert counts() == [0, 0, 0]
