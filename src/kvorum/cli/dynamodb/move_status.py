"""Shows the stage, the lag and the time left of each table."""

import time
from math import ceil
from typing import Final

from kvorum.base.quantities import duration_text
from kvorum.cli.framework.output import out
from kvorum.dynamodb.move.progress import Progress, Stage
from kvorum.dynamodb.move.remote.table import RemoteTable
from kvorum.dynamodb.move.table_move import TableMove

# How often the status is printed as a line of its own, for logs. A terminal always shows it.
LINE_SECONDS: Final = 60.0
READY: Final = "ready for the cutover"
SCANS: Final = (Stage.COPYING, Stage.COMPARING, Stage.SWEEPING)
# A table becomes ready at the first lag, and stays ready up to the second.
READY_LAG_SECONDS: Final = 5.0
BEHIND_SECONDS: Final = 90.0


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
