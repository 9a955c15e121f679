"""Checks that every record with a due time has a row of the due index at or before that time.

A missing row may show only long after a run has ended, so this checker reads the store.
"""

from collections.abc import Iterator

from kvorum.model.key_hashing import table_id_of
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.stored_record import partition_key_of
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.due_index import EXAMINE, QUEUES, REAP, DueRow
from kvorum.protocol.replicas.record_store import NOT_DUE
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner


def missing_rows(node: Core) -> Iterator[str]:
    """Describe the records whose work would be late or lost."""
    index = node.records.due
    if index.rebuild_at is not None:
        yield f"{node.name} has not rebuilt its rows"
        return
    earliest: dict[tuple[int, bytes], int] = {}
    for queue in range(QUEUES):
        for partition in index.due_partitions(queue, NEVER):
            # Only rows within the bounds count, because the node would not find any others.
            for position, value in _scan(node, *index.bounds(queue, partition, b"")):
                row = DueRow(position, value)
                earliest.setdefault((queue, row.key), row.at)
    for key, stored in _scan(node, SPACE_RECORDS, SPACE_HINTS):
        queue, at = node.records.due_at(key, stored)
        if queue == EXAMINE and not _is_table_known(node, key):
            continue  # Only the table's kind can tell whether the record needs any work.
        # Also accept a row in ``REAP``, or one that is due soon in ``EXAMINE``, because processing
        # that row reschedules the record. A tombstone also waits there for its log's compaction.
        soon = node.records.examined_by(key, queue, node.env.wall)
        accepted = ((queue, at), (EXAMINE, soon), (REAP, 0))
        if queue != NOT_DUE and all(earliest.get((one, key), NEVER) > by for one, by in accepted):
            yield f"{node.name} has no row for {partition_key_of(stored)!r} in queue {queue}"


def _is_table_known(node: Core, key: bytes) -> bool:
    table_id = table_id_of(key)
    return node.registry.live(table_id) is not None or table_id in node.registry.dropped_ids


def _scan(node: Core, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    scanner = Scanner(node.store, start, end)
    while not scanner.done:
        yield from scanner.read(ROWS_MAX)
