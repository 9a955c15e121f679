"""The move of one table, from its first copy until the watch after its cutover."""

import time
from collections.abc import Iterator
from concurrent.futures import Executor
from functools import partial
from threading import Event, Lock, Thread
from typing import Final, NamedTuple

from kvorum.dynamodb.move import lease
from kvorum.dynamodb.move.direction import both_ways, saved_moves
from kvorum.dynamodb.move.progress import Pass, Progress, Segment, Stage
from kvorum.dynamodb.move.remote.copier import Copier
from kvorum.dynamodb.move.remote.equality import key_text
from kvorum.dynamodb.move.remote.errors import Stopped
from kvorum.dynamodb.move.remote.table import GET_ITEMS_MAX, Page, RemoteTable
from kvorum.dynamodb.move.stream import StreamGap, StreamReader, current_position
from kvorum.dynamodb.move.table_setup import add_indexes, enable_stream, enable_time_to_live
from kvorum.dynamodb.move.threads import Workers, run_all
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.errors import CommandFailed, InUse

LATE_WRITES_SHOWN: Final = 10  # For each page of the stream.
NEXT_STAGE: Final = {
    Stage.COPYING: Stage.COMPARING,
    Stage.COMPARING: Stage.SWEEPING,
    Stage.SWEEPING: Stage.FOLLOWING,
}


class Threads(NamedTuple):
    """The threads that all tables share. A poll waits for copies, so they need separate pools."""

    workers: Workers
    polls: Executor
    copies: Executor


