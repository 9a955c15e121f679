"""The backfill: a pass over all items that gives them their index entries and expiry times.

A table needs a backfill when it gets an index, when time to live is enabled or disabled, and after
a restore or a failover (see ``dynamodb/store/lineage.py``). One pass is enough, because ordinary
writes maintain the items that they change. The pass runs in steps, each of which saves its position
in the table's description, so that any node can continue it. ``maintenance.py`` runs the steps in
the background. Requests about a small table run them too, so that the table is ready when a test or
a deployment tool checks.

Nodes cache descriptions, so another node may still send writes without the new index or expiry. A
pass therefore begins by making every partition refuse such writes (``dynamodb/store/fences.py``).

A repair ends with a *cleanup*, once the claims that predate the repair are old enough to be
released. The cleanup checks all items again, because anti-entropy may have brought some from a
third region, and then removes orphaned entries. Reads do not wait for the cleanup, because they
ignore orphaned entries.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from kvorum.base.durations import CLAIM_ABANDONED_AFTER
from kvorum.base.thresholds import BACKFILL_ITEMS
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import CONFLICT, THROTTLED, Failure, invalid
from kvorum.dynamodb.operations.leader_functions import TOUCH_ITEM, decode_item, tokens_of
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.catalog import (
    DynamoTable,
    SecondaryIndex,
    TableRecord,
    not_found,
)
from kvorum.dynamodb.operations.store.commit_records import unlock
from kvorum.dynamodb.operations.store.cuts import resolve_undo
from kvorum.dynamodb.operations.store.fences import raise_fences
from kvorum.dynamodb.operations.store.index_maintenance import (
    StorageKey,
    digest_of,
    entry_content,
    entry_key_in,
)
from kvorum.dynamodb.operations.store.pending_write import ItemWrite
from kvorum.dynamodb.operations.store.table_scan import (
    ROWS_PER_YIELD,
    ring_segment_start,
    walk_ring,
)
from kvorum.dynamodb.operations.store.writes import write_all
from kvorum.dynamodb.operations.tables.index_repair import Claim, remove_orphans, restore_claims
from kvorum.model.dynamodb_locks import Lock, lock_of, unlocked
from kvorum.model.users import AccessLevel
from kvorum.wire.scan_result import LeaderScanResult

# How long a backfill (the pass that indexes existing items) works before it saves its position.
STEP_DURATION_US: Final = 2_000_000
INDEX_WAIT_US: Final = 20_000_000  # How long a read waits for an incomplete index.
# If a table has at most this many items, a request for the table's status indexes the existing
# items itself, without waiting for the background work.
SMALL_TABLE_ITEMS: Final = 1_000
# A read of an incomplete index fails without waiting if the table has at least this many items.
LARGE_TABLE_ITEMS: Final = 100_000
BATCH_BYTES: Final = 1 << 20  # A batch also ends when its items reach this size.
# How often to check whether another API call has finished indexing a batch of the same table's
# items.
WAIT_SECONDS: Final = 0.05
# Delay before retrying writes that were throttled or blocked by a transaction.
RETRY_SECONDS: Final = 0.5
# A backfill step (indexing a batch of existing items) fails after this many consecutive attempts in
# which no write succeeds.
RETRIES_MAX: Final = 3


# Backfill work that is done on behalf of a request.


def index_of(call: ApiCall, table: DynamoTable, name: str, operation: str) -> Steps[SecondaryIndex]:
    """Return an index for reading. Raises ``Failure`` if it does not become complete in time."""
    for index in table.indexes:
        if index.name == name and (index.keys.vector is None) == (operation == "SearchVectors"):
            raise invalid(f"{operation} operation not supported on this index type")
    if all(index.name != name or index.is_filled for index in table.indexes):
        return table.index(name)
    catalog, env = call.api.catalog, call.env
    call.api.backfills.schedule(table.name)
    deadline = env.now + INDEX_WAIT_US
    while True:
        _, record = yield from catalog.read(call, table.name, AccessLevel.READ)
        if record is None:
            raise not_found()
        if _is_readable(record, name) or catalog.size_of(record.stored_in)[0] >= LARGE_TABLE_ITEMS:
            break
        if call.api.backfills.is_running_step(record.name) or not is_due(call, record):
            yield from call.pause(WAIT_SECONDS)
        else:
            record = yield from _assist(call, record, max(0, deadline - env.now))
        if _is_readable(record, name) or env.now >= deadline:
            break
    table = yield from catalog.open(call, record)
    return table.index(name)


def _is_readable(record: TableRecord, name: str) -> bool:
    return all(index.name != name or index.filled_to is None for index in record.indexes)


def fill_if_small(call: ApiCall, record: TableRecord) -> Steps[TableRecord]:
    """Schedule the indexing of existing items (the backfill). Run it now if the table is small.

    Return the table description that the caller should report.
    """
    if not record.needs_backfill:
        return record
    catalog = call.api.catalog
    call.api.backfills.schedule(record.name)
    if catalog.size_of(record.stored_in)[0] > SMALL_TABLE_ITEMS or not is_due(call, record):
        return record
    return (yield from _assist(call, record, STEP_DURATION_US))


def _assist(call: ApiCall, record: TableRecord, duration: int) -> Steps[TableRecord]:
    """Run the backfill for a waiting request, and return the table description to use."""
    try:
        advanced = yield from run_step(call, record, min(duration, STEP_DURATION_US))
    except Failure as failure:
        if failure.status < 500 and failure.name not in (CONFLICT, THROTTLED):
            raise
        # The table is not ready yet. The scheduled backfill logs the cause, and tries again.
        yield from call.pause(WAIT_SECONDS)
        return record
    return advanced or (yield from call.api.catalog.last_known(call, record.name))


# Backfill and cleanup steps.


def is_due(call: ApiCall, record: TableRecord) -> bool:
    """Return whether the table has background work on its indexes or items that can run now."""
    return record.needs_backfill or 0 < record.cleanup_at <= call.env.wall / 1_000_000


def progress_of(record: TableRecord) -> object:
    """Return a value that changes whenever the table's pending work changes or advances."""
    return (
        record.id,
        record.lineage,
        [(index.number, index.filled_to) for index in record.indexes],
        (record.expiry_set, record.expiry_filled_to),
        (record.cleanup_at, record.cleanup_index, record.cleanup_position),
    )


