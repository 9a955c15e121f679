"""Reads from the engine in other threads, before the event loop needs the results.

Reads of the write buffer are synchronous, so that no handler is interrupted between reading a
record and writing it. While the store is *cold* (its reads wait for a disk or a server), work is
therefore delayed *before* it starts: the caller names the keys or ranges, waits until threads have
read them, and then runs as usual. Correctness never depends on a prefetch. If a result is missing,
has failed or is outdated, the write buffer reads from the engine itself.

**Validity.** Records in the engine change only when the frozen memtable is flushed, and that
memtable hides the changed records until it is retired. Results that the flush may have changed are
marked as outdated at that moment, including those of reads that are still running.

**Cold and warm.** A read in a thread costs several times the CPU time of a read from memory. Even
in a cold store, a record therefore needs no thread if the engine can tell that it is in memory.
That test has a cost too, and scans have none. Each wait for the disk thus grants a credit of reads,
and the store is warm again when the credit is used up. A single wait grants little, because the
system can evict a page at any time, but the credit grows quickly while waits recur. Background
scans have their own credit, so that they do not slow down requests whose records are in memory.

The following reads still delay the whole node:

- The first reads from the disk, until the node has noticed them.
- Each block that a RocksDB scan reads, because the library holds Python's interpreter lock
  meanwhile.
- Reads of single records for repairs, tombstone removal, consumers and the eviction of hints.
- Some reads of Raft logs after a start, or for a follower that is catching up.
- With MySQL, statistics for the status, and a read that is repeated because a flush has outdated
  its result.
- All reads with SQLite and Berkeley DB.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvorum.storage.engine import Ranges, Rows
from kvorum.storage.scan_window import Scan, ScanWindow

if TYPE_CHECKING:
    from kvorum.storage.write_buffer import Memtable, WriteBuffer

# The credit after a single wait and after many, in keys or scans that requests ask for.
FIRST_CREDIT: Final = 16
REQUEST_CREDIT: Final = 1000
# The credit of the next wait grows by this factor with each wait. It is halved by each call of
# ``Prefetcher.age``.
CREDIT_GROWTH: Final = 4
BACKGROUND_CREDIT: Final = 32  # In scans that threads perform.
READ_AHEAD: Final = 4  # A scan in a thread reads this many times as much as was asked for.
# Limits on the finished reads that are kept. The oldest are discarded first.
VALUES_MAX: Final = 2048
WINDOWS_MAX: Final = 32
KEPT_BYTES_MAX: Final = 64 << 20
AGE_MAX: Final = 4  # In calls of ``Prefetcher.age``.

FAILED: Final = object()  # The result of a read that has raised ``EngineFailed``.
# Receives the result of a read on the event loop, and whether the read waited for the disk.
OnRead = Callable[[Any, bool], None]
# Starts a read in another thread.
StartRead = Callable[[Callable[[], object], OnRead], None]


class Wait:
    """Counts the reads that some work is waiting for. ``on_ready`` runs after the last one."""

    __slots__ = ("_on_ready", "pending")

    def __init__(self, on_ready: Callable[[], None]) -> None:
        self._on_ready = on_ready
        self.pending = 0

    def finish_one(self) -> None:
        self.pending -= 1
        if not self.pending:
            self._on_ready()


class _Read:
    """A read that is running or has finished."""

    __slots__ = ("finished_at", "is_usable", "result", "size", "started_at", "waits")

    def __init__(self, started_at: int = 0) -> None:
        self.started_at = started_at
        self.finished_at = 0  # The number of calls of ``Prefetcher.age`` until the read finished.
        self.is_usable = True  # False if the read has failed, or its result may be outdated.
        self.result: Any = None
        self.size = 0
        self.waits: list[Wait] = []

    def add(self, wait: Wait | None) -> None:
        if wait is not None:
            wait.pending += 1
            self.waits.append(wait)


class Prefetcher:
    """The prefetched reads of one write buffer. Only the event loop may use it."""

    def __init__(self, buffer: "WriteBuffer", start_read: StartRead) -> None:
        self._buffer = buffer
        self._layout = buffer.layout
        self._start_read = start_read
        self._is_remote = buffer.engine.capabilities.remote
        self._request_credit = 0
        self._next_credit = FIRST_CREDIT
        self._background_credit = 0
        self._running_gets: dict[bytes, _Read] = {}
        self._running_scans: dict[_Read, Scan] = {}
        self._values: OrderedDict[bytes, _Read] = OrderedDict()
        # Two lists, so that many requests cannot displace the rows that a background task awaits.
        self._request_windows: list[_Read] = []
        self._background_windows: list[_Read] = []
        self._kept_bytes = 0
        self._age = 0
        self.background_waits = 0  # How often background work was told to wait.
        self.request_waits = 0  # How often ``on_disk_wait`` was called.
        if self._is_remote:
            self.on_disk_wait()

    # Cold and warm.

    def on_disk_wait(self) -> None:
        """Treat the store as cold, because a read that something depends on had to wait."""
        self.request_waits += 1
        self._request_credit = max(self._request_credit, self._next_credit)
        self._next_credit = min(self._next_credit * CREDIT_GROWTH, REQUEST_CREDIT)
        self._background_credit = BACKGROUND_CREDIT
        self._buffer.is_cold = True

    def _spend_credit(self) -> None:
        self._request_credit -= 1
        if self._request_credit <= 0 and not self._is_remote:
            self._buffer.is_cold = False

    @property
    def scans_are_cold(self) -> bool:
        """Whether background scans should be prefetched."""
        return self._background_credit > 0

    # Starting reads.

    def fetch(self, key: bytes, wait: Wait | None, now: int) -> bool:
        """Return whether a record is in memory. If not, read it, and add the read to ``wait``."""
        if (
            key in self._values
            or self._buffer.is_in_memory(key)
            or not self._layout.get_may_wait(key)
        ):
            self._spend_credit()
            return True
        read = self._running_gets.get(key)
        if read is None:
            read = self._running_gets[key] = _Read(now)
            self._start_read(partial(self._layout.get_in_thread, key), partial(self._on_value, key))
        self.background_waits += wait is None
        read.add(wait)
        return False

    def has(self, key: bytes) -> bool:
        """Return whether a thread has recently read the key."""
        return key in self._values

    def is_reading_since(self, key: bytes, time: int) -> bool:
        """Return whether a read of the key is running, and began at or after ``time``."""
        read = self._running_gets.get(key)
        return read is not None and read.started_at >= time

    def awaits_scan_from(self, key: bytes) -> bool:
        """Return whether background work must wait for a running scan that begins at ``key``.

        This is much cheaper than to build a scan of many runs for ``fetch_scan`` in every step.
        """
        is_running = any(scan.runs[0][0] == key for scan in self._running_scans.values())
        self.background_waits += is_running
        return is_running

    def fetch_scan(self, scan: Scan, wait: Wait | None, ahead: Ranges | None = None) -> bool:
        """Like ``fetch``, for a scan. Background work has no ``wait``, and asks again later.

        ``ahead`` extends the runs of the scan by those that will be scanned next.
        """
        if wait is not None:
            self._spend_credit()
        if not scan.runs or scan.limit <= 0 or scan.runs[0][0] >= scan.runs[0][1]:
            return True
        # An outdated window counts too, because its pages are now cached. Otherwise, frequent
        # flushes could keep a scan waiting forever.
        if any(read.result.serve(scan) is not None for read in reversed(self._windows)):
            return True
        limit, most_bytes = scan.limit * READ_AHEAD, scan.most_bytes * READ_AHEAD
        larger = Scan(ahead or scan.runs, limit, scan.reverse, most_bytes, scan.table)
        if ScanWindow(larger, []).serve(scan) is None:
            larger = larger._replace(runs=scan.runs)  # ``ahead`` does not include all runs.
        self.background_waits += wait is None
        for read, running in self._running_scans.items():
            if running == larger or (wait is None and running.runs[0][0] == scan.runs[0][0]):
                read.add(wait)
                return False
        read = _Read()
        read.add(wait)
        self._running_scans[read] = larger
        self._start_read(partial(self._layout.scan_in_thread, larger), partial(self._on_rows, read))
        return False

    # Finishing reads.

    def _on_value(self, key: bytes, value: Any, has_waited: bool) -> None:
        read = self._values[key] = self._running_gets.pop(key)
        if value is FAILED:
            read.is_usable = False
        else:
            read.result, read.size = value, len(value or b"")
        self._spend_credit()
        if has_waited:
            self.on_disk_wait()
        self._finish(read)

    def _on_rows(self, read: _Read, rows: Any, has_waited: bool) -> None:
        scan = self._running_scans.pop(read)
        if rows is FAILED:
            read.is_usable, rows = False, []
        read.result = ScanWindow(scan, rows)
        read.size = read.result.size
        (self._request_windows if read.waits else self._background_windows).append(read)
        if has_waited and read.waits:
            self.on_disk_wait()
        elif has_waited or self._is_remote:
            self._background_credit = BACKGROUND_CREDIT
        elif not read.waits:
            self._background_credit -= 1
        self._finish(read)

    def _finish(self, read: _Read) -> None:
        read.finished_at = self._age
        self._kept_bytes += read.size
        self._discard_old()
        waits, read.waits = read.waits, []
        for wait in waits:
            wait.finish_one()

    def age(self) -> None:
        """Discard old results. This is called periodically."""
        self._age += 1
        self._next_credit = max(self._next_credit // 2, FIRST_CREDIT)
        self._discard_old()

    def _discard_old(self) -> None:
        values = self._values
        while values and self._is_surplus(next(iter(values.values())), len(values), VALUES_MAX):
            self._kept_bytes -= values.popitem(last=False)[1].size
        for windows in (self._request_windows, self._background_windows):
            while windows and self._is_surplus(windows[0], len(windows), WINDOWS_MAX):
                self._kept_bytes -= windows.pop(0).size
        self._buffer.has_prefetched_rows = bool(self._request_windows or self._background_windows)

    @property
    def _windows(self) -> list[_Read]:
        return self._background_windows + self._request_windows

    def _is_surplus(self, oldest: _Read, count: int, count_max: int) -> bool:
        return (
            count > count_max
            or (count > 1 and self._kept_bytes > KEPT_BYTES_MAX)
            or oldest.finished_at < self._age - AGE_MAX
        )

    # Methods for the write buffer.

    def get(self, key: bytes) -> bytes | None:
        """Return the engine's value of a key. Raises ``EngineFailed``."""
        read = self._values.get(key)
        if read is not None and read.is_usable:
            value: bytes | None = read.result
            return value
        has_rows = self._buffer.has_prefetched_rows
        rows = self.rows(Scan([(key, key + b"\0")], 1, False, 0)) if has_rows else None
        if rows is None:
            return self._layout.get(key)
        return rows[0][1] if rows else None

    def rows(self, scan: Scan) -> Rows | None:
        """Return the engine's rows for a scan, or None if they have not been prefetched."""
        for read in reversed(self._windows):
            if read.is_usable:
                rows: Rows | None = read.result.serve(scan)
                if rows is not None:
                    return rows
        return None

    def on_flushed(self, memtable: "Memtable") -> None:
        """Stop using the results that the flush of a memtable may have changed."""
        for reads in (self._values, self._running_gets):
            for key, read in reads.items():
                if memtable.hides(key):
                    read.is_usable = False
        for read in (*self._windows, *self._running_scans):
            read.is_usable = False
