"""Tests for the operations of DynamoDB Streams and for the records that consumers receive."""

from typing import Any

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.api_call import ApiCall, Steps
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.items.operations import write_of
from kvorum.dynamodb.schema.request_types import PutItem
from kvorum.dynamodb.store.catalog import CATALOG, Catalog, TableRecord
from kvorum.dynamodb.store.writes import write_one
from kvorum.dynamodb.streams.records import parse_sequence_number, sequence_number
from tests.support.fakes.dynamodb import DynamoNode, refused
from tests.support.fakes.streams import BOTH, StreamedTable, event_names_and_keys

DAY = 86_400_000_000


def test_a_record_has_what_the_documentation_shows(table: StreamedTable) -> None:
    table.put(101, Message="New item!")
    table.put(101, Message="This item has changed")
    table.put(101, Message="This item has changed")
    table.delete(101)
    table.delete(101)
    records = list(table.follow(table.iterators()))
    assert [each["eventName"] for each in records] == ["INSERT", "MODIFY", "REMOVE"]
    assert [each["dynamodb"]["SizeBytes"] for each in records] == [26, 59, 38]
    key = {"Id": {"N": "101"}}
    first, second = {"S": "New item!"}, {"S": "This item has changed"}
    changed = records[1]["dynamodb"]
    assert changed["Keys"] == key
    assert changed["OldImage"] == key | {"Message": first}
    assert changed["NewImage"] == key | {"Message": second}
    assert changed["StreamViewType"] == BOTH
    assert "OldImage" not in records[0]["dynamodb"]
    assert "NewImage" not in records[2]["dynamodb"]
    assert len({each["eventID"] for each in records}) == 3
    numbers = [each["dynamodb"]["SequenceNumber"] for each in records]
    assert numbers == sorted(numbers)
    assert records[0]["eventSource"] == "aws:dynamodb"
    assert records[0]["awsRegion"] == "eu-west-1"


@pytest.mark.parametrize(
    ("view", "images"),
    [("KEYS_ONLY", ""), ("NEW_IMAGE", "NewImage"), ("OLD_IMAGE", "OldImage")],
)
def test_a_stream_shows_what_its_view_names(view: str, images: str) -> None:
    table = StreamedTable(view)
    table.put(1, a="x")
    table.put(1, a="y")
    record = list(table.follow(table.iterators()))[1]["dynamodb"]
    assert {name for name in record if name.endswith("Image")} == ({images} if images else set())


def test_batches_and_transactions_are_told_item_by_item(table: StreamedTable) -> None:
    items = [{"Id": {"N": str(number)}} for number in range(5)]
    table.client.batch_write_item(
        RequestItems={"things": [{"PutRequest": {"Item": item}} for item in items]}
    )
    put = {"TableName": "things", "Item": items[0] | {"a": {"S": "b"}}}
    gone = {"TableName": "things", "Key": items[1]}
    check = {"ConditionExpression": "attribute_exists(Id)"}
    writes = [{"Put": put}, {"Delete": gone}, {"ConditionCheck": gone | {"Key": items[2]} | check}]
    table.client.transact_write_items(TransactItems=writes)
    found = sorted(event_names_and_keys(table.follow(table.iterators())))
    inserted = [("INSERT", str(number)) for number in range(5)]
    assert found == [*inserted, ("MODIFY", "0"), ("REMOVE", "1")]


