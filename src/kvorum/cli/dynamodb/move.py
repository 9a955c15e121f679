"""The command ``kvorum dynamodb move``."""

import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from math import ceil, inf
from threading import Event, current_thread, main_thread
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

from kvorum.base.quantities import duration_text
from kvorum.cli.data.trigger_process import flush_each_line
from kvorum.cli.dynamodb.endpoint_options import Endpoints, connected
from kvorum.cli.framework.error_handling import OK
from kvorum.cli.framework.output import out
from kvorum.dynamodb.move import cutover
from kvorum.dynamodb.move.direction import choose_move
from kvorum.dynamodb.move.progress import PROGRESS_TABLE, Progress, Stage
from kvorum.dynamodb.move.remote.errors import RequestFailed, Stopped
from kvorum.dynamodb.move.remote.table import UNLIMITED_UNITS, RemoteTable, cost_text
from kvorum.dynamodb.move.table_move import TableMove, Threads
from kvorum.dynamodb.move.table_setup import (
    check_definition,
    create_copy,
    create_progress_table,
    find_table,
    settings_left_out,
)
from kvorum.dynamodb.move.threads import Workers, run_all
from kvorum.errors import CommandFailed, InUse, SettingsInvalid

if TYPE_CHECKING:
    from kvorum.dynamodb.move.remote.endpoint import Endpoint

POLL_THREADS: Final = 32
COPY_THREADS: Final = 32
TICK_SECONDS: Final = 0.1
WAY_BACK_CHECK_SECONDS: Final = 10.0
# How often the status is printed as a line of its own, for logs. A terminal always shows it.
LINE_SECONDS: Final = 60.0
READY: Final = "ready for the cutover"
SCANS: Final = (Stage.COPYING, Stage.COMPARING, Stage.SWEEPING)
# A table becomes ready at the first lag, and stays ready up to the second.
READY_LAG_SECONDS: Final = 5.0
BEHIND_SECONDS: Final = 90.0


class Choices(NamedTuple):
    """The options that permit or limit the actions of a move."""

    cut_over: Annotated[
        bool,
        "--cut-over",
        "Once the source is no longer written, copy its last changes, and stop copying for good.",
    ] = False
    watch: Annotated[
        float | None,
        "--watch SECONDS",
        "How long to report writes to the old tables after the cutover. By default, until Ctrl-C.",
        {"min": 0},
    ] = None
    without_backup: Annotated[
        bool, "--without-backup", "Cut over even if only the source has a continuous backup."
    ] = False
    overwrite: Annotated[
        bool, "--overwrite", "Delete or replace the items of a target table that has other data."
    ] = False
    from_start: Annotated[
        bool, "--from-start", "Ignore the saved progress of this move, even after its cutover."
    ] = False
    dry_run: Annotated[
        bool, "--dry-run", "Only show the cost, the duration and the settings that are left out."
    ] = False
    source_streams: Annotated[
        str,
        "--source-streams URL",
        "The endpoint of the source's streams. The default suits kvorum and AWS's public hosts.",
    ] = ""
    target_streams: Annotated[
        str, "--target-streams URL", "The endpoint of the target's streams, for the way back."
    ] = ""


def move(
    tables: Annotated[list[str], "TABLE...", "The names of the tables, without `dynamodb.`."],
    endpoints: Endpoints,
    choices: Choices,
) -> int:
    """Move live DynamoDB tables between AWS, kvorum or any other endpoints.

    The command creates the tables in the target, copies and verifies their items, and follows their
    changes until it is stopped. It enables the source's streams if necessary, and saves its
    progress in the target's table kvorum-moves. Run it again to resume, on any machine. A new
    process takes over from a running one, which exits with 6.

    When the tables are ready, stop their writers, and run the command with --cut-over. It prints
    "cut over" when the application can use the target, and then reports any write that still
    reaches the source. To go back, exchange the endpoints.

    The exit code is 0 only if all tables were cut over, and the source was not written afterwards.
    The command needs the extra [compare].
    """
    if PROGRESS_TABLE in tables:
        raise SettingsInvalid(f"{PROGRESS_TABLE} has the progress of moves, and cannot be moved")
    flush_each_line()
    stop = Event()
    with (
        connected(endpoints, stop) as (source, target),
        ThreadPoolExecutor(POLL_THREADS) as polls,
        ThreadPoolExecutor(COPY_THREADS) as copies,
        _stopping_on_signals(stop),
    ):
        source.streams_url = choices.source_streams or source.streams_url
        target.streams_url = choices.target_streams or target.streams_url
        threads = Threads(Workers(stop), polls, copies)
        try:
            originals = [
                RemoteTable(source, name, endpoints.share / 100) for name in dict.fromkeys(tables)
            ]
            is_new = _prepare(originals, target, choices, threads)
        except Stopped:
            raise KeyboardInterrupt from None
        if choices.dry_run:
            return OK
        source.retry_seconds = target.retry_seconds = inf
        _run(is_new, choices, threads, stop)
    return _report([*is_new])


