"""Checks a plan against the placement rules before it is proposed, independently of the planner."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from kvorum.model.placement.rebalance import LISTED_FALLBACKS, Placed, least_moves
from kvorum.model.placement.target_shares import ZoneRule, fair_shares

if TYPE_CHECKING:
    from kvorum.model.cluster.topology import Member


def check_plan(
    members: "Sequence[Member]",
    n: int,
    present: Sequence[Placed],
    planned: Sequence[Placed],
    gone: Collection[int] = (),
) -> str:
    """Return a description of the first rule that a plan breaks, or an empty string if it is valid.

    ``planned`` is the result of ``rebalance``, and the other arguments are the same as for that
    call.
    """
    staying = [member for member in members if member.id not in gone]
    copies = min(n, len(staying))
    if len(planned) != len(present):
        return f"the plan has {len(planned)} partitions, but the ring has {len(present)}"
    index = {member.id: at for at, member in enumerate(staying)}
    rule = ZoneRule(staying, n)
    held = [0] * len(staying)
    moved = forced = 0
    for partition, (before, after) in enumerate(zip(present, planned, strict=True)):
        wrong = _check_lists(after, index, copies, min(LISTED_FALLBACKS, len(staying) - copies))
        owners = [index[owner] for owner in after.owners if owner in index]
        if not wrong and rule.crowded(owners):
            wrong = "its owners span fewer zones than they could"
        if wrong:
            return f"partition {partition}: {wrong}"
        for owner in owners:
            held[owner] += 1
        moved += len([owner for owner in after.owners if owner not in before.owners])
        kept = [index[owner] for owner in before.owners if owner in index]
        forced += copies - len(kept) + len(rule.crowded(kept))
    fair = fair_shares(staying, n, len(present), held)
    for member, has, share in zip(staying, held, fair, strict=True):
        if abs(has - share) > 1:
            return f"{member.name} would own {has} partitions, but its fair share is {share}"
    least = least_moves(members, n, present, gone)
    if moved > 2 * (least + max(0, forced)):
        return f"{moved} replicas would move, but {least} moves are enough for fair shares"
    return ""


def _check_lists(placed: Placed, index: dict[int, int], copies: int, fallbacks: int) -> str:
    """Return an error if the owner or fallback list of a partition is invalid, else an empty
    string.
    """
    for member in placed.owners + placed.fallbacks:
        if member not in index:
            return f"member {member} is leaving, lost or unknown, but would hold a replica"
    if len(placed.owners) != copies:
        return f"has {len(placed.owners)} owners instead of {copies}"
    if len(dict.fromkeys(placed.owners + placed.fallbacks)) != copies + len(placed.fallbacks):
        return "names a member twice"
    if len(placed.fallbacks) != fallbacks:
        return f"has {len(placed.fallbacks)} fallbacks instead of {fallbacks}"
    return ""
