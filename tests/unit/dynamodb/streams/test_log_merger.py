"""Tests for merging the Raft logs of many partitions into one shard without gaps or duplicates."""

import json
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from kvorum.dynamodb.api_call import ApiCall, Steps
from kvorum.dynamodb.store.log_reader import FEW_LOGS, LOGS_AT_ONCE, LogEntryReader, Span
from kvorum.dynamodb.streams.records import parse_sequence_number
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.leader_scan import LeaderScanResult
from kvorum.features.atomic.raft.entry import log_key
from tests.support.fakes.dynamodb import refused
from tests.support.fakes.streams import StreamedTable, event_names_and_keys


def test_who_misses_changes_that_are_gone_is_told_so_or_begins_with_the_oldest(
    table: StreamedTable,
) -> None:
    for number in range(3):
        table.put(1, a=str(number))
    (shard,) = table.shards
    numbers = [each["dynamodb"]["SequenceNumber"] for each in table.follow([table.iterator(shard)])]
    answer = table.streams.get_records(ShardIterator=table.iterator(shard), Limit=1)
    for seat in table.node.one.node.feature(AtomicTables).groups._logs.values():
        seat._store.drop_range(seat._key(0), seat._key(parse_sequence_number(numbers[1])[2] + 1))
    follows = {"ShardIterator": answer["NextShardIterator"]}
    assert "TrimmedDataAccessException" in refused(table.streams.get_records, **follows)
    iterators = table.iterators()
    for kind in ("AT", "AFTER"):
        for number in numbers[:2]:
            place = {"SequenceNumber": number}
            iterators.append(table.iterator(shard, f"{kind}_SEQUENCE_NUMBER", **place))
    for iterator in iterators:
        left = [each["dynamodb"]["SequenceNumber"] for each in table.follow([iterator])]
        assert left == [numbers[2]]


def test_changes_of_many_partitions_come_in_their_order_from_any_of_them_on(
    table: StreamedTable,
) -> None:
    random = Random(1)
    for _ in range(600):
        table.put(random.randrange(30), a=str(random.random()))
        table.node.pass_time(random.choice((1, 1, 500_000)))
    (shard,) = table.shards
    records = [each["dynamodb"] for each in table.follow([table.iterator(shard)], Limit=170)]
    assert len(records) == 600
    numbers = [each["SequenceNumber"] for each in records]
    assert numbers == sorted(set(numbers))
    for place in (0, 1, 300, 598, 599):
        for kind in ("AT", "AFTER"):
            iterator = table.iterator(
                shard, f"{kind}_SEQUENCE_NUMBER", SequenceNumber=numbers[place]
            )
            rest = [each["dynamodb"] for each in table.follow([iterator])]
            assert rest == records[place + (kind == "AFTER") :]
        time = records[place]["ApproximateCreationDateTime"]
        since = table.follow([table.iterator(shard, "AT_TIMESTAMP", Timestamp=time)])
        assert next(since)["dynamodb"]["ApproximateCreationDateTime"] == time


@pytest.mark.parametrize("limit", [1, 3, 10])
def test_who_goes_on_from_changes_of_one_moment_gets_the_others(
    table: StreamedTable, limit: int
) -> None:
    for first in (0, 25):
        puts = [{"PutRequest": {"Item": {"Id": {"N": str(first + each)}}}} for each in range(25)]
        table.client.batch_write_item(RequestItems={"things": puts})
    table.node.pass_time(1)
    (shard,) = table.shards
    records = table.follow([table.iterator(shard)], Limit=limit)
    numbers = [each["dynamodb"]["SequenceNumber"] for each in records]
    assert numbers == sorted(set(numbers))
    assert len(numbers) == 50
    for place, number in enumerate(numbers):
        iterator = table.iterator(shard, "AFTER_SEQUENCE_NUMBER", SequenceNumber=number)
        rest = [each["dynamodb"]["SequenceNumber"] for each in table.follow([iterator])]
        assert rest == numbers[place + 1 :]


