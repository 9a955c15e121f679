"""Checks that DynamoDB calls leave no locks, index entries or commit records behind.

Clients cannot see these, so this checker reads the nodes' stores. The entries that an index may
have still come from the items that clients have read, and from the calls that were interrupted.
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator
from typing import Final

from kvorum.dynamodb.operations.leader_functions import decode_entry
from kvorum.dynamodb.operations.schema.key_encoding import digest
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.dynamodb_cuts import undo_of
from kvorum.model.dynamodb_locks import COMMIT_RECORD_PREFIX, commit_record_key, lock_of
from kvorum.model.dynamodb_names import parse_storage_name
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, table_id_of
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.simulator.checks.dynamodb.interruptions import Interruptions, WriteAttempt
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.simulation import World

# An attempt at a transaction starts again with a new commit record if it suspects a deadlock.
RECORDS_PER_ATTEMPT: Final = 2
# In each index, an attempt can leave its own claim, and that of the item which it has replaced.
CLAIMS_PER_ATTEMPT: Final = 2
ADDED_INDEX_SUFFIX: Final = ".3"  # The storage table of the index that the workload adds.


def leftovers(world: World, items: Container[str], interruptions: Interruptions) -> Iterator[str]:
    """Describe what an idle cluster stores needlessly. ``items`` has the ids of indexed items.

    The abandoned claims must be old enough, and queries must have met their entries. What may
    remain then is the commit record of an interrupted transaction, because some lock might still
    refer to it, and a further claim on an entry that is in use.
    """
    excused = _commit_records_of(interruptions.interrupted())
    entries: Counter[tuple[str, str]] = Counter()
    for table, key, value in _values_on_leaders(world):
        name = parse_storage_name(table)
        if name is None:
            is_permanent = key.startswith(COMMIT_RECORD_PREFIX) and not value.expiry
            exemption = Exemption.INTERRUPTED_CALL.when(key in excused)
            if is_permanent and not world.exemptions.use(exemption):
                yield f"left behind: the commit record {value.data!r} never expires"
        elif name.is_index:
            entries[table, _item_of(value)] += 1
        elif lock_of(value.data) is not None:
            yield f"left behind: {key!r} of {table} is still locked"
    for (table, item), count in entries.items():
        if count > (item in items):
            yield f"left behind: the index {table} has {count} entries for {item}"
    yield from surplus_claims(world, interruptions)


def surplus_claims(world: World, interruptions: Interruptions) -> Iterator[str]:
    """Describe the items that have more claims in an index than their own writes explain."""
    claims: Counter[tuple[str, str]] = Counter()
    for table, _, value in _values_on_leaders(world):
        if (name := parse_storage_name(table)) and name.is_index:
            claims[table, _item_of(value)] += len(decode_entry(value.data).claims)
    interrupted = _attempts_by_item(interruptions.interrupted())
    # A write that does not know of a new index yet cannot release the item's entry there.
    uninformed = _attempts_by_item(interruptions.during_index_creation())
    for (table, item), count in claims.items():
        attempts = interrupted[item]
        if table.endswith(ADDED_INDEX_SUFFIX):
            attempts += uninformed[item] + interruptions.is_backfill_interrupted
        exemption = Exemption.INTERRUPTED_CALL.when(count - 1 <= CLAIMS_PER_ATTEMPT * attempts)
        if count > 1 and not world.exemptions.use(exemption):
            yield (
                f"left behind: the index {table} has {count} claims for {item}, "
                f"of whose writes {attempts} were interrupted"
            )


def _item_of(entry: Value) -> str:
    return str(decode_entry(entry.data).key["id"]["S"])


def _attempts_by_item(attempts: Iterable[WriteAttempt]) -> Counter[str]:
    return Counter(item for attempt in attempts for item in attempt.items)


def _commit_records_of(attempts: Iterable[WriteAttempt]) -> set[bytes]:
    """Return the keys of the commit records that these attempts can have written."""
    counts = Counter(attempt.token for attempt in attempts if attempt.token)
    return {
        commit_record_key(digest(digest(token.encode()), b"%d" % number))[0]
        for token, count in counts.items()
        for number in range(RECORDS_PER_ATTEMPT * count)
    }


def undo_values(world: World) -> Iterator[str]:
    """Describe the items that have undo values, which an idle cluster removes within seconds."""
    for table, key, value in _values_on_leaders(world):
        if undo_of(value.data) is not None:
            yield f"left behind: {key!r} of {table} still has undo values"


def _values_on_leaders(world: World) -> Iterator[tuple[str, bytes, Value]]:
    for process in world.running:
        node = process.node
        leaders = node.feature(AtomicTables).groups.leaders
        names = {table.id: table.name for table in node.registry.tables()}
        for key, stored in process.store.scan(SPACE_RECORDS, SPACE_HINTS, 1 << 30):
            is_led = node.ring.partition_of_engine_key(key) in leaders
            if stored and is_led and table_id_of(key) in names:
                value = Value(record_of(stored)[HEAD_BYTES:])
                if not value.tombstone:
                    yield names[table_id_of(key)], partition_key_of(stored), value
