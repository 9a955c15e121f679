"""Tests that secondary indexes match their table after every write, including failed writes."""

from typing import Any

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.operations.store.index_maintenance import CLAIM_GRACE_US
from kvorum.dynamodb.operations.tables import backfill
from kvorum.features.atomic.mutations import is_alive
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SPACE_HINTS, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.records.stored_record import record_of
from tests.support.fakes.dynamodb import DynamoNode, defined, index, table


@pytest.fixture(scope="module")
def node() -> DynamoNode:
    return DynamoNode()


@pytest.fixture(scope="module")
def client(node: DynamoNode) -> Any:
    client = node.boto3(checked=False)
    indexes = {
        "GlobalSecondaryIndexes": [
            index("by-state", "state", "due"),
            index("short", "state", ProjectionType="INCLUDE", NonKeyAttributes=["n"]),
        ],
        "LocalSecondaryIndexes": [index("by-due", "id", "due", ProjectionType="KEYS_ONLY")],
    }
    client.create_table(**table("orders", "id at:N", "state due:N", **indexes))
    return client


def order(number: int, state: str, due: int | None = None) -> dict[str, Any]:
    item = {"id": {"S": "alice"}, "at": {"N": str(number)}, "state": {"S": state}}
    return item | ({} if due is None else {"due": {"N": str(due)}})


def query_index(
    client: Any, index: str, name: str, value: str, **more: Any
) -> list[dict[str, Any]]:
    pages = client.get_paginator("query").paginate(
        TableName="orders",
        IndexName=index,
        KeyConditionExpression="#k = :v",
        ExpressionAttributeNames={"#k": name},
        ExpressionAttributeValues={":v": {"S": value}},
        PaginationConfig={"PageSize": 2},
        **more,
    )
    return [item for page in pages for item in page["Items"]]


def numbers(items: list[dict[str, Any]]) -> list[int]:
    return [int(item["at"]["N"]) for item in items]


def test_index_reflects_every_kind_of_write(client: Any) -> None:
    for number, due in enumerate((30, -5, 7, 7, 100)):
        client.put_item(TableName="orders", Item=order(number, "new", due))
    # This item is not in the index, because it has no ``due`` attribute.
    client.put_item(TableName="orders", Item=order(9, "new"))
    assert numbers(query_index(client, "by-state", "state", "new")) in (
        [1, 2, 3, 0, 4],
        [1, 3, 2, 0, 4],
    )
    assert numbers(query_index(client, "by-due", "id", "alice", ScanIndexForward=False))[:2] == [
        4,
        0,
    ]
    client.update_item(
        TableName="orders",
        Key={"id": {"S": "alice"}, "at": {"N": "4"}},
        UpdateExpression="SET #s = :s",
        ExpressionAttributeNames={"#s": "state"},
        ExpressionAttributeValues={":s": {"S": "sent"}},
    )
    client.delete_item(TableName="orders", Key={"id": {"S": "alice"}, "at": {"N": "1"}})
    assert numbers(query_index(client, "by-state", "state", "sent")) == [4]
    assert sorted(numbers(query_index(client, "by-state", "state", "new"))) == [0, 2, 3]
    assert client.scan(TableName="orders", IndexName="by-state")["Count"] == 4


def test_failed_conditional_write_leaves_index_unchanged(client: Any) -> None:
    client.put_item(TableName="orders", Item=order(20, "kept", 1))
    for state in ("kept", "other"):
        with pytest.raises(ClientError):
            client.put_item(
                TableName="orders",
                Item=order(20, state, 1),
                ConditionExpression="attribute_not_exists(id)",
            )
    assert numbers(query_index(client, "by-state", "state", "kept")) == [20]
    assert query_index(client, "by-state", "state", "other") == []


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_index_returns_only_projected_attributes_and_validates_its_keys(client: Any) -> None:
    item = order(30, "projected", 1) | {"n": {"N": "1"}, "more": {"S": "x"}}
    client.put_item(TableName="orders", Item=item)
    short = {name: value for name, value in item.items() if name not in ("due", "more")}
    assert query_index(client, "short", "state", "projected") == [short]
    assert query_index(client, "by-state", "state", "projected") == [item]
    with pytest.raises(ClientError, match="index short does not project \\[more\\]"):
        query_index(client, "short", "state", "projected", ProjectionExpression="more")
    with pytest.raises(ClientError, match="index short does not project \\[more\\]"):
        client.execute_statement(Statement="SELECT more FROM orders.short")
    with pytest.raises(ClientError, match="Index Key state Expected: S Actual: N IndexName: short"):
        client.put_item(TableName="orders", Item=item | {"state": {"N": "1"}})
    with pytest.raises(ClientError, match="Index Key state Actual Size: 2049 bytes Max Size: 2048"):
        client.put_item(TableName="orders", Item=item | {"state": {"S": "x" * 2049}})


