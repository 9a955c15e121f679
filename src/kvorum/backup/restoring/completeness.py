"""Refuses to restore a partial backup unless the operator has accepted that.

The refusal comes before the first write, because a restored cluster cannot take another backup.
"""

from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.continuous.transactions import TransactionTables
from kvorum.backup.formats.manifest import Manifest, is_named, read_manifest, readable_manifests
from kvorum.backup.restoring.newest_state import Choice, ChoiceRequired
from kvorum.backup.stores.location import BackupPath, own_files


def lacks_snapshot(manifest: Manifest) -> bool:
    """Return whether a one-time backup has failed to be a snapshot.

    With the memory engine, no backup can be a snapshot, so that is no failure.
    """
    return manifest.no_snapshot_cause not in ("", GapCause.NO_LOG)


def shortfall_of(manifest: Manifest, table: str | None) -> str:
    """Say why a backup by itself is partial, or return "" if it is not.

    ``table`` is empty for all tables, and None for no table.
    """
    if not (manifest.for_table(table) if table else manifest).is_complete:
        return "may lack acknowledged writes"
    is_base = manifest.first_log_file > 0 and not manifest.snapshot_at
    restored = [
        each for each in manifest.tables if table == "" or (table and is_named(each, table))
    ]
    if (lacks_snapshot(manifest) or is_base) and TransactionTables.among(restored).items:
        return "is not a snapshot, and may have only parts of some DynamoDB transactions"
    return ""


def check_complete(backup: BackupPath, table: str | None) -> None:
    """Raise ``ChoiceRequired`` if a backup is partial, and offer the last complete state too."""
    manifest = read_manifest(backup)
    if not (shortfall := shortfall_of(manifest, table)):
        return
    choices = [Choice("This backup as it is", backup)]
    earlier = [path for path in own_files(backup.parent, ".json") if path.name < backup.name]
    since = None
    for path, other in readable_manifests(reversed(earlier)):
        if not shortfall_of(other, table):
            choices.insert(0, Choice("The last complete backup before it", path))
            since = other.ended
            break
    point = Timeline(backup.parent).last_point(False, [table] if table else [])
    if point is not None and (since is None or point.ended > since):
        choices.insert(0, Choice("The newest complete restore point", point))
    raise ChoiceRequired(f"the backup {backup.stem} {shortfall}", choices)
