"""Finds out which times a location can restore, and chooses the restore point for a time."""

from bisect import bisect_left
from collections.abc import Collection, Iterator
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple

from msgspec.structs import asdict, replace

from kvorum.backup.continuous.log_file import (
    BaseId,
    Header,
    SavedCatalog,
    SavedPoint,
    Span,
    Verdict,
)
from kvorum.backup.continuous.log_reader import LogFiles, StoredLog
from kvorum.backup.continuous.periods import (
    MICROSECOND,
    Gap,
    GapCause,
    Period,
    local_text,
    microseconds_of,
    time_of,
)
from kvorum.backup.continuous.spans import latest_second, periods_and_gaps, restorable_seconds
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import (
    Manifest,
    read_manifest,
    readable_manifests,
    table_ids_named,
)
from kvorum.backup.stores.location import BackupPath, own_files
from kvorum.errors import SettingsInvalid

# The newest base is looked for among this many backups. Without it, the whole log is listed.
NEWEST_BACKUPS: Final = 8


class NotRestorable(SettingsInvalid):
    """A time cannot be restored. ``before`` and ``after`` are the nearest seconds that can."""

    def __init__(
        self, message: str, cause: GapCause, before: datetime | None, after: datetime | None
    ) -> None:
        super().__init__(message)
        self.cause = cause
        self.before = before
        self.after = after


class RestorePoint(NamedTuple):
    """A state with every write acknowledged before ``began``, and none begun after ``ended``."""

    number: int
    began: datetime
    ended: datetime
    until: datetime  # The point serves the times from ``ended`` to this time.
    base: BaseId
    file: int  # The last log file that the point needs.
    # The base's manifest, with the tables, users, end time and completeness of this point.
    manifest: Manifest


