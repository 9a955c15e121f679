"""A limit slows a call without making it impossible, and a limit on work bounds a user's cost."""

import json

import pytest

from kvorum.client.user_types import decode_users
from kvorum.errors import BAD_REQUEST, THROTTLED
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.rate_limits import BYTES, REQUESTS, WORK
from kvorum.model.tables import CONSUMERS
from kvorum.model.users import OWNER, TABLES, AccessLevel
from kvorum.wire.messages import TableSet
from kvorum.wire.messages.changes import OLDEST, ChangesQuery
from kvorum.wire.messages.listing import KeysQuery
from kvorum.wire.messages.ranges import RangeQuery
from kvorum.wire.messages.record_pages import RecordPageQuery
from kvorum.wire.messages.user_admin import UserList
from tests.support.fakes.dynamodb import defined, index, table
from tests.support.fakes.secure_node import SecureNode, basic

SECOND = 1_000_000
ITEMS = [{"id": {"S": str(number)}} for number in range(200)]


def batch(items):
    return {"RequestItems": {"items": [{"PutRequest": {"Item": item}} for item in items]}}


def with_user(limits):
    node = SecureNode()
    node.change_user("reports", {"*": AccessLevel.WRITE} | limits)
    return node, node.native(OWNER), node.native("reports")


def with_items(limits):
    node, owner, user = with_user(limits)
    owner.dynamodb("CreateTable", **table("items", "id"))
    for first in range(0, len(ITEMS), 25):
        owner.dynamodb("BatchWriteItem", **batch(ITEMS[first : first + 25]))
    return node, owner, user


def debt_seconds(node):
    return node.one.node.rate_limiter.wait_us("reports", WORK) / SECOND


@pytest.mark.parametrize("limit", [(REQUESTS, 5), (BYTES, 500)])
def test_call_larger_than_its_tables_limit_succeeds_and_delays_the_next(limit):
    node, owner, user = with_items({})
    owner.dynamodb("ConfigureStorage", TableName="items", Limits=[limit])
    assert user.dynamodb("Scan", TableName="items")["Count"] == len(ITEMS)
    assert user.dynamodb("Scan", TableName="items")["__type"].endswith("ThrottlingException")
    for _ in range(120):
        node.advance(SECOND)
    puts = [{"Put": {"TableName": "items", "Item": item}} for item in ITEMS[:25]]
    assert user.dynamodb("TransactWriteItems", TransactItems=puts) == {}


def test_batch_still_leaves_the_items_beyond_its_tables_limit_unprocessed():
    _, owner, user = with_items({})
    owner.dynamodb("ConfigureStorage", TableName="items", Limits=[(REQUESTS, 5)])
    response = user.dynamodb("BatchWriteItem", **batch(ITEMS[:25]))
    assert len(response["UnprocessedItems"]["items"]) == 20


def test_backfill_neither_waits_for_the_tables_limit_nor_uses_it_up():
    _, owner, user = with_items({})
    owner.dynamodb("ConfigureStorage", TableName="items", Limits=[(REQUESTS, 2)])
    updates = [{"Create": index("by-color", "color")}]
    owner.dynamodb(
        "UpdateTable",
        TableName="items",
        AttributeDefinitions=defined("color"),
        GlobalSecondaryIndexUpdates=updates,
    )
    assert user.dynamodb("Scan", TableName="items", IndexName="by-color")["Count"] == 0
    assert user.dynamodb("GetItem", TableName="items", Key=ITEMS[0]) == {"Item": ITEMS[0]}


def test_http_batch_makes_progress_at_one_request_per_second():
    node, _, _ = with_user({REQUESTS: 1})
    body = json.dumps({"requests": [{"op": "get", "key": "k"}] * 2}).encode()
    headers = {"authorization": basic("reports"), "content_type": "application/json"}
    response = node.client().ask("POST", "/tables/default/batch", body, **headers)
    assert [result["status"] for result in response.json()["results"]] == [404, 429]


