"""Turns the frames of the nodes' logs into batches, without the duplicates of other replicas."""

from typing import Final

from xxhash import xxh3_128_digest

from kvorum.backup.continuous.log_file import Batch
from kvorum.backup.continuous.logged_catalog import LoggedCatalog
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.records.stored_record import HEAD_BYTES
from kvorum.storage.wal_records import Logged, decode_frames
from kvorum.wire.messages.backup_log import FramesAnswer

REMEMBERED_MAX: Final = 100_000


class BatchBuilder:
    """Drops only identical records, because transactions need the overwritten versions too.

    A record is a duplicate only among batches between the same two points. A restore uses either
    all or none of those batches.
    """

    def __init__(self, catalog: LoggedCatalog) -> None:
        self._catalog = catalog
        self._point = 0
        # The digests of the current point's records and of its reap notes, by ``Batch.after``.
        self._seen: dict[int, tuple[set[bytes], set[bytes]]] = {}
        self._remembered = 0

    def build(self, page: FramesAnswer, after: int, point: int) -> Batch:
        """Decode a page, and pass its tables and users to the catalog. Raises ``WalCorrupt``."""
        if point != self._point or self._remembered > REMEMBERED_MAX:
            self._point, self._seen, self._remembered = point, {}, 0
        seen_records, seen_notes = self._seen.setdefault(after, (set(), set()))
        batch, catalog, ordinary = Batch(after, point, [], []), self._catalog, Logged.RECORD
        # This loop runs for every write of every replica, so it decodes stored records itself.
        for kind, key, stored in decode_frames(page.frames, page.salt):
            # Rule 3: a hint is saved like a record, because it counts toward a write's quorum.
            rows, seen = batch.records, seen_records
            if kind is not ordinary:
                if kind is Logged.CATALOG:
                    catalog.add_entry(key, stored)
                    continue
                if kind is Logged.REAP_NOTE:
                    rows, seen = batch.reap_notes, seen_notes
            digest = xxh3_128_digest(key + stored[HEAD_BYTES:])
            if digest in seen:
                continue
            table_id = key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
            if table_id not in catalog.omitted:
                seen.add(digest)
                catalog.stored.add(table_id)
                record_at = HEAD_BYTES + (stored[2] | stored[3] << 8)
                rows.append((key, stored[HEAD_BYTES:record_at], stored[record_at:]))
        self._remembered += len(batch.records) + len(batch.reap_notes)
        return batch
