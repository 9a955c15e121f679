"""Serves the write-ahead log (WAL) to backups, which make their restore points from it.

The end of the log that a node reports comes after every write that the node had accepted when the
query arrived. An atomic write may exist only as a Raft entry at that time, so the node first waits
until its entries are applied.

The log consists of whole records and is cut at positions, so wrong clocks, dropped tables, restores
and moving partitions need no handling here. The reader decides from the topology whose logs it
needs. If this node finds that it has lost data, the log counts as broken.

A node that joins keeps its log from the very start, so that a backup need not copy its records
before it can rely on the node.
"""

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from kvorum.base.durations import BACKUP_DRAIN
from kvorum.base.overrides import override
from kvorum.errors import BadRequest, Overloaded
from kvorum.features.backup.log_pages import read_page
from kvorum.protocol.background.scheduler import BYTES_SHIFT, Task
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature
from kvorum.protocol.health.synced_writes import has_synced_writes
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.replicas.partition_state import ReplicaRole
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.storage.wal import WriteAheadLog
from kvorum.storage.wal_retention import Reader
from kvorum.wire.codec import encode
from kvorum.wire.messages import DiskMark, Message
from kvorum.wire.messages.backup_log import (
    LEASE_SECONDS_MAX,
    READER_ID_BYTES_MAX,
    FramesAnswer,
    FramesQuery,
    LogAnswer,
    LogPosition,
    LogQuery,
    LogState,
)

READERS_MAX: Final = 64
REQUESTS_MAX: Final = 256
DRAIN_CHECK_US: Final = 25_000
HASTEN_INTERVAL_US: Final = 100_000
PAGE_COST: Final = 30  # The cost of opening a segment, in units of the background budget.
OFFSET_MAX: Final = 1 << 40
# A node that joins keeps its log under this id, until the backups have had time to find the node.
EXPECTED_READER: Final = "expected"
EXPECTED_READER_LEASE_US: Final = 30_000_000


