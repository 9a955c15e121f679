"""Chooses what a restore without ``--at`` restores, unless only the operator can choose.

The newest complete state of the requested tables is the wrong one if the cluster has lost data
before it, and may be the wrong one if the log has later writes. The operator is not asked if
the choices have the same contents.
"""

from contextlib import closing
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from kvorum.backup.continuous.log_file import Span
from kvorum.backup.continuous.losses import open_losses
from kvorum.backup.continuous.periods import EPOCH, local_text, microseconds_of, time_of
from kvorum.backup.continuous.timeline import RestorePoint, Timeline
from kvorum.backup.continuous.transactions import TransactionTables
from kvorum.backup.creation.disk_history import open_backup_losses
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import (
    BackupTable,
    Manifest,
    is_named,
    read_manifest,
    readable_manifests,
)
from kvorum.backup.repository import Backup, backups_in, find_backup
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.stores.location import BackupPath
from kvorum.errors import SettingsInvalid
from kvorum.model.key_hashing import table_id_of

# If no node responded later than this after the last complete point, the gap is merely the time
# that the cluster took to fail.
BRIEF_GAP: Final = timedelta(seconds=8)

State = RestorePoint | BackupPath


class Choice(NamedTuple):
    """A state that the operator can select with ``--at``."""

    description: str
    state: State


class ChoiceRequired(SettingsInvalid):
    """No state is clearly the right one. The message gives the reason."""

    def __init__(self, reason: str, choices: list[Choice]) -> None:
        super().__init__(reason)
        self.choices = choices


class Newest(NamedTuple):
    """The state to restore, and what the operator should know about the time after it."""

    chosen: State
    note: str = ""


def newest_state(source: BackupPath, tables: list[str], allow_incomplete: bool) -> Newest:
    """Choose for some tables, or for all. Raises ``SettingsInvalid`` or ``BackupDamaged``."""
    backup = find_backup(source)
    if backup == source:
        return Newest(backup)
    timeline = Timeline(source)
    point = timeline.last_point(allow_incomplete, tables)
    log_end = time_of(timeline.spans[-1].end_us) if timeline.spans else EPOCH
    if timeline.last_file and _time_of(backup) <= log_end:
        timeline.check_end()
    chosen = backup if point is None or _supersedes(backup, point) else point
    check_losses(timeline, chosen, tables)
    if not isinstance(chosen, RestorePoint):
        _check_not_emptied(source, backup, point, tables)
        _check_backup_losses(source, backup, tables)
    return Newest(chosen, check_final_gap(timeline, chosen, tables))


def _supersedes(backup: BackupPath, point: RestorePoint) -> bool:
    if backup.name == point.base.name or _time_of(backup) <= point.ended:
        return False
    manifest = read_manifest(backup)
    return manifest.is_complete or not manifest.first_log_file


def _time_of(state: State) -> datetime:
    if isinstance(state, RestorePoint):
        return state.ended
    for _, manifest in readable_manifests([state]):
        return datetime.fromisoformat(manifest.snapshot_at or manifest.started_at)
    return EPOCH


def _follows(span: Span, point: RestorePoint) -> bool:
    return span.order > (point.file, point.number)


def check_losses(timeline: Timeline, chosen: State, tables: list[str]) -> None:
    """Raise ``ChoiceRequired`` if the tables may have lost data before the chosen state."""
    for loss in open_losses(timeline):
        if isinstance(chosen, RestorePoint) and _follows(loss.span, chosen):
            return
        latest = timeline.last_point(True, tables, loss.span)
        if latest is None or not _selected(latest.manifest.tables, tables):
            continue
        choices = []
        if complete := timeline.last_point(False, tables, loss.span):
            choices.append(Choice("The last complete state before the loss", complete))
        if not latest.manifest.is_complete:
            choices.append(Choice("Everything saved before the loss, which may be partial", latest))
        choices.append(Choice("The newest state, without the lost data", chosen))
        if _differ(timeline.location, choices, tables):
            raise ChoiceRequired(loss.description, choices)


def _check_backup_losses(source: BackupPath, backup: BackupPath, tables: list[str]) -> None:
    for loss in open_backup_losses(source):
        last = loss.last_backup_before(source)
        if last and last != backup and _selected(read_manifest(last).tables, tables):
            before = Choice("The last backup before the loss", last)
            if _differ(source, choices := [before, Choice("The newest backup", backup)], tables):
                raise ChoiceRequired(loss.description, choices)


def _check_not_emptied(
    source: BackupPath, backup: BackupPath, point: RestorePoint | None, tables: list[str]
) -> None:
    """A total loss shows even if the disks were not watched, as with the memory engine."""
    if read_manifest(backup).records:
        return
    earlier = readable_manifests(reversed(backups_in(source)))
    if last := next((path for path, manifest in earlier if manifest.records), None):
        state = point if point and point.ended > _time_of(last) else last
        choices = [Choice("The state before that", state), Choice("The empty backup", backup)]
        if _differ(source, choices, tables):
            raise ChoiceRequired(
                "the newest backup is empty, but earlier ones are not, so the cluster may have "
                "lost its data",
                choices,
            )


