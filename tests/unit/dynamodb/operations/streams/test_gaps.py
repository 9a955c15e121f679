"""A stream's consumer gets an error if its changes may be gone, and none for other tables' gaps."""

from collections.abc import Callable

import pytest

from kvorum.dynamodb.operations.streams.shard_order import CHECKPOINT_GAP_US, ShardOrder
from kvorum.features.atomic.feature import AtomicTables
from tests.support.fakes.dynamodb import refused
from tests.support.fakes.streams import StreamedTable

TRIMMED = "TrimmedDataAccessException"


def lose_logs(table: StreamedTable) -> None:
    """Delete the Raft logs and keep the records, as a failover does."""
    groups = table.node.one.node.feature(AtomicTables).groups
    for partition in groups.partitions:
        groups.drop(partition)
    table.node.pass_time(1_000_000)


def read(table: StreamedTable, iterator: str) -> dict[int, str]:
    """Return the sequence number of each item that follows an iterator."""
    changes = [record["dynamodb"] for record in table.follow([iterator])]
    return {int(change["Keys"]["Id"]["N"]): change["SequenceNumber"] for change in changes}


def after(table: StreamedTable, number: str) -> str:
    return table.iterator(table.shards[0], "AFTER_SEQUENCE_NUMBER", SequenceNumber=number)


@pytest.mark.parametrize("lose", [lose_logs, StreamedTable.expire_logs])
@pytest.mark.parametrize("pages", [1, 3])
def test_every_position_before_a_gap_is_refused(
    table: StreamedTable, lose: Callable[[StreamedTable], None], pages: int
) -> None:
    idle = table.streams.get_records(ShardIterator=table.iterators()[0])["NextShardIterator"]
    for key in range(pages):
        table.put(key)
        numbers = read(table, table.iterators()[0])
    (latest,) = table.iterators("LATEST")
    table.node.pass_time(1_000)
    table.put(10)
    lose(table)
    table.put(11)
    for iterator in (idle, latest):
        assert TRIMMED in refused(read, table=table, iterator=iterator)
    for number in numbers.values():
        assert TRIMMED in refused(after, table=table, number=number)

    # A consumer that starts over can continue from the numbers that it receives.
    numbers = read(table, table.iterators()[0])
    assert list(numbers) == [11]
    table.put(12)
    assert list(read(table, after(table, numbers[11]))) == [12]


@pytest.mark.parametrize("lose", [lose_logs, StreamedTable.expire_logs])
@pytest.mark.parametrize("kind", ["TRIM_HORIZON", "LATEST"])
def test_consumer_that_starts_after_a_gap_can_wait_and_resume(
    table: StreamedTable, lose: Callable[[StreamedTable], None], kind: str
) -> None:
    for key in range(3):
        table.put(key)
        read(table, table.iterators()[0])
    table.put(10)
    lose(table)
    response = table.streams.get_records(ShardIterator=table.iterators(kind)[0])
    assert response["Records"] == []
    table.put(11)
    numbers = read(table, response["NextShardIterator"])
    table.put(12)
    assert list(read(table, after(table, numbers[11]))) == [12]


def moment(table: StreamedTable) -> float:
    """Return a timestamp that lies clearly between the previous and the next change."""
    table.node.pass_time(2_000_000)
    seconds = table.node.one.env.wall / 1_000_000
    table.node.pass_time(2_000_000)
    return seconds


def since(table: StreamedTable, seconds: float) -> str:
    return table.iterator(table.shards[0], "AT_TIMESTAMP", Timestamp=seconds)


@pytest.mark.parametrize("lose", [lose_logs, StreamedTable.expire_logs])
@pytest.mark.parametrize("pages", [0, 1, 3])
@pytest.mark.parametrize("is_ordered", [False, True])
def test_timestamp_is_refused_only_before_a_gap(
    table: StreamedTable, lose: Callable[[StreamedTable], None], pages: int, is_ordered: bool
) -> None:
    for key in range(pages):
        table.put(key)
        assert len(read(table, since(table, 0))) == key + 1
    before = moment(table)
    unused = since(table, before)
    table.put(10)
    lose(table)
    assert TRIMMED in refused(read, table=table, iterator=unused)
    assert TRIMMED in refused(since, table=table, seconds=before)

    later = moment(table)
    for key in (11, 12):
        table.put(key)
        table.node.pass_time(1_000)
        if is_ordered:
            read(table, table.iterators()[0])
    numbers = read(table, since(table, later))
    assert list(numbers) == [11, 12]
    assert list(read(table, after(table, numbers[11]))) == [12]