def test_index_read_fetches_no_more_items_than_its_limit(node: DynamoNode, client: Any) -> None:
    for number in range(10):
        client.put_item(TableName="orders", Item=order(200 + number, "limited", number))
    counters = node.one.env.counters
    for limit in (1, 7):
        before = counters.gets
        page = client.scan(TableName="orders", IndexName="by-state", Limit=limit)
        rest = client.query(
            TableName="orders",
            IndexName="by-state",
            KeyConditionExpression="#s = :s",
            ExpressionAttributeNames={"#s": "state"},
            Limit=limit,
            ExpressionAttributeValues={":s": {"S": "limited"}},
        )
        assert page["Count"] == rest["Count"] == limit
        assert counters.gets - before <= 2 * limit + node.one.ring.partitions + 3


def test_local_index_fetches_unprojected_attributes_from_table(client: Any) -> None:
    item = {"id": {"S": "bob"}, "at": {"N": "1"}, "due": {"N": "2"}}
    client.put_item(TableName="orders", Item=item | {"n": {"N": "3"}})
    for options, expected, units in (
        ({}, item, 0),
        ({"ProjectionExpression": "n"}, {"n": {"N": "3"}}, 0.5),
        ({"FilterExpression": "attribute_exists(n)"}, item, 0.5),
        ({"Select": "ALL_ATTRIBUTES"}, item | {"n": {"N": "3"}}, 0.5),
    ):
        response = client.query(
            TableName="orders",
            IndexName="by-due",
            KeyConditionExpression="id = :v",
            ExpressionAttributeValues={":v": {"S": "bob"}},
            ReturnConsumedCapacity="INDEXES",
            **options,
        )
        assert response["Items"] == [expected]
        assert response["ConsumedCapacity"]["Table"]["CapacityUnits"] == units
    statement = "SELECT n FROM orders.\"%s\" WHERE id = 'bob'"
    response = client.execute_statement(Statement=statement % "by-due")
    assert response["Items"] == [{"n": {"N": "3"}}]


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_local_index_entries_count_toward_item_size_limit(client: Any) -> None:
    indexes = [index("by-due", "id", "due")]
    client.create_table(**table("large", "id at:N", "due:N", LocalSecondaryIndexes=indexes))
    item = order(1, "x") | {"n": {"S": "x" * 210_000}}
    # The item fits, because without a ``due`` attribute it has no index entry.
    client.put_item(TableName="large", Item=item)
    with pytest.raises(ClientError, match="Item size has exceeded the maximum allowed size"):
        client.put_item(TableName="large", Item=item | {"due": {"N": "1"}})
    with pytest.raises(ClientError, match="Item size to update has exceeded"):
        client.update_item(
            TableName="large",
            Key={"id": item["id"], "at": item["at"]},
            UpdateExpression="SET due = #a",
            ExpressionAttributeNames={"#a": "at"},
        )


def test_local_index_query_counts_4_kb_extra_per_item_fetched_from_the_table(client: Any) -> None:
    items = [order(number, "many", number) | {"id": {"S": "carol"}} for number in range(260)]
    for first in range(0, len(items), 20):
        writes = [{"PutRequest": {"Item": item}} for item in items[first : first + 20]]
        client.batch_write_item(RequestItems={"orders": writes})
    for select, count in (("ALL_PROJECTED_ATTRIBUTES", 260), ("ALL_ATTRIBUTES", 255)):
        page = client.query(
            TableName="orders",
            IndexName="by-due",
            KeyConditionExpression="id = :v",
            ExpressionAttributeValues={":v": {"S": "carol"}},
            Select=select,
        )
        assert (page["Count"], "LastEvaluatedKey" in page) == (count, count < 260)


# Consecutive writes of one item (None is a delete), and the capacity units used per index.
UNITS: list[tuple[dict[str, Any] | None, dict[str, float]]] = [
    (order(40, "a"), {"by-state": 0, "short": 1, "by-due": 0}),
    (order(40, "a", 1), {"by-state": 1, "short": 0, "by-due": 1}),
    (order(40, "a", 1) | {"more": {"S": "x" * 1500}}, {"by-state": 2, "short": 0, "by-due": 0}),
    (order(40, "b", 1), {"by-state": 3, "short": 2, "by-due": 0}),
    (order(40, "b", 1), {"by-state": 0, "short": 0, "by-due": 0}),
    (None, {"by-state": 1, "short": 1, "by-due": 1}),
]


