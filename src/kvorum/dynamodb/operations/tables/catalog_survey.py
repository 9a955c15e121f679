"""Summarizes all table descriptions for ``maintenance.py``.

Every node looks for pending work every few seconds. It keeps the summary for as long as that is
true, so the cost of looking does not depend on the number of tables.
"""

from math import inf
from typing import Final, NamedTuple

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.lineage import Lineage
from kvorum.dynamodb.operations.tables.backfill import progress_of
from kvorum.dynamodb.operations.tables.stream_specification import (
    STREAM_RETENTION_SECONDS,
    readable_streams,
)

PAGE_TABLES: Final = 100


class CatalogSurvey(NamedTuple):
    """The pending work and the streams of all tables, as of one read of the catalog."""

    progress: dict[str, object]  # The progress of each table that has pending work.
    streamless: frozenset[str]  # The storage tables that have no readable stream.
    # The catalog's digest and lineage, and the wall time, before the descriptions were read.
    digest: int
    lineage: Lineage | None
    read_at: int
    # The wall time at which the next disabled stream stops being readable.
    stream_expires_at: float

    def is_current(self, digest: int, lineage: Lineage | None, wall: int) -> bool:
        """Return whether a new survey would have the same result."""
        return (
            0 != digest == self.digest
            and lineage == self.lineage
            and self.read_at <= wall < self.stream_expires_at
        )


def survey_catalog(
    call: ApiCall, digest: int, lineage: Lineage | None, wall: int
) -> Steps[CatalogSurvey]:
    """Read all table descriptions."""
    catalog = call.api.catalog
    progress: dict[str, object] = {}
    streamless: list[str] = []
    first_end, after = inf, ""
    while True:
        page = yield from catalog.records(call, after, PAGE_TABLES)
        for record in page:
            streams = readable_streams(record.streams, wall)
            if not streams:
                streamless.append(record.stored_in)
            first_end = min([first_end, *[stream.ended for stream in streams if stream.ended]])
            if record.has_pending_work or catalog.in_current_lineage(record) is not record:
                progress[record.name] = progress_of(record)
        if len(page) < PAGE_TABLES:
            break
        after = page[-1].name
        yield from call.pause(0)
    expires_at = (first_end + STREAM_RETENTION_SECONDS) * 1_000_000
    return CatalogSurvey(progress, frozenset(streamless), digest, lineage, wall, expires_at)
