"""Nodes discard the changes that nobody can read, and streams lose nothing by that."""

import pytest

from kvorum.base.durations import STREAM_START_MARGIN
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft import history, retention
from kvorum.features.atomic.raft.entry import log_key
from kvorum.features.atomic.raft.log import raft_state_key, stored_change_bytes
from tests.support.fakes.dynamodb import index
from tests.support.fakes.dynamodb import table as definition
from tests.support.fakes.streams import StreamedTable

LARGE = "unread" * 2000


def fill(table, name):
    for number in range(20):
        item = {"Id": {"N": str(number)}, "g": {"S": "a"}, "text": {"S": LARGE}}
        table.client.put_item(TableName=name, Item=item)


def poll_later(table):
    table.node.api.maintenance.start()
    table.node.pass_time(STREAM_START_MARGIN.us)
    table.node.run_in_background(6)


def large_changes_after_retention(table):
    """Compact all logs, and return how many changes of large items are still stored."""
    store, groups = table.node.one.store, table.node.one.node.feature(AtomicTables).groups
    for log in [*groups.logs.values()] * 2:
        log.compact(0, -1)
        while groups.retention.enforce(log, groups.env.wall, 1):
            pass
    states = [store.get(raft_state_key(partition)) for partition in groups.partitions]
    assert sum(map(stored_change_bytes, states)) == groups.retention.size_bytes
    rows = store.scan(log_key(0, 0), log_key(0xFFFF, 0), 10_000, False, 1 << 30)
    return sum(LARGE.encode() in entry for _, entry in rows)


@pytest.fixture(autouse=True)
def any_size(monkeypatch):
    monkeypatch.setattr(retention, "UNREAD_NODE_DIVISOR", 1 << 30)


@pytest.mark.parametrize("kind", ["no stream", "deleted", "indexed"])
def test_unreadable_changes_go_while_another_stream_keeps_its_own(table, kind):
    iterators = table.iterators()
    if kind == "indexed":
        indexes = [index("by-g", "g")]
        table.client.create_table(
            **definition("other", "Id:N", "g", GlobalSecondaryIndexes=indexes)
        )
    else:
        table.create("other")
    for number in range(20):
        table.put(number)
    fill(table, "other")
    assert large_changes_after_retention(table) >= 20
    if kind == "deleted":
        table.client.delete_table(TableName="other")
    poll_later(table)
    assert large_changes_after_retention(table) == 0
    assert len(list(table.follow(iterators))) == 20


def test_stream_keeps_its_changes_before_the_next_poll_and_after_it_is_disabled():
    table = StreamedTable("")
    fill(table, "things")
    poll_later(table)
    table.set_stream(True, StreamViewType="KEYS_ONLY")
    for number in range(100, 120):
        table.put(number, text=LARGE)
    large_changes_after_retention(table)
    table.set_stream(False)
    poll_later(table)
    large_changes_after_retention(table)
    assert len(list(table.follow(table.iterators()))) == 20


def test_many_discarded_tables_do_not_cut_off_a_stream(table, monkeypatch):
    monkeypatch.setattr(history.HORIZONS_MAX, "value", 3)
    monkeypatch.setattr(retention.UNREAD_HORIZONS_MAX, "value", 1)
    iterators = table.iterators()
    for number in range(20):
        table.put(number)
    for number in range(8):
        table.create(f"other{number}")
        fill(table, f"other{number}")
    poll_later(table)
    assert large_changes_after_retention(table) == 0
    assert len(list(table.follow(iterators))) == 20


def test_reading_a_stream_leaves_its_records_for_slower_consumers(table):
    stopped, (running,) = table.iterators("LATEST"), table.iterators()
    for number in range(40):
        table.put(number)
        running = table.streams.get_records(ShardIterator=running)["NextShardIterator"]
    poll_later(table)
    large_changes_after_retention(table)
    records = list(table.follow(stopped))
    assert [int(record["dynamodb"]["Keys"]["Id"]["N"]) for record in records] == [*range(40)]
    assert list(table.follow(table.iterators())) == records


def test_other_changes_of_the_catalog_are_discarded():
    table = StreamedTable("")
    arn = table.client.describe_table(TableName="things")["Table"]["TableArn"]
    for number in range(20):
        table.client.tag_resource(ResourceArn=arn, Tags=[{"Key": f"k{number}", "Value": "x" * 200}])
    poll_later(table)  # Changes are kept for as long as their writes can be retried.
    large_changes_after_retention(table)
    rows = table.node.one.store.scan(log_key(0, 0), log_key(0xFFFF, 0), 10_000, False, 1 << 30)
    assert not any(b"x" * 200 in entry for _, entry in rows)


def test_stream_of_a_deleted_table_keeps_its_changes(table):
    fill(table, "things")
    table.client.delete_table(TableName="things")
    assert large_changes_after_retention(table) == 20
    poll_later(table)
    assert large_changes_after_retention(table) == 20
    assert len(list(table.follow(table.iterators()))) == 20