def run_step(call: ApiCall, record: TableRecord, duration: int) -> Steps[TableRecord | None]:
    """Run the step that is due for about ``duration`` microseconds, and save its progress.

    Return the new description, or None if another call has advanced or changed the work meanwhile.
    """
    with call.api.backfills.running_step(record.name):
        # A throttled step would lose its progress, and one in debt would lock out the clients.
        work = _backfill if record.needs_backfill else _clean_up
        advanced = yield from call.unthrottled(work(call, record, duration))
        is_overtaken = False

        def with_progress(stored: TableRecord) -> TableRecord:
            nonlocal is_overtaken
            is_overtaken = progress_of(stored) != progress_of(record)
            return stored if is_overtaken else _with_progress_of(advanced, stored)

        saved = yield from call.api.catalog.update(
            call, record.name, AccessLevel.READ, with_progress, is_repeatable=True
        )
    if is_overtaken:
        return None
    if record.needs_backfill and not saved.needs_backfill:
        call.env.report("dynamodb_backfill_finished", table=record.name)
    return saved


def _with_progress_of(advanced: TableRecord, stored: TableRecord) -> TableRecord:
    """Copy a step's progress into the stored description, whose settings may be newer."""
    indexes = [
        msgspec.structs.replace(index, filled_to=other.filled_to)
        for index, other in zip(stored.indexes, advanced.indexes, strict=True)
    ]
    return msgspec.structs.replace(
        stored,
        indexes=indexes,
        expiry_filled_to=advanced.expiry_filled_to,
        is_repairing=advanced.is_repairing,
        cleanup_at=advanced.cleanup_at,
        cleanup_index=advanced.cleanup_index,
        cleanup_position=advanced.cleanup_position,
    )


def _filled_to(record: TableRecord, position: str | None) -> TableRecord:
    """Return a description whose backfill has reached ``position``; None means the end."""
    indexes = [
        index if index.filled_to is None else msgspec.structs.replace(index, filled_to=position)
        for index in record.indexes
    ]
    expiry = None if record.expiry_filled_to is None else position
    return msgspec.structs.replace(record, indexes=indexes, expiry_filled_to=expiry)


def _backfill(call: ApiCall, record: TableRecord, duration: int) -> Steps[TableRecord]:
    positions = [record.expiry_filled_to, *[index.filled_to for index in record.indexes]]
    start = min(reached for reached in positions if reached is not None)
    if not start:
        yield from raise_fences(call, record)
    position = yield from _visit_items(call, record, start, duration)
    advanced = _filled_to(record, position)
    if position is None and record.is_repairing:
        advanced.is_repairing = False
        advanced.cleanup_at = (call.env.wall + CLAIM_ABANDONED_AFTER.us) / 1_000_000
    return advanced


def _clean_up(call: ApiCall, record: TableRecord, duration: int) -> Steps[TableRecord]:
    number, start = record.cleanup_index, record.cleanup_position
    position = None
    if number == 0:
        position = yield from _visit_items(call, record, start, duration)
    else:
        table = yield from call.api.catalog.open(call, record)
        index = next((candidate for candidate in table.indexes if candidate.number == number), None)
        if index is not None:
            position = yield from remove_orphans(call, table, index, start, duration)
    if position is not None:
        return msgspec.structs.replace(record, cleanup_position=position)
    following = min(
        [candidate.number for candidate in record.indexes if candidate.number > number], default=0
    )
    return msgspec.structs.replace(
        record,
        cleanup_at=record.cleanup_at if following else 0.0,
        cleanup_index=following,
        cleanup_position="",
    )