def test_iterators_begin_where_they_are_told_to(table: StreamedTable) -> None:
    for number in range(6):
        table.put(1, a=str(number))
        table.node.pass_time(2_000_000)
    latest = table.iterators("LATEST")
    assert not list(table.follow(latest))
    (shard,) = [each for each in table.shards if list(table.follow([table.iterator(each)]))]

    def values(kind: str, **place: Any) -> str:
        records = table.follow([table.iterator(shard, kind, **place)], Limit=2)
        return "".join([each["dynamodb"]["NewImage"]["a"]["S"] for each in records])

    assert values("TRIM_HORIZON") == "012345"
    third = list(table.follow([table.iterator(shard)]))[2]["dynamodb"]
    place = {"SequenceNumber": third["SequenceNumber"]}
    assert values("AT_SEQUENCE_NUMBER", **place) == "2345"
    assert values("AFTER_SEQUENCE_NUMBER", **place) == "345"
    assert values("AT_TIMESTAMP", Timestamp=third["ApproximateCreationDateTime"]) == "2345"
    first = shard["SequenceNumberRange"]["StartingSequenceNumber"]
    assert values("AT_SEQUENCE_NUMBER", SequenceNumber=first) == "012345"
    table.put(1, a="later")
    assert event_names_and_keys(table.follow(latest)) == [("MODIFY", "1")]


def test_an_answer_has_as_many_records_as_are_wanted(table: StreamedTable) -> None:
    for number in range(5):
        table.put(1, a=str(number))
    sizes = []
    for iterator in table.iterators():
        for _ in range(3):
            answer = table.streams.get_records(ShardIterator=iterator, Limit=2)
            sizes.append(len(answer["Records"]))
            iterator = answer["NextShardIterator"]
    assert sorted(sizes)[-3:] == [1, 2, 2]
    for number in range(300):
        table.put(1, b=str(number))
    table.node.pass_time(1)
    answers = [table.streams.get_records(ShardIterator=each) for each in table.iterators()]
    assert max(len(answer["Records"]) for answer in answers) == 305
    assert "less than or equal to 1000" in refused(
        table.streams.get_records, ShardIterator=iterator, Limit=1001
    )


def test_a_stream_has_the_changes_while_it_is_enabled() -> None:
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
    open_ones = table.iterators()
    table.set_stream(False)
    table.put(3)
    described = table.client.describe_table(TableName="things")["Table"]
    assert described["LatestStreamArn"] == first
    assert "StreamSpecification" not in described
    assert "has no stream to disable" in refused(
        table.client.update_table, TableName="things", StreamSpecification={"StreamEnabled": False}
    )
    told_of = table.streams.describe_stream(StreamArn=first)["StreamDescription"]
    assert told_of["StreamStatus"] == "DISABLED"
    (shard,) = table.shards
    last = shard["SequenceNumberRange"]["EndingSequenceNumber"]
    end = table.iterator(shard, "AFTER_SEQUENCE_NUMBER", SequenceNumber=last)
    answer = table.streams.get_records(ShardIterator=end)
    assert (answer["Records"], "NextShardIterator" in answer) == ([], False)
    assert event_names_and_keys(table.follow(open_ones)) == [("INSERT", "2")]
    for iterator in open_ones:
        while iterator:
            iterator = table.streams.get_records(ShardIterator=iterator).get("NextShardIterator")
    table.node.pass_time(1000)
    table.set_stream(True, StreamViewType="KEYS_ONLY")
    table.put(4)
    assert event_names_and_keys(table.follow(table.iterators())) == [("INSERT", "4")]
    assert len(table.streams.list_streams(TableName="things")["Streams"]) == 2
    table.node.pass_time(DAY)
    streams = table.streams.list_streams(TableName="things")["Streams"]
    assert [each["StreamArn"] for each in streams] == [table.arn]


def test_streams_of_a_deleted_table_can_be_read_for_a_day(table: StreamedTable) -> None:
    table.put(1)
    open_ones = table.iterators("LATEST")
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
        assert event_names_and_keys(table.follow(open_ones)) == [("INSERT", "2")]
        described = table.streams.describe_stream(StreamArn=table.arn)["StreamDescription"]
        assert described["StreamStatus"] == "DISABLED"
        listed = table.streams.list_streams()["Streams"]
        assert [each["StreamArn"] for each in listed] == [table.arn, second["LatestStreamArn"]]
        for name in ("things", table.arn.partition("/stream/")[0]):
            assert table.streams.list_streams(TableName=name)["Streams"] == listed
        assert table.client.list_tables()["TableNames"] == ["things"]
        for _ in range(5):
            table.node.step()  # Let the node remove the deleted table's items.
    table.node.pass_time(DAY)
    assert "not found" in refused(table.streams.describe_stream, StreamArn=table.arn)
    assert len(table.streams.list_streams()["Streams"]) == 1


