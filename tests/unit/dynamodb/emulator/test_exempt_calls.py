"""A request header switches off behaviors for one call. See also ``test_stale_reads.py``."""

import json

from tests.support.fakes.dynamodb import index, refused, table
from tests.support.fakes.emulator import EmulatorNode, item
from tests.support.mentions import assert_mentions


def test_exempt_batches_and_pages_are_complete():
    node, items = EmulatorNode().strict(), [item("a", name) for name in "abcde"]
    with node.headers(without="all"):
        puts = {"things": [{"PutRequest": {"Item": one}} for one in items]}
        assert node.db.batch_write_item(RequestItems=puts)["UnprocessedItems"] == {}
        read = node.db.batch_get_item(RequestItems={"things": {"Keys": items}})
        assert (read["Responses"]["things"], node.pages()) == (items, [items])
    assert node.explained() == set()
    assert [len(page) for page in node.pages()] == [2, 2, 1]


def test_table_of_an_exempt_call_is_active_and_an_exempt_call_may_use_a_new_table():
    node = EmulatorNode().strict()
    node.db.create_table(**table("new", "pk sk"))
    with node.headers(without="new-tables"):
        node.db.put_item(TableName="new", Item=item("a"))
    assert "ResourceNotFound" in refused(node.db.put_item, TableName="new", Item=item("a"))
    with node.headers(without="all"):
        node.db.delete_table(TableName="new")
        node.db.create_table(**table("new", "pk sk"))
    node.db.put_item(TableName="new", Item=item("a"))


def test_exempt_calls_use_no_capacity():
    units = {"ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}}
    indexes = [index("by-email", "email") | units]
    node = EmulatorNode(BillingMode="PROVISIONED", GlobalSecondaryIndexes=indexes, **units).strict()
    with node.headers(without="all"):
        for name in "abcde":
            node.put(name, text="x" * 110_000)
    node.put("f")
    assert node.explained() == set()


def test_exempt_write_does_not_conflict_with_a_transaction():
    node, put = EmulatorNode().strict(), {"TableName": "things", "Item": item("a")}
    running = node.sent(
        "TransactWriteItems", json.dumps({"TransactItems": [{"Put": put}]}).encode()
    )
    node.run_for(0.005)
    assert "TransactionConflict" in refused(node.db.put_item, **put)
    with node.headers(without="all"):
        node.db.put_item(**put)
    assert node.answer_to(running).status == 200


def test_header_cannot_switch_a_behavior_on_or_name_an_unknown_one():
    node = EmulatorNode().strict("capacity")
    with node.headers(without="capacity"):
        node.put("a")
        assert node.get("a") == item("a")
    with node.headers(without="stale"):
        assert_mentions(refused(node.items), "X-Kvorum-Without", "'stale'", "stale-reads")
