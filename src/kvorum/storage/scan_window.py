"""Rows that were read ahead from an engine, from which several smaller scans can be served."""

from bisect import bisect_left
from typing import NamedTuple

from kvorum.storage.engine import Ranges, Rows
from kvorum.storage.stored_keys import only_table_between


class Scan(NamedTuple):
    """The arguments of an engine scan. A reverse scan has a single run."""

    runs: Ranges  # Sorted and disjoint key ranges.
    limit: int
    reverse: bool
    most_bytes: int
    table: bytes = b""  # If this is set, the result may lack the records of other tables.


class ScanWindow:
    """The result of one scan, and the key ranges for which that result is complete."""

    def __init__(self, scan: Scan, rows: Rows) -> None:
        self.size = sum([len(value) for _, value in rows])
        self._rows = rows[::-1] if scan.reverse else rows
        self._covered = scan.runs
        self._table = scan.table
        if len(rows) >= scan.limit or self.size > scan.most_bytes:
            last = rows[-1][0]
            if scan.reverse:
                self._covered = [(last, scan.runs[0][1])]
            else:
                self._covered = [(lo, min(hi, last + b"\0")) for lo, hi in scan.runs if lo <= last]

    def serve(self, scan: Scan) -> Rows | None:
        """Return what the engine would return for a scan, or None if that is not known."""
        if self._table and self._table != (
            scan.table or only_table_between(scan.runs[0][0], scan.runs[-1][1])
        ):
            return None
        rows: Rows = []
        size = 0
        for lo, hi in scan.runs:
            # Find the covered range in which the scan of this run begins.
            at = bisect_left(self._covered, (hi if scan.reverse else lo + b"\0",)) - 1
            if at < 0:
                return None
            low, high = self._covered[at]
            if hi > high if scan.reverse else lo >= high:
                return None
            first = bisect_left(self._rows, (max(lo, low),))
            found = self._rows[first : bisect_left(self._rows, (min(hi, high),))]
            for row in reversed(found) if scan.reverse else found:
                rows.append(row)
                size += len(row[1])
                if len(rows) >= scan.limit or size > scan.most_bytes:
                    return rows
            if lo < low or hi > high:
                return None
        return rows
