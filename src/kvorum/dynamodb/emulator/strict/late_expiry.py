"""Keeps expired items until a test lets them go. AWS deletes them only "within a few days".

While this behavior is on, items are stored without an expiry time. To let one go, it is rewritten
with its expiry time, so that the node deletes it in the usual way, with the usual stream record.
"""

from collections.abc import Iterable
from copy import copy
from typing import Final

from msgspec.structs import replace

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.records import (
    LATE_EXPIRY_KEY,
    all_items,
    all_tables,
    delete_records,
    read_records,
    write_record,
)
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import (
    ITEM_CHANGED,
    TOUCH_ITEM,
    decode_item,
    item_digest,
    json_of,
)
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.item_json import attributes_in
from kvorum.dynamodb.operations.store.catalog import DynamoTable, TableRecord
from kvorum.dynamodb.operations.store.index_maintenance import EXPIRY_GRACE_SECONDS, expiry_of
from kvorum.dynamodb.operations.store.pending_write import ItemWrite
from kvorum.dynamodb.operations.store.writes import write_all
from kvorum.dynamodb.operations.tables.backfill import fill_if_small
from kvorum.dynamodb.operations.tables.control_plane import change
from kvorum.model.users import AccessLevel

WRITES_AT_ONCE: Final = 100


def set_late_expiry(call: ApiCall, is_on: bool) -> Steps[None]:
    """Switch the behavior on or off, and update the items that were stored under the other setting.

    A record says how the items are stored, because a data directory outlives the node's options.
    """
    if call.api.catalog.postpones_expiry != is_on:
        for api in (call.api, call.node.feature(NativePort).calls.api):
            api.catalog.postpone_expiry(is_on)
    if bool((yield from read_records(call, LATE_EXPIRY_KEY))) == is_on:
        return
    if is_on:
        yield from write_record(call, (LATE_EXPIRY_KEY, b""), b"true")
    for record in (yield from all_tables(call)):
        if record.expiry:
            outdated = yield from change(
                call, record.name, lambda stored: replace(stored, expiry_filled_to="")
            )
            yield from fill_if_small(call, outdated)
    if not is_on:
        yield from delete_records(call, [(LATE_EXPIRY_KEY, b"")])


def has_expired(table: DynamoTable, value: bytes, wall: int) -> bool:
    """Return whether the time to live of a stored item has passed."""
    attribute = table.record.expiry
    item = attributes_in(json_of(value), [attribute])
    return 0 < expiry_of(item, attribute, wall // 1_000_000 - EXPIRY_GRACE_SECONDS) <= wall


def explain_expired(
    explainer: Explainer,
    subject: str,
    table: DynamoTable,
    values: Iterable[bytes | None],
    wall: int,
) -> None:
    """Add an explanation if a call has seen an expired item."""
    attribute = table.record.expiry
    if attribute and any(value and has_expired(table, value, wall) for value in values):
        explainer.add(
            Behavior.LATE_EXPIRY,
            f"{subject} found an expired item, which AWS can keep for days",
            f"compare the attribute {attribute} with the current time in your program, filter or "
            "condition",
        )


def delete_expired(call: ApiCall, records: Iterable[TableRecord]) -> Steps[int]:
    """Delete the expired items of these tables, and return their number."""
    count = 0
    for record in records:
        if not record.expiry:
            continue
        table = copy((yield from call.api.catalog.find(call, record.name, AccessLevel.WRITE)))
        table.expiry = record.expiry
        values = yield from all_items(call, table)
        expired = [value for value in values if has_expired(table, value, call.env.wall)]
        for first in range(0, len(expired), WRITES_AT_ONCE):
            touches = [_touch(table, value) for value in expired[first : first + WRITES_AT_ONCE]]
            count += yield from _write_unless_changed(call, touches)
            # A leader deletes an expired item before it runs another write of it, so afterwards the
            # stream has its record.
            yield from _write_unless_changed(call, touches)
    return count


def _touch(table: DynamoTable, value: bytes) -> ItemWrite:
    item = decode_item(value)
    return ItemWrite(table, table.schema.key_in(item), item, TOUCH_ITEM, b"", item_digest(value))


def _write_unless_changed(call: ApiCall, writes: list[ItemWrite]) -> Steps[int]:
    answers = yield from call.unthrottled(write_all(call, writes))
    failures = [answer for answer in answers if isinstance(answer, Failure)]
    for failure in failures:
        if failure.name != ITEM_CHANGED:
            raise failure
    return len(writes) - len(failures)
