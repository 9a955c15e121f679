"""Two background threads that sync the write-ahead log and flush memtables into the engine.

The *sync thread* runs one sync after another for as long as there are unsynced writes. All writes
that arrive during a sync share the next one (group commit without a timer). The *flush thread*
commits frozen memtables to the engine in slices, and lets the engine release unused disk space
between two memtables. Both threads work on jobs that the event loop has
prepared, and send their results back to it. Only the event loop changes the write buffer and the
log, so a slow sync or flush does not block it.

The flush thread also checks the engine's structure, because no commit may run beside such a check.
Requests for checks are merged while they wait. A flush interrupts a check, which continues later.

After a transient error (see ``storage/engines/error_classification.py``), the slice is retried with
exponential backoff. Meanwhile the memtable fills up, and the buffer eventually rejects puts. Any
other error is permanent: the buffer is marked as failed and stops acknowledging writes.
"""

from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Event, Thread
from time import monotonic, sleep, thread_time
from typing import Final

import structlog

from kvorum.base.backoff import Backoff
from kvorum.protocol.timers import RETRY_PAUSE_US
from kvorum.server.disk.flush_pace import FlushPace
from kvorum.storage.engine import EngineFailed, EngineFull, Ranges
from kvorum.storage.flush import MemtableFlush
from kvorum.storage.key_ranges import add_range
from kvorum.storage.wal import WalSyncTicket
from kvorum.storage.write_buffer import Memtable, WriteBuffer

LONGEST_PAUSE_US: Final = 5_000_000
TRIM_PAUSE_SECONDS: Final = 1.0
# After each step of a compaction, the thread pauses as long as the step took, up to this limit.
COMPACTION_PAUSE_SECONDS_MAX: Final = 0.1
DISPOSE_KEYS: Final = 256
# Compiled code does not release the GIL by itself. The flush thread therefore sleeps for this long,
# to let the event loop run.
YIELD_GIL_SECONDS: Final = 0.0

Job = Callable[[], None]
# Schedules a job on the event loop. Safe to call from any thread.
CallLoop = Callable[[Job], object]


