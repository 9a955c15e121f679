"""Lists the code that deletes or forgets data, and finds the nearest tests of a source file."""

from pathlib import Path
from typing import Final, NamedTuple

SOURCES: Final = Path("src/kvorum")
TESTS: Final = Path("tests")


class Area(NamedTuple):
    sources: list[str]  # Each is FILE or FILE::FUNCTION, relative to ``SOURCES``.
    tests: list[str]  # Glob patterns, relative to ``TESTS``.


AREAS: Final = {
    "reaping": Area(
        [
            "features/tombstones/reap_rounds.py",
            "model/records/reapable.py",
            "protocol/replicas/due_index.py",
            "protocol/replicas/due_work.py",
            "protocol/replicas/record_store.py::add_due_rows",
            "protocol/replicas/record_store.py::get_if_due",
        ],
        [
            "unit/features/tombstones",
            "unit/model/records/test_reapable.py",
            "unit/protocol/replicas/test_due_*.py",
            "unit/protocol/replicas/test_record_store.py",
            "scripts",
        ],
    ),
    "trimming Raft logs": Area(
        [
            "features/atomic/raft/retention.py",
            "features/atomic/raft/history.py",
            "features/atomic/raft/unread_changes.py",
            "features/atomic/history_handover.py",
        ],
        [
            "unit/features/atomic/raft",
            "unit/features/atomic/test_change_feed.py",
            "unit/features/atomic/test_history_*.py",
            "unit/dynamodb/streams/test_gaps.py",
            "unit/dynamodb/streams/test_unread_changes.py",
            "property/test_history_pages.py",
        ],
    ),
    "trimming the write-ahead log": Area(
        ["storage/wal_retention.py"],
        ["unit/storage/test_wal*.py", "unit/features/backup/test_log_server.py"],
    ),
    "index cleanup": Area(
        [
            "dynamodb/items/index_reads.py::_remove_abandoned",
            "dynamodb/store/index_maintenance.py::reconcile_claims",
            "dynamodb/store/index_maintenance.py::expiry_of_entry",
            "dynamodb/store/index_maintenance.py::release",
            "dynamodb/tables/index_repair.py",
            "dynamodb/tables/due_cleanup.py",
        ],
        [
            "unit/dynamodb/*/test_index_*.py",
            "unit/dynamodb/tables/test_backfill.py",
            "unit/dynamodb/items/test_read_costs.py",
            "unit/dynamodb/store/test_lost_unlocks.py",
        ],
    ),
    "forgetting members": Area(
        ["features/rebalancing/forgetting.py", "features/rebalancing/disk_losses.py"],
        ["unit/features/rebalancing/test_forgetting*.py"],
    ),
    "dropping partitions": Area(
        [
            "features/rebalancing/progress_reporter.py::unsynced_members",
            "features/rebalancing/progress_reporter.py::record_puts_in_flight",
            "features/rebalancing/progress_reporter.py::is_drained",
            "features/rebalancing/progress_reporter.py::_confirm_handover",
            "protocol/reconfiguration.py::drop_unassigned_partitions",
            "protocol/replicas/record_store.py::drop",
            "protocol/hints/hint_store.py::drop",
            "features/atomic/raft/groups.py::drop",
        ],
        [
            "unit/features/rebalancing/test_progress_reporter.py",
            "unit/features/atomic/test_history_*.py",
            "unit/protocol/replicas/test_partition_*.py",
            "unit/protocol/tables/test_table_sizes.py",
        ],
    ),
    "pruning backups": Area(
        ["backup/retention.py", "backup/thinning.py"],
        [
            "unit/backup/test_retention*.py",
            "unit/backup/test_long_history.py",
            "unit/backup/test_continuous.py",
            "unit/cli/data/test_backup_folders.py",
        ],
    ),
}


def default_targets() -> list[str]:
    return [f"{SOURCES}/{source}" for area in AREAS.values() for source in area.sources]


def nearest_tests(file: Path, function: str) -> list[Path]:
    """Return the tests of the function's area, or else the unit tests of the file's package."""
    source = file.relative_to(SOURCES)
    for area in AREAS.values():
        if f"{source}" in area.sources or f"{source}::{function}" in area.sources:
            return [path for pattern in area.tests for path in TESTS.glob(pattern)]
    folders = (TESTS / "unit" / package for package in source.parents)
    return [next(folder for folder in folders if folder.is_dir())]