@pytest.mark.pure
def test_timestamp_is_refused_if_the_order_of_later_changes_is_gone(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The changes are of one item, because those in other logs could still be ordered anew."""
    before = moment(table)
    for version in range(3):
        table.put(1, version=str(version))
        table.node.pass_time(1_000)
        read(table, table.iterators()[0])
    monkeypatch.setattr(ShardOrder, "_pages_in", lambda order, entries: [])
    assert TRIMMED in refused(lambda: read(table, since(table, before)))


def test_consumer_that_has_read_everything_outlasts_the_retention(table: StreamedTable) -> None:
    table.create("others")
    table.put(1)
    iterator = after(table, read(table, table.iterators()[0])[1])
    table.client.put_item(TableName="others", Item={"Id": {"N": "1"}})
    table.expire_logs()
    table.put(2)
    assert list(read(table, iterator)) == [2]


@pytest.mark.parametrize("kind", ["AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER"])
def test_consumer_of_an_idle_shard_continues_at_the_trim_horizon_once_its_number_is_trimmed(
    table: StreamedTable, kind: str
) -> None:
    """AWS documents this error for "a sequence number older than the trim point"."""
    for key in range(3):
        table.put(key)
        number = read(table, table.iterators()[0])[key]
    table.expire_logs()
    table.put(3)
    assert TRIMMED in refused(lambda: table.iterator(table.shards[0], kind, SequenceNumber=number))
    assert list(read(table, table.iterators()[0])) == [3]


@pytest.mark.parametrize("is_missed", [False, True])
@pytest.mark.parametrize("is_polling", [False, True])
def test_trimmed_pages_matter_only_if_the_consumer_has_missed_their_records(
    table: StreamedTable, is_polling: bool, is_missed: bool
) -> None:
    table.create("others")
    table.put(1)
    iterator = after(table, read(table, table.iterators()[0])[1])
    # A consumer that starts at a timestamp stores a page for the entries of the other table.
    table.client.put_item(TableName="others", Item={"Id": {"N": "1"}})
    since(table, moment(table))
    if is_polling:
        iterator = table.streams.get_records(ShardIterator=iterator)["NextShardIterator"]
    if is_missed:
        table.put(2)
    (other,) = table.iterators("LATEST")
    table.expire_logs()
    table.node.pass_time(CHECKPOINT_GAP_US + 1_000_000)
    table.put(3)
    assert list(read(table, other)) == [3]
    if is_missed:
        assert TRIMMED in refused(read, table=table, iterator=iterator)
    else:
        assert list(read(table, iterator)) == [3]


@pytest.mark.pure
def test_busy_table_does_not_push_out_a_stream(
    table: StreamedTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum.features.atomic.raft.history.READ_ENTRIES", 2)
    table.create("cache")
    table.put(0)
    number = read(table, table.iterators()[0])[0]
    for key in range(1, 30):
        table.put(key)
        item = {"Id": {"N": str(key)}, "page": {"S": "x" * 20_000}}
        table.client.put_item(TableName="cache", Item=item)
    groups = table.node.one.node.feature(AtomicTables).groups
    groups.retention.bytes_max = 60_000
    logs = list(groups.logs.values())
    for log in 2 * logs:
        log.compact(0, -1)
        groups.retention.enforce(log, groups.env.wall, len(logs))
    assert sum(log.accounted_bytes for log in logs) <= 60_000
    assert sorted(read(table, after(table, number))) == list(range(1, 30))


@pytest.mark.parametrize("pages", [1, 3])
def test_disabling_a_stream_is_no_gap(table: StreamedTable, pages: int) -> None:
    for key in range(pages):
        table.put(key)
        number = read(table, table.iterators()[0])[key]
    table.put(10)
    table.node.step()  # Changes of different keys with equal timestamps have no fixed order.
    table.put(11)
    table.set_stream(False)
    for key in (10, 11):
        (record,) = table.streams.get_records(ShardIterator=after(table, number), Limit=1)[
            "Records"
        ]
        assert record["dynamodb"]["Keys"]["Id"]["N"] == str(key)
        number = record["dynamodb"]["SequenceNumber"]


def test_new_stream_is_complete_although_logs_are_open_without_a_leader() -> None:
    """A request that fails for lack of a majority leaves such a log behind."""
    table = StreamedTable(view="")
    groups = table.node.one.node.feature(AtomicTables).groups
    logs = [groups.open(partition) for partition in range(groups.ring.partitions)]
    assert any(not log.last_index for log in logs)
    table.set_stream(True, StreamViewType="KEYS_ONLY")
    idle = table.streams.get_records(ShardIterator=table.iterators()[0])["NextShardIterator"]
    for key in range(20):
        table.put(key)
    assert sorted(read(table, idle)) == list(range(20))