class FlushThreads:
    """Syncs a write buffer's log and flushes its memtables. Call it only from the event loop."""

    def __init__(
        self,
        buffer: WriteBuffer,
        call_loop: CallLoop,
        on_change: Callable[[], None],
    ) -> None:
        """Start the threads.

        ``on_change`` is called on the event loop whenever a sync or flush makes progress or fails.
        """
        self._buffer = buffer
        self._call_loop = call_loop
        self._on_change = on_change
        self._pace = FlushPace(self._count_requests)
        self._syncs: SimpleQueue[Job | None] = SimpleQueue()
        self._flushes: SimpleQueue[Job | None] = SimpleQueue()
        # Callbacks that the threads pass to the event loop.
        self._results: SimpleQueue[Job] = SimpleQueue()
        self._flushing = False  # Whether a flush is queued or running.
        self._is_checking = False  # The same for a check.
        self._requested_checks: Ranges = []  # Ranges of engine keys.
        self._unfinished_check: Ranges = []  # What the engine has returned after an interruption.
        # Only the flush thread uses these: the receiver of the current compaction's result, and
        # whether the engine has begun that compaction.
        self._on_compaction_end: Callable[[bool], None] | None = None
        self._is_compacting = False
        # Whether maintenance has failed for good. A flush that is already queued must not run then.
        self._has_failed = False
        self._stopping = Event()
        # Optional work gives way while this is set, because a flush or the stop is waiting for it.
        self._must_yield = Event()
        self._is_stopped = False  # The same for the event loop, which tests it in every iteration.
        self._threads = [
            Thread(target=_work, args=(self._syncs,), name="kvorum-syncer", daemon=True),
            Thread(target=_work, args=(self._flushes,), name="kvorum-mover", daemon=True),
        ]
        for thread in self._threads:
            thread.start()
        self.request_trim()  # An engine that was opened on a full disk may have to be reopened.

    def wake(self) -> None:
        """Start any pending sync or flush.

        Called at the end of each event loop iteration, after the write-ahead log has been written.
        """
        if self._is_stopped:
            return
        buffer = self._buffer
        if buffer.wants_freeze:
            buffer.freeze()
        ticket = None if buffer.is_sync_postponed else buffer.begin_sync()
        if ticket is not None:
            self._syncs.put(partial(self._sync, ticket))
        if buffer.frozen is not None and not self._flushing and not buffer.failed:
            self._begin_flush()

    def request_trim(self) -> None:
        """Let the engine release unused disk space, as it does after each flush."""
        if self._flushes.empty():  # Otherwise, requests would pile up behind a stuck flush.
            self._flushes.put(self._trim)

    def request_compaction(self, on_end: Callable[[bool], None]) -> None:
        """Compact the engine, and call ``on_end`` with the success. One may run at a time."""
        self._flushes.put(partial(self._begin_compaction, on_end))

    def request_check(self, lo: bytes, hi: bytes) -> None:
        """Have the engine check its structure in a range of keys."""
        add_range(self._requested_checks, lo, hi)
        self._begin_check()

    def _begin_check(self) -> None:
        requested, unfinished = self._requested_checks, self._unfinished_check
        if (requested or unfinished) and not (self._is_checking or self._flushing):
            self._is_checking, self._requested_checks, self._unfinished_check = True, [], []
            self._flushes.put(partial(self._check_structure, requested, unfinished))

    def _begin_flush(self) -> None:
        frozen = self._buffer.flushable
        if frozen is None:
            return
        self._flushing = True
        if self._buffer.engine.capabilities.instant:
            commit = MemtableFlush(self._buffer.layout, frozen)
            self._call_loop(partial(self._flush_on_loop, commit, frozen))
        else:
            self._must_yield.set()
            self._flushes.put(partial(self._flush, frozen))

    # Methods that run on the event loop and handle the threads' results.

    def _apply_results(self) -> None:
        while not self._results.empty():
            self._results.get()()

    def _on_synced(self, ticket: WalSyncTicket, error: OSError | None) -> None:
        self._buffer.finish_sync(ticket, error)
        self._on_change()
        self.wake()

    def _on_flushed(self, frozen: Memtable, error: Exception | None) -> None:
        self._flushing = False
        if error is not None:
            self._fail(error)
        else:
            self._buffer.retire()
            self._flushes.put(partial(_dispose, frozen))
            self._flushes.put(self._trim)
            self._on_change()
        self.wake()
        self._begin_check()

    def _on_checked(self, unfinished: Ranges) -> None:
        self._is_checking, self._unfinished_check = False, unfinished
        self._begin_check()

    def _fail(self, error: Exception) -> None:
        self._buffer.on_engine_error(error)
        self._buffer.fail(f"the engine has failed: {str(error) or type(error).__name__}")
        self._on_change()

    def _flush_on_loop(self, commit: MemtableFlush, frozen: Memtable) -> None:
        """Flush a memtable on the event loop, one chunk per iteration.

        This method is used if the engine's commits are so cheap that handing them to a thread would
        take longer.
        """
        if self._stopping.is_set():
            self._flushing = False
            return
        if not commit.done:
            commit.commit_chunk()
            self._call_loop(partial(self._flush_on_loop, commit, frozen))
        else:
            self._on_flushed(frozen, None)

    def _set_transient_error(self, error: EngineFull | None) -> None:
        self._buffer.flush_error = error
        self._on_change()

    # Methods that run in the threads.

    def _sync(self, ticket: WalSyncTicket) -> None:
        error = None
        try:
            ticket.run()
        except OSError as failure:
            error = failure
        self._report(partial(self._on_synced, ticket, error))

    def _flush(self, frozen: Memtable) -> None:
        self._must_yield.clear()
        if self._has_failed:
            return
        error = None
        backoff = Backoff(RETRY_PAUSE_US, LONGEST_PAUSE_US)
        try:
            commit = MemtableFlush(self._buffer.layout, frozen)
            self._pace.begin()
            while not commit.done and not self._stopping.is_set():
                try:
                    self._commit_and_pause(commit, frozen)
                    if backoff.reset():
                        self._report(partial(self._set_transient_error, None))
                except EngineFailed as failed:
                    # The error is transient if it is an `EngineFull`, or if the engine has marked
                    # itself unavailable by setting `away`. Both conditions are checked, because a
                    # third-party engine may set `away` without raising `EngineFull`.
                    if not (isinstance(failed, EngineFull) or self._buffer.engine.away):
                        raise
                    self._report(partial(self._set_transient_error, EngineFull(str(failed))))
                    self._stopping.wait(backoff.next_pause_seconds())
            if not commit.done:
                # The node is stopping. The write-ahead log still contains the unflushed writes.
                return
        except Exception as failure:  # Any other error means that the memtable cannot be flushed.
            error = failure
        self._report(partial(self._on_flushed, frozen, error))

    def _commit_and_pause(self, commit: MemtableFlush, frozen: Memtable) -> None:
        commit.chunk_records = self._pace.chunk_records
        began, cpu_seconds = monotonic(), thread_time()
        commit.commit_chunk()
        now, buffer = monotonic(), self._buffer
        waited_seconds = now - began - (thread_time() - cpu_seconds)
        # A replayed memtable can be so large that the next one has less room than usual.
        room = min(buffer.freeze_bytes, buffer.limit_bytes - frozen.bytes)
        filled = 1.0
        if room > 0 and not buffer.flush_requested:
            filled = (buffer.bytes - frozen.bytes) / room
        # Even a pause of 0 releases the GIL.
        sleep(self._pace.on_chunk(now, waited_seconds, commit.progress, filled))

    def _count_requests(self) -> int:
        """Return a number that grows with each write, and each read of a request from the disk."""
        prefetcher = self._buffer.prefetcher
        return self._buffer.position + (0 if prefetcher is None else prefetcher.request_waits)

    def _trim(self) -> None:
        """Let the engine release unused disk space. If the engine is full, try again later."""
        try:
            if not self._has_failed:
                self._buffer.engine.trim()
                self._compact()
        except EngineFull:
            if self._flushes.empty():
                self._must_yield.wait(TRIM_PAUSE_SECONDS)
                self._flushes.put(self._trim)
        except Exception as failure:
            self._has_failed = True
            self._report(partial(self._fail, failure))

    def _check_structure(self, requested: Ranges, ranges: Ranges) -> None:
        if self._stopping.is_set():
            return
        buffer = self._buffer
        for lo, hi in requested:
            for low, high in buffer.layout.stored_ranges(lo, hi):
                add_range(ranges, low, high)
        unfinished: Ranges = []
        try:
            unfinished = buffer.engine.check_ranges(ranges, self._must_yield.is_set)
        except EngineFailed as error:  # The next scrub makes up for a transient failure.
            self._report(partial(buffer.on_engine_error, error))
        self._report(partial(self._on_checked, unfinished))
        if self._on_compaction_end is not None:
            self._trim()  # This job has interrupted the compaction.

    def _begin_compaction(self, on_end: Callable[[bool], None]) -> None:
        self._on_compaction_end = on_end
        self._trim()

    def _compact(self) -> None:
        """Run steps of a compaction until another job is waiting. It continues after each flush."""
        on_end = self._on_compaction_end
        while on_end is not None and not self._stopping.is_set():
            began, has_failed = monotonic(), False
            try:
                self._is_compacting = self._buffer.engine.compact(not self._is_compacting)
            except EngineFull as error:
                structlog.get_logger("kvorum").warning("compaction_failed", reason=str(error))
                self._is_compacting, has_failed = False, True
            if not self._is_compacting:
                self._on_compaction_end = None
                self._report(partial(on_end, not has_failed))
                if has_failed:
                    self._flushes.put(self._trim)  # The engine may have to be reopened.
                return
            if not self._flushes.empty():
                return
            self._must_yield.wait(min(monotonic() - began, COMPACTION_PAUSE_SECONDS_MAX))

    def _report(self, result: Job) -> None:
        self._results.put(result)
        self._call_loop(self._apply_results)

    def stop(self) -> None:
        """Stop the threads. This waits for at most one sync or one chunk of a flush.

        The threads' results are applied before this method returns. `Store.close_clean` syncs the
        remaining writes.
        """
        self._is_stopped = True
        self._stopping.set()
        self._must_yield.set()
        self._syncs.put(None)
        self._flushes.put(None)
        for thread in self._threads:
            thread.join()
        self._apply_results()


def _work(jobs: "SimpleQueue[Job | None]") -> None:
    while (job := jobs.get()) is not None:
        job()


def _dispose(frozen: Memtable) -> None:
    """Free a flushed memtable a few keys at a time, to avoid stalling the event loop."""
    entries = frozen.entries
    while entries:
        for _ in range(min(DISPOSE_KEYS, len(entries))):
            entries.popitem()
        sleep(YIELD_GIL_SECONDS)
