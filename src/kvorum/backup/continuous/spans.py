"""Derives restorable periods and gaps from the spans in the log files."""

from collections.abc import Iterator
from datetime import datetime
from itertools import pairwise

from kvorum.backup.continuous.log_file import Span
from kvorum.backup.continuous.periods import Gap, GapCause, Period, round_down, time_of


def periods_and_gaps(spans: list[Span]) -> list[Period | Gap]:
    """Divide the time from the earliest span to the latest, in the order of time."""
    parts: list[Period | Gap] = []
    for part, _ in parts_of(spans):
        # The fields after the two times are a gap's cause and nodes.
        if parts and parts[-1][2:] == part[2:]:
            parts[-1] = parts[-1]._replace(end=part.end)
        else:
            parts.append(part)
    return parts


def parts_of(spans: list[Span]) -> Iterator[tuple[Period | Gap, Span | None]]:
    """Like ``periods_and_gaps``, but yield the parts unmerged, each with its span if it has one."""
    # The indexes of the spans that begin at a time, or have ended just before it.
    edges: dict[int, set[int]] = {}
    for index, span in enumerate(spans):
        for edge in (span.start_us, span.end_us + 1):
            edges.setdefault(edge, set()).add(index)
    active: set[int] = set()
    for edge, next_edge in pairwise(sorted(edges)):
        active ^= edges[edge]
        start, end = time_of(edge), time_of(next_edge - 1)
        if len(active) != 1:
            yield Gap(start, end, GapCause.CLOCK if active else GapCause.NOT_POLLED), None
        elif (cause := (span := spans[min(active)]).verdict.shown_cause) is not None:
            yield Gap(start, end, cause, span.verdict.nodes), span
        else:
            yield Period(start, end), span


def restorable_seconds(spans: list[Span]) -> list[Period]:
    """Return the restorable periods, rounded inward to whole seconds."""
    periods = [part for part in periods_and_gaps(spans) if isinstance(part, Period)]
    return [rounded for period in periods if (rounded := period.in_whole_seconds())]


def latest_second(spans: list[Span]) -> datetime | None:
    """Return the most recent restorable second, which is not the highest if the clock was ahead."""
    periods = restorable_seconds(spans)
    for span in reversed(spans):
        for period in reversed(periods) if span.verdict.cause is None else ():
            latest = min(period.end, round_down(time_of(span.end_us)))
            if latest >= max(period.start, time_of(span.start_us)):
                return latest
    return None