class LogServer(Task, Feature):
    """Responds to ``LogQuery`` and ``FramesQuery``."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.requests = OpenRequests(core, "a backup's log")
        self._reads: deque[tuple[OpenRequest, FramesQuery]] = deque()
        self._leases_checked_at = core.env.now
        self._series_count = 0
        self._hasten_at = 0
        self._asked_to_save: set[str] = set()  # The readers that have yet to learn of the request.
        self._started_at = core.env.now
        self._origin: LogPosition | None = None
        log, member = core.store.buffer.log, core.ring.member(core.me)
        is_joining = core.ring.epoch > 1 and member is not None and not member.disk
        if log is not None and is_joining and core.store.start_count == 1:
            self._begin_series(log)
            reader = Reader(log.number, EXPECTED_READER_LEASE_US)
            log.retention.readers.by_id[EXPECTED_READER] = reader
            self._origin = self._end_of(log)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {
            LogQuery: RequestHandler(self._on_log_query),
            FramesQuery: RequestHandler(self._on_frames_query),
        }

    def _admit(self, client: ClientChannel, number: int) -> OpenRequest:
        if len(self.requests) >= REQUESTS_MAX:
            raise Overloaded(
                f"this node is already serving its limit of {REQUESTS_MAX} concurrent requests "
                "for its write-ahead log; retry later"
            )
        return self.requests.admit(client, number)

    # The end of the log.

    def _on_log_query(self, client: ClientChannel, query: LogQuery) -> None:
        if not (
            0 < len(query.reader) <= READER_ID_BYTES_MAX
            and 0 <= query.lease_seconds <= LEASE_SECONDS_MAX
        ):
            raise _invalid(
                f"a reader needs an id of 1 to {READER_ID_BYTES_MAX} bytes, and a lease of at most "
                f"{LEASE_SECONDS_MAX} seconds"
            )
        core = self._core
        log = core.store.buffer.log
        if log is not None and query.wants_save:
            self._asked_to_save = set(log.retention.readers.by_id)
        if log is None:
            client.send(encode(LogAnswer(query.request, LogState.NO_LOG, None, core.ring.epoch)))
        elif not query.lease_seconds:
            log.retention.readers.by_id.pop(query.reader.hex(), None)
            client.send(encode(LogAnswer(query.request, LogState.DISCARDED, None, core.ring.epoch)))
        else:
            self._renew_lease(log, query)
            drains = [feature.drain_writes() for feature in core.features]
            deadline = core.env.now + BACKUP_DRAIN.us
            answer = LogAnswer(query.request, LogState.UNBROKEN, None, core.ring.epoch)
            answer.first_epoch = core.ring.epoch
            answer.has_no_older_writes = core.rollbacks.older_writes.report()
            answer.wants_save = query.reader.hex() in self._asked_to_save
            self._asked_to_save.discard(query.reader.hex())
            if EXPECTED_READER in log.retention.readers.by_id:
                answer.origin, answer.age_us = self._origin, core.env.now - self._started_at
            self._hasten([])
            self._drain(log, self._admit(client, query.request), query, answer, drains, deadline)

    def _renew_lease(self, log: WriteAheadLog, query: LogQuery) -> None:
        readers, name = log.retention.readers.by_id, query.reader.hex()
        if not readers:
            self._begin_series(log)
        if name not in readers and len(readers) >= READERS_MAX:
            raise Overloaded(
                f"{READERS_MAX} backups are already reading this node's write-ahead log; stop some "
                "of them, or retry later"
            )
        first = readers[EXPECTED_READER].segment if EXPECTED_READER in readers else log.number
        reader = readers.setdefault(name, Reader(first, 0))
        reader.lease_us = query.lease_seconds * 1_000_000
        if query.saved is not None and self._state(log, query.saved) is LogState.UNBROKEN:
            reader.segment = query.saved.segment

    def _begin_series(self, log: WriteAheadLog) -> None:
        """Invalidate all positions that this node has issued."""
        self._series_count += 1
        log.retention.readers.store_id = self._core.store.store_id
        log.retention.readers.series = self._core.store.nonce + b"%d" % self._series_count

    def _drain(
        self,
        log: WriteAheadLog,
        request: OpenRequest,
        query: LogQuery,
        answer: LogAnswer,
        drains: list[Callable[[], list[int]]],
        deadline: int,
    ) -> None:
        """Wait until the accepted writes are in the log's file, and then respond."""
        core = self._core
        with request:
            answer.undrained = sorted({partition for drain in drains for partition in drain()})
            # A former owner no longer hears from the leader, so waiting would not help it.
            role_in = core.partitions.role_in
            awaited = [each for each in answer.undrained if role_in(each) >= ReplicaRole.PENDING]
            if awaited and core.env.now < deadline:
                self._hasten(awaited)
                retry = partial(self._drain, log, request, query, answer, drains, deadline)
                core.timers.at(core.env.now + DRAIN_CHECK_US, retry)
            elif log.failed or log.refused:
                self._refuse(request)
            else:
                core.when_durable.then(
                    partial(self._send_end, log, request, query, answer),
                    partial(self._refuse, request),
                )

    def _hasten(self, overdue: list[int]) -> None:
        if (now := self._core.env.now) >= self._hasten_at:
            self._hasten_at = now + HASTEN_INTERVAL_US
            for feature in self._core.features:
                feature.hasten_drain(overdue)

    def _refuse(self, request: OpenRequest) -> None:
        request.refuse(Overloaded(str(self._core.store.refusal or "")))

    def _send_end(
        self, log: WriteAheadLog, request: OpenRequest, query: LogQuery, answer: LogAnswer
    ) -> None:
        with request:
            core, store = self._core, self._core.store
            answer.end = self._end_of(log)
            answer.state = self._state(log, query.after or answer.end)
            answer.epoch = core.ring.epoch
            answer.disk = DiskMark(
                store.identity.data_id, store.start_count, store.nonce, store.durable_position
            )
            answer.behind = [number for number, flag in enumerate(core.partitions.behind) if flag]
            answer.restarted = [each for each in answer.behind if has_synced_writes(core, each)]
            if (mark := query.disk) is not None:
                answer.has_lost_disk = store.has_lost(mark.start_count, mark.nonce, mark.position)
            request.respond(encode(answer))

    def _end_of(self, log: WriteAheadLog) -> LogPosition:
        readers, store = log.retention.readers, self._core.store
        return LogPosition(
            readers.store_id,
            readers.series,
            store.start_count,
            store.nonce,
            log.written_position,
            log.number,
            log.segment_bytes,
        )

    def _state(self, log: WriteAheadLog, position: LogPosition) -> LogState:
        """Return whether this node has its whole log from a position on."""
        store, readers = self._core.store, log.retention.readers
        if position.store_id != readers.store_id or store.has_lost(
            position.start_count, position.nonce, position.entries
        ):
            return LogState.STORE_CHANGED
        if readers.by_id and position.series == readers.series and log.has_all(position.segment):
            return LogState.UNBROKEN
        return LogState.DISCARDED

    # Frames.

    def _on_frames_query(self, client: ClientChannel, query: FramesQuery) -> None:
        if not (0 <= query.after.offset < OFFSET_MAX and 0 <= query.until.offset < OFFSET_MAX):
            raise _invalid("the offset of a log position is out of range")
        self._reads.append((self._admit(client, query.request), query))
        self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        """Send one page of frames."""
        if not self._reads:
            return 0
        request, query = self._reads.popleft()
        cost = PAGE_COST
        with request:
            try:
                page = self._page(query)
            except BadRequest as error:
                request.refuse(error)
            else:
                cost += len(page.frames) >> BYTES_SHIFT
                request.respond(encode(page))
        return cost

    def _page(self, query: FramesQuery) -> FramesAnswer:
        log, after, until = self._core.store.buffer.log, query.after, query.until
        if log is None:
            return FramesAnswer(query.request, LogState.NO_LOG, after)
        for position in (after, until):
            if (state := self._state(log, position)) is not LogState.UNBROKEN:
                return FramesAnswer(query.request, state, after)
        if (after.segment, after.offset) > (until.segment, until.offset):
            raise _invalid("the requested part of the log ends before it begins")
        try:
            return read_page(log.retention, query)
        except FileNotFoundError:
            return FramesAnswer(query.request, LogState.DISCARDED, after)
        except OSError:
            return FramesAnswer(query.request, LogState.UNREADABLE, after)

    @override
    def on_error(self, error: Exception) -> None:
        self.requests.fail_all(error)
        self._reads.clear()

    # Events.

    @override
    def on_data_lost(self, partitions: list[int] | None) -> None:
        self._core.store.drop_log_readers()

    @override
    def on_probe_interval(self) -> None:
        now, buffer = self._core.env.now, self._core.store.buffer
        if buffer.log is not None:
            buffer.log.retention.pass_time(now - self._leases_checked_at)
            buffer.log.trim_retained()
        self._leases_checked_at = now


def _invalid(problem: str) -> BadRequest:
    return BadRequest(
        f"the backup client sent an invalid request ({problem}); use the same kvorum version as "
        "the nodes"
    )