def check_final_gap(timeline: Timeline, chosen: State, tables: list[str]) -> str:
    """Return a note on the gap after a state. Raises ``ChoiceRequired`` if the gap matters."""
    time = _time_of(chosen)
    if isinstance(chosen, RestorePoint):
        later = [span for span in timeline.spans if _follows(span, chosen)]
    else:
        later = [span for span in timeline.spans if time_of(span.end_us) > time]
    longest = max(
        (span for span in later if span.verdict.cause),
        key=lambda span: (not span.verdict.is_silent, span.end_us - span.start_us),
        default=None,
    )
    if longest is None or (cause := longest.verdict.shown_cause) is None:
        return ""
    gap = (
        f"the backup has a gap from {local_text(time)} to its end at "
        f"{local_text(time_of(later[-1].end_us))}: {cause.describe(longest.verdict.nodes)}"
    )
    heard = [span for span in later if not span.verdict.is_silent]
    is_brief = all(abs(time_of(span.end_us) - time) <= BRIEF_GAP for span in heard)
    # A base that finished just before the cluster failed can have writes that the log lacks.
    later_bases: set[str] = set()
    if isinstance(chosen, RestorePoint):
        later_bases = {span.verdict.base.name for span in later if span.verdict.base}
        later_bases.discard(chosen.base.name)
    is_saved = bool(later_bases) if is_brief else _has_unlogged_writes(timeline, later_bases)
    is_logged = bool(heard) and _has_changes(timeline, chosen, heard, tables)
    unchanged = f"{gap}. No write to the restored tables was saved in that time"
    if not (is_saved or is_logged):
        return unchanged
    if is_brief:
        return f"{gap}. The writes of its first seconds are left out; --incomplete includes them"
    choices = [Choice("Without these writes", chosen)]
    latest = timeline.last_point(True, tables)
    if latest is not None and latest != chosen:
        description = "With these writes; others may be missing, and transactions may be split"
        choices.append(Choice(description, latest))
        if not _differ(timeline.location, choices, tables):
            return unchanged
    saved = "were saved" if is_logged else "may be in a base backup that was made during the gap"
    raise ChoiceRequired(f"{gap}. Some writes from that time {saved}", choices)


def _has_unlogged_writes(timeline: Timeline, bases: set[str]) -> bool:
    """Return whether an incomplete base has new records, which a crash may keep from the log."""
    manifests = readable_manifests(timeline.location / name for name in sorted(bases))
    return any(
        manifest.copied_bytes and not (manifest.is_complete or manifest.missing_regions)
        for _, manifest in manifests
    )


def _has_changes(timeline: Timeline, state: State, later: list[Span], tables: list[str]) -> bool:
    """Return whether the spans after a state change the tables. A damaged log may do so."""
    manifest = _manifest_of(state)
    selected = _selected(manifest.tables, tables)
    # The DynamoDB catalog has descriptions, but also leases that change all the time.
    ids = selected.keys() - TransactionTables.among(manifest.tables).catalogs
    try:
        catalog = timeline.catalog_at(later[-1], later[-1].end_us)
        if selected != _selected(catalog.tables, tables):
            return True
        if isinstance(state, RestorePoint):
            if not tables and catalog.users != manifest.users:
                return True
            first, point = timeline.first_batch_file(state.file), state.number
        else:
            time_us = max(microseconds_of(_time_of(state)), later[0].start_us)
            first, point = timeline.file_at(later[0], time_us), 0
            if time_us == later[0].start_us:
                first = timeline.first_batch_file(first)
        for batch in timeline.files.batches(first, later[-1].last_file):
            if batch.point > point:
                point = 0  # The numbers start again after a damaged file.
                if any(table_id_of(row[0]) in ids for row in batch.records):
                    return True
    except BackupDamaged:
        return True
    return False


def _differ(location: BackupPath, choices: list[Choice], tables: list[str]) -> bool:
    """Return whether the choices restore different contents. Damaged states may do so."""
    first, *others = (choice.state for choice in choices)
    try:
        return not all(_are_equal(location, first, other, tables) for other in others)
    except BackupDamaged:
        return True


def _are_equal(location: BackupPath, one: State, other: State, tables: list[str]) -> bool:
    mine, theirs = _manifest_of(one), _manifest_of(other)
    selected = _selected(mine.tables, tables)
    if selected != _selected(theirs.tables, tables) or (not tables and mine.users != theirs.users):
        return False
    ids = selected.keys() - TransactionTables.among(mine.tables).catalogs
    with (
        closing(_open(location, one, ids)) as first,
        closing(_open(location, other, ids)) as second,
    ):
        return first.has_same_records(second, ids)


def _open(location: BackupPath, state: State, table_ids: set[bytes]) -> BackupState:
    if isinstance(state, RestorePoint):
        return BackupState.at_point(location, state, table_ids)
    return BackupState(Backup(state))


def _manifest_of(state: State) -> Manifest:
    return state.manifest if isinstance(state, RestorePoint) else read_manifest(state)


def _selected(saved: list[BackupTable], names: list[str]) -> dict[bytes, BackupTable]:
    """Return the tables that have the records of the named tables, or all tables, by id."""
    return {
        bytes.fromhex(table["id"]): table
        for table in saved
        if not names or any(is_named(table, name) for name in names)
    }
