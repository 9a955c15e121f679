"""Deletes the leases, positions and dead letters of triggers whose table has been dropped.

The state is in atomic tables (``model/trigger_state.py``). Each owner of its partition looks
for it in its own store, and deletes it with ordinary requests. Nodes store no progress. They check
a table as soon as they hear that it was dropped, and keep checking all dropped tables in turns.
That covers restarts, outages, moved partitions, failovers, and triggers that write once more
before they notice the drop. Clocks play no part, and a restore moves the state to the new ids.
"""

from typing import Final

from kvorum.base.overrides import override
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.quorum import Resolution
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import is_damaged, record_offset
from kvorum.model.tables import TableSettings
from kvorum.model.trigger_state import STATE_TABLES, state_key
from kvorum.protocol.core import Core
from kvorum.protocol.feature import Feature
from kvorum.protocol.internal_errors import contain
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.requests.local_get import LocalChannel
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import DEFAULT, READ_FIRST, TOMBSTONE, PutRequest, put_frame
from kvorum.wire.framing import LENGTH_BYTES

TABLES_PER_INTERVAL: Final = 8  # The number of dropped tables that are checked in a probe interval.


class TriggerCleanup(Feature):
    """Makes the state of triggers disappear with their table."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The responses do not matter, because a remaining record is found in the next turn.
        self._deletes = LocalChannel(lambda response: None)
        # The ids of the dropped tables to check. They are taken from the end of the list.
        self._due: list[bytes] = []
        # The unfinished scans, each with the id of the table that it reads and the partition key.
        self._scans: list[tuple[Scanner, bytes, bytes]] = []

    @override
    def on_table(self, settings: TableSettings) -> None:
        if settings.dropped:
            self._due.append(settings.id)

    @override
    def on_probe_interval(self) -> None:
        if self._deletes.in_flight:
            return
        try:
            if not self._scans:
                self._begin_scans()
            for scan in self._scans:
                self._delete_chunk(*scan)
            self._scans = [scan for scan in self._scans if not scan[0].done]
        except EngineFailed:
            return  # The scans continue later, and client requests report the failure.
        except Exception as error:
            self._scans = []
            contain(self._core, "the cleanup of triggers", error)

    def _begin_scans(self) -> None:
        core = self._core
        self._due = self._due or list(core.registry.dropped_ids)
        for _ in range(min(TABLES_PER_INTERVAL, len(self._due))):
            key = state_key(self._due.pop()).encode()
            for table in map(core.registry.by_name, STATE_TABLES):
                if table is not None and table.resolution is Resolution.ATOMIC:
                    start = core.requests.locator.engine_key(table.id, key, b"")
                    # The sort keys are ASCII.
                    self._scans.append((Scanner(core.store, start, start + b"\xff"), table.id, key))

    def _delete_chunk(self, scanner: Scanner, table_id: bytes, key: bytes) -> None:
        for engine_key, stored in scanner.read(ROWS_MAX):
            if not is_damaged(stored) and is_live(stored, record_offset(stored), 0):
                self._delete(table_id, key, engine_key[SORT_KEY_OFFSET:])

    def _delete(self, table_id: bytes, key: bytes, sort_key: bytes) -> None:
        core = self._core
        payload = put_frame(
            request=0,
            flags=TOMBSTONE | READ_FIRST,
            table=table_id,
            partition_key=key,
            sort_key=sort_key,
            context=b"",
            value=b"",
            content_type=b"",
            client=core.env.entropy(8),
            counter=1,
            first_sent=core.requests.put_id_clock_base + core.env.now,
            lowest_open=0,
            w=0,
            durability=DEFAULT,
            sloppy=DEFAULT,
            ttl=0,
        )[LENGTH_BYTES:]
        core.kinds[Resolution.ATOMIC].on_request(self._deletes, payload, PutRequest(payload))
