"""Tests for the operations of DynamoDB Streams and for the records that consumers receive."""

from typing import Any

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.items.single_item import write_of
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import PutItem
from kvorum.dynamodb.operations.store.catalog import CATALOG, Catalog, TableRecord
from kvorum.dynamodb.operations.store.writes import write_one
from kvorum.dynamodb.operations.streams.records import parse_sequence_number, sequence_number
from tests.support.fakes.dynamodb import DynamoNode, refused
from tests.support.fakes.streams import BOTH, StreamedTable, event_names_and_keys

DAY_US = 86_400_000_000


def test_stream_records_match_aws_documentation_example(table: StreamedTable) -> None:
    table.put(101, Message="New item!")
    table.put(101, Message="This item has changed")
    table.put(101, Message="This item has changed")
    table.delete(101)
    table.delete(101)
    records = list(table.follow(table.iterators()))
    assert [record["eventName"] for record in records] == ["INSERT", "MODIFY", "REMOVE"]
    assert [record["dynamodb"]["SizeBytes"] for record in records] == [26, 59, 38]
    key = {"Id": {"N": "101"}}
    first, second = {"S": "New item!"}, {"S": "This item has changed"}
    changed = records[1]["dynamodb"]
    assert changed["Keys"] == key
    assert changed["OldImage"] == key | {"Message": first}
    assert changed["NewImage"] == key | {"Message": second}
    assert changed["StreamViewType"] == BOTH
    assert "OldImage" not in records[0]["dynamodb"]
    assert "NewImage" not in records[2]["dynamodb"]
    assert len({record["eventID"] for record in records}) == 3
    numbers = [record["dynamodb"]["SequenceNumber"] for record in records]
    assert numbers == sorted(numbers)
    assert records[0]["eventSource"] == "aws:dynamodb"
    assert records[0]["awsRegion"] == "eu-west-1"


@pytest.mark.parametrize(
    ("view", "images"),
    [("KEYS_ONLY", ""), ("NEW_IMAGE", "NewImage"), ("OLD_IMAGE", "OldImage")],
)
def test_stream_view_type_selects_which_item_images_are_included(view: str, images: str) -> None:
    table = StreamedTable(view)
    table.put(1, a="x")
    table.put(1, a="y")
    record = list(table.follow(table.iterators()))[1]["dynamodb"]
    assert {name for name in record if name.endswith("Image")} == ({images} if images else set())


def test_batches_and_transactions_produce_one_record_per_written_item(table: StreamedTable) -> None:
    items = [{"Id": {"N": str(number)}} for number in range(5)]
    table.client.batch_write_item(
        RequestItems={"things": [{"PutRequest": {"Item": item}} for item in items]}
    )
    put = {"TableName": "things", "Item": items[0] | {"a": {"S": "b"}}}
    delete = {"TableName": "things", "Key": items[1]}
    check = {"ConditionExpression": "attribute_exists(Id)"}
    writes = [
        {"Put": put},
        {"Delete": delete},
        {"ConditionCheck": delete | {"Key": items[2]} | check},
    ]
    table.client.transact_write_items(TransactItems=writes)
    events = sorted(event_names_and_keys(table.follow(table.iterators())))
    inserted = [("INSERT", str(number)) for number in range(5)]
    assert events == [*inserted, ("MODIFY", "0"), ("REMOVE", "1")]


def test_shard_iterator_type_selects_starting_position(table: StreamedTable) -> None:
    for number in range(6):
        table.put(1, a=str(number))
        table.node.pass_time(2_000_000)
    latest = table.iterators("LATEST")
    assert not list(table.follow(latest))
    (shard,) = [
        candidate for candidate in table.shards if list(table.follow([table.iterator(candidate)]))
    ]

    def values(kind: str, **position: Any) -> str:
        records = table.follow([table.iterator(shard, kind, **position)], Limit=2)
        return "".join([record["dynamodb"]["NewImage"]["a"]["S"] for record in records])

    assert values("TRIM_HORIZON") == "012345"
    third = list(table.follow([table.iterator(shard)]))[2]["dynamodb"]
    position = {"SequenceNumber": third["SequenceNumber"]}
    assert values("AT_SEQUENCE_NUMBER", **position) == "2345"
    assert values("AFTER_SEQUENCE_NUMBER", **position) == "345"
    assert values("AT_TIMESTAMP", Timestamp=third["ApproximateCreationDateTime"]) == "2345"
    first = shard["SequenceNumberRange"]["StartingSequenceNumber"]
    assert values("AT_SEQUENCE_NUMBER", SequenceNumber=first) == "012345"
    table.put(1, a="later")
    assert event_names_and_keys(table.follow(latest)) == [("MODIFY", "1")]


