"""The conditions that make a restore point correct.

1. The cut consists of log positions, because with timestamps, clock skew would let later writes in.
2. Replay begins at a *starting point* that precedes the base, and the base ends before the restored
   point begins. Otherwise a write during the base would be missing, or the base would have a later
   one.
3. Hints are saved in the log and in the base, because fallback nodes acknowledge writes too.
4. A node applies its Raft logs before it reports its position, or else does not count for those
   partitions' atomic tables. A follower without a leader asks the other owners what they have
   applied.
5. In each partition and region, fewer than ``w`` owners and fallback nodes are missing. A node is
   missing unless the base has read it, and its log is unbroken since the starting point. ``w`` is
   the table's lowest since then, or for atomic tables a majority of the owners in the primary
   region.
6. Before a node reaps data, it logs a *reap note* that supersedes the data, so that a delayed copy
   of a deleted value cannot return. Of a batch that began before the starting point, only the notes
   are used. The note of an expired set or map has no values, because a merge would revive them.
7. Transactions are completed from the next point, which must also satisfy rule 5.
8. A point is reported only after it and the next point are saved, so that no crash can lose it.

A clean restart leaves a log unbroken. After a crash, a lost disk or a discarded log, the node is
missing until the next base, which starts at once. A node that is catching up does not count, except
for atomic tables if it has merely crashed, and until it has caught up, bases follow their schedule.

Three rules need no condition. ``coverage.begin_base`` sets the starting point (rule 2),
``BatchBuilder`` keeps hints (rule 3), and ``LogSaver`` reports only saved points (rule 8).
"""

from typing import TYPE_CHECKING

from kvorum.backup.continuous.log_file import SINCE_ORIGIN, Base, Batch
from kvorum.backup.continuous.transactions import TransactionWindow
from kvorum.features.rebalancing.transitions import next_member_id
from kvorum.wire.messages.backup_log import LogAnswer

if TYPE_CHECKING:
    from kvorum.backup.continuous.follower import Poll


def is_in_cut(batch: Batch, point: int) -> bool:
    """Rule 1: the polled log positions define the cut. The timestamps in records play no part."""
    return batch.point <= point


def base_precedes(base: Base, point: "Poll") -> bool:
    """Rule 2: the base ended before the point began, so the base has no later write."""
    return base.first_point <= point.number


def undrained_partitions(answer: LogAnswer) -> set[int]:
    """Rule 4: a node counts for atomic tables only if it has applied its Raft log.

    It must also have caught up, unless it has merely crashed, which costs no Raft entry.
    """
    return {*answer.undrained} | {*answer.behind}.difference(answer.restarted)


def is_present(member: int, base: Base, point: "Poll") -> bool:
    """Rule 5: a node counts only if its log is unbroken from the starting point to this point.

    A node that has joined since the starting point counts if its whole log has been fetched.
    """
    if member >= base.next_member:
        return point.unbroken_since.get(member) == SINCE_ORIGIN
    return (
        member in base.responded
        and member in point.unbroken_since
        and point.unbroken_since[member] < base.id.start
    )


def has_no_writes(member: int, base: Base, point: "Poll") -> bool:
    """Rule 5: a node is not needed before it has started, or after it has handed over its data."""
    if member >= next_member_id(point.topology):
        return True
    if point.number <= base.started_after.get(member, 0):
        return True
    # The handover is in the other nodes' logs if these nodes knew of its end when they responded.
    epoch = min((answer.epoch for answer in point.answers.values()), default=0)
    return member in base.left_by and base.left_by[member] <= epoch


def has_quorum(missing: int, write_quorum: int) -> bool:
    """Rule 5: if fewer nodes are missing than acknowledge a write, some node has every write."""
    return missing < write_quorum


def is_replayed(batch: Batch, start: int, is_reap_note: bool) -> bool:
    """Rule 6: of a batch that began before the starting point, only the reap notes are used.

    Its records may include a deleted value whose tombstone the base no longer has.
    """
    return batch.point >= start if is_reap_note else batch.after >= start


def complete_transactions(window: TransactionWindow) -> None:
    """Rule 7: add the rest of every transaction that is visible, which can expose further ones."""
    while window.add_visible_transactions():
        pass


def points_to_cover(point: "Poll", following: "Poll") -> list["Poll"]:
    """Rule 7: transactions are completed from the next point, so rule 5 applies to it too."""
    return [point, following]
