"""Condenses the spans of a log into the periods and gaps that ``kvorum backup list`` shows."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import groupby
from typing import Final, NamedTuple

from kvorum.backup.continuous.log_file import Span
from kvorum.backup.continuous.periods import Gap, GapCause, Period, round_down, round_up
from kvorum.backup.continuous.spans import parts_of
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.model.dynamodb_names import public_names

# A gap of this length is not merged with a neighbor that affects other tables.
LONG_GAP: Final = timedelta(minutes=1)

Parts = list[tuple[Gap, Span | None]]


class ListedGap(NamedTuple):
    """Consecutive gaps, with no whole second between them that restores all tables."""

    start: datetime
    end: datetime
    causes: list[GapCause]  # In the order of their first occurrence.
    nodes: list[str]
    tables: list[str] | None  # The affected tables, or None for all.


def listed_periods(timeline: Timeline) -> Iterator[Period | ListedGap]:
    """Round periods inward and gaps outward, so that every time in a listed period is accepted."""
    gaps: Parts = []
    for is_gap, group in groupby(parts_of(timeline.spans), lambda each: isinstance(each[0], Gap)):
        parts = list(group)
        if is_gap:
            gaps += [(part, span) for part, span in parts if isinstance(part, Gap)]
        elif period := Period(parts[0][0].start, parts[-1][0].end).in_whole_seconds():
            yield from _merged(timeline, gaps)
            yield period
            gaps = []
    yield from _merged(timeline, gaps)


def _merged(timeline: Timeline, parts: Parts) -> list[ListedGap]:
    runs = [list(run) for _, run in groupby(parts, lambda part: _unaffected(part[1]))]
    gaps: list[ListedGap] = []
    for is_long, group in groupby(runs, lambda run: run[-1][0].end - run[0][0].start >= LONG_GAP):
        for merged in group if is_long else [[part for run in group for part in run]]:
            gap = _listed(timeline, merged)
            # A second that both gaps touch goes to the one that affects more tables.
            if gaps and _affects_more(gap, gaps[-1]):
                gaps[-1] = gaps[-1]._replace(end=max(gap.start, gaps[-1].start))
            gaps.append(gap._replace(start=gaps[-1].end) if gaps else gap)
    return gaps


def _affects_more(gap: ListedGap, other: ListedGap) -> bool:
    return other.tables is not None and (gap.tables is None or len(gap.tables) > len(other.tables))


def _unaffected(span: Span | None) -> tuple[bytes, ...]:
    return span.verdict.complete_tables if span else ()


def _listed(timeline: Timeline, parts: Parts) -> ListedGap:
    return ListedGap(
        round_down(parts[0][0].start),
        round_up(parts[-1][0].end),
        list(dict.fromkeys(gap.cause for gap, _ in parts)),
        sorted({node for gap, _ in parts for node in gap.nodes}),
        _affected_tables(timeline, parts),
    )


def _affected_tables(timeline: Timeline, parts: Parts) -> list[str] | None:
    if not all(_unaffected(span) for _, span in parts):
        return None
    names: set[str] = set()
    for unaffected, span in {_unaffected(span): span for _, span in parts if span}.items():
        try:
            tables = timeline.catalog_at(span, span.end_us).tables
        except BackupDamaged as error:
            timeline.damaged.append(str(error))
            return None
        names.update(each["name"] for each in tables if bytes.fromhex(each["id"]) not in unaffected)
    return sorted(public_names(names))