def test_stream_read_obeys_the_limit_parameter(table: StreamedTable) -> None:
    for number in range(5):
        table.put(1, a=str(number))
    sizes = []
    for iterator in table.iterators():
        for _ in range(3):
            response = table.streams.get_records(ShardIterator=iterator, Limit=2)
            sizes.append(len(response["Records"]))
            iterator = response["NextShardIterator"]
    assert sorted(sizes)[-3:] == [1, 2, 2]
    for number in range(300):
        table.put(1, b=str(number))
    table.node.pass_time(1)
    responses = [
        table.streams.get_records(ShardIterator=shard_iterator)
        for shard_iterator in table.iterators()
    ]
    assert max(len(response["Records"]) for response in responses) == 305
    assert "less than or equal to 1000" in refused(
        table.streams.get_records, ShardIterator=iterator, Limit=1001
    )


@pytest.mark.parametrize("first_call", ["GetRecords", "GetShardIterator"])
def test_node_with_cached_description_returns_no_write_made_after_disabling(
    table: StreamedTable, first_call: str
) -> None:
    table.put(1)
    iterators = table.iterators()
    cache = table.node.api.state.catalog._open
    while_enabled = cache["things"]
    table.set_stream(False)
    table.put(2)
    cache["things"] = while_enabled  # As on a node other than the one that disabled the stream.
    if first_call == "GetShardIterator":
        assert not list(table.follow(table.iterators("LATEST")))
    assert event_names_and_keys(table.follow(iterators)) == [("INSERT", "1")]
    table.node.pass_time(2_000_000)
    assert event_names_and_keys(table.follow(table.iterators())) == [("INSERT", "1")]


def test_stream_contains_only_changes_made_while_enabled() -> None:
    table = StreamedTable("")
    table.put(1)
    table.set_stream(True, StreamViewType="KEYS_ONLY")
    first = table.arn
    table.put(2)
    assert "already has an enabled stream: TableName: things" in refused(
        table.client.update_table,
        TableName="things",
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
    )
    open_iterators = table.iterators()
    table.set_stream(False)
    table.put(3)
    described = table.client.describe_table(TableName="things")["Table"]
    assert described["LatestStreamArn"] == first
    assert "StreamSpecification" not in described
    assert "has no stream to disable" in refused(
        table.client.update_table, TableName="things", StreamSpecification={"StreamEnabled": False}
    )
    stream_description = table.streams.describe_stream(StreamArn=first)["StreamDescription"]
    assert stream_description["StreamStatus"] == "DISABLED"
    (shard,) = table.shards
    last = shard["SequenceNumberRange"]["EndingSequenceNumber"]
    end = table.iterator(shard, "AFTER_SEQUENCE_NUMBER", SequenceNumber=last)
    response = table.streams.get_records(ShardIterator=end)
    assert (response["Records"], "NextShardIterator" in response) == ([], False)
    assert event_names_and_keys(table.follow(open_iterators)) == [("INSERT", "2")]
    for iterator in open_iterators:
        while iterator:
            iterator = table.streams.get_records(ShardIterator=iterator).get("NextShardIterator")
    table.node.pass_time(1000)
    table.set_stream(True, StreamViewType="KEYS_ONLY")
    table.put(4)
    assert event_names_and_keys(table.follow(table.iterators())) == [("INSERT", "4")]
    assert len(table.streams.list_streams(TableName="things")["Streams"]) == 2
    table.node.pass_time(DAY_US)
    streams = table.streams.list_streams(TableName="things")["Streams"]
    assert [stream["StreamArn"] for stream in streams] == [table.arn]


