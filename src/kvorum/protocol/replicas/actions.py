"""The actions of a replica that a condition can forbid (``health/conditions.py``), as bits.

They have a module of their own, because every layer of the protocol tests them.
"""

from typing import Final

# Statuses contain these bits, so they must not change.
READ: Final = 1  # Serve reads at all.
READ_QUORUM: Final = 1 << 1  # Count toward a read quorum.
WRITE: Final = 1 << 2  # Accept new data. A node that cannot is not ready for clients.
SYNC: Final = 1 << 3  # Sync accepted writes. No fallback node stands in for a node that cannot.
HAND_OVER: Final = 1 << 4  # Give records to peers.
VOUCH: Final = 1 << 5  # Tell a damaged peer that it may give up its files.
CHOOSE_TOPOLOGY: Final = 1 << 6  # Vote on the next topology.
VOTE: Final = 1 << 7  # Vote in Raft elections, and accept entries.
FIRST_VOTE: Final = 1 << 8  # Vote for a log's first leader.
MAJORITY: Final = 1 << 9  # Count toward a majority. Other votes count only if they are unanimous.
CAMPAIGN: Final = 1 << 10
LEAD: Final = 1 << 11  # An owner that cannot lead passes requests on, instead of holding them.
APPEND: Final = 1 << 12  # A leader that cannot append steps down at the next write.
REPORT: Final = 1 << 13  # Count toward the majority of a read of records that has no leader.
EXACT_READ: Final = 1 << 14  # Count toward a default read while another owner does not respond.
RAFT: Final = VOTE | FIRST_VOTE | MAJORITY | CAMPAIGN | LEAD | REPORT
ALL_REQUESTS: Final = READ | READ_QUORUM | WRITE | RAFT
# A status reports the conditions that forbid any of these actions.
REPORTED: Final = READ | READ_QUORUM | EXACT_READ | WRITE | SYNC | VOTE | MAJORITY | LEAD
# What else a node must not do if an action is forbidden, because it would involve that action. The
# rows are in such an order that one pass finds all consequences.
INVOLVED: Final = (
    (SYNC, WRITE),  # An accepted write is a promise to sync it.
    (WRITE, VOTE | APPEND),
    (READ, READ_QUORUM | LEAD),
    (READ_QUORUM, REPORT),
    (MAJORITY, VOTE),
    (VOTE, FIRST_VOTE | LEAD),
    (LEAD, CAMPAIGN),
)


def with_consequences(actions: int) -> int:
    """Return some forbidden actions together with all those that would involve them."""
    for action, involved in INVOLVED:
        if actions & action:
            actions |= involved
    return actions