# The pass over the items.


class _Findings:
    """The repairs that a batch of scanned items needs: rewrites, index entries and unlocks."""

    def __init__(self) -> None:
        self.writes: list[ItemWrite] = []
        # The index entries that the items rely on. Any that are missing are recreated.
        self.claims: list[Claim] = []
        self.locks: list[tuple[StorageKey, Lock]] = []

    def extend(self, other: "_Findings") -> None:
        self.writes += other.writes
        self.claims += other.claims
        self.locks += other.locks


def _visit_items(
    call: ApiCall, record: TableRecord, start: str, duration: int
) -> Steps[str | None]:
    """Update the items from ``start`` on. Return the position reached, or None at the end."""
    env = call.env
    table = yield from call.api.catalog.open(call, record)
    is_cleanup = not record.needs_backfill
    indexes = [index for index in table.indexes if is_cleanup or not index.is_filled]
    sets_expiry = record.expiry_filled_to is not None
    until = env.now + duration
    position = bytes.fromhex(start) or ring_segment_start(0, 1)
    has_time = True
    values: list[bytes] = []

    def update_batch() -> Steps[None]:
        findings = _Findings()
        for first in range(0, len(values), ROWS_PER_YIELD):
            part = values[first : first + ROWS_PER_YIELD]
            examine = partial(_examine, table, indexes, sets_expiry, part)
            findings.extend((yield from call.compute(b"".join(part), examine)))
            if len(values) > ROWS_PER_YIELD:
                yield from call.pause(0)
        yield from restore_claims(call, findings.claims)
        for key, lock in findings.locks:
            yield from unlock(call, table.id, key, lock.decision, lock.at)
        yield from _rewrite(call, findings.writes)
        values.clear()

    def take(read: LeaderScanResult) -> Steps[bool]:
        nonlocal position, has_time
        current = yield from resolve_undo(call, [value for _, value in read.rows])
        values.extend(filter(None, current))
        if BACKFILL_ITEMS.is_reached_by(len(values)) or sum(map(len, values)) >= BATCH_BYTES:
            yield from update_batch()
        position = read.end
        has_time = env.now < until
        return not has_time

    yield from walk_ring(call, table.id, position, ring_segment_start(1, 1), take)
    yield from update_batch()
    return None if has_time else position.hex()


def _examine(
    table: DynamoTable,
    indexes: Sequence[SecondaryIndex],
    sets_expiry: bool,
    values: Sequence[bytes],
) -> _Findings:
    findings = _Findings()
    for value in values:
        lock = lock_of(value)
        # A transaction's lock holds both the old and the new item. Examine both, because the
        # transaction can still commit or abort.
        versions = [value] if lock is None else [unlocked(value, False), lock.new]
        write = storage_key = None
        for version in filter(None, versions):
            item, tokens = decode_item(version), tokens_of(version)
            key = table.schema.only(item)
            storage_key = table.schema.key_of(key)
            # If time to live was just disabled, rewrite every item. The name of the expiry
            # attribute is no longer known, so any item may have an expiry time.
            is_outdated = sets_expiry and (not table.expiry or table.expiry in item)
            new_in = []
            for index in indexes:
                entry = entry_key_in(index.keys, item, digest_of(storage_key))
                if entry is not None and index.number in tokens:
                    token, content = tokens[index.number], entry_content(index.keys, item)
                    findings.claims.append(Claim(index.id, entry, key, token, content))
                elif entry is not None:
                    new_in.append(index)
            if is_outdated or new_in:
                write = ItemWrite(table, storage_key, item, TOUCH_ITEM, b"", new_in=tuple(new_in))
        if write is not None:
            findings.writes.append(write)
        elif lock is not None and storage_key is not None:
            findings.locks.append((storage_key, lock))
    return findings


def _rewrite(call: ApiCall, writes: list[ItemWrite]) -> Steps[None]:
    """Rewrite items unchanged, which gives them their index entries and expiry times."""
    attempts = 0
    while writes:
        answers = yield from write_all(call, writes)
        failures = [answer for answer in answers if isinstance(answer, Failure)]
        if not failures:
            return
        attempts = attempts + 1 if len(failures) == len(writes) else 0
        if attempts == RETRIES_MAX:
            raise failures[0]
        writes = [
            write
            for write, answer in zip(writes, answers, strict=True)
            if isinstance(answer, Failure)
        ]
        yield from call.pause(RETRY_SECONDS)
