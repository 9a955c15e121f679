"""The steps that all readers of pages of records share (``record_pages.py``)."""

from collections.abc import Iterator
from typing import Final

from kvorum.base.thresholds import LISTED_RECORD_BYTES
from kvorum.features.listing.local_replica import damaged_keys, partitions_between, standing_of
from kvorum.model.cluster.regions import primary_region_of
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.merkle import entry_hash
from kvorum.model.quorum import Resolution
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import HEAD_BYTES, record_offset
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.background.scheduler import RECORD_READ
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.protocol.requests.get import response_frame
from kvorum.protocol.requests.quorum_read import RESPONSE_FLAGS
from kvorum.storage.engine import EngineFailed
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages.listing import KeyPair, Standing
from kvorum.wire.messages.record_pages import PagePartsQuery, RecordPageQuery, RecordRow

# A page is also complete when its scan has cost this many units of background work, so that the
# client sees progress even if few records match.
SCAN_COST_MAX: Final = 4096 * RECORD_READ
ROW_COST: Final = 3  # The cost of encoding one record for the client, in units of background work.
# Maximum number of pages that this node reads for its clients at the same time. Work on behalf of
# other members has a separate limit of the same size.
PAGES_MAX: Final = 64


def owners_needed(core: Core, query: RecordPageQuery, table: RequestSettings, owners: int) -> int:
    """Return how many of a partition's owners must agree, or 0 if the page must be declined."""
    topology = core.ring.topology
    is_atomic = table.resolution is Resolution.ATOMIC
    if not 0 <= query.r <= (1 if is_atomic else core.ring.n):
        return 0  # The client's gets will report the invalid quorum.
    if is_atomic and primary_region_of(topology.members, topology.voters) != core.ring.region:
        return 0
    return owners if is_atomic else min(query.r or table.r, owners)


def needs_gets(core: Core, table: RequestSettings, partition: int) -> bool:
    """Return whether a partition cannot be read in pages, even if its owners agree."""
    # A partition that has moved without the data of a dead owner needs a get to tell the client
    # whether it may miss writes. The leader of a moving partition need not be one of its owners.
    return bool(
        core.ring.entries[partition].passed
        or (table.resolution is Resolution.ATOMIC and core.ring.others(partition))
        or _awaits_hints(core, table.id, range(partition, partition + 1))
    )


def _awaits_hints(core: Core, table_id: bytes, partitions: range) -> bool:
    """Return whether a table's writes may still be in hints, which only gets include."""
    holders = core.hint_holders
    is_plain = holders.is_active and table_id in core.registry.plain
    return is_plain and any(map(holders.holders_of, partitions))


def counts_for_reads(core: Core, start: bytes, end: bytes, epoch: int) -> bool:
    """Return whether this node's replicas from ``start`` to ``end`` count toward a read quorum.

    They do not count if their owners have changed since the topology version ``epoch``.
    """
    return standing_of(core, partitions_between(core.ring, start, end), epoch) is Standing.COMPLETE


def read_chunk(
    core: Core, scanner: TableScanner, table_id: bytes, records: int, epoch: int
) -> list[tuple[bytes, bytes]] | None:
    """Return the next chunk of a scan, or None if it cannot count toward a read quorum."""
    start = scanner.at
    try:
        stored_records = scanner.read(records)
    except EngineFailed:
        return None  # The client's listing of keys will use another owner, or report the error.
    if damaged_keys(core, table_id, start, scanner.at):
        return None
    if _awaits_hints(core, table_id, partitions_between(core.ring, start, scanner.at)):
        return None
    return stored_records if counts_for_reads(core, start, scanner.at, epoch) else None


def rows_of(
    core: Core,
    table: RequestSettings,
    query: RecordPageQuery | PagePartsQuery,
    replica_ids: bytes,
    stored_records: list[tuple[bytes, bytes]],
) -> Iterator[tuple[int, RecordRow]]:
    """Yield the hash and the row of each record that matches the query and has a value.

    ``replica_ids`` are the encoded ids of the owners that the rows name. Without them, the rows
    contain only keys.
    """
    prefix, with_sort_keys = query.prefix, query.with_sort_keys
    flags, wall = RESPONSE_FLAGS[table.resolution], core.peer_clocks.wall
    for key, stored in stored_records:
        offset = record_offset(stored)
        partition_key, sort_key = stored[HEAD_BYTES:offset], key[SORT_KEY_OFFSET:]
        if (
            (sort_key and not with_sort_keys)
            or not partition_key.startswith(prefix)
            or not is_live(stored, offset, wall)
        ):
            continue
        payload = b""
        if replica_ids and not LISTED_RECORD_BYTES.is_exceeded_by(len(stored)):
            frame = response_frame(core, table, 0, flags, replica_ids, key, stored[offset:])
            payload = frame[LENGTH_BYTES:]
        yield entry_hash(key, stored), (partition_key, sort_key, payload)


def leave_to_gets(
    core: Core, query: RecordPageQuery, rows: list[RecordRow], keys: list[KeyPair]
) -> list[RecordRow]:
    """Return the rows, with a row without a value for each of these keys."""
    by_key = {row[:2]: row for row in rows}
    by_key.update({key: (*key, b"") for key in keys if query.with_sort_keys or not key[1]})
    if len(by_key) == len(rows):
        return list(by_key.values())
    engine_key = core.requests.locator.engine_key
    return sorted(by_key.values(), key=lambda row: engine_key(query.table_id, row[0], row[1]))
