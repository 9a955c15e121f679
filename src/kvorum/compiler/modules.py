"""The modules that mypyc compiles, and the source files that the result depends on."""

from pathlib import Path
from typing import Final

from kvorum.base.libraries import checksum

# The generated code differs between versions of mypyc, and only this version is tested.
MYPY_VERSION: Final = "2.4.1"

# The modules on the path of a put or a get, by directory. They do nearly all the work of nodes and
# clients, and every further module makes compilation take longer. Four rules apply, of which
# tests/tidy/test_compiler_rules.py checks the first three:
# - An interpreted class may inherit from a compiled class only if that is marked with
#   ``allow_interpreted_subclasses``. Otherwise, creating or passing an instance raises a TypeError.
#   This includes exceptions, which can be created but then fail the type checks of compiled code.
# - These modules must not define types that msgspec encodes or decodes, apart from enumerations,
#   because compiled classes lose their class keywords and the details of their annotations.
# - An exception class must have no methods or properties, because calling one crashes the process.
# - Long loops in worker threads must stay out, because compiled loops hold the GIL and so stall the
#   event loop.
COMPILED: Final = {
    "dynamodb/operations": "api_call leader_functions node_call node_responses part_call"
    " runtime stalls",
    "dynamodb/operations/expressions": "conditions document_paths placeholders updates",
    "dynamodb/operations/items": "index_reads page_builder single_item",
    "dynamodb/operations/schema": "numbers",
    "dynamodb/operations/store": "bulk_reads claim_batches index_maintenance pending_write"
    " table_scan work_estimate writes",
    "dynamodb/server": "exchange runtime",
    "api/http": "connection exchange request_parser",
    "base": "counters durations fault_points thresholds",
    "client/core": "connection_pool hinted_writes key_order late_responses node_connection"
    " doubtful_writes own_writes"
    " partial_reads pending_requests repeat_budget retry_policy routing send_window session"
    " slow_nodes transfers upload_meter",
    "client/net": "sockets",
    "client/ops": "bulk_window multi_request request_state requests",
    "features": "read_your_writes",
    "features/atomic": "feature key_turns leader_scan log_survey mutations owner_quorum relay_flags"
    " description_fences dynamodb_storage failover_puts prefetch replica_reads requests"
    " change_feed change_feed_start change_reader",
    "features/atomic/raft": "append_entries apply cross_checks elections entry follower groups"
    " leader log open_checks primary_region replaced_records retention saved_put_ids terms"
    " upkeep",
    "features/follow": "survey",
    "features/listing": "gathered_pages key_quorum key_survey page_rows",
    "features/ranges": "range_read",
    "model": "binary key_hashing latency_estimator merkle quorum request_settings token_bucket",
    "model/cluster": "ring",
    "model/records": "causal_context crdt_counter crdt_set_map hybrid_clock liveness merge"
    " reapable record stored_record version_vector",
    "protocol": "clock_monitor core environment feature node outcomes request_handlers"
    " shared_state timers",
    "protocol/connections": "fair_queue inbound input_pacing outbound peer_connector session",
    "protocol/disk": "durability_queue space",
    "protocol/health": "conditions detection",
    "protocol/hints": "holders",
    "protocol/peers": "features",
    "protocol/prefetch": "plans queues",
    "protocol/replicas": "actions dead_ranges due_index lost_leaves merge_remote partition_state"
    " reap_generations record_sender record_store read_checks scanner table_scanner table_positions"
    " table_stats version_writer",
    "protocol/requests": "admission call_limit cross_region_read cross_region_write"
    " deduplication forward get hint_read put put_decisions put_order"
    " put_replication quorum_read range_chunks replica_handler replica_set validation",
    "server": "environment node_driver",
    "server/disk": "flush_threads",
    "server/net": "connection outbound",
    "storage": "engine key_ranges layout layout_views leaf_tables prefetch removed_values"
    " ring_windows sorted_keys space store stored_keys synced_position wal write_buffer",
    "storage/engines": "lmdb lmdb_page_lookup memory",
    "wire": "batch_client batch_server client_frames framing progress put_deadlines record_runs",
}

# No compiled module imports these packages, so they can change without requiring a recompilation.
INDEPENDENT: Final = (
    "api/admin/",
    "api/rest/",
    "cli/",
    "dynamodb/check/",
    "dynamodb/emulator/",
    "dynamodb/move/",
    "dynamodb/seeds/",
    "evaluate/",
    "importer/",
    "local/",
    "sessions/",
    "simulator/",
    "status/",
    "testing/",
)


def compiled_modules() -> list[Path]:
    """Return the files to compile, relative to the directory that contains the package."""
    return [
        Path("kvorum", directory, f"{name}.py")
        for directory, names in COMPILED.items()
        for name in names.split()
    ]


def source_checksums(package: Path) -> dict[str, int]:
    """Return the checksums of all files that compiled code may depend on.

    This includes modules that are not compiled, because mypyc inlines their constants and relies
    on their types.
    """
    names = sorted(file.relative_to(package).as_posix() for file in package.rglob("*.py"))
    return {
        name: checksum(str(package / name)) for name in names if not name.startswith(INDEPENDENT)
    }