@pytest.mark.parametrize("batches", [False, True])
def test_write_reports_consumed_capacity_per_index(client: Any, batches: bool) -> None:
    options = {"ReturnConsumedCapacity": "INDEXES", "ReturnItemCollectionMetrics": "SIZE"}
    key = {name: order(40, "")[name] for name in ("id", "at")}
    for item, units in UNITS:
        if batches:
            write = (
                {"DeleteRequest": {"Key": key}} if item is None else {"PutRequest": {"Item": item}}
            )
            response = client.batch_write_item(RequestItems={"orders": [write]}, **options)
            (capacity,) = response["ConsumedCapacity"]
            (metrics,) = response["ItemCollectionMetrics"]["orders"]
        else:
            response = (
                client.delete_item(TableName="orders", Key=key, **options)
                if item is None
                else client.put_item(TableName="orders", Item=item, **options)
            )
            capacity, metrics = response["ConsumedCapacity"], response["ItemCollectionMetrics"]
        assert metrics == {"ItemCollectionKey": {"id": key["id"]}, "SizeEstimateRangeGB": [0, 1]}
        of_indexes = capacity.get("GlobalSecondaryIndexes", {}) | capacity.get(
            "LocalSecondaryIndexes", {}
        )
        assert {name: usage["CapacityUnits"] for name, usage in of_indexes.items()} == {
            name: usage for name, usage in units.items() if usage
        }
        assert capacity["CapacityUnits"] == capacity["Table"]["CapacityUnits"] + sum(units.values())


