"""The threads that read for ``storage/prefetch.py``, and the detection of waits for the disk.

Threads are started on demand, so a node whose records are all in memory has at most one.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Thread
from time import monotonic_ns
from typing import Final

from kvorum.base.counters import Counters
from kvorum.base.operating_system import disk_reads
from kvorum.model.keyspace import SPACE_DUE, SPACE_LOG
from kvorum.server.disk.flush_threads import CallLoop, Job
from kvorum.storage.prefetch import FAILED, OnRead, Prefetcher, Wait
from kvorum.storage.scan_window import Scan
from kvorum.storage.write_buffer import WriteBuffer

PROBE: Final = Scan([(SPACE_LOG, SPACE_DUE)], 16, False, 16 << 10)


class ReadThreads:
    """Gives a write buffer a prefetcher, if its engine can read in threads."""

    def __init__(self, buffer: WriteBuffer, counters: Counters, call_turn: CallLoop) -> None:
        self._counters = counters
        self._call_turn = call_turn
        self._threads_max = buffer.engine.capabilities.read_threads
        self._threads: list[Thread] = []
        self._reads: SimpleQueue[tuple[Callable[[], object], OnRead] | None] = SimpleQueue()
        self._unfinished = 0
        self._results: deque[Job] = deque()
        self._is_delivery_scheduled = False
        self._is_stopping = False
        self._loop_disk_reads = disk_reads()
        self._prefetcher = Prefetcher(buffer, self._start)
        if self._threads_max:
            buffer.prefetcher = self._prefetcher
            buffer.watch_disk_waits(monotonic_ns, self._check_event_loop)
            if buffer.start_count > 1:
                # Find out now whether the cache is cold, because a peer's first batch can open
                # hundreds of Raft logs.
                self._prefetcher.fetch_scan(PROBE, Wait(lambda: None))

    def _check_event_loop(self) -> None:
        """Make the store cold if the event loop has read from the disk since the last check."""
        count = disk_reads()
        if count != self._loop_disk_reads:
            self._loop_disk_reads = count
            self._counters.disk_waits += 1
            self._prefetcher.on_disk_wait()

    def _start(self, read: Callable[[], object], on_read: OnRead) -> None:
        # By testing whether a page is in memory, the event loop may have started its read. That
        # shows that the store is cold, but the loop has not waited.
        if (count := disk_reads()) != self._loop_disk_reads:
            self._loop_disk_reads = count
            self._prefetcher.on_disk_wait()
        self._counters.thread_reads += 1
        self._unfinished += 1
        self._reads.put((read, on_read))
        if len(self._threads) < min(self._unfinished, self._threads_max) and not self._is_stopping:
            thread = Thread(target=self._work, name="kvorum-reader", daemon=True)
            try:
                thread.start()
            except RuntimeError:
                # The process has reached its limit of threads or of address space. If it has no
                # read thread at all, the read counts as failed, and the event loop repeats it.
                if not self._threads:
                    self._reads.get()
                    self._hand_over(partial(on_read, FAILED, False))
            else:
                self._threads.append(thread)

    def _work(self) -> None:
        while (job := self._reads.get()) is not None and not self._is_stopping:
            self._hand_over(_perform(*job))

    def _hand_over(self, result: Job) -> None:
        self._results.append(result)
        if not self._is_delivery_scheduled:
            self._is_delivery_scheduled = True
            self._call_turn(self._deliver)

    def _deliver(self) -> None:
        # Clear the flag first, so that a result which arrives during the loop is never left behind.
        self._is_delivery_scheduled = False
        for _ in range(0 if self._is_stopping else len(self._results)):
            self._unfinished -= 1
            self._results.popleft()()

    def stop(self) -> None:
        """Discard the queued reads, and wait for the running ones."""
        self._is_stopping = True
        for _ in self._threads:
            self._reads.put(None)
        for thread in self._threads:
            thread.join()


def _perform(read: Callable[[], object], on_read: OnRead) -> Job:
    """Perform a read, and return the job that reports its result on the event loop."""
    before = disk_reads()
    try:
        result = read()
    except Exception:
        # The event loop repeats the read, and handles its error in the request that it belongs to.
        result = FAILED
    return partial(on_read, result, disk_reads() != before)
