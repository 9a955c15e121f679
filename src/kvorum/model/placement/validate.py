"""Checks a plan against the placement rules before it is proposed, independently of the planner."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from kvorum.model.placement.rebalance import (
    LISTED_FALLBACKS,
    PartitionPlacement,
    least_moves,
    on_separate_machines,
)
from kvorum.model.placement.span_floor import SpanFloor
from kvorum.model.placement.target_shares import ZoneRule, fair_shares

if TYPE_CHECKING:
    from kvorum.model.cluster.topology import Member


class PlanInvalid(ValueError):
    """A plan breaks a rule of placement."""


def check_plan(
    members: "Sequence[Member]",
    n: int,
    present: Sequence[PartitionPlacement],
    planned: Sequence[PartitionPlacement],
    gone: Collection[int] = (),
    by_machine: bool = True,
) -> PlanInvalid | None:
    """Return an error for the first rule that a plan breaks, or None if it is valid.

    ``planned`` is the result of ``rebalance``, and the other arguments are the same as for that
    call.
    """
    if not by_machine and check_plan(members, n, present, planned, gone) is None:
        return None  # A plan by machine is the planner's last resort.
    ids = [member.id for member in members if member.id not in gone]
    floor = SpanFloor(members, ids, n, [placed.owners for placed in present])
    members = members if by_machine else on_separate_machines(members)
    staying = [member for member in members if member.id not in gone]
    owner_count = min(n, len(staying))
    if len(planned) != len(present):
        return PlanInvalid(
            f"the plan has {len(planned)} partitions, but the ring has {len(present)}"
        )
    index = {member.id: position for position, member in enumerate(staying)}
    rule = ZoneRule(staying, n)
    replica_counts = [0] * len(staying)
    moved = forced = 0
    for partition, (before, after) in enumerate(zip(present, planned, strict=True)):
        error = _check_lists(
            after, index, owner_count, min(LISTED_FALLBACKS, len(staying) - owner_count)
        )
        owners = [index[owner] for owner in after.owners if owner in index]
        if not error and rule.crowded(owners):
            error = PlanInvalid("its owners span fewer zones or machines than they could")
        if not error and not floor.is_kept(partition, after.owners):
            error = PlanInvalid("its owners would span fewer machines than they do now")
        if error:
            return PlanInvalid(f"partition {partition}: {error}")
        for owner in owners:
            replica_counts[owner] += 1
        moved += len([owner for owner in after.owners if owner not in before.owners])
        remaining_owners = [index[owner] for owner in before.owners if owner in index]
        forced += owner_count - len(remaining_owners) + len(rule.crowded(remaining_owners))
    fair = fair_shares(staying, n, len(present), replica_counts)
    for member, count, share in zip(staying, replica_counts, fair, strict=True):
        # The shares of a plan that disregards machines may be out of reach (``span_floor.py``).
        if abs(count - share) > 1 and by_machine:
            return PlanInvalid(
                f"{member.name} would own {count} partitions, but its fair share is {share}"
            )
    least = least_moves(members, n, present, gone)
    if moved > 2 * (least + max(0, forced)):
        return PlanInvalid(
            f"{moved} replicas would move, but {least} moves are enough to give every node "
            "its fair share"
        )
    return None


def _check_lists(
    placed: PartitionPlacement, index: dict[int, int], owner_count: int, fallback_count: int
) -> PlanInvalid | None:
    """Return why a partition's owner or fallback list is invalid, or None."""
    for member in placed.owners + placed.fallbacks:
        if member not in index:
            return PlanInvalid(
                f"member {member} is leaving, lost or unknown, but would hold a replica"
            )
    if len(placed.owners) != owner_count:
        return PlanInvalid(f"has {len(placed.owners)} owners instead of {owner_count}")
    if len(dict.fromkeys(placed.owners + placed.fallbacks)) != owner_count + len(placed.fallbacks):
        return PlanInvalid("names a member twice")
    if len(placed.fallbacks) != fallback_count:
        return PlanInvalid(f"has {len(placed.fallbacks)} fallbacks instead of {fallback_count}")
    return None
