"""Decides whether a replica that is catching up still counts for a read.

After a crash, a replica catches up with *every* other owner (``replicas/catch_up.py``), because it
may have acknowledged writes without syncing them. While an owner is down, that cannot finish.

Raft acknowledges only synced entries. A replica that has merely crashed therefore has each atomic
write that it has acknowledged, in its log or in its records, and a majority of such replicas has
all committed writes. Elections rely on the same fact. The default durability gives the other tables
the same property.
"""

from kvorum.protocol.core import Core
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.replicas.actions import REPORT


def has_kept_data(core: Core, number: int) -> bool:
    """Return whether this owner of a partition can have lost only writes that it had not synced.

    That excludes a new, copied or rolled-back disk, and damage.
    """
    partition = core.partitions.get(number)
    return (
        partition.complete
        and not partition.lost_at
        and number not in core.partitions.damaged
        and not core.refills.has_damaged_files
        and not core.conditions.has(Condition.UNCONFIRMED_COPY, number)
    )


def has_synced_writes(core: Core, number: int) -> bool:
    """Like ``has_kept_data``, for atomic tables. Skipped Raft entries and moves are losses."""
    return (
        has_kept_data(core, number)
        and core.ring.is_settled(number)
        and core.conditions.find(REPORT, number, Condition.CATCHING_UP) is None
    )