class Timeline:
    """The restore points that a location had when this object was created.

    A location can have a million log files, so only the log of the newest base is listed at first.
    A missing file in the log of another base shows in ``spans`` once a point of it is requested.
    """

    def __init__(self, location: BackupPath, list_all: bool = False) -> None:
        """With ``list_all``, ``spans`` shows all missing files from the start."""
        self.location = location
        self.files = LogFiles(location)
        self._listed_from = 0 if list_all else _start_of_newest_log(location)
        self.listed = self.files.stored(self._listed_from)
        if self._listed_from and not self.listed:
            self._listed_from, self.listed = 0, self.files.stored()
        self.last_file = self.listed[-1].last if self.listed else 0  # 0 if there is no log.
        # The manifests are listed after the log, so that they include every base that it names.
        self._manifests = {path.name for path in own_files(location, ".json")}
        self.damaged: list[str] = []  # Error messages for the headers that had to be skipped.
        last = self._last_header(self.last_file)
        # The names of the bases that a service may use for further points.
        self.bases_in_use = {base.id.name for base in last.checkpoint.bases} if last else set()
        self.disks = last.checkpoint.disks if last else {}
        self._recorded = self._read_spans(last)
        self._first_missing_file: dict[BaseId, int] = {}
        self.spans = self._usable_spans()

    # Reading the spans.

    def _read_spans(self, header: Header | None) -> list[Span]:
        """Return the spans from the oldest remaining base on, in the order of their creation."""
        spans: list[Span] = []
        while header is not None:
            spans[:0] = [span for span in header.spans if not spans or span.order < spans[0].order]
            header = self._last_header(header.earlier_spans)
        bases = {
            index: base.name for index, span in enumerate(spans) if (base := span.verdict.base)
        }
        # Pruning removes the oldest backups. Their spans can alternate with those of the next base.
        oldest = min(self._manifests, default="")
        pruned = max((index for index in bases if bases[index] < oldest), default=-1)
        return spans[min((index for index in bases if index > pruned), default=0) :]

    def _last_header(self, number: int) -> Header | None:
        """Return the last readable header up to a file number."""
        if not number:
            return None
        with suppress(BackupDamaged):  # The loop reports the error, unless the file was pruned.
            return self.files.header(number)
        for file in reversed(self.files.stored(0, number)):
            try:
                return self.files.header(min(file.last, number))
            except BackupDamaged as error:
                self.damaged.append(str(error))
        return None

    def _last_needed(self, base: BaseId) -> int:
        """Return the number of the last file in a base's log."""
        if base.name in self.bases_in_use:
            return self.last_file
        own = [span.last_file for span in self._recorded if span.verdict.base == base]
        return max(own, default=self.last_file)

    def _first_missing(self, base: BaseId) -> int:
        """Return the number of the first file that the listing of a base's log does not have."""
        if base not in self._first_missing_file:
            last = self._last_needed(base)
            missing = _end_of_run(self.listed, base.first_file)
            if missing <= last:
                # This part has not been listed yet, or its files were being merged at the time.
                missing = _end_of_run(self.files.stored(missing, last), missing)
            self._first_missing_file[base] = missing
        return self._first_missing_file[base]

    def _is_checked(self, base: BaseId) -> bool:
        """Return whether the existing listings show if files of a base are missing."""
        return (
            base.first_file >= self._listed_from
            or base in self._first_missing_file
            or base.name not in self._manifests
        )

    def check_files(self, span: Span) -> bool:
        """List the log that a span needs, and return whether that has changed ``spans``."""
        base, before = span.verdict.base, self.spans
        if base is None or self._is_checked(base):
            return False
        self._first_missing(base)
        self.spans = self._usable_spans()
        return self.spans != before

    def _usable_spans(self) -> list[Span]:
        return [part for span in self._recorded for part in self._usable_parts(span)]

    def missing_file(self, base: BaseId, last_file: int) -> BackupDamaged | None:
        """Return the error for the first file that a restore from a base would not find."""
        if base.name not in self._manifests:
            return BackupDamaged(f"{self.location / base.name}: this base backup is missing")
        missing = self._first_missing(base)
        if missing <= last_file and missing > self._last_needed(base):
            # The base has been retired, so the listing of its log ended before this file.
            missing = _end_of_run(self.files.stored(missing, last_file), missing)
        return self.files.damage(missing, "is missing") if missing <= last_file else None

    def _usable_parts(self, span: Span) -> Iterator[Span]:
        """Yield the span, with the part that depends on a missing file turned into a gap."""
        base = span.verdict.base
        if (
            base is None
            or not self._is_checked(base)
            or self.missing_file(base, span.last_file) is None
        ):
            yield span
            return
        start_us = span.start_us
        if (
            base.name in self._manifests
            and (missing := self._first_missing(base)) > span.first_file
        ):
            header = self._last_header(missing - 1)
            if header is not None and header.spans and header.spans[-1].order == span.order:
                yield header.spans[-1]
                start_us = header.spans[-1].end_us + 1
        yield replace(span, start_us=start_us, verdict=Verdict(base, GapCause.FILE_MISSING))

    # Listing.

    def periods(self) -> list[Period]:
        return [part for part in periods_and_gaps(self.spans) if isinstance(part, Period)]

    def gaps(self) -> list[Gap]:
        return [part for part in periods_and_gaps(self.spans) if isinstance(part, Gap)]

    @property
    def latest(self) -> datetime | None:
        """The most recent whole second to which all tables can be restored."""
        return latest_second(self.spans)

    def points(self) -> Iterator[RestorePoint]:
        """Yield every point to which all tables can be restored."""
        for span in self.spans:
            if span.verdict.cause is None:
                for file in range(span.first_file, span.last_file + 1):
                    for point in self._points_in(span, file):
                        yield self._restore_point(span, file, point)

    def latest_catalog(self) -> SavedCatalog | None:
        """Return the newest tables and users that can be read, restorable or not."""
        for span in reversed(self.spans):
            with suppress(BackupDamaged):
                return self._catalog(self._points_in(span, span.last_file)[-1])
        return None

    # Choosing a point.

    def last_point(
        self,
        allow_incomplete: bool = False,
        tables: Collection[str] = (),
        before: Span | None = None,
    ) -> RestorePoint | None:
        """Return the most recent point of some or all tables, whatever the clock showed then."""
        rejected: set[tuple[bytes, ...]] = {()}
        for span in reversed(self.spans):
            verdict = span.verdict
            if not verdict.base or verdict.cause is GapCause.FILE_MISSING:
                continue
            if before is not None and span.order >= before.order:
                continue
            is_accepted = verdict.cause is None or allow_incomplete
            if is_accepted or (tables and verdict.complete_tables not in rejected):
                if self.check_files(span):
                    return self.last_point(allow_incomplete, tables, before)
                point = self._restore_point(span, *self._find(span, span.end_us), tables)
                if is_accepted or point.manifest.is_complete:
                    return point
                rejected.add(verdict.complete_tables)
        return None

    def catalog_at(self, span: Span, time_us: int) -> SavedCatalog:
        """Return the tables and users at a time within a span. Raises ``BackupDamaged``."""
        return self._catalog(self._find(span, time_us)[1])

    def last_catalog(self) -> SavedCatalog | None:
        """Return the tables and users of the last point, unless its file is missing or damaged."""
        try:
            return self.catalog_at(self.spans[-1], self.spans[-1].end_us) if self.spans else None
        except BackupDamaged:
            return None

    def file_at(self, span: Span, time_us: int) -> int:
        """Return the file that lists the point for a time within a span."""
        return self._find(span, time_us)[0]

    def first_batch_file(self, file: int) -> int:
        """Return the first file that can have batches of the points that a file lists.

        A point is listed only after the next poll, and the batches of one poll can fill many files.
        """
        first_point = self.files.header(file).points[0].number
        while (previous := self._last_header(file - 1)) and previous.number == file - 1:
            if previous.checkpoint.next_point < first_point:
                break
            if not self.files.header(file).previous:
                break
            file -= 1
        return file

    def logged_until(self, start: RestorePoint, table_id: bytes) -> datetime:
        """Return the time up to which the log has every write to a table that followed a point.

        A restorable point proves that the log is complete since its base began. A gap therefore
        lacks no write if a later point can be restored from a base that began before the gap.
        """
        file, number, last = start.file, start.number, None
        for span in self.spans:
            verdict, base = span.verdict, span.verdict.base
            # Files are compared too, because a service that cannot resume renumbers its points.
            if (
                base is not None
                and base.first_file <= file
                and base.start <= number
                and (span.last_file, span.last_point) > (file, number)
                and (verdict.cause is None or table_id in verdict.complete_tables)
            ):
                file, number, last = span.last_file, span.last_point, span
        return start.began if last is None else time_of(self._find(last, last.end_us)[1].began_us)

    def check_end(self) -> None:
        """Raise ``BackupDamaged`` if damage hides the most recent points."""
        try:
            self.files.header(self.last_file)
            for span in self.spans[-1:]:
                base = span.verdict.base
                if base is not None and (missing := self.missing_file(base, span.last_file)):
                    raise missing
        except BackupDamaged as error:
            latest = self.latest
            choice = f'"{local_text(latest)}"' if latest else "and the name of a backup"
            raise BackupDamaged(
                f"{error}. To restore an earlier state, pass --at {choice}"
            ) from None

    def point_at(
        self,
        time: datetime,
        now: datetime,
        tables: Collection[str] = (),
        allow_incomplete: bool = False,
    ) -> RestorePoint:
        """Return the point for a time. Raises ``NotRestorable`` or ``BackupDamaged``.

        With the names of some ``tables``, a gap that affects only other tables does not matter.
        """
        time_us = microseconds_of(time)
        spans = [span for span in self.spans if span.start_us <= time_us <= span.end_us]
        if len(spans) != 1:
            cause = GapCause.CLOCK if spans else self._cause_outside_spans(time, now)
            detail = f" ({self.damaged[0]})" if self.damaged else ""
            raise self._refusal(time, cause, cause.describe() + detail)
        [span] = spans
        if self.check_files(span):
            return self.point_at(time, now, tables, allow_incomplete)
        verdict = span.verdict
        if verdict.base is not None:
            if error := self.missing_file(verdict.base, span.last_file):
                raise self._refusal(time, GapCause.FILE_MISSING, str(error))
            point = self._restore_point(span, *self._find(span, time_us), tables)
            if point.manifest.is_complete or allow_incomplete:
                return point
        assert verdict.shown_cause is not None
        raise self._refusal(time, verdict.shown_cause, verdict.shown_cause.describe(verdict.nodes))

    def point_after(
        self, time: datetime, now: datetime, tables: Collection[str] = ()
    ) -> RestorePoint:
        """Return the first point that began at or after a time, skipping over gaps."""
        candidate = time
        while True:
            try:
                point = self.point_at(candidate, now, tables)
            except NotRestorable as error:
                if error.after is None or error.cause in (GapCause.CLOCK, GapCause.BEFORE_FIRST):
                    raise
                candidate = error.after
                continue
            if point.began >= time:
                return point
            candidate = point.until + MICROSECOND

    def _cause_outside_spans(self, time: datetime, now: datetime) -> GapCause:
        time_us = microseconds_of(time)
        if time > now:
            return GapCause.FUTURE
        if all(span.end_us < time_us for span in self.spans):
            return GapCause.NOT_SAVED
        if all(span.start_us > time_us for span in self.spans):
            return GapCause.BEFORE_FIRST
        return GapCause.NOT_POLLED

    def _refusal(self, time: datetime, cause: GapCause, reason: str) -> NotRestorable:
        periods = restorable_seconds(self.spans)
        before = max((period.end for period in periods if period.end < time), default=None)
        after = min((period.start for period in periods if period.start > time), default=None)
        nearest = [f'"{local_text(each)}"' for each in (before, after) if each is not None]
        advice = (
            f"The nearest restorable time{'s are' if before and after else ' is'} "
            + " and ".join(nearest)
            if nearest
            else "There is no restorable time yet; `kvorum backup list` shows the backups"
        )
        message = f"{self.location}: {local_text(time)} cannot be restored: {reason}. {advice}"
        return NotRestorable(message, cause, before, after)

    def _find(self, span: Span, time_us: int) -> tuple[int, SavedPoint]:
        """Return the point that serves a time within a span, and the number of its file."""

        def has_reached(file: int) -> bool:
            try:
                last = self.files.header(file).spans[-1]
            except BackupDamaged:
                return True  # The damage matters only if the point is not in an earlier file.
            return last.order > span.order or last.end_us >= time_us

        file = span.last_file
        if time_us < span.end_us:
            files = range(span.first_file, span.last_file)
            file = span.first_file + bisect_left(files, True, key=has_reached)
        for point in self._points_in(span, file):
            if point.ended_us <= time_us <= point.until_us:
                return file, point
        raise self.files.damage(file, "belongs to another backup")

    def _points_in(self, span: Span, file: int) -> list[SavedPoint]:
        points = self.files.header(file).points
        return [point for point in points if span.first_point <= point.number <= span.last_point]

    def _catalog(self, point: SavedPoint) -> SavedCatalog:
        for other in reversed(self.files.header(point.catalog_file).points):
            if other.number <= point.number and other.catalog is not None:
                return other.catalog
        raise self.files.damage(point.catalog_file, "belongs to another backup")

    def _restore_point(
        self, span: Span, file: int, point: SavedPoint, tables: Collection[str] = ()
    ) -> RestorePoint:
        verdict, catalog = span.verdict, self._catalog(point)
        assert verdict.base is not None
        wanted = {each for name in tables for each in table_ids_named(catalog.tables, name)}
        is_unaffected = bool(wanted) and wanted <= set(verdict.complete_tables)
        began, ended, until = map(time_of, (point.began_us, point.ended_us, point.until_us))
        base = read_manifest(self.location / verdict.base.name)
        manifest = replace(
            base,
            **asdict(catalog),
            finished_at=ended.isoformat(),
            snapshot_at=ended.isoformat(),
            partitions_short=0 if is_unaffected else verdict.partitions,
            missing_regions=[] if is_unaffected else list(verdict.regions),
            complete_tables=[] if is_unaffected else [*map(bytes.hex, verdict.complete_tables)],
            # A restore derives its temporary table names from this, so each point needs its own.
            checksum=f"{base.checksum}/{point.number}/{point.ended_us}",
        )
        return RestorePoint(point.number, began, ended, until, verdict.base, file, manifest)


def _start_of_newest_log(location: BackupPath) -> int:
    manifests = readable_manifests(reversed(own_files(location, ".json")[-NEWEST_BACKUPS:]))
    return next(filter(None, (manifest.first_log_file for _, manifest in manifests)), 0)


def _end_of_run(files: list[StoredLog], number: int) -> int:
    """Return the first number from ``number`` on that none of the files has."""
    index = bisect_left(files, number, key=lambda file: file.last)
    while index < len(files) and files[index].first <= number:
        number = files[index].last + 1
        index += 1
    return number
