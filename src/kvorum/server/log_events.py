"""The events in a node's log. The manual's list of events is generated from ``MEANINGS``."""

from typing import Final

# The events that ``Environment.report`` logs as warnings.
WARNINGS: Final = (
    "disk_rolled_back", "log_diverged", "identity_not_saved", "certificate_not_renewed",
    "incarnation_ended", "incarnation_not_ended", "handshake_refused", "peer_mute", "peer_silent",
    "disk_hung", "damage_found", "peer_damaged",
    "limit_reached",
    "key_mismatch", "bad_frames", "unexpected_input", "log_refused", "store_failed",
    "engine_full", "client_cut_off", "quarantined", "connect_refused", "node_stopping_itself",
    "member_dead", "topology_refused", "login_refused", "not_allowed", "changes_forgotten",
    "dynamodb_backfill_delayed", "overloaded", "internal_error", "due_rows_restored",
)  # fmt: skip

# The meaning of each event, by subject. Related events share an entry.
MEANINGS: Final[dict[str, dict[str, str]]] = {
    "Startup and shutdown": {
        "listening": (
            "The node has started and is listening on its native port. `clean` says whether its "
            "last shutdown was clean."
        ),
        "listening_http, listening_dynamodb, administration_port": (
            "The HTTP, DynamoDB or admin port is open."
        ),
        "kubernetes": (
            "A pod's supervisor reports a `reason` and a `message`, for example why the pod waits."
        ),
        "draining": "The node was asked to stop, and first waits `seconds` for its load balancer.",
        "stopped": (
            "The node has stopped. `reason` says why, and `clean` whether the shutdown was clean."
        ),
        "node_leaving": "The node has left the cluster and is stopping.",
        "node_exited": (
            "The node `name` of a machine has exited, and the parent process restarts it after "
            "`restart_in_seconds`."
        ),
        "node_skipped": (
            "The parent process does not run the node `name`, because that node has left the "
            "cluster."
        ),
        "more_nodes_than_cores": (
            "The nodes `names` are beyond `--cores`, but are members until they leave."
        ),
        "node_stopping_itself": (
            "The node is stopping because it is unsafe to continue, usually because another "
            "process is running with the same node name. See `reason`."
        ),
        "not_compiled": "The node runs as pure Python, which is slower. Run `kvorum compile`.",
        "unsuitable_file_system": "The data directory's file system is a risk. See `reason`.",
        "few_open_files": (
            "The operating system's limit on open files is too low for the number of connections "
            "that the setting `clients_max` allows."
        ),
        "only_this_machine_reaches_it": (
            "Other machines cannot reach the node, because its host name resolves to a loopback "
            "address (the default on Debian). Fix `/etc/hosts`, or use an IP address."
        ),
        "hangup": (
            "The node received `SIGHUP`. `log_reopened` says whether it reopened its log file."
        ),
        "log_not_reopened": "The log file could not be reopened after `SIGHUP`.",
    },
    "Connections and failure detection": {
        "peer_connected, peer_lost": "The connection to another node was established or lost.",
        "connect_refused": (
            "Another node refused this node's connection, or cannot be reached although it has not "
            "announced a shutdown. See `reason`."
        ),
        "peer_silent": "Another node is taking much longer to respond than it usually does.",
        "peer_slow, peer_no_longer_slow": (
            "Another node has been much slower than the other peers for a few seconds, in its "
            "responses or its syncs, or has recovered."
        ),
        "overloaded": (
            "Requests arrive faster than this node can serve them, so it refuses those that would "
            "miss their client's timeout. `waiting` is the length of the queue."
        ),
        "limit_reached": (
            "Clients have used up `resource`. `tenant` is the user or address that holds the most, "
            "and `peer` is one of its connections."
        ),
        "disk_hung, disk_resumed": (
            "No sync of the write-ahead log has finished for 5 seconds, or one has finished after "
            "`seconds`."
        ),
        "stalled": (
            "One iteration of the event loop took `ms` milliseconds, which is more than 50. It is "
            "logged at most once a second. `cause` is `input` (requests and messages, of which "
            "`peer` sent the most), `timers` (with the background `task` that ran last, if any), "
            "`output` (writing the log and the responses) or `garbage_collection`. If `cpu_ms` is "
            "much lower than `ms`, the node was waiting for a core or a disk. The cause `paused` "
            "means instead that the process did not run for over 100 ms between two iterations, as "
            "when its virtual machine is suspended."
        ),
        "peer_mute": (
            "Another node did not respond for several seconds, so the connection was closed."
        ),
        "member_alive, member_suspect, member_dead, member_left": (
            "Another node is up, has missed a probe of the failure detector, is considered down, "
            "or was shut down cleanly. In each case, it remains a member."
        ),
        "handshake_refused": (
            "This node refused a connection, for example because the connection came from another "
            "cluster or because of a TLS error."
        ),
        "bad_frames": "A connection sent malformed data and was closed.",
        "client_cut_off": (
            "The node closed a client's connection. Either the client did not read its responses, "
            "or the client was idle and the node had reached its connection limit."
        ),
    },
    "Storage": {
        "log_refused": (
            "The write-ahead log could not be written, usually because the disk is full. The node "
            "refuses writes."
        ),
        "disk_space": "The `state` of the disk has become `ample`, `low`, `full` or `critical`.",
        "ballast_released, ballast_failed": (
            "The node has freed half of its ballast file, or could not resize it."
        ),
        "compaction_failed": (
            "The storage engine could not return unused disk space, usually because the disk has "
            "no room for a copy. No data is lost."
        ),
        "engine_full": (
            "The storage engine cannot accept more data for now. The node refuses writes."
        ),
        "store_failed": "Storage has failed, and the node refuses writes. See `reason`.",
        "quarantined": (
            "A record on this node is corrupt. The node repairs the record from the other replicas."
        ),
        "damage_found, peer_damaged": (
            "This node, or `member`, has damaged files, as `reason` explains. See "
            "docs/operate/failures.md#damaged-files."
        ),
        "refill_postponed": (
            "The other owners may not have all of the damaged node's data. `reason` says what the "
            "node waits for."
        ),
        "refill_started, refill_finished": (
            "The node has set its damaged files aside, or has received all data again. "
            "`keeps_damaged_files` is false if the disk had no room for both."
        ),
        "damaged_files_kept": (
            "No owner could confirm that it still had the data during the refill, so the node "
            "keeps its old files in `folders`. With a `reason`, it could not move them there, and "
            "tries again at its next start. See "
            "docs/operate/failures.md#old-files-that-a-node-has-kept."
        ),
        "damaged_files_not_deleted": (
            "The refill has finished, but the folders named `damaged` remain. You can delete them."
        ),
        "key_mismatch": (
            "A record cannot be stored, because its key has the same hash as a different key that "
            "is already stored."
        ),
        "log_diverged": (
            "This node had committed atomic writes of a `partition` that the other owners have "
            "forgotten, because a disk was rolled back. It fetches their Raft log. See "
            "docs/operate/failures.md#a-disk-was-rolled-back."
        ),
        "disk_rolled_back": (
            "Another node (`member`) knows that this node had synced writes that are no longer on "
            "its disk. See docs/operate/failures.md#a-disk-was-rolled-back."
        ),
        "identity_not_saved": (
            "The node could not record that its copied data directory has been accepted, and will "
            "try again. Check the disk."
        ),
        "conversion_started, conversion_progress, conversion_finished": (
            "The node converts its store before it starts. `to` is `rocksdb` or `table layout`. "
            "The progress is logged every 10 seconds, in `percent`."
        ),
        "conversion_postponed": (
            "The node still runs on LMDB, although you have not chosen that engine. The `reason` "
            "says what it needs to move to RocksDB."
        ),
        "old_engine_files_kept": (
            "After a conversion, the node could not remove the files of its previous engine. It "
            "tries again at its next start."
        ),
        "incarnation_ended": (
            "The node may have lost writes, for example because its disk was rolled back. The node "
            "now labels its writes with a new identifier (`store_id`), so that they cannot be "
            "mistaken for the lost writes."
        ),
        "incarnation_not_ended": "The node could not save that new identifier. Check the disk.",
    },
    "Replication and repair": {
        "caught_up": (
            "The node has caught up in some partitions, and counts toward their read quorums "
            "again. `still_behind` is the number of remaining partitions."
        ),
        "hints_home": (
            "This node has delivered all writes that it held for another node while that node was "
            "unavailable (hinted handoff)."
        ),
        "generations_adopted": (
            "The node learned from other replicas how far the removal of tombstones has progressed "
            "in some partitions. No action is needed."
        ),
        "leaves_mended": (
            "A background check found and corrected an error in the node's Merkle trees or in its "
            "statistics about keys. Please report this as a bug."
        ),
        "due_rows_restored": (
            "A background check found records whose expiry or cleanup was not scheduled, and "
            "scheduled it. Please report this as a bug, unless the clock was set back."
        ),
        "copy_set_aside": (
            "The node has set aside its outdated records of a partition. See "
            "docs/operate/failures.md#copies-that-were-set-aside."
        ),
        "changes_forgotten": (
            "Most replicas of a partition have lost their data. **Atomic and DynamoDB tables may "
            "have lost acknowledged writes** in that partition."
        ),
    },
    "Tables and topology": {
        "table_learned": "The node learned that a table was created, changed or dropped.",
        "upgrade_finished": "The node found that all members have been upgraded to its release.",
        "durability_raised": (
            "After an upgrade, the durability of `table` changed from `one` to `quorum`."
        ),
        "table_refused": "Another node sent invalid table settings, which were ignored.",
        "dynamodb_emulated, dynamodb_setting_without_effect": (
            "`kvorum dynamodb` has misbehaved on purpose, or stored a setting that it ignores. See "
            "`text`."
        ),
        "dynamodb_backfill_finished, dynamodb_backfill_delayed": (
            "A backfill is complete, or has failed and will be retried."
        ),
        "topology_learned, topology_in_force": "The node has received or applied a new topology.",
        "topology_waits": "The node must be restarted to apply a new topology.",
        "topology_refused": (
            "The node ignored a new topology, because it was invalid or incompatible. See `reason`."
        ),
        "topology_forked": (
            "This node and another node have different topologies with the same version number. "
            "This node does not vote on topology changes until it receives a newer topology."
        ),
        "plan_refused": (
            "A rebalancing plan violated a rule for placing replicas on nodes, so no data is "
            "moved. Please report this as a bug."
        ),
        "forgetting_member": (
            "The node proposes to remove a dead node. See "
            "docs/operate/cluster.md#remove-dead-nodes-automatically."
        ),
        "stands_still": (
            "The node refuses all requests (it is fenced), because its region was declared lost."
        ),
        "goes_on_again": "The node is no longer fenced.",
    },
    "Security": {
        "login_refused": "A client presented an invalid or revoked access key.",
        "not_allowed": "A request was refused because its user lacks the required permission.",
        "change_asked": "A user requested a change to the cluster's tables, users or membership.",
        "change_ended": "Such a change has ended with the given `outcome`.",
        "bulk_access": (
            "A user has begun a backup, or a restore or undo of the table `subject`, or reads "
            "stale copies."
        ),
        "user_refused": "Another node sent an invalid user record, which was ignored.",
        "old_key": (
            "A client uses an access key or a cluster file that is being replaced. See "
            "docs/operate/security.md#find-forgotten-clients."
        ),
        "plain_client, tls_client": (
            "A node that accepts both has a client without TLS or credentials, or one with TLS."
        ),
        "certificate_renewed, certificate_not_renewed": (
            "The node has issued or loaded a new certificate, or its files would not work after a "
            "restart."
        ),
        "certificate_ends": (
            "The node's certificate expires in less than 30 days and must be replaced."
        ),
        "audit_not_written": "The audit log could not be written.",
    },
    "Internal errors": {
        "broken_invariant": (
            "The node found its own state to be inconsistent, and exits with code 70. Please "
            "report this as a bug."
        ),
        "internal_error": (
            "A request or background task, which `component` names, failed with an unexpected "
            "exception. The node keeps serving. Please report this as a bug."
        ),
        "uncaught, unexpected": "An exception was not handled. Please report this as a bug.",
        "unexpected_input": (
            "Processing data from a connection raised an unexpected exception. Please report this "
            "as a bug."
        ),
        "admin_failed": (
            "A request to the admin port failed with an internal error. Please report this as a "
            "bug."
        ),
        "traceback": (
            "The stack trace of an error. If the same internal error occurs again, its stack trace "
            "is not repeated."
        ),
        "library": "A log message from a library that kvorum uses.",
    },
}