def test_streams_of_a_deleted_table_can_be_read_for_a_day(table: StreamedTable) -> None:
    table.put(1)
    open_iterators = table.iterators("LATEST")
    table.put(2)
    table.client.delete_table(TableName="things")
    table.node.pass_time(1000)
    second = table.create("things", {"StreamEnabled": True, "StreamViewType": BOTH})
    table.put(3)
    for _ in range(2):
        assert sorted(event_names_and_keys(table.follow(table.iterators()))) == [
            ("INSERT", "1"),
            ("INSERT", "2"),
        ]
        assert event_names_and_keys(table.follow(open_iterators)) == [("INSERT", "2")]
        described = table.streams.describe_stream(StreamArn=table.arn)["StreamDescription"]
        assert described["StreamStatus"] == "DISABLED"
        listed = table.streams.list_streams()["Streams"]
        assert [stream["StreamArn"] for stream in listed] == [table.arn, second["LatestStreamArn"]]
        for name in ("things", table.arn.partition("/stream/")[0]):
            assert table.streams.list_streams(TableName=name)["Streams"] == listed
        assert table.client.list_tables()["TableNames"] == ["things"]
        for _ in range(5):
            table.node.step()  # Let the node remove the deleted table's items.
    table.node.pass_time(DAY_US)
    assert "not found" in refused(table.streams.describe_stream, StreamArn=table.arn)
    assert len(table.streams.list_streams()["Streams"]) == 1


