"""Checks that DynamoDB calls leave no locks, index entries or commit records behind.

Clients cannot see these, so this checker reads the nodes' stores. The number of entries that an
index may have still comes from the items that clients have read.
"""

from collections import Counter
from collections.abc import Iterator

from kvorum.dynamodb.operations.leader_functions import decode_entry
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.dynamodb_cuts import undo_of
from kvorum.model.dynamodb_locks import COMMIT_RECORD_PREFIX, lock_of
from kvorum.model.dynamodb_names import parse_storage_name
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, table_id_of
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.simulation import World


def leftovers(world: World, items: dict[str, int], is_undisturbed: bool) -> Iterator[str]:
    """Describe what an idle cluster stores needlessly, given the number of ``items`` by table.

    An interrupted call may leave a commit record that never expires, because some lock might still
    refer to it, and a second claim on an entry that is in use. These count only if no call was
    interrupted (``is_undisturbed``).
    """
    exemption = Exemption.INTERRUPTED_CALL.when(not is_undisturbed)
    entries: Counter[tuple[str, int]] = Counter()
    claims: Counter[tuple[str, int]] = Counter()
    for table, key, value in _values_on_leaders(world):
        name = parse_storage_name(table)
        if name is None:
            is_permanent = key.startswith(COMMIT_RECORD_PREFIX) and not value.expiry
            if is_permanent and not world.exemptions.use(exemption):
                yield f"left behind: the commit record {value.data!r} never expires"
        elif name.is_index:
            index = table, items.get(name.table, 0)
            claims[index] += len(decode_entry(value.data).claims)
            entries[index] += 1
        elif lock_of(value.data) is not None:
            yield f"left behind: {key!r} of {table} is still locked"
    for (table, expected), count in (claims if is_undisturbed else entries).items():
        if count > expected:
            yield f"left behind: the index {table} has {count} entries for {expected} items"
        elif claims[table, expected] > expected:
            world.exemptions.use(exemption)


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
