"""Probes: named marks in the branches that bug fixes have added, as in FoundationDB.

A stored plan (``tests/simulation/plans``) consists of times and random seeds, so a change of timing
can take its run elsewhere, where it passes without testing the fix. Each plan therefore names a
probe that its run must reach. The test then fails if the plan goes stale, or the fix is removed.

Call ``probe`` only where the fix makes a difference, and so never on the usual path of a request.
The counts belong to the process, not to one node. A test checks that each probe is listed in
``PROBES``, used in exactly one place, and named by a plan.
"""

from collections import Counter
from typing import Final

PROBES: Final[dict[str, str]] = {
    # Fixes of the nodes.
    "connection.stalled_without_retransmission": (
        "only the control connection shows that a network partition has stalled a data connection"
    ),
    "handoff.readdressing_awaits_flush": "a nearly full disk pauses the readdressing of hints",
    "handshake.rollback_despite_more_starts": (
        "a rolled-back node has been started more often than its peer remembers"
    ),
    "raft.log_newer_than_snapshot": "a rolled-back node stops voting in a log that it never had",
    "raft.misread_entries_discarded": "a former leader discards entries based on wrong records",
    "range.connects_to_other_region": "a range read opens a connection to another region",
    "read.awaits_large_connection": "a read opens the connection for large records on demand",
    "repair.unusable_files_replaced": "a node that cannot start gives up on incomplete owners",
    "space.draining_node_lacks_room": "a node without room is offered a partition that it drains",
    "space.write_exceeds_room": "a write does not fit, although the disk's level would admit it",
    # Fixes of the simulator and its checkers.
    "checker.clock_jumped_between_samples": "a call fails just after a jump of the node's clock",
    "checker.listing_began_in_disagreement": "nodes with an older topology stop during a listing",
    "checker.reap_redone": "a later backup restores a reap that an earlier backup had undone",
    "checker.reap_undone": "a backup from before a reap is restored on the only owners",
    "checker.revived_beside_successor": "a restored value appears beside one that superseded it",
    "checker.third_node_found_late": "a call that needs three nodes takes longer than two may",
    "checker.unapplied_write_seen": "a read has seen an atomic write that no owner has applied",
    "checker.unopened_log_catches_up": "a disk is lost while a new replica's log is not open",
    "checker.unreadable_files_remain": "the wait for convergence cannot read a node's files",
    "checker.unreadable_record_replaced": "a node replaces a record that it cannot read",
    "checker.witness_rolled_back": "a node and the witness of its rollback are restored together",
    "simulator.backup_lacks_buffered_writes": "a disk is copied while its log refuses writes",
    "simulator.backup_service_catches_up_slowly": "a backlog takes longer than a stalled one may",
    "simulator.clocks_advance_in_steps": "the final jump of the clocks outlasts a shard iterator",
    "simulator.final_reads_on_slow_links": "the final reads of several keys share a slow link",
    "simulator.hidden_row_forgotten": "the store check of a damaged node drops a hidden row",
    "simulator.killed_after_leaving": "a node that has left is killed during its shutdown",
    "simulator.only_record_of_lost_region_wiped": "no disk knows that a region was declared lost",
    "simulator.setup_during_sync": "a workload sets up its tables while a sync is in progress",
    "simulator.volatile_engine_not_filled": "a fault would fill an engine that is in memory",
    "simulator.wrong_row_discarded": "a damaged node discards its only replica of a record",
}

# How often this process has reached each probe.
REACHED: Final[Counter[str]] = Counter()


def probe(name: str) -> None:
    """Record that the named branch has been reached."""
    REACHED[name] += 1
