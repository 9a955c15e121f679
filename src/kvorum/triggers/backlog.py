"""Finds the triggers on atomic and DynamoDB tables, and counts the changes that they have left.

Nodes keep no state for the readers of a log. So this lists the keys in which triggers store their
leases and positions, and reads one page of changes after each position. The module does no I/O: its
generators yield requests, and receive the responses or errors in the same order.
"""

from collections.abc import Generator
from typing import Any, Final, TypeVar

import msgspec

from kvorum.client.arguments import BYTES
from kvorum.client.changes import Consumer
from kvorum.client.dynamodb import DynamoRequest, body_of
from kvorum.client.follow.results import ConsumerDescription
from kvorum.client.inspection_results import TableDescription
from kvorum.client.listing import KeyWalk
from kvorum.client.locks.lease_record import LeaseRecord
from kvorum.client.ops.requests import Request, make_get
from kvorum.errors import TRANSIENT_ERRORS, KvorumError
from kvorum.model.dynamodb_names import PREFIX, parse_storage_name
from kvorum.model.tables import CONSUMERS, LEASES
from kvorum.triggers.sources.dynamodb_stream import StreamPosition, iterator_request
from kvorum.wire.messages.changes import UNKNOWN_ROW

# These two stand for any table and any trigger if the triggers cannot be listed.
ANY_TABLE: Final = "*"
ANY_TRIGGER: Final = "trigger/*"
TIMEOUT_US: Final = 2_000_000  # Short, because a status is most needed during an outage.
STREAM_RECORDS_MAX: Final = 256  # The number of changes that are counted in each shard.

T = TypeVar("T")
Steps = Generator[list[Request[Any]], list[Any], T]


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
        triggers = yield from _list_triggers(CONSUMERS in existing)
    except KvorumError:
        return [ConsumerDescription(only or ANY_TABLE, ANY_TRIGGER, 0, False, None)]
    described = []
    is_available = True  # After a timeout, the other counts would probably take as long.
    for table, name in triggers:
        if table not in logged:
            continue
        backlog, is_exact = 0, False
        try:
            if is_available and logged[table]:
                backlog = yield from _count_stream(table, name)
            elif is_available:
                backlog, is_exact = yield from _count_feed(table, name)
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


def _list_triggers(has_positions: bool) -> Steps[list[tuple[str, str]]]:
    """Return the table and name of each trigger that has a lease or a position."""
    triggers = set()
    for key in (yield from _list_keys(LEASES, "trigger/")):
        if len(parts := key.split("/")) == 3:
            triggers.add((parts[1], parts[2]))
    if has_positions:
        for key in (yield from _list_keys(CONSUMERS, "")):
            if len(parts := key.split("/")) == 3 and parts[1] == "trigger":
                triggers.add((parts[0], parts[2]))
    return sorted(triggers)


def _list_keys(table: str, prefix: str) -> Steps[list[str]]:
    walk = KeyWalk(table, prefix, BYTES)
    keys: list[bytes] = []
    while not walk.done:
        keys += walk.take_keys((yield from _run(walk.next_page())))
    return [key.decode(errors="replace") for key in keys]


def _count_feed(table: str, name: str) -> Steps[tuple[int, bool]]:
    """Return the number of changes after the saved position, and whether those are all."""
    consumer = Consumer(table, f"trigger/{name}", BYTES, anew=False)
    found = yield from _run(make_get(CONSUMERS, consumer.key, b"", None, None))
    consumer.resume(CONSUMERS, found)
    answer = yield from _run(consumer.changes_request(0))
    # An older node does not report that it has stopped before the end of a log.
    is_from_older_node = any(row == UNKNOWN_ROW for row, _ in answer.all_details())
    return len(answer.changes), not answer.unread and not is_from_older_node


def _count_stream(table: str, name: str) -> Steps[int]:
    """Return a lower bound, because a page of a stream does not say whether more records follow."""
    found = yield from _run(make_get(LEASES, f"trigger/{table}/{name}", b"", None, None))
    lease = LeaseRecord.decode(found.data[0]) if found else None
    if lease is None:
        return 0
    try:
        position = msgspec.json.decode(lease.payload, type=StreamPosition)
    except msgspec.DecodeError:  # The trigger has not saved a position yet.
        return 0
    count = 0
    for shard in position.shards:
        start = yield from _call(table, "GetShardIterator", iterator_request(position, shard))
        request = {"ShardIterator": start["ShardIterator"], "Limit": STREAM_RECORDS_MAX}
        page = yield from _call(table, "GetRecords", request)
        count += len(page["Records"])
    return count


def _call(table: str, operation: str, request: dict[str, Any]) -> Steps[Any]:
    answer = yield from _run(DynamoRequest(operation, request))
    return msgspec.json.decode(body_of(answer, table.removeprefix(PREFIX)))
