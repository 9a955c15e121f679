"""The Streams API. Only the changes of each single item have a specified order."""

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.session import (
    DESCRIPTION_CACHE_US,
    NOT_FOUND,
    VIEWS,
    check,
    text_of,
)
from tests.support.api_model.dynamodb.syntax import write_members
from tests.support.api_model.model.history import SECOND

# A page can be empty although records follow, so a consumer polls this often before it gives up.
EMPTY_POLLS_MAX = 10
NOT_PREDICTED = ("SequenceNumber", "ApproximateCreationDateTime")


def _shard_of(s, table):
    description = s.describe(table.name)
    specification = {"StreamEnabled": True, "StreamViewType": table.view}
    check(f"the stream of {table.name}", description.get("StreamSpecification"), specification)
    arn = description["LatestStreamArn"]
    (shard,) = s.call("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
    return {"StreamArn": arn, "ShardId": shard["ShardId"]}


def _iterator(s, shard, kind, **position):
    return s.call("GetShardIterator", **shard, ShardIteratorType=kind, **position)["ShardIterator"]


def _read(s, iterator, count):
    """Read until ``count`` records have arrived and a page is empty, or the shard has ended."""
    limit, records, empty_polls = s.deal("limit", None, 1, 2, 1000), [], 0
    while iterator and empty_polls < EMPTY_POLLS_MAX:
        page = s.call("GetRecords", ShardIterator=iterator, Limit=limit)
        check(f"a page with the limit {limit}", page["Records"], page["Records"][:limit])
        iterator = page.get("NextShardIterator")
        records += page["Records"]
        if len(records) > count or (len(records) == count and not page["Records"]):
            break
        if not page["Records"]:
            empty_polls += 1
            s.program.wait_until_healthy()
            s.program.sleep(SECOND // 10)
    return records


def _check_changes(s, table, iterator, changes):
    records = _read(s, iterator, len(changes))
    actual = [
        {name: part for name, part in one["dynamodb"].items() if name not in NOT_PREDICTED}
        | {"eventName": one["eventName"]}
        for one in records
    ]
    by_item = [
        sorted(some, key=lambda record: text_of(record["Keys"]))
        for some in (actual, map(table.stream_record, changes))
    ]
    check(f"the stream of {table.name}", *by_item)
    numbers = [int(one["dynamodb"]["SequenceNumber"]) for one in records]
    check("the order of the sequence numbers", numbers, sorted(set(numbers)))
    return records


def _change_items(s, table):
    """Make some writes, of which the second delete changes nothing. Return the changes."""
    key, before = choices.draw_key(s, table), len(table.changes)
    for kind in ("Put", "Update", "Delete", "Delete", "Put"):
        write = choices.draw_write(s, table, kind, key, must_be_valid=True)
        s.call(f"{kind}Item", **write_members(table, write))
        table.apply(table.effect(write))
    return table.changes[before:]


@exercise(rounds=4)
def read_stream(s):
    table = s.table()
    shard = _shard_of(s, table)
    records = _check_changes(s, table, _iterator(s, shard, "TRIM_HORIZON"), table.changes)
    kind = s.deal("start", "AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER", "LATEST", "AT_TIMESTAMP")
    if kind == "LATEST":
        iterator = _iterator(s, shard, kind)
        _check_changes(s, table, iterator, _change_items(s, table))
    elif kind == "AT_TIMESTAMP":
        s.program.wait_until_healthy()
        time = (s.program.epoch_us + s.c.now) // SECOND + 1
        s.program.sleep(time * SECOND - s.program.epoch_us - s.c.now)
        changes = _change_items(s, table)
        _check_changes(s, table, _iterator(s, shard, kind, Timestamp=time), changes)
    else:
        for at in (0, len(records) // 2, len(records) - 1):
            number = records[at]["dynamodb"]["SequenceNumber"]
            rest = records[at + kind.startswith("AFTER") :]
            iterator = _iterator(s, shard, kind, SequenceNumber=number)
            check(f"the stream {kind} {number}", _read(s, iterator, len(rest)), rest)


@exercise(rounds=2)
def replace_stream(s):
    """A disabled stream keeps its records and gets no more, and the next one starts empty."""
    table = s.new_table("S")
    first = _shard_of(s, table)

    def set_stream(view):
        specification = {"StreamEnabled": view is not None, "StreamViewType": view}
        s.call("UpdateTable", TableName=table.name, StreamSpecification=specification)
        s.program.sleep(DESCRIPTION_CACHE_US)

    set_stream(None)
    recorded = list(table.changes)
    _change_items(s, table)
    _check_changes(s, table, _iterator(s, first, "TRIM_HORIZON"), recorded)
    _check_description(s, table, first, "DISABLED")
    table.view = s.deal("view", *VIEWS)
    set_stream(table.view)
    second = _shard_of(s, table)
    _check_changes(s, table, _iterator(s, second, "TRIM_HORIZON"), _change_items(s, table))
    _check_description(s, table, second, "ENABLED")
    s.plain_table()  # Its stream must not be listed.
    arns = [first["StreamArn"], second["StreamArn"]]
    for limit, start, listed, last in (
        (2, None, arns, None),
        (1, None, arns[:1], arns[0]),
        (1, arns[0], arns[1:], None),
        (100, arns[1], [], None),
    ):
        page = s.call(
            "ListStreams", TableName=table.name, Limit=limit, ExclusiveStartStreamArn=start
        )
        actual = [one["StreamArn"] for one in page["Streams"]], page.get("LastEvaluatedStreamArn")
        check(f"the list of {limit} streams after {start}", actual, (listed, last))


def _check_description(s, table, shard, status):
    """The simulator's clusters have so few partitions that a stream has one shard."""
    stream, own = {"StreamArn": shard["StreamArn"]}, shard["ShardId"]
    for options, shards in (
        ({"Limit": 1}, [own]),
        ({"ExclusiveStartShardId": own}, []),
        ({"ShardFilter": {"Type": "CHILD_SHARDS", "ShardId": own}}, []),
    ):
        described = s.call("DescribeStream", **stream, **options)["StreamDescription"]
        names = ("StreamStatus", "StreamViewType", "TableName", "LastEvaluatedShardId")
        actual = [*map(described.get, names), [one["ShardId"] for one in described["Shards"]]]
        check(f"the stream with {options}", actual, [status, table.view, table.name, None, shards])
    unknown = stream | {"ShardId": f"{own}0", "ShardIteratorType": "LATEST"}
    s.expect("GetShardIterator", unknown, NOT_FOUND)