class TableMove:
    """Moves one table. After ``start``, it works in its own threads until the command stops."""

    def __init__(
        self, source: RemoteTable, target: RemoteTable, progress: Progress, threads: Threads
    ) -> None:
        self.name = source.name
        self.source = source
        self.target = target
        self.out = source.endpoint.out
        self.progress = progress
        self.reader: StreamReader | None = None
        self.changes = 0  # The number of changed keys that this process has copied.
        self.repaired = 0
        self.written_at = 0.0  # When the stream last showed a write, on the monotonic clock.
        self.is_cut_over = False  # Set once the cutover of all tables has been saved.
        self.has_way_back = False  # Whether the move in the opposite direction has begun.
        # Held during each poll of the stream, so that the cutover can act between two polls.
        self.between_polls = Lock()
        self.is_paused = False  # Keeps the polling thread from taking that lock again.
        self._threads = threads
        self._lease = lease.Lease(target.endpoint, self.name)
        self._copier = Copier(source, target, self._lease.wait_until_valid)
        self._mutex = Lock()
        self._saving = Lock()
        self._is_verified = Event()
        self._has_gap = Event()
        self._running: list[Thread] = []
        self._can_save = False

    @property
    def is_ready(self) -> bool:
        """Whether the copy is verified and has its indexes, so that only new changes are left."""
        return self._is_verified.is_set() and self.reader is not None

    def take_over(self, is_new: bool) -> None:
        """Become the only process that moves this table."""
        saved, own = self._lease.acquire(), self.progress
        if not is_new:
            if not saved or (saved.source, saved.number) != (own.source, own.number):
                raise InUse(f"another process has started a new move of {self.name}")
            self.progress = saved
        self.save()
        # Of two opposite moves that start together, at least one sees the other after saving.
        if is_new and saved_moves(self.source, self.target).is_backward_latest:
            self._lease.save(saved)
            raise both_ways(self.name)
        self._can_save = True

    def start(self) -> None:
        self._running = [self._threads.workers.start(work) for work in (self._renew, self._run)]

    def save(self) -> None:
        with self._saving:
            self._lease.save(self.progress)

    def finish(self) -> None:
        """Wait for the threads, which must be stopping, save the progress and end the lease."""
        for thread in self._running:
            thread.join()
        try:
            if self._can_save:
                self.save()
        finally:
            self._lease.release()

    def _renew(self) -> None:
        while True:
            self.target.endpoint.pause(lease.SAVE_SECONDS)
            self.save()

    def _run(self) -> None:
        if self.progress.stage != Stage.CUT_OVER:
            enable_time_to_live(self.source, self.target)
        while True:
            try:
                self._follow()
            except StreamGap as gap:
                if self.progress.stage == Stage.CUT_OVER:
                    self._end_watch(gap)
                    return
                self.out.note(
                    f"{self.name}: the stream has a gap, because {gap}. All items will be "
                    "compared and repaired"
                )
                self.out.json({"table": self.name, "event": "gap", "cause": str(gap)})
                if self.progress.stage != Stage.COPYING:
                    self.progress.current = Pass(Stage.COMPARING)
                self.progress.stream = None

    def _follow(self) -> None:
        """Read the stream, while another thread scans the tables."""
        endpoint, progress = self.source.endpoint, self.progress
        if progress.stream is None:
            # The position must precede the Scan, so that no change falls between them.
            progress.stream = current_position(endpoint, enable_stream(self.source, "KEYS_ONLY"))
            self.save()
        reader = StreamReader(endpoint, progress.stream, self._on_changes, self._threads.polls)
        self._has_gap.clear()
        self._is_verified.clear()
        scans = self._threads.workers.start(self._verify)
        self.reader = reader
        try:
            while True:
                while self.is_paused:
                    endpoint.pause(lease.POLL_SECONDS)
                with self.between_polls:
                    try:
                        reader.poll()
                    except BaseException:
                        self.reader = None
                        raise
        except StreamGap:
            self._has_gap.set()
            raise
        except Stopped:
            raise  # Either all threads are stopping already, or only this table's watch ends.
        except Exception:
            self._threads.workers.stop()
            raise
        finally:
            scans.join()

    def _verify(self) -> None:
        while (current := self.progress.current).stage in NEXT_STAGE:
            scans = [partial(self._scan, current, at) for at in range(len(current.segments))]
            for worker in [*map(self._threads.workers.start, scans)]:
                worker.join()
            if not all(segment.is_done for segment in current.segments):
                return
            self.progress.current = Pass(NEXT_STAGE[current.stage])
        if current.stage != Stage.CUT_OVER:
            add_indexes(self.source, self.target)
        self._is_verified.set()

    def _scan(self, current: Pass, number: int) -> None:
        segment, is_sweep = current.segments[number], current.stage == Stage.SWEEPING
        table = self.target if is_sweep else self.source
        pages = table.pages(is_sweep, (number, len(current.segments)), segment.after)
        handle = {
            Stage.COPYING: self._copier.copy_page,
            Stage.COMPARING: self._compare_page,
            Stage.SWEEPING: self._sweep_page,
        }[current.stage]
        while not (segment.is_done or self._has_gap.is_set()):
            table.endpoint.pause(0)
            items, last_key = handle(pages)
            segment = Segment(last_key, segment.items + len(items), last_key is None)
            current.segments[number] = segment

    def _compare_page(self, pages: Iterator[Page]) -> Page:
        page = next(pages)
        items = self.source.keys.index(page.items)
        self._repair([*self._copier.differing(items, items).values()])
        return page

    def _sweep_page(self, pages: Iterator[Page]) -> Page:
        page, index = next(pages), self.source.keys.index
        found = index(self.source.get(page.items, keys_only=True))
        self._repair([key for identity, key in index(page.items).items() if identity not in found])
        return page

    def _repair(self, suspects: list[Item]) -> None:
        for keys in self._chunks(suspects):
            count = self._copier.repair(keys)
            with self._mutex:
                self.repaired += count

    def _on_changes(self, changes: list[tuple[Item, bool]]) -> None:
        written = [key for key, is_expiry in changes if not is_expiry]
        if self.progress.stage == Stage.CUT_OVER:
            self._report_late_writes(written)
            return
        keys = [*self.source.keys.index(key for key, _ in changes).values()]
        # The verification may have passed these keys. Checking them now leaves nothing but the
        # very last changes for the cutover.
        copy = partial(self._copier.copy, check=self.progress.stage != Stage.COPYING)
        run_all(self._threads.copies, copy, self._chunks(keys))
        with self._mutex:
            self.changes += len(keys)
            if written:
                self.written_at = time.monotonic()

    def _report_late_writes(self, keys: list[Item]) -> None:
        if not keys:
            return
        # The way back saves its progress before it writes, so its writes are never reported.
        if self.check_way_back():
            raise Stopped
        with self._mutex:
            self.progress.late_writes += len(keys)
            for key in keys:
                self.out.json({"table": self.name, "event": "late_write", "key": key})
            for key in keys[:LATE_WRITES_SHOWN]:
                self.out.line(
                    f"{self.name}: the old table was written, but not copied: {key_text(key)}"
                )
            if more := len(keys[LATE_WRITES_SHOWN:]):
                self.out.line(f"{self.name}: and {more:,} more such writes; --json lists all keys")

    def check_way_back(self) -> bool:
        """Return whether the move in the opposite direction has begun, which ends the watch."""
        if not self.has_way_back and saved_moves(self.source, self.target).is_backward_latest:
            self.has_way_back = True
            self.out.note(
                f"{self.name}: the way back has begun, so the old table is no longer watched"
            )
        return self.has_way_back

    def _end_watch(self, gap: StreamGap) -> None:
        if not self.check_way_back():
            raise CommandFailed(
                f"{self.name} was cut over, but later writes to the old table can no longer be "
                f"found in its stream, because {gap}"
            )

    def _chunks(self, keys: list[Item]) -> list[list[Item]]:
        """Split keys among threads. A thread's requests follow each other, so each gets few."""
        size = min(GET_ITEMS_MAX, 2 * self.target.batch_items)
        return [keys[at : at + size] for at in range(0, len(keys), size)]
