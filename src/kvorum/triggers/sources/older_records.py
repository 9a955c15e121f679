"""Lists the records of an atomic table that its change feed will not deliver after a position.

The dot of a record has the index of the Raft log entry that wrote it. If that entry comes after the
position, the feed delivers the record or raises ``ChangesLost``. All other records are *older*.

The nodes cannot tell whether a table has such records. They forget after a day which tables the
discarded entries belonged to, and a failover starts new logs for the records that already exist.
"""

from typing import NamedTuple

from kvorum.client.arguments import BYTES
from kvorum.client.changes import Batch, make_changes_request
from kvorum.client.listing import Record
from kvorum.client.ops.outage_limit import OutageLimit
from kvorum.client.record_listing import RecordWalk, records_of
from kvorum.client.results import live_versions
from kvorum.client.sync_client import Client
from kvorum.model.key_hashing import engine_key, partition_of_key, partition_shift
from kvorum.model.records.record import Value
from kvorum.triggers.event import Event
from kvorum.triggers.source_table import SourceTable
from kvorum.wire.messages.changes import NOW, OLDEST


class ListedRecord(NamedTuple):
    """A record of the table, as the event of its last write."""

    engine_key: bytes  # The listing is sorted by this key.
    partition: int
    log_index: int
    event: Event


def _log_index(value: Value) -> int:
    return int.from_bytes(value.dot[8:], "big")


def _resolve_position(client: Client, table: SourceTable, position: list[int]) -> list[int]:
    """Replace ``NOW`` and ``OLDEST`` in a position by log indexes. Raises ``ChangesLost``."""
    request = make_changes_request(table.name, position, 0)
    request.timeout = client.runtime.timeout_us
    answer = client.runtime.run(request)
    table.check_id(request.table_id)
    return Batch(answer, BYTES).position()


class OlderRecords:
    """One pass over a table. A call that has raised a transient error can be repeated."""

    def __init__(
        self, client: Client, table: SourceTable, position: list[int], after: bytes = b""
    ) -> None:
        """The records up to the engine key ``after`` are left out."""
        self._client = client
        self._table = table
        self._after = after
        # For each partition, the feed has the entries after the first index and up to the second.
        self._starts = position[:]
        self._ends = position[:]
        self._walk = RecordWalk(table.name, b"", None, False, BYTES, False)
        self._page: list[ListedRecord] = []  # Records that were read, but not returned yet.
        self.is_done = False

    def next_page(self) -> list[ListedRecord]:
        """Return the older records of the next page. There may be none before ``is_done``."""
        if not self._page:
            self._read_page()
        self._update_bounds()
        older = [
            record
            for record in self._page
            if not self._starts[record.partition] < record.log_index <= self._ends[record.partition]
        ]
        unchanged = self._unchanged(older)
        self._page = []
        return unchanged

    def _unchanged(self, records: list[ListedRecord]) -> list[ListedRecord]:
        """Leave out the records that have been written since they were listed.

        A listing reads ahead, so the feed may already have delivered a later change.
        """
        table = self._client.table(self._table.name)
        current = table.get_many([(one.event.key, one.event.sort_key) for one in records])
        return [
            record
            for record, found in zip(records, current, strict=True)
            if [_log_index(value) for value in live_versions(found)] == [record.log_index]
        ]

    def _read_page(self) -> None:
        runtime, walk = self._client.runtime, self._walk
        if walk.pause_us:
            runtime.sleep(walk.pause_us)
        requests = walk.next_requests(runtime.routes)
        if not requests:
            self.is_done = True
            return
        results = runtime.run_many(requests, True, outage=OutageLimit(runtime))
        for request in requests:
            if request.error is None:
                self._table.check_id(request.table_id)
        listed = map(self._listed, records_of(walk.read_page(results), BYTES))
        self._page = [record for record in listed if record.engine_key > self._after]

    def _listed(self, record: Record[bytes]) -> ListedRecord:
        (value,) = live_versions(record.found)
        key = engine_key(
            self._client.topology.hash_key, self._table.id, record.key, record.sort_key
        )
        return ListedRecord(
            key,
            partition_of_key(key, partition_shift(len(self._starts))),
            _log_index(value),
            # With the record's index, the event has the same id as the change that wrote it.
            Event(record.key, record.sort_key, str(value.clock), (value.data,)),
        )

    def _update_bounds(self) -> None:
        """Find the part of each log that is needed to judge the page."""
        client, table, page = self._client, self._table, self._page
        if any(record.log_index > self._ends[record.partition] for record in page):
            # A record can be beyond the end, if it is from a lost region whose clocks were ahead.
            self._ends = _resolve_position(client, table, [NOW])
        if any(self._ends[one.partition] and not self._starts[one.partition] for one in page):
            # The position 0 stands for the start of a log that did not exist yet.
            wanted = [NOW if start else OLDEST for start in self._starts]
            found = _resolve_position(client, table, wanted)
            self._starts = [
                start or oldest or end
                for start, oldest, end in zip(self._starts, found, self._ends, strict=True)
            ]