def test_changes_of_other_tables_do_not_hide_those_of_a_stream(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in ("dynamodb.streams.log_merger", "features.atomic.leader_scan"):
        monkeypatch.setattr(f"kvorum.{module}.LOG_SCAN_ENTRIES", 8)
    table = StreamedTable()
    table.create("others")
    for number in range(20):
        table.put(number)
        table.node.pass_time(1)
    for number in range(300):
        table.client.put_item(TableName="others", Item={"Id": {"N": str(number)}})
    (shard,) = table.shards
    records = list(table.follow([table.iterator(shard)]))
    assert event_names_and_keys(iter(records)) == [("INSERT", str(number)) for number in range(20)]
    for place in (0, 10, 18):
        number = records[place]["dynamodb"]["SequenceNumber"]
        iterator = table.iterator(shard, "AFTER_SEQUENCE_NUMBER", SequenceNumber=number)
        assert list(table.follow([iterator])) == records[place + 1 :]


def test_a_table_that_is_always_written_to_does_not_hold_up_the_stream_of_another(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    table.create("others")
    node = table.node
    (iterator,) = table.iterators()
    table.put(1)
    go_on, waiting = ApiCall._run_next_step, list[ApiCall]()
    monkeypatch.setattr(ApiCall, "_run_next_step", lambda call: waiting.append(call))
    body = json.dumps({"ShardIterator": iterator}).encode()
    reader = node.sent("", body, X_Amz_Target="DynamoDBStreams_20120810.GetRecords")
    put = json.dumps({"TableName": "others", "Item": {"Id": {"N": "1"}}}).encode()
    for _ in range(200):
        node.sent("PutItem", put)
        for _ in range(len(waiting)):
            go_on(waiting.pop(0))
            node.turns.end()
        node.pass_time(19_000)
        node.step()
        if reader.transport.written:
            break
    assert len(node.answer_to(reader).json()["Records"]) == 1


def reader_of(answers: list[bytes]) -> LogEntryReader:
    """Return a log reader that receives these canned responses from leaders and owners."""

    def answered(questions: list[Any]) -> Steps[list[Any]]:
        return answers[: len(questions)]
        yield

    groups = SimpleNamespace(primary_region=SimpleNamespace(owners=lambda _: (0, 1, 2)))
    node = SimpleNamespace(feature=lambda _: SimpleNamespace(groups=groups))
    connection = SimpleNamespace(turns=SimpleNamespace(node=node, env=None))
    call = SimpleNamespace(connection=connection, send_all=answered, try_send_all=answered)
    return LogEntryReader(cast(ApiCall, call), b"")


def read_by(reader: LogEntryReader, *asked: Span) -> list[LeaderScanResult]:
    with pytest.raises(StopIteration) as end:
        next(reader.read(asked))
    return cast(list[LeaderScanResult], end.value.value)


def encoded(first: int, end: int, content: bytes = b"") -> bytes:
    rows = [(log_key(0, first), content)] if content else []
    return msgspec.msgpack.encode(LeaderScanResult(log_key(0, first), log_key(0, end), rows))


def test_few_logs_are_read_at_once_while_their_rows_are_large() -> None:
    answers = [encoded(1, 2)]
    reader = reader_of(answers)
    for _ in range(9):
        read_by(reader, (0, 1, 2))
    assert reader.at_once == LOGS_AT_ONCE
    answers[0] = encoded(1, 2, bytes(1 << 20))
    read_by(reader, (0, 1, 2))
    assert reader.at_once == FEW_LOGS < LOGS_AT_ONCE


def test_rows_that_a_leader_lacks_come_from_an_owner_that_has_them() -> None:
    leader, lagging, whole = encoded(15, 20), encoded(8, 8), encoded(10, 20)
    for owners, first in (([lagging, whole], 10), ([lagging, lagging], 15)):
        (read,) = read_by(reader_of([leader, *owners]), (0, 10, 20))
        assert read.start == log_key(0, first)  # Earlier entries have been trimmed on every node.


def test_a_program_that_follows_misses_nothing_whatever_the_clock_says(
    table: StreamedTable,
) -> None:
    random = Random(2)
    (iterator,) = table.iterators()
    items: dict[str, Any] = {}
    count = 0
    for number in range(400):
        table.put(random.randrange(20), a=str(number))
        if random.random() < 0.1:
            table.node.one.env.wall += random.randrange(-3_000_000, 3_000_000)
        while number % 7 == 0 or number == 399:
            limit = random.choice((1, 3, 100))
            answer = table.streams.get_records(ShardIterator=iterator, Limit=limit)
            iterator = answer["NextShardIterator"]
            for record in [each["dynamodb"] for each in answer["Records"]]:
                assert items.get(record["Keys"]["Id"]["N"]) == record.get("OldImage")
                items[record["Keys"]["Id"]["N"]] = record["NewImage"]
            count += len(answer["Records"])
            if not answer["Records"] or number < 399:
                break
    assert count == 400


def test_who_goes_on_from_a_sequence_number_misses_nothing_that_is_written_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvorum.dynamodb.api_call.REQUESTS_PER_YIELD", 1)
    table = StreamedTable()
    node, random = table.node, Random(3)
    (shard,) = table.shards
    go_on, waiting, written = ApiCall._run_next_step, list[ApiCall](), 0
    seen: list[dict[str, Any]] = []
    is_over = False
    while not is_over:
        place = {"SequenceNumber": seen[-1]["SequenceNumber"]} if seen else {}
        kind = "AFTER_SEQUENCE_NUMBER" if seen else "TRIM_HORIZON"
        body = json.dumps({"ShardIterator": table.iterator(shard, kind, **place)}).encode()
        target = "DynamoDBStreams_20120810.GetRecords"
        with monkeypatch.context() as patch:
            patch.setattr(ApiCall, "_run_next_step", lambda call: waiting.append(call))
            reader = node.sent("", body, X_Amz_Target=target)
            while waiting or not reader.transport.written:
                if random.random() < 0.3 and written < 150:
                    put = {"TableName": "things", "Item": {"Id": {"N": str(written)}}}
                    if random.random() < 0.5:
                        node.sent("PutItem", json.dumps(put).encode())
                    else:
                        together = json.dumps({"TransactItems": [{"Put": put}]})
                        node.sent("TransactWriteItems", together.encode())
                    written += 1
                if waiting:
                    go_on(waiting.pop(random.randrange(len(waiting))))
                else:
                    node.step()
                node.turns.end()
                node.one.env.wall += 1
        records = node.answer_to(reader).json()["Records"]
        seen += [each["dynamodb"] for each in records]
        is_over = written == 150 and not records
    assert sorted(int(each["Keys"]["Id"]["N"]) for each in seen) == [*range(150)]
