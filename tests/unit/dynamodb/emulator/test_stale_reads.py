"""In strict mode, eventually consistent reads return the state before the last write once."""

from random import Random

import pytest

from kvorum.dynamodb.emulator.strict import stale_reads
from kvorum.dynamodb.emulator.strict.stale_reads import SETTLE_US
from tests.support.fakes.emulator import EmulatorNode, item

OLD, NEW = item("ann", age=1, email="old"), item("ann", age=2, email="new")
KEY = {"TableName": "things", "Key": item("ann")}
SELECT = "SELECT * FROM things WHERE pk = 'ann' AND sk = '-'"


def equal(name, value):
    return {
        "KeyConditionExpression": f"{name} = :v",
        "ExpressionAttributeValues": {":v": {"S": value}},
    }


def batch_get(node, **options):
    reads = {"things": {"Keys": [item("ann")], **options}}
    return node.db.batch_get_item(RequestItems=reads)["Responses"]["things"]


READS = {
    "get": lambda node, **options: [*filter(None, [node.get("ann", **options)])],
    "batch": batch_get,
    "query": lambda node, **options: node.items("query", **equal("pk", "ann"), **options),
    "scan": lambda node, **options: node.items(**options),
    "local index": lambda node, **options: node.items(
        "query", IndexName="by-age", Select="ALL_ATTRIBUTES", **equal("pk", "ann"), **options
    ),
    "select": lambda node, **options: node.db.execute_statement(Statement=SELECT, **options)[
        "Items"
    ],
}
WRITES = {
    "put": lambda db: db.put_item(TableName="things", Item=NEW),
    "update": lambda db: db.update_item(
        **KEY, AttributeUpdates={name: {"Value": NEW[name]} for name in ("age", "email")}
    ),
    "batch": lambda db: db.batch_write_item(
        RequestItems={"things": [{"PutRequest": {"Item": NEW}}]}
    ),
    "transaction": lambda db: db.transact_write_items(
        TransactItems=[{"Put": {"TableName": "things", "Item": NEW}}]
    ),
    "statement": lambda db: db.execute_statement(
        Statement="UPDATE things SET age = 2 SET email = 'new' WHERE pk = 'ann' AND sk = '-'"
    ),
}


@pytest.fixture
def node():
    node = EmulatorNode()
    node.db.put_item(TableName="things", Item=OLD)
    return node.strict()


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_first_read_after_an_update_a_delete_or_an_insert_is_stale(node, read):
    for write, before, after in (
        (WRITES["put"], [OLD], [NEW]),
        (lambda db: db.delete_item(**KEY), [NEW], []),
        (WRITES["put"], [], [NEW]),
    ):
        write(node.db)
        assert read(node, ConsistentRead=True) == after
        assert [read(node), read(node)] == [before, after]
    assert node.explained() == {"stale-reads"}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_every_kind_of_write_leaves_the_table_and_the_global_index_behind(node, write):
    write(node.db)
    for old, new in (([OLD], []), ([], [NEW])):
        assert node.items("query", IndexName="by-email", **equal("email", "new")) == new
        assert node.items("query", IndexName="by-email", **equal("email", "old")) == old
    assert node.explained() == {"stale-indexes"}
    assert node.get("ann") == OLD


def test_old_image_is_projected_and_filtered(node):
    WRITES["put"](node.db)
    assert batch_get(node, ProjectionExpression="email") == [{"email": {"S": "old"}}]
    is_old = {"email": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "old"}]}}
    assert node.items(IndexName="by-email", ScanFilter=is_old) == [OLD]


def test_query_for_the_newest_item_returns_the_previous_one(node):
    node.put("ann", "z")
    request = {"TableName": "things", "Limit": 1, "ScanIndexForward": False, **equal("pk", "ann")}
    assert [node.db.query(**request)["Items"] for _ in range(2)] == [[OLD], [item("ann", "z")]]


def test_conditions_and_transactional_reads_see_the_current_item(node):
    WRITES["put"](node.db)
    assert node.db.transact_get_items(TransactItems=[{"Get": KEY}])["Responses"] == [{"Item": NEW}]
    node.db.delete_item(**KEY, Expected={"email": {"Value": NEW["email"]}})


def test_reads_are_current_after_settle_or_a_pause(node):
    for number, wait in enumerate(
        (lambda: node.control("POST", "settle"), lambda: node.pass_time(SETTLE_US))
    ):
        node.put("ann", age=number + 5)
        wait()
        assert node.get("ann") == item("ann", age=number + 5)
    assert node.explained() == set()


def test_each_write_becomes_visible_by_its_own_age_in_a_busy_table(node):
    WRITES["put"](node.db)
    for beat in range(4):
        node.pass_time(SETTLE_US // 4)
        node.put("heartbeat", email=f"beat {beat}")
    assert (node.get("ann"), node.get("heartbeat")) == (NEW, item("heartbeat", email="beat 2"))
    assert {one["email"]["S"] for one in node.items(IndexName="by-email")} == {"new", "beat 2"}


def test_only_the_oldest_writes_become_visible_when_too_many_items_have_changed(node, monkeypatch):
    monkeypatch.setattr(stale_reads, "CHANGES_MAX", 3)
    for name in "abcd":
        node.put(name)
    assert [node.get(name) for name in "abcd"] == [item("a"), item("b"), None, None]


@pytest.mark.parametrize("read", READS.values(), ids=READS)
@pytest.mark.parametrize("without", ["all", "short-pages, stale-reads"])
def test_exempt_read_is_current_and_the_next_read_is_still_stale(node, read, without):
    WRITES["put"](node.db)
    with node.headers(without=without):
        assert (read(node), node.explained()) == ([NEW], set())
    assert read(node) == [OLD]


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_exempt_write_counts_as_old_and_leaves_other_items_stale(node, write):
    node.put("ann", age=7, email="between")
    node.put("bob", email="new")
    with node.headers(without="all"):
        write(node.db)
    assert (node.items(), node.items(IndexName="by-email")) == ([NEW], [NEW])


@pytest.mark.parametrize(("behavior", "of_table", "of_index"), [
    ("stale-reads", [OLD], [NEW]), ("stale-indexes", [NEW], [OLD]), ("capacity", [NEW], [NEW]),
])  # fmt: skip
def test_tables_and_global_indexes_are_switched_separately(node, behavior, of_table, of_index):
    WRITES["put"](node.strict(behavior).db)
    assert (node.items(), node.items(IndexName="by-email")) == (of_table, of_index)


@pytest.mark.parametrize("seed", range(3))
def test_paginated_reads_show_exactly_the_earlier_state_and_then_the_current_one(seed):
    node, random = EmulatorNode().strict(), Random(seed)
    reads = [
        ("scan", {}),
        ("scan", {"IndexName": "by-email", "Limit": 3}),
        ("query", {"IndexName": "by-age", "ScanIndexForward": False, **equal("pk", "a")}),
    ]

    def read_all():
        return [node.items(operation, **options) for operation, options in reads]

    before = read_all()
    for _ in range(3):
        for key in random.sample([(pk, sk) for pk in "ab" for sk in "123456"], 7):
            if random.random() < 0.3:
                node.db.delete_item(TableName="things", Key=item(*key))
            else:
                node.put(*key, age=random.randrange(4), email=random.choice("xyz"))
        assert read_all() == before
        before = read_all()
        assert before == [node.strict("scan-order").items(one, **options) for one, options in reads]
        node.strict()
