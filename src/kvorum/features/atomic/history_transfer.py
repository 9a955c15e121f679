"""Copies a partition's stored changes to each replica that starts in the middle of its Raft log.

Raft sends a new replica only the entries that are not compacted, so that it can vote soon. Change
feeds and streams need the older entries too. The replica fetches them in the background, after a
move, the loss of its disk, a long outage or a change of the primary region alike.

In one *round*, the replica asks each current and former owner in turn for everything older than its
own changes (``raft/history_pages.py``). No single source suffices, because even the leader can be a
new or damaged replica. The history is *complete* after a round that has exhausted a complete
source, or all sources. Until then:

- The replica tells consumers that older changes are unavailable, and not that they are gone.
- The partition does not move to the replica, unless the missing sources are down. A dead node must
  not hold up its own replacement.
- A former owner keeps its log (``history_handover.py``).
"""

from collections import deque
from functools import partial
from typing import Final

from kvorum.base.overrides import override
from kvorum.base.thresholds import RETENTION_US
from kvorum.features.atomic.forgotten_puts import learn_put_ids
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.history import LogHistory
from kvorum.features.atomic.raft.history_pages import HistoryPage, extent_of, store_page
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.protocol.background.scheduler import (
    BYTES_SHIFT,
    RECORD_SENT,
    RUN_RECEIVED,
    RUN_SENT,
    Task,
)
from kvorum.protocol.core import Core
from kvorum.protocol.disk.space import Write
from kvorum.protocol.peers.queries import NoResponse
from kvorum.storage.engine import EngineDamaged, EngineFailed
from kvorum.wire.messages.log_history import HistoryExtent, HistoryQuery, HistoryResponse

# Pages share the control connection with the failure detector, so few of them may be in flight.
QUERIES_MAX: Final = 4
# No client waits for a page, and the source may have to read many entries from its disk.
PAGE_TIMEOUT_US: Final = 10_000_000


class _Transfer:
    """The progress of one log's copy."""

    __slots__ = ("exhausted", "history", "is_in_round", "log", "remaining")

    def __init__(self, log: RaftLog) -> None:
        self.log = log
        # The history that this transfer fills. A log gets a new history when it restarts.
        self.history: LogHistory = log.history
        self.is_in_round = False
        self.remaining: deque[int] = deque()  # The sources that this round has yet to exhaust.
        # The sources that have nothing older, each with whether its own history is complete.
        self.exhausted: dict[int, bool] = {}