@pytest.mark.parametrize("fails", [False, True])
def test_stream_of_deleted_table_includes_writes_up_to_the_deletion(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    table.put(1)
    drop = Catalog.drop

    def drop_later(catalog: Catalog, call: ApiCall, record: TableRecord) -> Steps[None]:
        """Drop the table just after a concurrent write, or fail if ``fails`` is set."""
        if fails:
            raise Failure("InternalServerError", "no majority")
        opened = yield from catalog.open(call, record)
        put = PutItem(table_name=record.name, item={"Id": {"N": "2"}})
        yield from write_one(call, write_of(opened, put))
        yield from drop(catalog, call, record)

    monkeypatch.setattr(Catalog, "drop", drop_later)
    if fails:
        assert "no majority" in refused(table.client.delete_table, TableName="things")
    else:
        table.client.delete_table(TableName="things")
    assert table.client.list_tables()["TableNames"] == []
    records = sorted(event_names_and_keys(table.follow(table.iterators())))
    assert records == [("INSERT", "1"), ("INSERT", "2")][: 2 - fails]


def test_stream_is_listed_only_once_after_a_failed_table_deletion(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:

    def fail(*_: Any) -> Steps[None]:
        raise Failure("InternalServerError", "no majority")

    with monkeypatch.context() as patch:
        patch.setattr(Catalog, "replace", fail)
        assert "no majority" in refused(table.client.delete_table, TableName="things")
    assert [stream["StreamArn"] for stream in table.streams.list_streams()["Streams"]] == [
        table.arn
    ]
    table.put(1)
    table.client.delete_table(TableName="things")
    assert event_names_and_keys(table.follow(table.iterators())) == [("INSERT", "1")]


def test_listing_streams_does_not_create_catalog_table() -> None:
    node = DynamoNode()
    streams = node.boto3("dynamodbstreams")
    assert streams.list_streams()["Streams"] == []
    arn = "arn:aws:dynamodb:eu-west-1:000000000000:table/things/stream/2026"
    assert "not found" in refused(streams.describe_stream, StreamArn=arn)
    assert node.one.node.registry.by_name(CATALOG) is None


def test_stream_listings_and_descriptions_are_paginated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.dynamodb.operations.streams.shard_order.SHARD_PARTITIONS", 2)
    table = StreamedTable()
    for name in ("also", "then"):
        table.create(name, {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"})
    table.create("without")
    assert table.streams.list_streams(TableName="none.such")["Streams"] == []
    names, page = [], table.streams.list_streams(Limit=1)
    while True:
        names += [stream["TableName"] for stream in page["Streams"]]
        if "LastEvaluatedStreamArn" not in page:
            break
        last = page["LastEvaluatedStreamArn"]
        page = table.streams.list_streams(Limit=1, ExclusiveStartStreamArn=last)
    assert names == ["also", "then", "things"]
    shards: list[Any] = []
    request: dict[str, Any] = {"StreamArn": table.arn, "Limit": 3}
    while True:
        description = table.streams.describe_stream(**request)["StreamDescription"]
        assert len(description["Shards"]) <= 3
        shards += description["Shards"]
        if "LastEvaluatedShardId" not in description:
            break
        request["ExclusiveStartShardId"] = description["LastEvaluatedShardId"]
    assert shards == table.shards
    assert len(shards) == table.node.one.ring.partitions / 2
    for number in range(20):
        table.put(number)
    assert sorted(event_names_and_keys(table.follow(table.iterators()))) == sorted(
        ("INSERT", str(number)) for number in range(20)
    )


def test_ttl_expiry_produces_a_remove_record_attributed_to_the_service(
    table: StreamedTable,
) -> None:
    ttl = {"Enabled": True, "AttributeName": "until"}
    table.client.update_time_to_live(TableName="things", TimeToLiveSpecification=ttl)
    until = {"N": str(table.node.one.env.wall // 1_000_000 + 10)}
    table.client.put_item(TableName="things", Item={"Id": {"N": "1"}, "until": until})
    for _ in range(12):
        table.node.pass_time(1_000_000)
        table.node.step()
    inserted, removed = table.follow(table.iterators())
    assert "userIdentity" not in inserted
    assert removed["eventName"] == "REMOVE"
    assert removed["dynamodb"]["OldImage"]["until"] == until
    assert removed["userIdentity"] == {"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}


def test_invalid_stream_requests_are_rejected(table: StreamedTable) -> None:
    streams = table.streams
    iterator = table.iterators()[0]
    assert iterator.startswith(f"{table.arn}|")
    assert "Invalid ShardIterator" in refused(streams.get_records, ShardIterator="none")
    assert "Invalid ShardIterator" in refused(streams.get_records, ShardIterator=iterator[:-8])
    missing = table.arn.replace("things", "others")
    for arn in (missing, table.arn[:-1] + "x"):
        text = f"ResourceNotFoundException.*Stream: {arn} not found"
        with pytest.raises(ClientError, match=text):
            streams.describe_stream(StreamArn=arn)
    wrong = {"ShardId": "shardId-00000000000000000000-00000000"}
    nothing = streams.describe_stream(StreamArn=table.arn, ExclusiveStartShardId=wrong["ShardId"])[
        "StreamDescription"
    ]
    assert nothing["Shards"] == []
    with pytest.raises(ClientError, match="not found: Shard does not exist"):
        table.iterator(wrong)
    with pytest.raises(ClientError, match="SequenceNumber"):
        table.iterator(table.shards[0], "AT_SEQUENCE_NUMBER")
    with pytest.raises(ClientError, match="SequenceNumber cannot be used with"):
        table.iterator(table.shards[0], "LATEST", SequenceNumber="9" * 21)
    assert "Invalid StreamArn" in refused(streams.describe_stream, StreamArn="x" * 40)
    with pytest.raises(ClientError, match="Invalid SequenceNumber"):
        table.iterator(table.shards[0], "AT_SEQUENCE_NUMBER", SequenceNumber="9" * 40)
    for view, text in (({}, "must be specified"), ({"StreamViewType": BOTH}, "should not be")):
        with pytest.raises(ClientError, match=text):
            table.create("refused", {"StreamEnabled": not view} | view)
    with pytest.raises(ClientError, match="cannot modify stream status while updating"):
        table.client.update_table(
            TableName="things",
            StreamSpecification={"StreamEnabled": False},
            ProvisionedThroughput={"ReadCapacityUnits": 1, "WriteCapacityUnits": 1},
        )
    table.node.pass_time(901_000_000)
    assert "ExpiredIteratorException" in refused(streams.get_records, ShardIterator=iterator)


def test_largest_sequence_number_fits_aws_limit_of_40_digits() -> None:
    position = 253_402_300_799_999_999 // 100, 65_535, (1 << 63) - 1
    assert len(sequence_number(*position)) == 40
    assert parse_sequence_number(sequence_number(*position)) == position
