"""Tests for merging the Raft logs of many partitions into one shard without gaps or duplicates."""

import json
from itertools import chain, repeat
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.log_reader import (
    FEW_LOGS,
    LOGS_AT_ONCE,
    LogEntryReader,
    Span,
    log_request,
)
from kvorum.dynamodb.operations.streams.records import parse_sequence_number
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.entry import log_key
from kvorum.wire.scan_result import LeaderScanResult
from tests.support.fakes.dynamodb import refused
from tests.support.fakes.streams import StreamedTable, event_names_and_keys


def test_log_trimming_invalidates_all_positions_before_the_gap(
    table: StreamedTable,
) -> None:
    for number in range(3):
        table.put(1, a=str(number))
    (shard,) = table.shards
    numbers = [
        event["dynamodb"]["SequenceNumber"] for event in table.follow([table.iterator(shard)])
    ]
    response = table.streams.get_records(ShardIterator=table.iterator(shard), Limit=1)
    for raft_log in table.node.one.node.feature(AtomicTables).groups.logs.values():
        raft_log._store.drop_range(
            raft_log._key(0), raft_log._key(parse_sequence_number(numbers[1])[2] + 1)
        )
    next_request = {"ShardIterator": response["NextShardIterator"]}
    assert "TrimmedDataAccessException" in refused(table.streams.get_records, **next_request)

    def numbers_from(kind: str, **position: str) -> list[str]:
        records = table.follow([table.iterator(shard, kind, **position)])
        return [event["dynamodb"]["SequenceNumber"] for event in records]

    assert numbers_from("TRIM_HORIZON") == [numbers[2]]
    for kind, number in (("AT", numbers[0]), ("AFTER", numbers[0]), ("AT", numbers[1])):
        error = refused(numbers_from, kind=f"{kind}_SEQUENCE_NUMBER", SequenceNumber=number)
        assert "TrimmedDataAccessException" in error


@pytest.mark.long
def test_records_of_many_partitions_are_ordered_from_any_starting_position(
    table: StreamedTable,
) -> None:
    random = Random(1)
    for _ in range(600):
        table.put(random.randrange(30), a=str(random.random()))
        table.node.pass_time(random.choice((1, 1, 500_000)))
    (shard,) = table.shards
    records = [event["dynamodb"] for event in table.follow([table.iterator(shard)], Limit=170)]
    assert len(records) == 600
    numbers = [event["SequenceNumber"] for event in records]
    assert numbers == sorted(set(numbers))
    for position in (0, 1, 300, 598, 599):
        for kind in ("AT", "AFTER"):
            iterator = table.iterator(
                shard, f"{kind}_SEQUENCE_NUMBER", SequenceNumber=numbers[position]
            )
            rest = [event["dynamodb"] for event in table.follow([iterator])]
            assert rest == records[position + (kind == "AFTER") :]
        time = records[position]["ApproximateCreationDateTime"]
        since = table.follow([table.iterator(shard, "AT_TIMESTAMP", Timestamp=time)])
        assert next(since)["dynamodb"]["ApproximateCreationDateTime"] == time


@pytest.mark.long
@pytest.mark.parametrize("limit", [1, 3, 10])
def test_resuming_between_records_with_equal_timestamps_skips_none(
    table: StreamedTable, limit: int
) -> None:
    for first in (0, 25):
        puts = [{"PutRequest": {"Item": {"Id": {"N": str(first + event)}}}} for event in range(25)]
        table.client.batch_write_item(RequestItems={"things": puts})
    table.node.pass_time(1)
    (shard,) = table.shards
    records = table.follow([table.iterator(shard)], Limit=limit)
    numbers = [event["dynamodb"]["SequenceNumber"] for event in records]
    assert numbers == sorted(set(numbers))
    assert len(numbers) == 50
    for position, number in enumerate(numbers):
        iterator = table.iterator(shard, "AFTER_SEQUENCE_NUMBER", SequenceNumber=number)
        rest = [event["dynamodb"]["SequenceNumber"] for event in table.follow([iterator])]
        assert rest == numbers[position + 1 :]


def test_stream_is_complete_when_other_tables_fill_the_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in ("dynamodb.operations.streams.log_merger", "features.atomic.leader_scan"):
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
    for position in (0, 10, 18):
        number = records[position]["dynamodb"]["SequenceNumber"]
        iterator = table.iterator(shard, "AFTER_SEQUENCE_NUMBER", SequenceNumber=number)
        assert list(table.follow([iterator])) == records[position + 1 :]


