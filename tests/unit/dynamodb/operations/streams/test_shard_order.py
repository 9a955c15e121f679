"""Tests that all consumers of a shard see its records in the same order, despite clock skew."""

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from kvorum.base.thresholds import CHECKPOINT_EVERY
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.streams.records import parse_sequence_number
from kvorum.dynamodb.operations.streams.shard_order import ShardOrder, StoredPage
from kvorum.dynamodb.operations.tables import deleted_tables
from kvorum.features.atomic.mutations import is_alive
from kvorum.features.atomic.raft import leader
from kvorum.model.key_hashing import SPACE_RECORDS
from kvorum.model.keyspace import SPACE_LOG
from kvorum.model.records.stored_record import record_of
from tests.support.fakes.dynamodb import refused
from tests.support.fakes.http_node import Client
from tests.support.fakes.streams import StreamedTable, event_names_and_keys

GET_RECORDS = "DynamoDBStreams_20120810.GetRecords"
MINUTE_US = 60_000_000
DAY_US = 86_400_000_000


class ShardConsumer:
    """A stream consumer that requires increasing sequence numbers, as AWS's libraries do."""

    def __init__(self, table: StreamedTable, kind: str, since: int) -> None:
        self.since = since  # The number of changes made before this consumer's starting position.
        self.iterator = table.iterator(table.shards[0], kind)
        self.last = ""
        # The sequence number and the written value of each record received.
        self.received: list[tuple[str, str]] = []
        self.pending_request: Client | None = None

    def request_records(self, table: StreamedTable, limit: int) -> None:
        body = json.dumps({"ShardIterator": self.iterator, "Limit": limit}).encode()
        self.pending_request = table.node.sent("", body, X_Amz_Target=GET_RECORDS)

    def receive_records(self, table: StreamedTable) -> int:
        assert self.pending_request is not None
        response = table.node.answer_to(self.pending_request).json()
        self.pending_request = None
        for record in [event["dynamodb"] for event in response["Records"]]:
            assert record["SequenceNumber"] > self.last
            self.last = record["SequenceNumber"]
            self.received.append((self.last, record["NewImage"]["a"]["S"]))
        self.iterator = response["NextShardIterator"]
        return len(response["Records"])

    def restart(self, table: StreamedTable) -> None:
        """Resume from the last sequence number, as a consumer does after a restart."""
        if self.last:
            position = {"SequenceNumber": self.last}
            self.iterator = table.iterator(table.shards[0], "AFTER_SEQUENCE_NUMBER", **position)