@contextmanager
def _stopping_on_signals(stop: Event) -> Iterator[None]:
    """Let the first SIGTERM or Ctrl-C stop the move cleanly, and the second end the process."""
    numbers = (signal.SIGINT, signal.SIGTERM) if current_thread() is main_thread() else ()

    def on_signal(*_: object) -> None:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)
        # The interrupted code may hold the event's lock, so another thread must set it.
        Workers(stop).start(stop.set)

    previous = {number: signal.signal(number, on_signal) for number in numbers}
    try:
        yield
    finally:
        stop.set()
        for number, handler in previous.items():
            signal.signal(number, handler)


def _prepare(
    originals: list[RemoteTable], target: "Endpoint", choices: Choices, threads: Threads
) -> dict[TableMove, bool]:
    """Check all tables, and then create the missing ones. Return whether each move is new."""

    def plan(original: RemoteTable, copy: RemoteTable) -> tuple[TableMove, bool]:
        if original.identity == copy.identity:
            raise SettingsInvalid(
                f"{original.name} has the same id at --source and --target, so both lead to the "
                "same table, or to a cluster that was restored from a backup of the other"
            )
        progress, is_new = choose_move(
            original, copy, choices.overwrite, choices.from_start, threads.polls
        )
        if progress.stage != Stage.CUT_OVER:
            check_definition(original, copy)
        return TableMove(original, copy, progress, threads), is_new

    copies = {original: find_table(target, original.name, None) for original in originals}
    plans = {original: plan(original, copy) for original, copy in copies.items() if copy}
    for original in originals:
        _announce(original, plans[original][0] if original in plans else None)
    if choices.dry_run:
        return {}
    create_progress_table(target)
    for original in originals:
        if original not in plans:
            plans[original] = plan(original, create_copy(original, target))
    for table, _ in plans.values():
        if choices.cut_over and table.progress.stage != Stage.CUT_OVER:
            cutover.check_backup(table.source, table.target, choices.without_backup)
    return dict(plans[original] for original in originals)


def _announce(source: RemoteTable, existing: TableMove | None) -> None:
    """Say what the move of a table will cost, and which settings a new table does not get."""
    units = 2 * source.scan_units + source.lookup_units
    left_out = [] if existing else settings_left_out(source)
    if existing:
        units = units_left(source, existing.progress)
    if not existing or existing.progress.stage not in (Stage.FOLLOWING, Stage.CUT_OVER):
        out.line(f"{source.name}: the copy and its verification use {cost_text(source, units)}")
    if existing and units and existing.target.reads.ceiling < UNLIMITED_UNITS:
        out.line(f"{source.name}: the target's provisioned capacity may make that longer")
    if not existing:
        never = "any policies, auto scaling, triggers and Kinesis destinations"
        out.line(f"{source.name}: the new table lacks {', '.join([*left_out, never])}")
    out.json(
        {"table": source.name, "event": "plan", "left_out": left_out, "read_units": units}
        | {"read_units_per_second": source.reads.ceiling}
    )


def _run(is_new: dict[TableMove, bool], choices: Choices, threads: Threads, stop: Event) -> None:
    """Run the moves until the command is stopped, fails, or has watched for long enough."""
    moves, status = [*is_new], Status([*is_new])

    def tick() -> None:
        status.show()
        if stop.wait(TICK_SECONDS):
            raise Stopped

    try:
        # In parallel, because each may have to wait for the previous process.
        run_all(threads.copies, lambda table: table.take_over(is_new[table]), moves)
        status.show()
        for table in moves:
            table.start()
        if copying := [table for table in moves if table.progress.stage != Stage.CUT_OVER]:
            while not choices.cut_over:
                tick()
            cutover.cut_over(copying, tick)
        for table in moves:
            table.is_cut_over = True
        status.show()
        out.line("cut over: start the application on the target. The old tables are now watched")
        out.json({"event": "cut_over"})
        _watch(moves, inf if choices.watch is None else choices.watch, tick)
    except Stopped:
        out.clear_progress()
    finally:
        stop.set()
        _finish(moves)
    threads.workers.raise_first_error()