def test_continuous_writes_to_another_table_do_not_stall_stream_reads(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    table.create("others")
    node = table.node
    (iterator,) = table.iterators()
    table.put(1)
    run_step, waiting = ApiCall._run_next_step, list[ApiCall]()
    monkeypatch.setattr(ApiCall, "_run_next_step", lambda call: waiting.append(call))
    body = json.dumps({"ShardIterator": iterator}).encode()
    reader = node.sent("", body, X_Amz_Target="DynamoDBStreams_20120810.GetRecords")
    put = json.dumps({"TableName": "others", "Item": {"Id": {"N": "1"}}}).encode()
    for _ in range(200):
        node.sent("PutItem", put)
        for _ in range(len(waiting)):
            run_step(waiting.pop(0))
            node.driver.end()
        node.pass_time(19_000)
        node.step()
        if reader.transport.written:
            break
    assert len(node.answer_to(reader).json()["Records"]) == 1


def reader_of(responses: list[Any], silent: tuple[int, ...] = ()) -> LogEntryReader:
    """Return a log reader that receives these canned responses from owners. The first one leads."""

    def answered(requests: list[Any]) -> Steps[list[Any]]:
        assert requests
        if requests == [None]:
            return responses[:1]
        frames = [log_request(b"", 0, 10, 20, position)(0) for position in (1, 2, 3)]
        return [responses[frames.index(request(0))] for request in requests]
        yield

    groups = SimpleNamespace(me=0, primary_region=SimpleNamespace(owners=lambda _: (0, 1, 2)))
    env = SimpleNamespace(prefers=lambda owner: owner not in silent)
    node = SimpleNamespace(feature=lambda _: SimpleNamespace(groups=groups))
    call = SimpleNamespace(node=node, env=env, scan_request=lambda *_: None, try_send_all=answered)
    call.charge = lambda _: None
    return LogEntryReader(cast(ApiCall, call), b"")


def read_by(reader: LogEntryReader, *spans: Span) -> list[LeaderScanResult]:
    with pytest.raises(StopIteration) as end:
        next(reader.read(spans))
    return cast(list[LeaderScanResult], end.value.value)


def encoded(first: int, end: int, content: bytes = b"") -> bytes:
    rows = [(log_key(0, first), content)] if content else []
    return msgspec.msgpack.encode(LeaderScanResult(log_key(0, first), log_key(0, end), rows))


def test_stream_reader_reads_fewer_raft_logs_at_once_when_entries_are_large() -> None:
    responses = [encoded(1, 2)]
    reader = reader_of(responses)
    for _ in range(9):
        read_by(reader, (0, 1, 2))
    assert reader.at_once == LOGS_AT_ONCE
    responses[0] = encoded(1, 2, bytes(1 << 20))
    read_by(reader, (0, 1, 2))
    assert reader.at_once == FEW_LOGS < LOGS_AT_ONCE


def test_stream_reads_another_replica_when_the_leader_lacks_log_entries() -> None:
    leader, lagging, complete = encoded(15, 20), encoded(8, 8), encoded(10, 20)
    for owners, first in (([lagging, complete], 10), ([lagging, lagging], 15)):
        (read,) = read_by(reader_of([leader, *owners]), (0, 10, 20))
        assert read.start == log_key(0, first)  # Earlier entries have been trimmed on every node.


def test_stream_does_not_ask_a_silent_replica_if_another_one_has_the_entries() -> None:
    (read,) = read_by(reader_of([encoded(15, 20), encoded(10, 20)], silent=(2,)), (0, 10, 20))
    assert read.start == log_key(0, 10)


def test_stream_asks_a_silent_replica_if_no_other_one_has_the_entries() -> None:
    lacking = [encoded(15, 20), encoded(12, 20)]
    (read,) = read_by(reader_of([*lacking, encoded(10, 20)], silent=(2,)), (0, 10, 20))
    assert read.start == log_key(0, 10)
    failure = Failure("InternalServerError", "no response")
    with pytest.raises(Failure):
        next(reader_of([*lacking, failure], silent=(2,)).read([(0, 10, 20)]))


def test_stream_asks_a_replica_that_has_recovered_while_the_others_were_asked() -> None:
    reader = reader_of([encoded(15, 20), encoded(12, 20), encoded(10, 20)])
    states = {1: repeat(True), 2: chain([False], repeat(True))}
    reader._call.env.prefers = lambda owner: next(states[owner])
    (read,) = read_by(reader, (0, 10, 20))
    assert read.start == log_key(0, 10)


def test_stream_asks_a_replica_again_if_it_has_failed_and_is_needed() -> None:
    responses = [encoded(15, 20), encoded(12, 20), Failure("InternalServerError", "no response")]
    reader = reader_of(responses)
    send = reader._call.try_send_all

    def recovering(requests: list[Any]) -> Steps[list[Any]]:
        results = yield from send(requests)
        if len(requests) == 3:
            responses[2] = encoded(10, 20)
        return results

    reader._call.try_send_all = recovering
    (read,) = read_by(reader, (0, 10, 20))
    assert read.start == log_key(0, 10)


def test_consumer_misses_no_records_when_clock_jumps(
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
            response = table.streams.get_records(ShardIterator=iterator, Limit=limit)
            iterator = response["NextShardIterator"]
            for record in [event["dynamodb"] for event in response["Records"]]:
                assert items.get(record["Keys"]["Id"]["N"]) == record.get("OldImage")
                items[record["Keys"]["Id"]["N"]] = record["NewImage"]
            count += len(response["Records"])
            if not response["Records"] or number < 399:
                break
    assert count == 400


def test_resuming_from_sequence_number_misses_no_concurrent_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvorum.dynamodb.operations.node_call.REQUESTS_PER_YIELD", 1)
    table = StreamedTable()
    node, random = table.node, Random(3)
    (shard,) = table.shards
    run_step, waiting, written = ApiCall._run_next_step, list[ApiCall](), 0
    seen: list[dict[str, Any]] = []
    is_over = False
    while not is_over:
        position = {"SequenceNumber": seen[-1]["SequenceNumber"]} if seen else {}
        kind = "AFTER_SEQUENCE_NUMBER" if seen else "TRIM_HORIZON"
        body = json.dumps({"ShardIterator": table.iterator(shard, kind, **position)}).encode()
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
                    run_step(waiting.pop(random.randrange(len(waiting))))
                else:
                    node.step()
                node.driver.end()
                node.one.env.wall += 1
        records = node.answer_to(reader).json()["Records"]
        seen += [event["dynamodb"] for event in records]
        is_over = written == 150 and not records
    assert sorted(int(event["Keys"]["Id"]["N"]) for event in seen) == [*range(150)]
