"""Finds the readers of Raft logs that save a position, and measures how far behind they are.

These are the triggers on atomic and DynamoDB tables, and the named consumers of ``changes()``.
Nodes keep no state for them. So this lists the keys in which they store their leases and positions,
and reads one page of changes after each position. The module does no I/O (``state/queries.py``).
"""

from dataclasses import dataclass, replace
from time import time_ns
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.client.arguments import BYTES
from kvorum.client.changes import Consumer, make_changes_request
from kvorum.client.dynamodb import DynamoRequest, error_of
from kvorum.client.inspection_results import TableDescription
from kvorum.client.results import Found
from kvorum.errors import TRANSIENT_ERRORS, BadRequest, ChangesLost, KvorumError
from kvorum.model.dynamodb_names import PREFIX, parse_storage_name, public_names
from kvorum.model.lease_record import LeaseRecord
from kvorum.model.tables import CONSUMERS, LEASES, LEGACY_CONSUMERS
from kvorum.model.trigger_state import state_key
from kvorum.triggers.sources.dynamodb_stream import (
    IDLE_SAVE_SECONDS,
    StreamPosition,
    iterator_request,
)
from kvorum.triggers.state.feed_position import decode_payload
from kvorum.triggers.state.migration import MIGRATED, legacy_feed_position, legacy_position_key
from kvorum.triggers.state.queries import Steps, get, list_keys, run
from kvorum.triggers.state.records import CHECKPOINTS, sort_key_of

# The prefixes of the listed names. A consumer of follow() can have the same name as either.
TRIGGER: Final = "trigger/"
FEED: Final = "feed/"
ANY: Final = "*"  # Stands for any table and any name if the readers cannot be listed.
STREAM_RECORDS_MAX: Final = 256  # The number of changes that are counted in each shard.
# A larger table named "consumers" belongs to an application, and is not searched for positions.
LEGACY_POSITIONS_MAX: Final = 1_000


@dataclass(frozen=True)
class LogReader:
    """A trigger or a named change feed. With the defaults, nothing is known about it."""

    table: str
    name: str
    backlog: int = 0
    is_exact: bool = False  # If false, the backlog and the lag are lower bounds.
    lag_us: int | None = None  # The age of the oldest unhandled change, or 0 if there is none.
    has_lost_changes: bool = False  # Whether changes after its position are no longer stored.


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


def describe_readers(
    tables: list[TableDescription], wall: int | None, only: str | None = None
) -> Steps[list[LogReader]]:
    """Describe the readers of all tables, or of one.

    ``wall`` is the time in microseconds, or None to use this machine's clock.
    """
    wall = time_ns() // 1000 if wall is None else wall
    logged = {name: kind for name, kind in logged_tables(tables).items() if only in (None, name)}
    described: list[LogReader] = []
    measurements: list[tuple[LogReader, Steps[LogReader]]] = []
    try:
        # Each of these triggers creates the table of leases.
        has_triggers = logged and any(table.name == LEASES for table in tables)
        for trigger in (yield from _list_triggers(tables)) if has_triggers else ():
            if trigger.table in logged:
                reader = LogReader(trigger.table, TRIGGER + trigger.name)
                measure = _measure_stream if logged[trigger.table] else _measure_trigger
                measurements.append((reader, measure(reader, trigger, wall)))
    except KvorumError:
        described.append(LogReader(only or ANY, TRIGGER + ANY))
    try:
        native = {name for name, is_dynamodb in logged.items() if not is_dynamodb}
        for (table, name), position in (yield from _list_feeds(tables, native)).items():
            reader = LogReader(table, FEED + name)
            measurements.append((reader, _measure_feed(reader, position, wall)))
    except KvorumError:
        described.append(LogReader(only or ANY, FEED + ANY))
    is_available = True  # After a timeout, the other measurements would probably take as long.
    for reader, measurement in measurements:
        try:
            described.append((yield from measurement) if is_available else reader)
        except KvorumError as error:
            is_available = not isinstance(error, TRANSIENT_ERRORS)
            described.append(replace(reader, has_lost_changes=isinstance(error, ChangesLost)))
    return sorted(described, key=lambda reader: (reader.table, reader.name))


def saved_position(found: Found[bytes]) -> list[int]:
    """Return the position in a named feed's record, or an empty list if it has no valid one."""
    consumer = Consumer("", "name", BYTES, anew=False)
    try:
        return consumer.saved if consumer.resume(CONSUMERS, found) else []
    except BadRequest:
        return []


def _list_feeds(
    tables: list[TableDescription], atomic: set[str]
) -> Steps[dict[tuple[str, str], list[int]]]:
    """Return the positions of the named feeds of some tables. An invalid position is empty."""
    positions: dict[tuple[str, str], list[int]] = {}
    # Compatibility with data of b936c2a: a position in the old table stays there.
    sizes = {table.name: table.records or 0 for table in tables}
    stores = [LEGACY_CONSUMERS] if sizes.get(LEGACY_CONSUMERS, 0) <= LEGACY_POSITIONS_MAX else []
    for store in (*stores, CONSUMERS):
        for key, sort_key in (yield from list_keys(store)) if atomic and store in sizes else ():
            table, _, name = key.partition("/")
            is_trigger = name.startswith(TRIGGER) and store == CONSUMERS and LEASES in sizes
            if table in atomic and name and not sort_key and not is_trigger:
                found = yield from get(store, key)
                position = saved_position(found)
                if position or (found and store == CONSUMERS):
                    positions[table, name] = position
    return positions


