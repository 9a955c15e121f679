"""Copies what a replica needs to recognize retries, after it has started in the middle of a log.

The replica first copies the ids that its leader has saved (``raft/saved_put_ids.py``), one batch at
a time. Until then it is not in sync, so it neither votes nor takes over a moving partition.

The response to a retry is rebuilt from the put's log entry. A leader that knows the id, but lacks
that entry, asks the other owners for it.
"""

from collections.abc import Callable
from functools import partial

from kvorum.base.durations import PEER_WAIT
from kvorum.features.atomic.history_transfer import PAGE_TIMEOUT_US
from kvorum.features.atomic.raft.entry import checked_records
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.atomic.raft.saved_put_ids import decode_pairs
from kvorum.model.records.record import RecordInvalid
from kvorum.protocol.core import Core
from kvorum.protocol.peers.queries import NoResponse
from kvorum.wire.messages.log_history import (
    EntryQuery,
    EntryResponse,
    SavedIdsQuery,
    SavedIdsResponse,
)
from kvorum.wire.messages.raft import RaftWakeUp


class PutIdTransfers:
    """Fetches the put ids and entries that this node lacks, and serves other replicas."""

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self._copying: set[int] = set()  # The partitions with a query in flight.

    def copy_ids(self, log: RaftLog) -> None:
        """Start to copy a log's missing ids. After a failure, the next heartbeat starts again."""
        features = self._core.peer_features
        if log.partition not in self._copying and features.handles(log.leader_id, SavedIdsQuery):
            self._ask(
                log.leader_id, SavedIdsQuery(0, log.partition, log.saved_put_ids.gap_index, 0)
            )

    def _ask(self, source: int, query: SavedIdsQuery) -> None:
        on_result = partial(self._on_ids, source, query)
        if self._core.queries.ask(source, query, SavedIdsResponse, on_result, PAGE_TIMEOUT_US):
            self._copying.add(query.partition)

    def _on_ids(
        self, source: int, query: SavedIdsQuery, response: SavedIdsResponse | NoResponse
    ) -> None:
        self._copying.discard(query.partition)
        log = self._groups.loaded(query.partition)
        if log is None or log.saved_put_ids.gap_index != query.up_to:
            return
        if isinstance(response, NoResponse) or response.ids is None:
            return
        if not self._core.store.writable:
            return
        saved = log.saved_put_ids
        if response.ids:
            saved.add([pair for pair in decode_pairs(response.ids) if pair[1] <= query.up_to])
            self._ask(source, SavedIdsQuery(0, query.partition, query.up_to, response.last_index))
            return
        if response.has_gap:
            saved.is_awaited = False
        else:
            saved.close_gap()
        if source == log.leader_id:
            self._core.env.send(source, RaftWakeUp(log.partition))

    def on_ids_query(self, member: int, query: SavedIdsQuery) -> SavedIdsResponse:
        log = self._groups.loaded(query.partition)
        if log is None or log.applied_index < query.up_to or not self._core.store.writable:
            return SavedIdsResponse(query.query_id, None, 0, False)
        # A new leader may not have compacted as far as the one that made the replica skip entries.
        log.save_put_ids(query.up_to)
        saved = log.saved_put_ids
        batch = saved.batch_after(query.after)
        if batch is None:
            return SavedIdsResponse(query.query_id, b"", 0, saved.gap_index != 0)
        return SavedIdsResponse(query.query_id, batch.encoded, batch.last_index, False)

    def fetch_entry(
        self, log: RaftLog, table_id: bytes, index: int, on_done: Callable[[bytes], None]
    ) -> None:
        """Call ``on_done`` with another owner's copy of a committed entry, or with ``b""``."""
        core = self._core
        sources = [
            owner
            for owner in self._groups.primary_region.owners(log.partition)
            if owner != core.me
            if core.env.prefers(owner) and core.peer_features.handles(owner, EntryQuery)
        ]

        def on_responses(responses: dict[int, EntryResponse | NoResponse]) -> None:
            entries = [one.entry for one in responses.values() if isinstance(one, EntryResponse)]
            on_done(next(filter(_is_valid, entries), b""))

        queries = dict.fromkeys(sources, EntryQuery(0, log.partition, table_id, index))
        core.queries.ask_all(queries, EntryResponse, on_responses, PEER_WAIT.us)

    def on_entry_query(self, member: int, query: EntryQuery) -> EntryResponse:
        log = self._groups.find(query.partition)
        if log is None or not log.is_readable or not 0 < query.index <= log.applied_index:
            return EntryResponse(query.query_id, b"")
        return EntryResponse(query.query_id, log.kept_entry(query.table_id, query.index))


def _is_valid(entry: bytes) -> bool:
    try:
        checked_records(entry)
    except RecordInvalid:
        return False
    return True
