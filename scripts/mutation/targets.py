"""Lists the code that is worth mutating, and finds the nearest tests of a source file."""

from pathlib import Path
from typing import Final, NamedTuple

SOURCES: Final = Path("src/kvorum")
TESTS: Final = Path("tests")


class Area(NamedTuple):
    sources: list[str]  # Each is FILE or FILE::FUNCTION, relative to ``SOURCES``.
    tests: list[str]  # Glob patterns, relative to ``TESTS``.


def _functions(file: str, names: str) -> list[str]:
    return [f"{file}::{name}" for name in names.split()]


# The code that deletes or forgets data.
DELETION: Final = {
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
            "unit/dynamodb/operations/streams/test_gaps.py",
            "unit/dynamodb/operations/streams/test_unread_changes.py",
            "property/test_history_pages.py",
        ],
    ),
    "trimming the write-ahead log": Area(
        ["storage/wal_retention.py"],
        ["unit/storage/test_wal*.py", "unit/features/backup/test_log_server.py"],
    ),
    "index cleanup": Area(
        [
            "dynamodb/operations/items/index_reads.py::_remove_abandoned",
            "dynamodb/operations/store/index_maintenance.py::reconcile_claims",
            "dynamodb/operations/store/index_maintenance.py::expiry_of_entry",
            "dynamodb/operations/store/index_maintenance.py::release",
            "dynamodb/operations/tables/index_repair.py",
            "dynamodb/operations/tables/due_cleanup.py",
        ],
        [
            "unit/dynamodb/operations/*/test_index_*.py",
            "unit/dynamodb/operations/tables/test_backfill.py",
            "unit/dynamodb/operations/items/test_read_costs.py",
            "unit/dynamodb/operations/store/test_lost_unlocks.py",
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
        ["backup/pruning/retention.py", "backup/pruning/thinning.py"],
        [
            "unit/backup/pruning",
            "unit/backup/test_long_history.py",
            "unit/backup/test_continuous.py",
            "unit/cli/backup/test_backup_folders.py",
        ],
    ),
}
# The rules on which safety rests. Their tests include no golden traces, because a trace that
# differs only offers to be updated.
SAFETY: Final = {
    # The blocking classes stand for the asyncio classes, from which they are generated.
    "validity of locks": Area(
        [
            *_functions(
                "client/locks/lease.py",
                "_take _payload_if_free _time_to_takeover _write _put _renew",
            ),
            *_functions("client/locks/lease_puts.py", "is_own begin_from adopt to_hold"),
            *_functions(
                "client/locks/tenure.py",
                "_is_forked _has_run_out remaining_us has_ended check _extend _time_to_renewal",
            ),
            *_functions("client/locks/lock.py", "_lease token is_held check owned"),
            "client/locks/observed_versions.py::unchanged_for_us",
        ],
        ["unit/client/locks", "unit/triggers/test_state.py"],
    ),
    "leases of backup locations": Area(
        _functions(
            "backup/stores/leases.py",
            "exists _renew is_held _is_stale require_held require_held_for_deletion _holders",
        ),
        ["unit/backup/test_bucket_leases.py"],
    ),
    "read and write quorums": Area(
        [
            "model/quorum.py",
            *_functions("protocol/requests/put.py", "on_ok on_disk on_durable check_quorum"),
            *_functions("protocol/requests/quorum_read.py", "is_quorum _has_complete_owner"),
            *_functions(
                "protocol/requests/replica_set.py",
                "spans_machines missing_for_read machine_verdict",
            ),
        ],
        [
            "unit/model/test_quorum.py",
            "unit/protocol/requests",
            "property/test_*quorum*.py",
            "simulation/membership/test_machines.py",
        ],
    ),
    "Raft votes and commits": Area(
        [
            *_functions("features/atomic/raft/elections.py", "_on_request_vote _on_vote"),
            *_functions(
                "features/atomic/raft/leader.py",
                "_request_votes campaign on_vote record_vote on_disk on_synced replicas_with "
                "advance_commit_index _is_on_quorum _update_confirmed_read_seq",
            ),
            "features/atomic/raft/log.py::is_more_up_to_date",
        ],
        [
            "unit/features/atomic/raft",
            "simulation/atomic/test_elections.py",
            "simulation/atomic/test_raft_rules.py",
        ],
    ),
    "majorities for topologies": Area(
        _functions(
            "features/rebalancing/paxos.py",
            "is_quorum _on_prepare _send_promise _respond_when_durable _on_accept _on_promise "
            "_on_accepted",
        ),
        ["unit/features/rebalancing/test_paxos*.py"],
    ),
    "majorities for tables": Area(
        [
            *_functions(
                "protocol/tables/table_voters.py",
                "are_majority on_new_table on_known_by is_confirmed",
            ),
            *_functions(
                "protocol/tables/pending_changes.py",
                "has_voters replicate lacks_voters is_ready _on_round_end _on_durable "
                "_finish_if_ready _finish",
            ),
        ],
        ["unit/protocol/tables/test_table_*.py", "simulation/replication/test_table_creation.py"],
    ),
    "syncing before sending": Area(
        [
            *_functions("protocol/disk/durability_queue.py", "all_on_disk then wait drain"),
            *_functions("wire/batch_server.py", "_schedule_sync_ack take_sync_ack"),
            "protocol/dispatch.py::_update_tables",
        ],
        [
            "unit/protocol/requests",
            "unit/protocol/tables",
            "unit/protocol/test_node*.py",
            "unit/wire/test_batch_*.py",
        ],
    ),
    "rights": Area(
        [
            *_functions(
                "protocol/connections/authorization.py",
                "authenticate _is_valid _is_proof is_administrator refusal public_refusal "
                "table_refusal key_refusal _is_confined _may_read may_list review _is_visible "
                "_check_request _frame_refusal request_refusal required_rights",
            ),
            *_functions("model/users.py", "user _rights_among level _covers"),
            *_functions("protocol/request_handlers.py", "right_for_table right_to_create"),
        ],
        [
            "unit/model/test_users.py",
            "unit/protocol/connections",
            "unit/protocol/tables/test_limits_on_calls.py",
            "unit/protocol/tables/test_user_requests.py",
            "unit/protocol/tenancy/test_tenants.py",
        ],
    ),
}
AREAS: Final = DELETION | SAFETY
GROUPS: Final = {"deletion": DELETION, "safety": SAFETY}


def expand(target: str) -> list[str]:
    """Return the sources of the group with this name, or else the target itself."""
    if target not in GROUPS:
        return [target]
    return [f"{SOURCES}/{source}" for area in GROUPS[target].values() for source in area.sources]


def nearest_tests(file: Path, function: str) -> list[Path]:
    """Return the tests of the function's area, or else the unit tests of the file's package."""
    source = file.relative_to(SOURCES)
    for area in AREAS.values():
        if f"{source}" in area.sources or f"{source}::{function}" in area.sources:
            return [path for pattern in area.tests for path in TESTS.glob(pattern)]
    folders = (TESTS / "unit" / package for package in source.parents)
    return [next(folder for folder in folders if folder.is_dir())]