class HistoryTransfers(Task):
    """Fetches the stored changes that this node's logs lack, and serves other replicas."""

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self._transfers: dict[int, _Transfer] = {}
        self._runnable: deque[_Transfer] = deque()  # The rounds without a query in flight.
        self._query_count = 0

    def is_ready(self, partition: int) -> bool:
        """Return whether this node has enough of a partition's history to become an owner."""
        log = self._groups.loaded(partition)
        if log is None or not log.awaits_history:
            return True
        # The old primary region deletes its logs without a handover, so it must be waited for.
        return self._groups.primary_region.is_here and not any(
            self._core.env.reaches(member) and not self._lacks_feature(member)
            for member in self.missing_sources(log)
        )

    def missing_sources(self, log: RaftLog) -> list[int]:
        """Return the members that may have changes which a log lacks."""
        if not log.history.joined_at:
            return []
        entry = self._core.ring.entries[log.partition]
        owners = self._groups.primary_region.owners(log.partition)
        exhausted = self._transfer_of(log).exhausted
        return [
            member
            for member in dict.fromkeys(owners + entry.last_owners + entry.keepers)
            if member != self._core.me and member not in exhausted
        ]

    def _lacks_feature(self, member: int) -> bool:
        return self._core.peer_features.lacks(member, HistoryQuery)

    def _transfer_of(self, log: RaftLog) -> _Transfer:
        transfer = self._transfers.get(log.partition)
        if transfer is None or transfer.history is not log.history:
            transfer = self._transfers[log.partition] = _Transfer(log)
        return transfer

    def _is_current(self, transfer: _Transfer) -> bool:
        log = self._groups.loaded(transfer.log.partition)
        return log is not None and log.history is transfer.history and log.history.joined_at != 0

    # Fetching.

    def start_rounds(self) -> None:
        """Start a round for each incomplete history. Such a log always counts as active."""
        groups = self._groups
        self._transfers = {
            key: one for key, one in self._transfers.items() if self._is_current(one)
        }
        for partition in groups.active_logs:
            log = groups.loaded(partition)
            if log is not None and log.history.joined_at:
                transfer = self._transfer_of(log)
                if not transfer.is_in_round and groups.primary_region.accepts_entries(partition):
                    transfer.is_in_round = True
                    transfer.remaining = deque(self.missing_sources(log))
                    # Spread the load, because the first source usually sends everything.
                    transfer.remaining.rotate(partition)
                    self._runnable.append(transfer)
                    self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        if not self._runnable or self._query_count >= QUERIES_MAX:
            return 0
        transfer = self._runnable.popleft()
        if not self._can_store(transfer):
            transfer.is_in_round = False
        elif not self._ask_next_source(transfer):
            self._end_round(transfer)
        return RECORD_SENT

    def _can_store(self, transfer: _Transfer, size: int = 0) -> bool:
        space = self._core.space
        if not space.admit(Write.RAFT, size) or space.pauses(transfer.log.partition):
            return False
        return self._is_current(transfer) and transfer.log.is_readable and self._core.store.writable

    def _ask_next_source(self, transfer: _Transfer) -> bool:
        """Ask for the next page. Return False if the round has no reachable source left."""
        core = self._core
        while transfer.remaining:
            member = transfer.remaining.popleft()
            if core.env.reaches(member) and core.peer_features.handles(member, HistoryQuery):
                query = HistoryQuery(0, transfer.log.partition, extent_of(transfer.log))
                on_result = partial(self._on_response, transfer, member, query.extent)
                if core.queries.ask(member, query, HistoryResponse, on_result, PAGE_TIMEOUT_US):
                    self._query_count += 1
                    return True
        return False

    def _on_response(
        self,
        transfer: _Transfer,
        member: int,
        asked: HistoryExtent,
        response: HistoryResponse | NoResponse,
    ) -> None:
        core, log = self._core, transfer.log
        self._query_count -= 1
        self._runnable.appendleft(transfer)
        core.background.wake(self)
        if isinstance(response, NoResponse) or response.extent is None:
            return
        size = sum(len(entry) for _, _, entry in response.entries)
        if not self._can_store(transfer, size):
            return
        if response.extent == asked:
            transfer.exhausted[member] = response.is_complete
            return
        if extent_of(log) == asked:  # Otherwise the log was trimmed, and the page no longer fits.
            store_page(core.store, log, response.extent, response.entries)
            learn_put_ids(core, log, response.entries)
            core.background.charge(RUN_RECEIVED * len(response.entries) + (size >> BYTES_SHIFT))
            # This page may bridge a gap at which another source had to stop.
            transfer.remaining.extend(transfer.exhausted)
            transfer.exhausted.clear()
        transfer.remaining.appendleft(member)

    def _end_round(self, transfer: _Transfer) -> None:
        log = transfer.log
        transfer.is_in_round = False
        missing = self.missing_sources(log)
        has_expired = log.history.joined_at < self._core.peer_clocks.wall - RETENTION_US.value
        if not missing or any(transfer.exhausted.values()) or has_expired:
            log.complete_history()
        else:
            log.awaits_history = not all(map(self._lacks_feature, missing))

    # Serving.

    def on_query(self, member: int, query: HistoryQuery) -> HistoryResponse:
        """Return the page of changes that precedes those of another replica."""
        groups, log = self._groups, self._groups.find(query.partition)
        nothing = HistoryResponse(query.query_id, query.extent, [], False)
        later = HistoryResponse(query.query_id, None, [], False)
        if log is not None and not log.is_readable:
            return later
        if log is None or not log.last_index:
            return nothing
        page = HistoryPage(self._core.store, groups.retention.unread, log, query.extent)
        try:
            if not page.read():
                # An owner will catch up with its leader, but a former owner never will.
                return later if groups.primary_region.owns(log.partition) else nothing
        except EngineDamaged:
            return nothing  # The receiver must not wait, because this node's refill waits for it.
        except EngineFailed:
            return later  # The store reports the failure.
        self._core.background.charge(RUN_SENT * page.read_count + (page.read_bytes >> BYTES_SHIFT))
        is_complete = not (log.history.joined_at or log.is_new or page.has_met_damage)
        return HistoryResponse(query.query_id, page.extent, page.entries, is_complete)