def statuses(table: Any) -> dict[str, Any]:
    """Map the name of each global index to its status and its ``Backfilling`` flag."""
    return {
        description["IndexName"]: (description["IndexStatus"], description.get("Backfilling"))
        for description in table["GlobalSecondaryIndexes"]
    }


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_global_index_can_be_added_to_populated_table_and_deleted(
    node: DynamoNode, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(70):
        client.put_item(TableName="orders", Item=order(100 + number, "many") | {"n": {"N": "1"}})
    client.put_item(TableName="orders", Item=order(99, "many") | {"n": {"S": "no number"}})
    late = {"GlobalSecondaryIndexUpdates": [{"Create": index("late", "state", "n")}]}
    for wrong, message in (
        ("n:N", "Some index key attribute have no definition"),
        ("n:N state:N", "Attributes cannot be redefined. Please check that your attribute has the"),
    ):
        with pytest.raises(ClientError, match=message):
            client.update_table(TableName="orders", AttributeDefinitions=defined(wrong), **late)
    update = {"TableName": "orders", "AttributeDefinitions": defined("n:N state due"), **late}
    created = client.update_table(**update)
    assert statuses(created["TableDescription"])["late"] == ("CREATING", False)
    with monkeypatch.context() as patch:
        for name in ("STEP_DURATION_US", "INDEX_WAIT_US"):
            patch.setattr(backfill, name, 0)  # Keep the backfill from finishing within one request.
        with pytest.raises(ClientError, match="Only 1 online index can be created or deleted"):
            client.update_table(**update)
        with pytest.raises(ClientError, match="Cannot read from backfilling"):
            query_index(client, "late", "state", "many")
    node.pass_time(10_000_000)
    waiting = node.call_twice("DescribeTable", b'{"TableName": "orders"}')
    assert [reply.status for reply in waiting] == [200, 200]
    indexes = client.describe_table(TableName="orders")["Table"]["GlobalSecondaryIndexes"]
    assert [(description["IndexName"], description["IndexStatus"]) for description in indexes][
        2:
    ] == [("late", "ACTIVE")]
    assert sorted(numbers(query_index(client, "late", "state", "many"))) == [*range(100, 170)]
    after_delete = client.update_table(
        TableName="orders", GlobalSecondaryIndexUpdates=[{"Delete": {"IndexName": "late"}}]
    )["TableDescription"]
    assert statuses(after_delete)["late"] == ("DELETING", None)
    assert "n" not in [
        description["AttributeName"] for description in after_delete["AttributeDefinitions"]
    ]
    with pytest.raises(ClientError, match="does not have the specified index: late"):
        query_index(client, "late", "state", "many")


def test_new_index_of_small_table_is_active_immediately(node: DynamoNode) -> None:
    client = node.boto3()
    client.create_table(**table("small", "id"))
    (stale,) = [
        cached for cached in node.api.state.catalog._open.values() if cached.name == "small"
    ]
    for name in ("one", "two"):
        description = client.update_table(
            TableName="small",
            AttributeDefinitions=defined(f"id {name}"),
            GlobalSecondaryIndexUpdates=[{"Create": index(f"by-{name}", name)}],
        )["TableDescription"]
        assert statuses(description)[f"by-{name}"] == ("CREATING", False)
        now = statuses(client.describe_table(TableName="small")["Table"])
        assert now[f"by-{name}"] == ("ACTIVE", None)
    for number in range(3):
        # Simulate a node whose cached table description does not have the indexes yet.
        node.api.state.catalog._open["small"] = stale
        item = {"id": {"S": str(number)}, "one": {"S": "x"}}
        client.put_item(TableName="small", Item=item)
        assert client.scan(TableName="small", IndexName="by-one")["Count"] == number + 1
    node.pass_time(10_000_000)
    assert client.scan(TableName="small", IndexName="by-one")["Count"] == 3


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_table_is_limited_to_20_global_indexes(client: Any) -> None:
    indexes = [index(f"by-{number}", "id") for number in range(21)]
    with pytest.raises(ClientError, match="exceeds the per-table limit of 20"):
        client.create_table(**table("many", "id", GlobalSecondaryIndexes=indexes))
    client.create_table(**table("many", "id", GlobalSecondaryIndexes=indexes[1:]))
    for new_index, message in (
        (indexes[0], "exceeds per-table limit of 20"),
        (indexes[1], "Attempting to create an index which already exists"),
    ):
        with pytest.raises(ClientError, match=message):
            client.update_table(
                TableName="many",
                AttributeDefinitions=defined("id"),
                GlobalSecondaryIndexUpdates=[{"Create": new_index}],
            )


@pytest.mark.parametrize(("keys", "most"), [("note", 2048), ("kind note", 1024)])
def test_backfill_skips_item_with_oversized_index_key(keys: str, most: int) -> None:
    node = DynamoNode()
    client = node.boto3()
    client.create_table(**table("notes", "id"))
    for name, size in (("long", most + 1), ("short", most)):
        item = {"id": {"S": name}, "kind": {"S": "a"}, "note": {"S": "x" * size}}
        client.put_item(TableName="notes", Item=item)
    client.update_table(
        TableName="notes",
        AttributeDefinitions=defined(f"id {keys}"),
        GlobalSecondaryIndexUpdates=[{"Create": index("by-note", *keys.split())}],
    )
    node.pass_time(10_000_000)
    (item,) = client.scan(TableName="notes", IndexName="by-note")["Items"]
    assert statuses(client.describe_table(TableName="notes")["Table"])["by-note"][0] == "ACTIVE"
    assert item["id"] == {"S": "short"}


def test_retried_request_succeeds_even_if_it_backfills_different_items(
    node: DynamoNode, client: Any
) -> None:
    client.create_table(**table("later", "id at"))
    for attempt, name in enumerate("ab", 1):
        item = {"id": {"S": "one"}, "at": {"S": name}, name: {"S": "x"}}
        client.put_item(TableName="later", Item=item)
        client.update_table(
            TableName="later",
            AttributeDefinitions=defined("id at a b"),
            GlobalSecondaryIndexUpdates=[{"Create": index(name * 3, name)}],
        )
        node.pass_time(10_000_000)
        response = node.call(
            "DescribeTable",
            b'{"TableName": "later"}',
            Amz_Sdk_Invocation_Id="8865bdaf",
            Amz_Sdk_Request=f"attempt={attempt}",
        )
        assert response.status == 200
        client.delete_item(TableName="later", Key={"id": {"S": "one"}, "at": {"S": name}})


def test_index_entry_expires_after_its_item_and_never_before() -> None:
    node = DynamoNode()
    client = node.boto3()
    indexes = [index("by-user", "user")]
    client.create_table(**table("sessions", "id", "user", GlobalSecondaryIndexes=indexes))
    ttl = {"Enabled": True, "AttributeName": "until"}
    client.update_time_to_live(TableName="sessions", TimeToLiveSpecification=ttl)
    (index_table,) = [
        settings
        for settings in node.one.node.registry.all_settings()
        if settings.name.endswith(".1")
    ]

    def entries() -> int:
        low, high = SPACE_RECORDS, SPACE_HINTS
        live = [
            stored
            for key, stored in node.one.store.scan(low, high, 1000)
            if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == index_table.id
            and is_alive(record_of(stored))
        ]
        return len(live)

    item = {"id": {"S": "one"}, "user": {"S": "ann"}}
    for hours in (1, 30, 60, 400, 20):
        until = node.one.env.wall // 1_000_000 + hours * 3600
        client.put_item(TableName="sessions", Item=item | {"until": {"N": str(until)}})
        node.pass_time((hours * 3600 - 60) * 1_000_000)
        assert client.scan(TableName="sessions", IndexName="by-user")["Count"] == 1
        assert entries() == 1
    for _ in range(3):
        node.pass_time(CLAIM_GRACE_US)
        for _ in range(3):
            node.step()
    assert client.scan(TableName="sessions")["Count"] == 0
    assert entries() == 0


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_index_supports_multi_attribute_keys(node: DynamoNode) -> None:
    client = node.boto3()
    schema = [
        {"AttributeName": name, "KeyType": "HASH" if name in "ab" else "RANGE"} for name in "abcd"
    ]
    indexes = [index("all") | {"KeySchema": schema}]
    client.create_table(**table("parts", "id", "a b c d", GlobalSecondaryIndexes=indexes))
    for number, values in enumerate(("x1b1", "x1a2", "x1a1", "x2a1", "x1b", "1xa1")):
        item = {name: {"S": value} for name, value in zip("abcd", values, strict=False)}
        client.put_item(TableName="parts", Item=item | {"id": {"S": str(number)}})

    def ids(condition: str, **more: Any) -> str:
        names = [name for name in (":a", ":b", ":c", ":d") if name in condition]
        response = client.query(
            TableName="parts",
            IndexName="all",
            KeyConditionExpression=condition,
            ExpressionAttributeValues={
                name: {"S": value} for name, value in zip(names, "x1a1", strict=False)
            },
            **more,
        )
        return "".join(item["id"]["S"] for item in response["Items"])

    assert ids("a = :a AND b = :b") == "210"
    assert ids("a = :a AND b = :b AND c > :c") == "0"
    assert ids("a = :a AND b = :b AND c = :c AND d > :d") == "1"
    unequal = (
        "RANGE key attributes c must have equality .* a condition is present on key attribute d"
    )
    for condition, message in (
        ("a = :a", "missed key schema element: b"),
        ("a = :a AND b = :b AND d = :d", unequal),
        ("a = :a AND b = :b AND c > :c AND d = :d", unequal),
    ):
        with pytest.raises(ClientError, match=message):
            ids(condition)


def test_index_query_compares_long_sort_keys_in_full(node: DynamoNode) -> None:
    client = node.boto3()
    indexes = [index("by-a", "a", "b")]
    client.create_table(**table("long", "id", "a b", GlobalSecondaryIndexes=indexes))
    for end in "123":
        item = {"id": {"S": end}, "a": {"S": "a"}, "b": {"S": "x" * 1000 + end}}
        client.put_item(TableName="long", Item=item)
    for operator, expected in (("=", ["2"]), (">", ["3"]), ("<=", ["1", "2"])):
        response = client.query(
            TableName="long",
            IndexName="by-a",
            KeyConditionExpression=f"a = :a AND b {operator} :b",
            ExpressionAttributeValues={":a": {"S": "a"}, ":b": {"S": "x" * 1000 + "2"}},
        )
        assert sorted(item["id"]["S"] for item in response["Items"]) == expected


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_update_rejects_paths_into_key_attributes_and_invalid_index_keys(client: Any) -> None:
    key = {"id": {"S": "alice"}, "at": {"N": "50"}}
    client.put_item(TableName="orders", Item=key | {"n": {"N": "1"}})
    for expression, refusal in (
        ("SET n = id.x", "not allowed: Key: id"),
        ("SET n = due[1]", "not allowed: IndexKey: due"),
        ("SET due = list_append(n, n)", "Type mismatch for Index Key due"),
        ("SET due = id", "update the secondary index key to unsupported type"),
    ):
        with pytest.raises(ClientError, match=refusal):
            client.update_item(TableName="orders", Key=key, UpdateExpression=expression)
    with pytest.raises(ClientError, match="update a secondary index key to a value that is not"):
        client.update_item(
            TableName="orders", Key=key, AttributeUpdates={"state": {"Value": {"S": ""}}}
        )