@pytest.fixture
def wrong_clocks(monkeypatch: pytest.MonkeyPatch) -> Random:
    """Shift the timestamp of every Raft entry at random, as if leaders' clocks were skewed."""
    random, encode_entry = Random(4), leader.encode_entry

    def packed(term: int, time: int, *fields: Any) -> bytes:
        return encode_entry(term, time + random.randrange(-MINUTE_US, MINUTE_US), *fields)

    monkeypatch.setattr(leader, "encode_entry", packed)
    return random


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_all_consumers_receive_each_change_once_with_same_sequence_number(
    wrong_clocks: Random, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    table, random = StreamedTable(), Random(seed)
    run_step, waiting = ApiCall._run_next_step, list[ApiCall]()
    consumers = [ShardConsumer(table, "TRIM_HORIZON", 0)]
    written = 0
    while written < 150 or any(
        consumer.since + len(consumer.received) < written for consumer in consumers
    ):
        if written < 150:
            for _ in range(random.randrange(12)):
                table.put(random.randrange(30), a=str(written))
                written += 1
        if len(consumers) < 4 and random.random() < 0.2:
            is_late = random.random() < 0.5
            kind = "LATEST" if is_late else "TRIM_HORIZON"
            consumers.append(ShardConsumer(table, kind, written if is_late else 0))
        # All consumers send a request at once, and the calls are interleaved at random.
        with monkeypatch.context() as patch:
            patch.setattr(ApiCall, "_run_next_step", lambda call: waiting.append(call))
            for consumer in consumers:
                if random.random() < 0.2:
                    patch.setattr(ApiCall, "_run_next_step", run_step)
                    consumer.restart(table)
                    patch.setattr(ApiCall, "_run_next_step", lambda call: waiting.append(call))
                consumer.request_records(table, random.choice((1, 3, 1000)))
            while waiting:
                run_step(waiting.pop(random.randrange(len(waiting))))
                table.node.driver.end()
        for consumer in consumers:
            consumer.receive_records(table)
    first = consumers[0].received
    assert sorted(int(text) for _, text in first) == [*range(written)]
    for consumer in consumers[1:]:
        assert consumer.received == [record for record in first if int(record[1]) >= consumer.since]


def numbers_of(table: StreamedTable, iterator: str, **limit: int) -> list[str]:
    return [record["dynamodb"]["SequenceNumber"] for record in table.follow([iterator], **limit)]


def iterator_after(table: StreamedTable, number: str) -> str:
    position = {"SequenceNumber": number}
    return table.iterator(table.shards[0], "AFTER_SEQUENCE_NUMBER", **position)


def change_stream_metadata(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch, **changes: Any
) -> None:
    """Change the stream's stored metadata, as if another cluster or release had written it."""

    def changed(_: Any, record: TableRecord, *__: Any) -> TableRecord:
        (stream,) = record.streams
        return replace(record, streams=[replace(stream, **changes)])

    with monkeypatch.context() as patch:
        patch.setattr("kvorum.dynamodb.operations.tables.control_plane.with_stream", changed)
        table.set_stream(True, StreamViewType="KEYS_ONLY")


def test_records_keep_sequence_numbers_assigned_by_earlier_release(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(12):
        table.put(number)
        table.node.pass_time(1)
    change_stream_metadata(table, monkeypatch, cluster="")
    (shard,) = table.shards
    assert numbers_of(table, table.iterator(shard, "LATEST")) == []
    assert not orders_in(table)
    numbers = numbers_of(table, table.iterator(shard))
    wall = table.node.one.env.wall
    assert all(wall - 1_000_000 < parse_sequence_number(number)[0] <= wall for number in numbers)
    for number in range(12):
        table.put(number, a="later")
    everything = numbers_of(table, table.iterator(shard), Limit=5)
    assert everything[:12] == numbers
    assert everything == sorted(set(everything))
    assert len(everything) == 24
    for position in (0, 5, 11, 12, 20):
        assert (
            numbers_of(table, iterator_after(table, everything[position]))
            == everything[position + 1 :]
        )
    label = table.arn.rpartition("/")[2]
    begin = "things", label, 0, wall // 1_000_000, [0] * table.node.one.ring.partitions
    old = urlsafe_b64encode(msgspec.msgpack.encode(begin)).decode()
    assert numbers_of(table, old) == everything


@pytest.mark.parametrize("starts", [[1], [1 << 52] * 8, [1] * 8])
def test_stream_of_restored_table_contains_only_writes_after_restore(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch, starts: list[int]
) -> None:
    table.put(1)
    response = table.streams.get_records(ShardIterator=table.iterators()[0])
    last = response["Records"][-1]["dynamodb"]["SequenceNumber"]
    change_stream_metadata(table, monkeypatch, cluster="00ff", starts=starts)
    monkeypatch.setattr(table.node.driver.node.ring, "cluster_id", bytes(8))
    table.put(2)
    before = {"ShardIterator": response["NextShardIterator"]}
    assert "ExpiredIteratorException" in refused(table.streams.get_records, **before)
    assert "TrimmedDataAccessException" in refused(lambda: iterator_after(table, last))
    assert event_names_and_keys(table.follow(table.iterators())) == [("INSERT", "2")]


def test_consumer_progresses_even_if_each_request_runs_out_of_time(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    table.create("other")
    table.put(1)
    assert len(list(table.follow(table.iterators()))) == 1  # This consumer stores the order.
    (iterator,) = table.iterators()
    monkeypatch.setattr("kvorum.dynamodb.operations.streams.shard_reader.SEARCH_TIME_US", 0)
    pages = []
    for _ in range(2):
        table.client.put_item(TableName="other", Item={"Id": {"N": "1"}})
        body = json.dumps({"ShardIterator": iterator, "ReportEnd": True}).encode()
        page = table.node.call("", body, X_Amz_Target=GET_RECORDS).json()
        pages.append((len(page["Records"]), page["IsAtEnd"]))
        iterator = page["NextShardIterator"]
    assert pages == [(1, False), (0, True)]


def test_latest_iterator_works_without_waiting_for_the_stream_backlog(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(400):
        table.put(number % 7, a=str(number))
    with monkeypatch.context() as patch:
        patch.setattr("kvorum.dynamodb.operations.streams.shard_reader.SEARCH_TIME_US", 0)
        patch.setattr("kvorum.dynamodb.operations.streams.shard_reader.RECORDS_MAX", 3)
        (latest,) = table.iterators("LATEST")
    table.put(1, a="400")
    assert event_names_and_keys(table.follow([latest])) == [("MODIFY", "1")]
    (first,) = table.iterators()
    records = [event["dynamodb"] for event in table.follow([first], Limit=90)]
    numbers = [event["SequenceNumber"] for event in records]
    assert numbers == sorted(set(numbers))
    assert len(numbers) == 401
    items: dict[str, Any] = {}
    for record in records:
        key = record["Keys"]["Id"]["N"]
        assert items.get(key) == record.get("OldImage")
        items[key] = record["NewImage"]
    for position in (0, 100, 399):
        assert (
            numbers_of(table, iterator_after(table, numbers[position])) == numbers[position + 1 :]
        )


def test_timestamp_iterator_does_not_read_through_much_older_records(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(40):
        table.put(number % 5, a=str(number))
        table.node.pass_time(10_000_000)
    (shard,) = table.shards
    records = list(table.follow([table.iterator(shard)], Limit=1))
    time = records[30]["dynamodb"]["ApproximateCreationDateTime"]
    iterator = table.iterator(shard, "AT_TIMESTAMP", Timestamp=time)
    pages, pages_in = list[int](), ShardOrder._pages_in

    def counted(order: ShardOrder, rows: Any) -> list[StoredPage]:
        decoded = pages_in(order, rows)
        pages.append(len(decoded))
        return decoded

    monkeypatch.setattr(ShardOrder, "_pages_in", counted)
    assert list(table.follow([iterator])) == records[30:]
    assert sum(pages) < 20


@pytest.mark.parametrize("ends_with_checkpoint", [False, True])
def test_caught_up_consumer_can_resume_after_whole_log_is_trimmed(
    table: StreamedTable, ends_with_checkpoint: bool
) -> None:
    for number in range(1 + CHECKPOINT_EVERY.value if ends_with_checkpoint else 20):
        table.put(number)
    if not ends_with_checkpoint:
        table.node.pass_time(2 * MINUTE_US)  # The clocks cannot differ by that much.
        table.put(20)
    (shard,) = table.shards
    last = numbers_of(table, table.iterator(shard), Limit=1)[-1]
    table.expire_logs()
    assert numbers_of(table, iterator_after(table, last)) == []
    table.put(30)
    for iterator in (iterator_after(table, last), table.iterator(shard)):
        assert event_names_and_keys(table.follow([iterator])) == [("INSERT", "30")]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_stream_ordering_metadata_expires_after_the_stream_ends(
    table: StreamedTable, is_deleted: bool
) -> None:
    table.put(1)
    assert numbers_of(table, table.iterators()[0])
    table.put(2)
    (later,) = table.iterators()
    if is_deleted:
        table.client.delete_table(TableName="things")
    else:
        table.set_stream(False)
    assert len(numbers_of(table, later)) == 2
    assert orders_in(table)
    table.node.pass_time(3 * DAY_US)
    for _ in range(12):
        table.node.pass_time(1_000_000)
        table.node.step()
    assert not orders_in(table)


def orders_in(table: StreamedTable) -> list[bytes]:
    """Return the keys of the live records that store a shard's order."""
    rows = table.node.one.store.scan(SPACE_RECORDS, SPACE_LOG, 10_000)
    return [key for key, stored in rows if b"order " in stored and is_alive(record_of(stored))]


def test_stream_of_a_table_that_an_earlier_release_deleted_stays_readable(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(20):
        table.put(number)
    table.node.boto3().delete_table(TableName="things")
    table.node.pass_time(2_000_000)
    decode = deleted_tables._decode

    def without_cluster(stored: bytes) -> Any:
        deleted = decode(stored)
        streams = [replace(stream, cluster="") for stream in deleted.record.streams]
        return replace(deleted, record=replace(deleted.record, streams=streams))

    monkeypatch.setattr(deleted_tables, "_decode", without_cluster)
    (first,) = table.iterators()
    assert len(msgspec.msgpack.decode(urlsafe_b64decode(first))) == 5
    numbers = numbers_of(table, first, Limit=3)
    assert numbers == sorted(set(numbers))
    assert len(numbers) == 20
    assert numbers_of(table, iterator_after(table, numbers[7])) == numbers[8:]


def test_consumer_resumes_exactly_after_its_checkpoint_was_trimmed(
    wrong_clocks: Random, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = StreamedTable()
    consumer = ShardConsumer(table, "TRIM_HORIZON", 0)
    for number in range(20):
        table.put(number, a=str(number))
        consumer.request_records(table, 1)
        assert consumer.receive_records(table) == 1
    numbers = [number for number, _ in consumer.received]
    oldest, pages_in = parse_sequence_number(numbers[4])[0], ShardOrder._pages_in

    def untrimmed(order: ShardOrder, entries: Any) -> list[StoredPage]:
        return [one for one in pages_in(order, entries) if one.page.base + one.log_index >= oldest]

    monkeypatch.setattr(ShardOrder, "_pages_in", untrimmed)
    for at in (4, 9, 14):
        assert numbers_of(table, iterator_after(table, numbers[at])) == numbers[at + 1 :]


def stop_before_changes_of_slow_clocks(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch, keys: list[int]
) -> str:
    """Read three pages, write more items with earlier timestamps, and return the last number."""
    for number in range(3):
        table.put(0, a=str(number))
    last = numbers_of(table, table.iterators()[0], Limit=1)[-1]
    encode_entry = leader.encode_entry
    with monkeypatch.context() as patch:
        patch.setattr(
            leader,
            "encode_entry",
            lambda term, time, *fields: encode_entry(term, time - MINUTE_US // 6, *fields),
        )
        for key in keys:
            table.put(key)
    return last


@pytest.mark.pure
@pytest.mark.parametrize("has_latest_consumer", [False, True])
def test_estimated_position_skips_no_change_with_an_earlier_timestamp(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch, has_latest_consumer: bool
) -> None:
    last = stop_before_changes_of_slow_clocks(table, monkeypatch, [*range(1, 20)])
    oldest, pages_in = parse_sequence_number(last)[0], ShardOrder._pages_in

    def untrimmed(order: ShardOrder, entries: Any) -> list[StoredPage]:
        return [one for one in pages_in(order, entries) if one.page.base + one.log_index >= oldest]

    monkeypatch.setattr(ShardOrder, "_pages_in", untrimmed)
    if has_latest_consumer:
        (latest,) = table.iterators("LATEST")
        table.put(20)
        assert event_names_and_keys(table.follow([latest])) == [("INSERT", "20")]
    records = event_names_and_keys(table.follow([iterator_after(table, last)]))
    assert sorted(int(key) for _, key in records) == [*range(1, 20 + has_latest_consumer)]


@pytest.mark.pure
@pytest.mark.parametrize("key", [1, 2, 3])  # At least one is not in the log of the last page.
def test_estimated_position_is_refused_if_a_trimmed_change_may_be_unread(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch, key: int
) -> None:
    last = stop_before_changes_of_slow_clocks(table, monkeypatch, [key])
    table.expire_logs()
    assert "TrimmedDataAccessException" in refused(lambda: iterator_after(table, last))
