"""Finds the triggers on atomic and DynamoDB tables, and counts the changes that they have left.

Nodes keep no state for the readers of a log. So this lists the keys in which triggers store their
leases and positions, and reads one page of changes after each position. The module does no I/O: its
generators yield requests, and receive the responses or errors in the same order.
"""

from collections.abc import Generator
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from kvorum.client.changes import make_changes_request
from kvorum.client.dynamodb import DynamoRequest, body_of
from kvorum.client.follow.results import ConsumerDescription
from kvorum.client.inspection_results import TableDescription
from kvorum.client.listing import Listing
from kvorum.client.locks.lease_record import LeaseRecord
from kvorum.client.ops.requests import Request, make_get
from kvorum.client.results import Found
from kvorum.errors import TRANSIENT_ERRORS, BadRequest, KvorumError
from kvorum.model.dynamodb_names import PREFIX, parse_storage_name, public_names
from kvorum.model.tables import CONSUMERS, LEASES
from kvorum.model.trigger_state import state_key
from kvorum.triggers.sources.dynamodb_stream import StreamPosition, iterator_request
from kvorum.triggers.state.feed_position import FeedPayload
from kvorum.triggers.state.migration import MIGRATED, legacy_feed_position, legacy_position_key
from kvorum.triggers.state.records import CHECKPOINTS, sort_key_of

# These two stand for any table and any trigger if the triggers cannot be listed.
ANY_TABLE: Final = "*"
ANY_TRIGGER: Final = "trigger/*"
TIMEOUT_US: Final = 2_000_000  # Short, because a status is most needed during an outage.
STREAM_RECORDS_MAX: Final = 256  # The number of changes that are counted in each shard.

T = TypeVar("T")
Steps = Generator[list[Request[Any]], list[Any], T]


class _Trigger(NamedTuple):
    table: str
    name: str
    key: str  # The key of its lease.
    sort_key: str  # Empty if its state still has format 1.


def logged_tables(tables: list[TableDescription]) -> dict[str, bool]:
    """Return the tables whose triggers read a log, and whether each is a DynamoDB table."""
    native = {table.name for table in tables}
    logged: dict[str, bool] = {}
    for table in tables:
        if table.resolution != "atomic":
            continue
        storage = parse_storage_name(table.name)
        if storage is None:
            logged[table.name] = False
        elif PREFIX + storage.table not in native:
            logged[PREFIX + storage.table] = True
    return logged


def describe_triggers(
    tables: list[TableDescription], only: str | None = None
) -> Steps[list[ConsumerDescription]]:
    """Describe the triggers that read a log, as consumers named ``trigger/NAME``.

    An error makes a backlog unknown, which is a count of zero that is not exact.
    """
    logged = {name: kind for name, kind in logged_tables(tables).items() if only in (None, name)}
    existing = {table.name for table in tables}
    if not logged or LEASES not in existing:  # Each of these triggers creates that table.
        return []
    try:
        triggers = yield from _list_triggers(tables)
    except KvorumError:
        return [ConsumerDescription(only or ANY_TABLE, ANY_TRIGGER, 0, False, None)]
    described = []
    is_available = True  # After a timeout, the other counts would probably take as long.
    for trigger in triggers:
        table, name = trigger.table, trigger.name
        if table not in logged:
            continue
        backlog, is_exact = 0, False
        try:
            if is_available and logged[table]:
                backlog = yield from _count_stream(trigger)
            elif is_available:
                backlog, is_exact = yield from _count_feed(trigger)
        except KvorumError as error:
            is_available = not isinstance(error, TRANSIENT_ERRORS)
        described.append(ConsumerDescription(table, f"trigger/{name}", backlog, is_exact, None))
    return described


def _run(request: Request[Any]) -> Steps[Any]:
    request.timeout = TIMEOUT_US
    (result,) = yield [request]
    if isinstance(result, KvorumError):
        raise result
    return result


def _get(table: str, key: str, sort_key: str = "") -> Steps[Found[bytes]]:
    found: Found[bytes] = yield from _run(make_get(table, key, sort_key, None, None))
    return found