def _watch(moves: list[TableMove], seconds: float, tick: Callable[[], None]) -> None:
    began = checked_at = time.monotonic()
    while (now := time.monotonic()) - began < seconds:
        if now - checked_at > WAY_BACK_CHECK_SECONDS:
            checked_at = now
            for table in moves:
                table.check_way_back()
        if all(table.has_way_back for table in moves):
            return
        tick()
    cutover.read_to_end(moves, tick, lambda: any(one.progress.late_writes for one in moves))


def _finish(moves: list[TableMove]) -> None:
    for table in moves:
        try:
            table.finish()
        except InUse:
            continue  # The new owner continues from an earlier save, which repeats some work.
        except (RequestFailed, Stopped):
            out.note(f"{table.name}: the target is unavailable, so the last progress was not saved")


def _report(moves: list[TableMove]) -> int:
    if unfinished := [table.name for table in moves if not table.is_cut_over]:
        raise CommandFailed(
            f"stopped before the cutover of {', '.join(unfinished)}, so the target does not get "
            "further changes. Run the command again to resume"
        )
    late_writes = {table.name: table.progress.late_writes for table in moves}
    if any(late_writes.values()):
        counts = ", ".join(f"{count:,} in {name}" for name, count in late_writes.items() if count)
        raise CommandFailed(
            f"the old tables were written after the cutover ({counts}), and the target lacks these "
            "writes. Find the program that still uses the source, and repeat its writes"
        )
    out.line("ok: no write to the old tables was seen after the cutover")
    out.json({"event": "end", "outcome": "ok"})
    return OK


def units_left(source: RemoteTable, progress: Progress) -> int:
    """Estimate the read units that the remaining scans take from the source."""
    if progress.stage not in SCANS:
        return 0
    costs = source.scan_units, source.scan_units, source.lookup_units
    current, *later = costs[SCANS.index(progress.stage) :]
    done = min(1, progress.current.items / max(1, source.item_count))
    return round(current * (1 - done) + sum(later))


class _TableStatus:
    def __init__(self, move: TableMove) -> None:
        self._move = move
        self._state = ""
        self._printed_at = 0.0
        # The time and the number of scanned items when the current state began.
        self._since = time.monotonic(), 0

    def update(self) -> str:
        """Print a line if the state has changed or a line is due, and return the short status."""
        move, now = self._move, time.monotonic()
        current, reader = move.progress.current, move.reader
        lag = reader.lag_seconds if reader else None
        state: str = current.stage
        if current.stage == Stage.FOLLOWING and not move.is_ready:
            state = "checking the indexes"
        elif current.stage == Stage.FOLLOWING and reader is not None:
            limit = BEHIND_SECONDS if self._state == READY else READY_LAG_SECONDS
            state = READY if reader.lag_seconds <= limit or reader.is_keeping_up else "catching up"
        is_new = state != self._state
        if is_new:
            self._state, self._since = state, (now, current.items)
        parts, seconds_left = [f"{move.name}: {state}"], None
        if current.stage in SCANS:
            total = max(current.items, move.source.item_count)
            parts.append(f"{current.items:,} of about {total:,} items")
            if seconds_left := self._seconds_left(current.stage, current.items, total):
                parts.append(f"about {duration_text(ceil(seconds_left) * 1_000_000)} left")
        if lag is not None and current.stage != Stage.CUT_OVER:
            parts.append(f"lag {duration_text(ceil(lag) * 1_000_000)}")
        text = ", ".join(parts)
        if is_new or (now - self._printed_at > LINE_SECONDS and current.stage != Stage.CUT_OVER):
            self._printed_at = now
            counts = {"changes": move.changes, "repaired": move.repaired}
            out.line(text + "".join(f", {n:,} {name}" for name, n in counts.items() if n))
            out.json(
                {"table": move.name, "event": "status", "state": state, "items": current.items}
                | {"lag_seconds": lag, "seconds_left": seconds_left}
                | counts
            )
        return text

    def _seconds_left(self, stage: Stage, items: int, total: int) -> float:
        """Estimate the rest of all scans, by the slower of the capacity and the recent speed."""
        move, (began, items_before) = self._move, self._since
        by_capacity = units_left(move.source, move.progress) / move.source.reads.rate
        if items <= items_before:
            return by_capacity
        items_left = total * (len(SCANS) - SCANS.index(stage)) - items
        return max(by_capacity, items_left * (time.monotonic() - began) / (items - items_before))


class Status:
    """The status of all tables."""

    def __init__(self, moves: list[TableMove]) -> None:
        self._tables = [*map(_TableStatus, moves)]

    def show(self) -> None:
        out.progress("; ".join([table.update() for table in self._tables]))
