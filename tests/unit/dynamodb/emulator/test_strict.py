"""The behaviors of strict mode other than stale reads."""

import itertools
import json

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.strict.new_tables import CREATING_US
from tests.support.fakes.dynamodb import defined, index, refused, table
from tests.support.fakes.emulator import EmulatorNode, item

SECOND = 1_000_000
DELETE = "DELETE FROM things WHERE pk = 'a' AND sk = '-'"
STREAM = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}}
TTL = {"TimeToLiveSpecification": {"Enabled": True, "AttributeName": "ends"}}


def test_node_that_is_not_strict_runs_item_operations_unwrapped():
    node, operation = EmulatorNode(), object()
    assert node.api.emulator.wrap("PutItem", operation) is operation
    node.strict().control("PUT", "strict", enabled=False)
    assert node.api.emulator.wrap("PutItem", operation) is operation


def test_behaviors_are_switched_off_by_name():
    node = EmulatorNode()
    left = node.control("PUT", "strict", without=["short_pages, Capacity"])["behaviors"]
    assert {*Behavior} - {*left} == {"short-pages", "capacity"}
    assert "short-pages" in node.control("PUT", "strict", without=["pages"])["message"]


# New tables.


@pytest.mark.parametrize("how", ["describe", "wait"])
def test_new_table_is_usable_after_it_was_described_or_after_a_second(how):
    node = EmulatorNode().strict()
    db, name = node.db, {"TableName": "new"}
    db.create_table(**table("new", "pk sk"))
    assert "ResourceNotFound" in refused(db.put_item, **name, Item=item("a"))
    assert "ResourceNotFound" in refused(db.execute_statement, Statement='SELECT * FROM "new"')
    assert "ResourceNotFound" in refused(db.update_time_to_live, **name, **TTL)
    assert "ResourceInUse" in refused(db.delete_table, **name)
    if how == "describe":
        assert db.describe_table(**name)["Table"]["TableStatus"] == "ACTIVE"
    else:
        node.pass_time(CREATING_US)
    db.put_item(**name, Item=item("a"))
    assert node.explained() == {"new-tables"}


def test_new_global_index_is_readable_after_it_was_described():
    node = EmulatorNode().strict()
    node.db.update_table(
        TableName="things",
        AttributeDefinitions=defined("city"),
        GlobalSecondaryIndexUpdates=[{"Create": index("by-city", "city")}],
    )
    assert node.items() == []
    assert "backfilling" in refused(node.items, IndexName="by-city")
    node.db.describe_table(TableName="things")
    assert node.items(IndexName="by-city") == []


# Pages.


@pytest.mark.parametrize(
    ("count", "limit", "sizes"),
    [(2, {}, [2]), (3, {}, [2, 1]), (9, {}, [2, 2, 5]), (9, {"Limit": 4}, [2, 2, 4, 1])],
)
def test_pages_start_short_and_lose_no_item(count, limit, sizes):
    node = EmulatorNode()
    for number in range(count):
        node.put("a", str(number), age=number)
    reads = [{}, {"IndexName": "by-age"}]
    expected = [node.items(**read) for read in reads]
    node.strict()
    for read, items in zip(reads, expected, strict=True):
        assert [len(page) for page in node.pages(**read, **limit)] == sizes
        again = node.pages(**read)
        assert again == [page for page in (items[:2], items[2:]) if page]
    assert node.explained() == set()
    assert ("NextToken" in node.db.execute_statement(Statement="SELECT * FROM things")) == (
        count > 2
    )
    assert node.explained() == ({"short-pages"} if count > 2 else set())


# Batches.


def test_batches_need_two_retries_and_return_their_items_in_reverse():
    node, items = EmulatorNode().strict(), [item(name) for name in "abcd"]
    writes, left = {"things": [{"PutRequest": {"Item": one}} for one in items]}, []
    while writes:
        writes = node.db.batch_write_item(RequestItems=writes)["UnprocessedItems"]
        left.append(4 - len(node.items(ConsistentRead=True)))
    assert left == [2, 1, 0]
    reads = {"things": {"Keys": items, "ConsistentRead": True, "ProjectionExpression": "pk"}}
    found = []
    while reads:
        response = node.db.batch_get_item(RequestItems=reads)
        found.append(response["Responses"]["things"])
        reads = response["UnprocessedKeys"]
    assert found == [[{"pk": {"S": name}} for name in names] for names in ("dc", "b", "a")]
    assert node.explained() == {"batch-order", "scan-order"}  # The latter is from ``items``.


