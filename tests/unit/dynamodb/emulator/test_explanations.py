"""Explanations name their caller, and are withdrawn when the program has reacted correctly."""

import pytest
from structlog.testing import capture_logs

from kvorum.dynamodb.emulator.explanations import LOG_DELAY_SECONDS
from tests.support.fakes.dynamodb import refused, table
from tests.support.fakes.emulator import EmulatorNode, item

THINGS = {"TableName": "things"}
QUERY = {"KeyConditionExpression": "pk = :a", "ExpressionAttributeValues": {":a": {"S": "a"}}}
PUTS = {"things": [{"PutRequest": {"Item": item(name)}} for name in "wxyz"]}


@pytest.fixture
def node():
    node = EmulatorNode()
    for number in range(5):
        node.put("a", str(number), age=number, email="x")
    return node.strict("short-pages", "unprocessed-items")


def counts(node):
    return {(one["caller"], one["cause"]): one["count"] for one in node.explanations()}


def test_explanations_are_kept_for_each_caller_and_name_the_fix(node):
    node.control("POST", "faults", operation="GetItem", delay_ms=1)
    for caller in ("caf%C3%A9.py:1", "shop.py:2", "shop.py:2"):
        with node.headers(caller=caller):
            node.db.scan(**THINGS)
    with node.headers(caller="test_shop.py:3", without="all"):
        node.get("a")
    assert counts(node) == {
        ("café.py:1", "short-pages"): 1,
        ("shop.py:2", "short-pages"): 2,
        ("test_shop.py:3", "fault"): 1,
    }
    first = node.explanations()[0]
    assert "LastEvaluatedKey" in first["fix"]
    assert first["text"] == f"{first['problem']}; {first['fix']}"


@pytest.mark.parametrize(
    ("operation", "request_"),
    [
        ("scan", THINGS),
        ("scan", THINGS | {"IndexName": "by-email"}),
        ("query", THINGS | QUERY),
        ("query", THINGS | QUERY | {"ScanIndexForward": False}),
        ("query", THINGS | QUERY | {"IndexName": "by-age", "ScanIndexForward": False}),
        ("execute_statement", {"Statement": "SELECT * FROM things WHERE pk = 'a'"}),
    ],
)
def test_only_the_page_that_was_not_continued_is_explained(node, operation, request_):
    sent, received = ("ExclusiveStartKey", "LastEvaluatedKey")
    if operation == "execute_statement":
        sent = received = "NextToken"
    read, start = getattr(node.db, operation), {}
    for caller in ("first", "second"):
        with node.headers(caller=caller):
            start = {sent: read(**request_, **start)[received]}
        assert counts(node) == {(caller, "short-pages"): 1}
    assert received not in read(**request_, **start)
    assert counts(node) == {}


def test_new_table_is_explained_at_the_line_that_has_created_it(node):
    with node.strict("new-tables").headers(caller="creator"):
        node.db.create_table(**table("new", "pk"))
    with node.headers(caller="user"):
        assert "ResourceNotFound" in refused(node.db.scan, TableName="new")
    assert counts(node) == {("creator", "new-tables"): 1}


def test_page_may_be_continued_with_a_key_condition(node):
    node.db.query(**THINGS, **QUERY)
    for last in "13":
        node.db.query(
            **THINGS,
            KeyConditionExpression="pk = :a AND sk > :last",
            ExpressionAttributeValues={":a": {"S": "a"}, ":last": {"S": last}},
        )
    assert counts(node) == {}


def test_careful_reader_does_not_excuse_a_careless_reader_of_the_same_page(node):
    with node.headers(caller="careful"):
        start = node.db.scan(**THINGS)["LastEvaluatedKey"]
    with node.headers(caller="careless"):
        node.db.scan(**THINGS)
    with node.headers(caller="careful"):
        node.items(ExclusiveStartKey=start)
    assert counts(node) == {("careless", "short-pages"): 1}


def test_batch_is_explained_until_the_program_has_sent_every_unprocessed_item_again(node):
    node.db.batch_write_item(RequestItems=PUTS)
    node.put("y")
    node.db.delete_item(**THINGS, Key=item("z"))
    with node.headers(without="all"):
        node.put("z")
    assert node.explained() == {"unprocessed-items"}
    node.db.batch_write_item(RequestItems={"things": PUTS["things"][-1:]})
    assert node.explained() == set()


def test_log_has_only_the_explanations_that_were_not_withdrawn_in_time(node):
    with capture_logs() as logs:
        node.items()
        with node.headers(caller="shop.py:1"):
            node.db.batch_write_item(RequestItems=PUTS)
        assert logs == []
        node.driver.loop.ring(LOG_DELAY_SECONDS)
        assert [(one["caller"], one["cause"]) for one in logs] == [
            ("shop.py:1", "unprocessed-items")
        ]
        node.db.scan(**THINGS)
        node.api.refuse()
    assert [one["cause"] for one in logs] == ["unprocessed-items", "short-pages"]