def _list_triggers(tables: list[TableDescription]) -> Steps[list[_Trigger]]:
    """Return the triggers that have a lease or a position, sorted by table and name."""
    names = {state_key(table.table_id): public_names([table.name])[0] for table in tables}
    current, legacy = [], []
    for key, sort_key in (yield from _list_keys(LEASES, "trigger/")):
        if key in names and sort_key == sort_key_of(name := sort_key.partition("/")[0]):
            if (yield from _get(LEASES, key, sort_key)):  # A listing can be slightly out of date.
                current.append(_Trigger(names[key], name, key, sort_key))
        elif len(parts := key.split("/")) == 3 and (yield from _get(LEASES, key)).value != MIGRATED:
            legacy.append(_Trigger(parts[1], parts[2], key, ""))
    # Compatibility with data of 4a426a3: a stopped trigger on an atomic table has no lease.
    if CONSUMERS in names.values():
        for key, _ in (yield from _list_keys(CONSUMERS, "")):
            if len(parts := key.split("/")) == 3 and parts[1] == "trigger":
                legacy.append(_Trigger(parts[0], parts[2], "", ""))
    # The old position is the valid one until it has been migrated.
    return sorted({trigger[:2]: trigger for trigger in current + legacy}.values())


def _list_keys(table: str, prefix: str) -> Steps[list[tuple[str, str]]]:
    listing = Listing(table, prefix)
    keys: list[tuple[bytes, bytes]] = []
    while not listing.done:
        keys += listing.read_page((yield from _run(listing.next_page())))
    return [(key.decode(errors="replace"), sort.decode(errors="replace")) for key, sort in keys]


def _payload(trigger: _Trigger) -> Steps[bytes]:
    found = yield from _get(LEASES, trigger.key, trigger.sort_key)
    lease = LeaseRecord.decode(found.data[0]) if found else None
    return b"" if lease is None else lease.payload


def _feed_position(trigger: _Trigger) -> Steps[list[int]]:
    table, name, key, sort_key = trigger
    if not sort_key:
        found = yield from _get(CONSUMERS, legacy_position_key(table, name))
        return legacy_feed_position(table, name, found)
    payload = FeedPayload.decode((yield from _payload(trigger)))
    found = yield from _get(LEASES, key, sort_key_of(name, CHECKPOINTS, payload.checkpoint))
    return payload.position(payload.base(found.value))


def _count_feed(trigger: _Trigger) -> Steps[tuple[int, bool]]:
    """Return the number of changes after the saved position, and whether those are all."""
    position = yield from _feed_position(trigger)
    answer = yield from _run(make_changes_request(trigger.table, position, 0))
    return len(answer.changes), not answer.unread


def _count_stream(trigger: _Trigger) -> Steps[int]:
    """Return a lower bound, because a page of a stream does not say whether more records follow."""
    table, payload = trigger.table, (yield from _payload(trigger))
    try:
        position = msgspec.json.decode(payload, type=StreamPosition)
    except msgspec.DecodeError:  # The trigger has not saved a position yet.
        return 0
    count = 0
    for shard in position.shards:
        count += yield from _count_shard(table, position, shard)
    return count


def _count_shard(table: str, position: StreamPosition, shard: str) -> Steps[int]:
    def count_after(iterator: str) -> Steps[int]:
        request = {"ShardIterator": iterator, "Limit": STREAM_RECORDS_MAX, "IgnoreExpiry": True}
        return len((yield from _call(table, "GetRecords", request))["Records"])

    if saved := position.shards[shard].iterator:
        # A saved iterator is invalid after a restore into another cluster.
        with suppress(BadRequest):
            return (yield from count_after(saved))
    start = yield from _call(table, "GetShardIterator", iterator_request(position, shard))
    return (yield from count_after(start["ShardIterator"]))


def _call(table: str, operation: str, request: dict[str, Any]) -> Steps[Any]:
    answer = yield from _run(DynamoRequest(operation, request))
    return msgspec.json.decode(body_of(answer, table.removeprefix(PREFIX)))
