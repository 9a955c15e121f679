"""Collects batches and restore points, and packs them into consecutive log files."""

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from kvorum.backup.continuous.follower import Poll
from kvorum.backup.continuous.log_file import (
    Batch,
    Checkpoint,
    Cursor,
    Header,
    SavedCatalog,
    SavedPoint,
    Span,
    Verdict,
    pack_log_file,
)
from kvorum.base.durations import RESTORE_PRECISION

SPANS_PER_HEADER: Final = 32


class PackedFile(NamedTuple):
    """A log file that is ready to be saved."""

    number: int
    data: bytes
    spans: list[Span]
    cursors: dict[int, Cursor]


class LogBuilder:
    """The contents of the next log file. This class does no I/O."""

    def __init__(self, last_number: int) -> None:
        """Begin a new chain after the file ``last_number``, unless ``resume`` is called."""
        self.number = last_number + 1
        self.spans: list[Span] = []
        self._earlier_spans = last_number
        self._previous = b""
        self._batches: list[msgspec.Raw] = []
        self.size = 0
        self._points: list[SavedPoint] = []
        self._catalog: SavedCatalog | None = None
        self._catalog_file = 0

    def resume(self, header: Header, checksum: bytes) -> None:
        self.spans, self._earlier_spans = header.spans, header.earlier_spans
        self._previous = checksum

    def add_batch(self, batch: Batch) -> None:
        packed = msgspec.msgpack.encode(batch)
        self._batches.append(msgspec.Raw(packed))
        self.size += len(packed)

    def add_point(self, point: Poll, following: Poll, verdict: Verdict) -> bool:
        """Add a point. Return False if its poll took so long that it cannot serve any time."""
        until_us = point.began_us + RESTORE_PRECISION.us
        if following.ended_us >= point.ended_us:  # Otherwise the clock was set back.
            until_us = min(until_us, following.ended_us - 1)
        if until_us < point.ended_us:
            return False
        last, number, file = self.spans[-1] if self.spans else None, point.number, self.number
        # A point must not depend on a file from before its base, which pruning may remove.
        has_catalog = (
            not last or last.verdict.base != verdict.base or point.catalog != self._catalog
        )
        if has_catalog:
            self._catalog, self._catalog_file = point.catalog, file
        catalog = point.catalog if has_catalog else None
        self._points.append(
            SavedPoint(
                number, point.began_us, point.ended_us, until_us, self._catalog_file, catalog
            )
        )
        if last and last.verdict == verdict and last.end_us + 1 == point.ended_us:
            self.spans[-1] = replace(last, end_us=until_us, last_point=number, last_file=file)
        else:
            self.spans.append(Span(verdict, point.ended_us, until_us, number, number, file, file))
        return True

    def pack(self, checkpoint: Checkpoint) -> PackedFile:
        """Finish the current file, and begin the next."""
        header = Header(
            self.number, self._previous, self._points, self.spans, self._earlier_spans, checkpoint
        )
        data, self._previous = pack_log_file(header, self._batches)
        packed = PackedFile(self.number, data, list(self.spans), dict(checkpoint.cursors))
        if len(self.spans) >= SPANS_PER_HEADER:
            self.spans, self._earlier_spans = self.spans[-1:], self.number
        self.number += 1
        self._batches, self.size, self._points = [], 0, []
        return packed
