"""The least that jobs need in a cluster of three replicas, derived from the protocols on paper.

Bytes are only the values that must travel. Headers, keys and CPU time are left out, so no
implementation quite reaches these amounts. A batch needs no more syncs than a single write.
"""

from typing import Final, NamedTuple

from tests.costs.cluster import HOP_US, REPLICAS, SYNC_US
from tests.costs.data import VALUE
from tests.costs.meter import Cost

ROUND_TRIP_MS: Final = 2 * HOP_US / 1000
SYNC_MS: Final = SYNC_US / 1000
FOLLOWERS: Final = REPLICAS - 1
COPY_MS: Final = 0.02  # The time to copy one record in the background, at half of a node's time.


class Minimum(NamedTuple):
    """The least that an operation needs, and a short reason."""

    reason: str
    cost: Cost


def read(records: int = 1, size: int = len(VALUE)) -> Minimum:
    """One request, for which a second replica confirms the records by their digests."""
    cost = Cost(2 * ROUND_TRIP_MS, messages=3, bytes=records * size, rows_read=records)
    return Minimum("one replica sends, one confirms", cost)


def write(records: int = 1, is_atomic: bool = False, size: int = len(VALUE)) -> Minimum:
    """One request, whose records are stored by all replicas."""
    cost = Cost(
        # By default, only an atomic write waits for the sync of a second replica.
        (1 + is_atomic) * ROUND_TRIP_MS + SYNC_MS,
        messages=1 + 2 * FOLLOWERS,
        bytes=REPLICAS * records * size,
        syncs=REPLICAS,
        rows_written=REPLICAS * records,
        raft_entries=REPLICAS * records * is_atomic,
    )
    return Minimum("each replica syncs once", cost)


def copy(records: int, replicas: int = 1) -> Minimum:
    """A bulk transfer in chunks of 100 records, with one sync for each replica at its end."""
    total = records * replicas
    cost = Cost(
        2 * ROUND_TRIP_MS + SYNC_MS + records * COPY_MS,
        messages=2 * -(-total // 100),
        bytes=total * len(VALUE),
        syncs=replicas,
        rows_read=total,
        rows_written=total,
    )
    return Minimum(f"{total:,} records are sent once", cost)


def ask_all_nodes() -> Minimum:
    return Minimum("one query for each node", Cost(2 * ROUND_TRIP_MS, messages=1 + 2 * FOLLOWERS))


def in_background(step: Minimum) -> Minimum:
    """Return the minimum of a step for which nobody waits. It can share messages and syncs."""
    return step._replace(cost=step.cost._replace(ms=0, messages=0, syncs=0))


def in_turn(reason: str, *steps: Minimum) -> Minimum:
    """Return the minimum of steps that must follow each other."""
    total = Cost()
    for step in steps:
        total = total.plus(step.cost)
    return Minimum(reason, total)