@pytest.mark.parametrize("last", [item("a"), {"pk": {"S": "c"}}, item("c", age="old")])
def test_batch_is_rejected_whole_if_an_item_that_would_be_unprocessed_is_invalid(last):
    node = EmulatorNode().strict()
    writes = {"things": [{"PutRequest": {"Item": one}} for one in (item("a"), item("b"), last)]}
    assert "ValidationException" in refused(node.db.batch_write_item, RequestItems=writes)
    assert node.items(ConsistentRead=True) == []


def test_large_batch_get_reports_its_unprocessed_keys():
    node = EmulatorNode()
    for name in "abcdef":
        node.put(name, text="x" * 390_000)
    reads = {"things": {"Keys": [item(name) for name in "abcdef"]}}
    response = node.strict().db.batch_get_item(RequestItems=reads)
    assert response["UnprocessedKeys"] == {"things": {"Keys": [item("a"), item("b")]}}


# Streams and expiry.


def stream_reader(node):
    """Return a function that returns the next page of the table's stream."""
    streams = node.boto3("dynamodbstreams")
    arn = streams.list_streams()["Streams"][0]["StreamArn"]
    (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    iterator = streams.get_shard_iterator(
        StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="LATEST"
    )["ShardIterator"]

    def next_page(**options):
        nonlocal iterator
        page = streams.get_records(ShardIterator=iterator, **options)
        iterator = page["NextShardIterator"]
        return page["Records"]

    return next_page


def test_stream_has_an_empty_page_before_each_run_of_records():
    node = EmulatorNode(**STREAM).strict()
    next_page = stream_reader(node)
    for names in ("ab", "cd"):
        for name in names:
            node.put(name)
        assert (next_page(Limit=1), node.explained()) == ([], {"empty-stream-pages"})
        assert [len(next_page(Limit=1)) for _ in range(3)] == [1, 1, 0]
        assert node.explained() == set()


def with_expired_item(node):
    node.db.update_time_to_live(TableName="things", **TTL)
    now = node.one.node.env.wall // SECOND
    node.put("short", ends=now + 2, email="x")
    node.put("long", ends=now + 3600, email="x")
    return node


@pytest.mark.parametrize("is_strict_before_write", [True, False])
def test_expired_item_stays_until_the_test_lets_it_go(is_strict_before_write):
    node = EmulatorNode(**STREAM)
    with_expired_item(node.strict("late-expiry") if is_strict_before_write else node)
    node.strict("late-expiry")
    next_page = stream_reader(node)
    node.run_in_background(20)
    assert (len(node.items(IndexName="by-email")), next_page()) == (2, [])
    assert node.explained() == {"late-expiry"}
    assert node.control("POST", "expire") == {"deleted": 1}
    assert [one["pk"]["S"] for one in node.items(IndexName="by-email")] == ["long"]
    (record,) = next_page()
    assert (record["eventName"], record["userIdentity"]["Type"]) == ("REMOVE", "Service")


def test_call_without_late_expiry_deletes_expired_items_unless_it_is_fully_exempt():
    node = with_expired_item(EmulatorNode().strict("late-expiry", "capacity"))
    node.run_in_background(3)
    with node.headers(without="all"):
        assert node.get("short") is not None
    with node.headers(without="late-expiry"):
        assert [one["pk"]["S"] for one in node.items(IndexName="by-email")] == ["long"]
        node.put("short")
    assert (node.get("short"), node.explained()) == (item("short"), set())


def test_items_of_a_strict_run_expire_after_a_restart_without_strict_mode():
    node = with_expired_item(EmulatorNode().strict())
    node.open_port()
    node.control("PUT", "strict", enabled=False)
    node.run_in_background(20)
    assert [one["pk"]["S"] for one in node.items()] == ["long"]


# Transactions.


def transaction(*names, **options):
    puts = [{"Put": {"TableName": "things", "Item": item(name)}} for name in names]
    return {"TransactItems": puts, **options}


@pytest.mark.parametrize(
    ("operation", "request_", "error", "reasons"),
    [
        ("TransactWriteItems", transaction("c", "b"), "Canceled", ["None", "TransactionConflict"]),
        ("TransactWriteItems", transaction("a", "b", ClientRequestToken="t"), "InProgress", []),
        ("PutItem", {"TableName": "things", "Item": item("a")}, "Conflict", []),
        ("ExecuteStatement", {"Statement": DELETE}, "Conflict", []),
        ("TransactWriteItems", transaction("c"), "", []),
        ("GetItem", {"TableName": "things", "Key": item("a")}, "", []),
    ],
)
def test_call_that_overlaps_with_a_transaction(operation, request_, error, reasons):
    node = EmulatorNode().strict()
    body = json.dumps(transaction("a", "b", ClientRequestToken="t")).encode()
    running = node.sent("TransactWriteItems", body)
    node.run_for(0.005)
    response = node.call(operation, json.dumps(request_).encode()).json()
    assert response.get("__type", "").endswith(f"#Transaction{error}Exception") == bool(error)
    assert [reason["Code"] for reason in response.get("CancellationReasons", ())] == reasons
    assert node.answer_to(running).status == 200
    assert node.call(operation, json.dumps(request_).encode()).status == 200


def test_sequential_transactions_never_conflict_and_hardly_wait():
    node = EmulatorNode().strict()
    began = node.one.node.env.now
    for _ in range(100):
        node.db.transact_write_items(**transaction("a"))
    assert node.one.node.env.now - began < 100 * 5000


# Capacity.


def provisioned(table_units, index_units):
    def units(count):
        return {"ProvisionedThroughput": {"ReadCapacityUnits": count, "WriteCapacityUnits": count}}

    indexes = [index("by-email", "email") | units(index_units)]
    options = {"BillingMode": "PROVISIONED", "GlobalSecondaryIndexes": indexes}
    return EmulatorNode(**options, **units(table_units)).strict("capacity")


def until_throttled(call):
    """Return how often a call succeeds, and the reason for which it is then throttled."""
    for successes in range(20):
        try:
            call()
        except ClientError as error:
            return successes, error.response["ThrottlingReasons"][0]["reason"]
    return None


@pytest.mark.parametrize("behavior", ["capacity", "short-pages"])
def test_move_is_told_whether_the_node_enforces_capacity(behavior):
    node = EmulatorNode().strict(behavior)
    described = node.call("DescribeEndpoints", b"{}", **{"x-kvorum-copy": "1"}).json()
    assert described["AcceptsUnindexedItems"]
    assert described.get("EnforcesCapacity", False) == (behavior == "capacity")
    assert node.call("DescribeEndpoints", b"{}").json().keys() == {"Endpoints"}


@pytest.mark.parametrize(("units", "subject"), [((1, 100), "Table"), ((100, 1), "Index")])
def test_writes_are_throttled_after_five_minutes_worth_of_units(units, subject):
    node = provisioned(*units)

    names = itertools.count()

    def put():
        node.put(str(next(names)), email="x", text="x" * 110_000)  # This costs 108 units.

    assert until_throttled(put) == (3, f"{subject}WriteProvisionedThroughputExceeded")
    canceled = refused(node.db.transact_write_items, **transaction("a"))
    assert "[ProvisionedThroughputExceeded]" in canceled
    assert node.get("0") is not None
    node.pass_time(20 * SECOND)
    assert until_throttled(put)[0] == 0
    node.pass_time(5 * SECOND)
    assert until_throttled(put)[0] == 1
    assert node.explained() == {"capacity"}


def test_throttling_is_not_explained_once_the_sdks_retry_has_succeeded():
    node = provisioned(1, 1)
    for name in "abc":
        node.put(name, text="x" * 110_000)
    put = json.dumps({"TableName": "things", "Item": item("d")}).encode()
    assert node.call("PutItem", put, amz_sdk_invocation_id="1").status == 400
    assert node.explained() == {"capacity"}
    node.pass_time(30 * SECOND)
    assert node.call("PutItem", put, amz_sdk_invocation_id="1").status == 200
    assert node.explained() == set()


def test_batch_leaves_the_items_beyond_the_capacity_unprocessed():
    node = provisioned(1, 1)
    puts = [{"PutRequest": {"Item": item(name, text="x" * 110_000)}} for name in "abcde"]
    left = node.db.batch_write_item(RequestItems={"things": puts})["UnprocessedItems"]
    assert left == {"things": puts[3:]}
    assert "ProvisionedThroughputExceeded" in refused(node.db.batch_write_item, RequestItems=left)
    reads = until_throttled(lambda: node.items(ConsistentRead=True))  # Each costs 81 units.
    assert reads == (4, "TableReadProvisionedThroughputExceeded")


@pytest.mark.parametrize("detail", ["NONE", "TOTAL", "INDEXES"])
def test_consumed_capacity_has_the_detail_that_was_requested(detail):
    put = {"TableName": "things", "Item": item("a", email="x"), "ReturnConsumedCapacity": detail}
    strict, plain = (node.db.put_item(**put) for node in (provisioned(5, 5), EmulatorNode()))
    assert strict.get("ConsumedCapacity") == plain.get("ConsumedCapacity")