def _list_triggers(tables: list[TableDescription]) -> Steps[list[_Trigger]]:
    """Return the triggers that have a lease or a position, sorted by table and name."""
    names = {state_key(table.table_id): public_names([table.name])[0] for table in tables}
    current, legacy = [], []
    for key, sort_key in (yield from list_keys(LEASES, "trigger/")):
        if key in names and sort_key == sort_key_of(name := sort_key.partition("/")[0]):
            if (yield from get(LEASES, key, sort_key)):  # A listing can be slightly out of date.
                current.append(_Trigger(names[key], name, key, sort_key))
        elif len(parts := key.split("/")) == 3 and (yield from get(LEASES, key)).value != MIGRATED:
            legacy.append(_Trigger(parts[1], parts[2], key, ""))
    # Compatibility with data of 4a426a3: a stopped trigger on an atomic table has no lease.
    if CONSUMERS in names.values():
        for key, _ in (yield from list_keys(CONSUMERS)):
            if len(parts := key.split("/")) == 3 and parts[1] == "trigger":
                legacy.append(_Trigger(parts[0], parts[2], "", ""))
    # The old position is the valid one until it has been migrated.
    return sorted({trigger[:2]: trigger for trigger in current + legacy}.values())


def _payload(trigger: _Trigger) -> Steps[bytes]:
    found = yield from get(LEASES, trigger.key, trigger.sort_key)
    lease = LeaseRecord.decode(found.data[0]) if found else None
    return b"" if lease is None else lease.payload


def _feed_progress(trigger: _Trigger) -> Steps[tuple[list[int], bool]]:
    """Return a trigger's position, and whether it is still listing the existing records."""
    table, name, key, sort_key = trigger
    if not sort_key:
        found = yield from get(CONSUMERS, legacy_position_key(table, name))
        return legacy_feed_position(table, name, found), False
    payload, listing = decode_payload((yield from _payload(trigger)))
    found = yield from get(LEASES, key, sort_key_of(name, CHECKPOINTS, payload.checkpoint))
    return payload.position(payload.base(found.value)), listing is not None


def _measure_trigger(reader: LogReader, trigger: _Trigger, wall: int) -> Steps[LogReader]:
    position, is_listing = yield from _feed_progress(trigger)
    measured = yield from _measure_feed(reader, position, wall)
    if not is_listing:
        return measured
    # An unknown number of existing records comes on top of these changes.
    return replace(measured, is_exact=False, lag_us=measured.lag_us or None)


def _measure_feed(reader: LogReader, position: list[int], wall: int) -> Steps[LogReader]:
    if not position:
        return reader
    answer = yield from run(make_changes_request(reader.table, position, 0, confirms_end=True))
    times = [time for _, _, time, *_ in answer.changes]
    # A page can be full of other tables' entries before it reaches the first change.
    lag_us = max(0, wall - min(times)) if times else None if answer.unread else 0
    return replace(reader, backlog=len(times), is_exact=not answer.unread, lag_us=lag_us)


def _measure_stream(reader: LogReader, trigger: _Trigger, wall: int) -> Steps[LogReader]:
    """Return lower bounds, because a page of a stream does not say whether more records follow."""
    try:
        position = msgspec.json.decode((yield from _payload(trigger)), type=StreamPosition)
    except msgspec.DecodeError:  # The trigger has not saved a position yet.
        return reader
    records: list[Any] = []
    for shard in position.shards:
        records += yield from _unhandled_records(reader.table, position, shard)
    times = [record["dynamodb"]["ApproximateCreationDateTime"] for record in records]
    # A trigger refuses to continue a day after it last checked the stream, even without changes.
    checked = [shard.complete_until for shard in position.shards.values() if shard.complete_until]
    times += [time for time in checked if wall // 1_000_000 - time > 2 * IDLE_SAVE_SECONDS]
    lag_us = max(0, wall - int(min(times) * 1_000_000)) if times else 0 if checked else None
    return replace(reader, backlog=len(records), lag_us=lag_us)


def _unhandled_records(table: str, position: StreamPosition, shard: str) -> Steps[list[Any]]:
    def records_after(iterator: str) -> Steps[list[Any]]:
        request = {"ShardIterator": iterator, "Limit": STREAM_RECORDS_MAX, "IgnoreExpiry": True}
        return list((yield from _call(table, "GetRecords", request))["Records"])

    if saved := position.shards[shard].iterator:
        try:
            return (yield from records_after(saved))
        except BadRequest as error:
            # A saved iterator is invalid after a restore into another cluster.
            if isinstance(error, ChangesLost):
                raise
    start = yield from _call(table, "GetShardIterator", iterator_request(position, shard))
    return (yield from records_after(start["ShardIterator"]))


def _call(table: str, operation: str, request: dict[str, Any]) -> Steps[Any]:
    answer = yield from run(DynamoRequest(operation, request))
    document = msgspec.json.decode(answer.body)
    if answer.status == 200:
        return document
    if document.get("__type", "").endswith("#TrimmedDataAccessException"):
        raise ChangesLost(f"the stream of {table} no longer has the trigger's position")
    raise error_of(document, table.removeprefix(PREFIX))