def test_limit_on_work_paces_a_filtered_scan_which_still_reads_every_item_once():
    node, _, user = with_items({WORK: 20})
    began, scanned = node.one.env.now, []
    request = {"TableName": "items", "FilterExpression": "attribute_exists(refund)"}
    while True:
        page = user.dynamodb("Scan", **request)
        scanned.append(page["ScannedCount"])
        assert user.dynamodb("Scan", **request).code == THROTTLED
        node.advance(int(debt_seconds(node) * SECOND) + 1)
        if "LastEvaluatedKey" not in page:
            break
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]
    assert max(scanned) < sum(scanned) == len(ITEMS)
    assert node.one.env.now - began >= 9 * SECOND


@pytest.mark.parametrize(
    ("operation", "body"),
    [
        ("BatchWriteItem", batch(ITEMS[:25])),
        ("BatchGetItem", {"RequestItems": {"items": {"Keys": ITEMS[:25]}}}),
    ],
)
def test_items_of_a_batch_count_as_work_but_not_as_requests(operation, body):
    node, _, user = with_items({WORK: 1, REQUESTS: 2})
    user.dynamodb(operation, **body)
    assert 25 <= debt_seconds(node) <= 30
    assert node.one.node.rate_limiter.wait_us("reports", REQUESTS) == 0


@pytest.mark.parametrize(
    "query",
    [
        lambda table_id: KeysQuery(1, table_id, b"", b"", 1000),
        lambda table_id: KeysQuery(1, table_id, b"no match", b"", 1000),
        lambda table_id: RecordPageQuery(1, table_id, b"", b"\1\0\0", SPACE_HINTS, True, 0),
        lambda table_id: RangeQuery(1, table_id, b"k", b"", None, False, 1000, True),
    ],
)
def test_records_of_a_page_count_as_work(query):
    node, owner, user = with_user({WORK: 1})
    orders = node.one.create("orders", resolution="atomic")
    for number in range(50):
        owner.set(orders, b"k", b"v", b"%d" % number)
    user.ask(query(orders))
    assert 49 <= debt_seconds(node) <= 100


@pytest.mark.parametrize("limit", [{BYTES: 8000}, {WORK: 2}])
def test_feed_waits_for_its_users_debt_while_the_position_can_be_saved(limit):
    node, owner, user = with_user(limit)
    orders, positions = (
        node.one.create(name, resolution="atomic") for name in ("orders", CONSUMERS)
    )
    owner.set(orders, b"k", b"v" * 24_000)
    query = ChangesQuery(1, orders, [OLDEST], 5000)
    assert user.ask(query).changes
    began = node.one.env.now
    assert user.get(orders, b"k").code == THROTTLED
    assert user.set(positions, b"orders/search", b"[1]").acks
    assert user.ask(query).changes
    assert 2 * SECOND <= node.one.env.now - began < 4 * SECOND
    impatient = user.ask(ChangesQuery(1, orders, [OLDEST], 0))
    assert impatient.code == THROTTLED if WORK in limit else impatient.changes


def test_limit_on_work_is_stored_as_a_register_that_earlier_releases_accept():
    _, owner, _ = with_user({WORK: 2})
    stored = owner.ask(UserList(1, everything=True)).users[-1]
    assert (stored.tables, stored.last, stored.level) == ("kvorum.work-limit", 2, AccessLevel.NONE)
    assert TABLES.fullmatch(stored.tables)
    assert decode_users(owner.ask(UserList(1)).users)[0][1:] == ({"*": "write"}, (1,), {"work": 2})
    assert owner.ask(TableSet(1, "default", limits=[(WORK, 2)])).code == BAD_REQUEST


def test_limit_on_work_shortens_the_pages_of_a_feed_without_skipping_a_change():
    node, owner, user = with_user({WORK: 10})
    orders = node.one.create("orders", resolution="atomic")
    for number in range(50):
        owner.set(orders, b"%d" % (number % 3), b"v")
    began, position, pages = node.one.env.now, [OLDEST], []
    for _ in range(4):
        page = user.ask(ChangesQuery(1, orders, position, 5000))
        pages.append(page.changes)
        position = page.position
    assert [len(page) for page in pages] == [16, 16, 16, 2]
    assert [change for page in pages for change in page] == owner.ask(
        ChangesQuery(1, orders, [OLDEST])
    ).changes
    assert node.one.env.now - began >= 4 * SECOND