@pytest.mark.parametrize("fails", [False, True])
def test_the_stream_of_a_deleted_table_is_whole(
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


def test_the_stream_of_a_table_that_could_not_be_deleted_is_listed_once(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:

    def fail(*_: Any) -> Steps[None]:
        raise Failure("InternalServerError", "no majority")

    with monkeypatch.context() as patch:
        patch.setattr(Catalog, "replace", fail)
        assert "no majority" in refused(table.client.delete_table, TableName="things")
    assert [each["StreamArn"] for each in table.streams.list_streams()["Streams"]] == [table.arn]
    table.put(1)
    table.client.delete_table(TableName="things")
    assert event_names_and_keys(table.follow(table.iterators())) == [("INSERT", "1")]


def test_who_looks_for_streams_creates_no_table() -> None:
    node = DynamoNode()
    streams = node.boto3("dynamodbstreams")
    assert streams.list_streams()["Streams"] == []
    arn = "arn:aws:dynamodb:eu-west-1:000000000000:table/things/stream/2026"
    assert "not found" in refused(streams.describe_stream, StreamArn=arn)
    assert node.one.node.registry.by_name(CATALOG) is None


def test_streams_and_shards_are_listed_page_by_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.dynamodb.streams.shard_order.SHARD_PARTITIONS", 2)
    table = StreamedTable()
    for name in ("also", "then"):
        table.create(name, {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"})
    table.create("without")
    assert table.streams.list_streams(TableName="none.such")["Streams"] == []
    names, page = [], table.streams.list_streams(Limit=1)
    while True:
        names += [each["TableName"] for each in page["Streams"]]
        if "LastEvaluatedStreamArn" not in page:
            break
        last = page["LastEvaluatedStreamArn"]
        page = table.streams.list_streams(Limit=1, ExclusiveStartStreamArn=last)
    assert names == ["also", "then", "things"]
    shards: list[Any] = []
    request: dict[str, Any] = {"StreamArn": table.arn, "Limit": 3}
    while True:
        part = table.streams.describe_stream(**request)["StreamDescription"]
        assert len(part["Shards"]) <= 3
        shards += part["Shards"]
        if "LastEvaluatedShardId" not in part:
            break
        request["ExclusiveStartShardId"] = part["LastEvaluatedShardId"]
    assert shards == table.shards
    assert len(shards) == table.node.one.ring.partitions / 2
    for number in range(20):
        table.put(number)
    assert sorted(event_names_and_keys(table.follow(table.iterators()))) == sorted(
        ("INSERT", str(number)) for number in range(20)
    )


def test_the_service_deletes_what_expires_within_seconds(table: StreamedTable) -> None:
    wanted = {"Enabled": True, "AttributeName": "until"}
    table.client.update_time_to_live(TableName="things", TimeToLiveSpecification=wanted)
    until = {"N": str(table.node.one.env.wall // 1_000_000 + 10)}
    table.client.put_item(TableName="things", Item={"Id": {"N": "1"}, "until": until})
    for _ in range(12):
        table.node.pass_time(1_000_000)
        table.node.step()
    made, gone = table.follow(table.iterators())
    assert "userIdentity" not in made
    assert gone["eventName"] == "REMOVE"
    assert gone["dynamodb"]["OldImage"]["until"] == until
    assert gone["userIdentity"] == {"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}


def test_what_no_stream_has_is_refused(table: StreamedTable) -> None:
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


def test_sequence_numbers_are_no_longer_than_those_of_the_service() -> None:
    place = 253_402_300_799_999_999 // 100, 65_535, (1 << 63) - 1
    assert len(sequence_number(*place)) == 40
    assert parse_sequence_number(sequence_number(*place)) == place
