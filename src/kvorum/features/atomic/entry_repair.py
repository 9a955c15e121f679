"""Copies a corrupt entry of a Raft log again from another replica.

An applied entry is the same on all replicas, and is needed only by change feeds, streams and
lagging followers. The replica asks for the page of stored changes that ends with the entry, as if
it lacked everything older (``raft/history_pages.py``).

Until the entry is repaired, consumers wait or are served by another replica. If no other owner has
the entry, it is given up, and a consumer that reaches it gets an error. Replication does not wait:
unless the first attempt succeeds, the entry is compacted, so that a leader need not send it.
"""

from functools import partial
from typing import Final

from kvorum.features.atomic.history_transfer import PAGE_TIMEOUT_US
from kvorum.features.atomic.raft.entry import FIRST_ENTRY_ID, encode_entry, log_key, term_and_time
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.history_pages import OTHER_TABLES
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.keyspace import SPACE_LOG
from kvorum.model.records.record import NO_PUT_ID
from kvorum.protocol.core import Core
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.peers.queries import NoResponse
from kvorum.wire.messages.log_history import HistoryExtent, HistoryQuery, HistoryResponse

INDEX_BYTES: Final = 8  # The keys of entries and of spared entries both end with the index.


class EntryRepair:
    """Repairs this node's quarantined log entries, one at a time."""

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self._is_asking = False
        # For each entry, the owners that cannot supply it.
        self._exhausted: dict[bytes, list[int]] = {}
        # This counter rotates through the owners, so that an unresponsive owner is passed over.
        self._turn = 0
        core.conditions.poll(Condition.CORRUPT_CHANGE, self._awaits_entry, of_node=True)

    def _awaits_entry(self, _partition: int) -> bool:
        """Return whether another owner may still supply a corrupt entry.

        An entry that was given up does not count. Otherwise two owners with such entries would
        each keep the other from refilling its files.
        """
        for key in self._core.store.buffer.quarantined():
            if key.startswith(SPACE_LOG):
                log = self._groups.loaded(_partition_of(key))
                if log is None or key not in log.lost_entries:
                    return True
        return False

    def start(self) -> None:
        """Ask for the next corrupt entry, unless a query is in flight."""
        core = self._core
        if self._is_asking or not core.store.buffer.quarantine_count or not core.store.writable:
            return
        for key in core.store.buffer.quarantined():
            log = self._log_of(key)
            if log is not None and key not in log.lost_entries:
                if self._ask(log, key):
                    return
                log.compact_past(_index_of(key))

    def _log_of(self, key: bytes) -> RaftLog | None:
        if not key.startswith(SPACE_LOG):
            return None
        return self._groups.find(_partition_of(key))

    def _ask(self, log: RaftLog, key: bytes) -> bool:
        core, exhausted = self._core, self._exhausted.get(key, [])
        owners = self._groups.primary_region.owners(log.partition)
        sources = [owner for owner in owners if owner != core.me and owner not in exhausted]
        sources = [owner for owner in sources if not core.peer_features.lacks(owner, HistoryQuery)]
        if not sources:
            log.lost_entries[key] = None
            self._exhausted.pop(key, None)
            return False
        sources = [one for one in sources if core.peer_features.handles(one, HistoryQuery)]
        sources = list(filter(core.env.reaches, sources))
        if sources:
            self._turn += 1
            source = sources[self._turn % len(sources)]
            extent = HistoryExtent({OTHER_TABLES: (_index_of(key), 0)}, [], False)
            self._is_asking = core.queries.ask(
                source,
                HistoryQuery(0, log.partition, extent),
                HistoryResponse,
                partial(self._on_response, key, source),
                PAGE_TIMEOUT_US,
            )
        return self._is_asking

    def _on_response(self, key: bytes, source: int, response: HistoryResponse | NoResponse) -> None:
        self._is_asking = False
        store, log = self._core.store, self._log_of(key)
        if log is None or not store.writable or key not in store.buffer.quarantined():
            return
        index = _index_of(key)
        entries = [] if isinstance(response, NoResponse) else response.entries
        entry = next((entry for _, number, entry in entries if number == index), b"")
        if not entry:
            log.compact_past(index)
            if isinstance(response, NoResponse) or response.extent is None:
                return
            if key == log_key(log.partition, index):
                entry = self._empty_entry(log, index, response.extent)
        if entry:
            store.put(key, entry)
            self._exhausted.pop(key, None)
        else:
            self._exhausted.setdefault(key, []).append(source)
        self.start()

    def _empty_entry(self, log: RaftLog, index: int, extent: HistoryExtent) -> bytes:
        """Return a substitute for an entry if a page has left it out because it changes nothing."""
        if index > log.compacted_index or any(one >= index for one, _ in extent.horizons.values()):
            return b""
        following = log.entry_at(index + 1) if index < log.last_index else b""
        time = term_and_time(following)[1] if following else self._core.peer_clocks.wall
        is_first = extent.is_from_start and extent.horizons[OTHER_TABLES][0] == index - 1
        return encode_entry(log.compacted_term, time, FIRST_ENTRY_ID if is_first else NO_PUT_ID)


def _partition_of(key: bytes) -> int:
    return int.from_bytes(key[len(SPACE_LOG) :][:2], "big")


def _index_of(key: bytes) -> int:
    return int.from_bytes(key[-INDEX_BYTES:], "big")
