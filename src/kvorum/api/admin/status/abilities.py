"""Reads from a status what a node can do. ``protocol/health/conditions.py`` names the actions."""

from collections.abc import Iterable

from kvorum.api.admin.status.rebalance_progress import partitions_catching_up
from kvorum.api.admin.status.region_status import has_partition, is_fenced
from kvorum.protocol.health.conditions import Condition, restriction_of
from kvorum.wire.messages import Restriction, StatusAnswer


def restrictions_of(answer: StatusAnswer, actions: int) -> list[Restriction]:
    """Return the restrictions of a node that forbid one of the actions, in any partition."""
    reported = _derived(answer) if answer.restrictions is None else answer.restrictions
    return [restriction for restriction in reported if restriction.forbids & actions]


def forbids(restrictions: Iterable[Restriction], actions: int, partition: int) -> bool:
    """Return whether a node's restrictions forbid one of the actions in a partition."""
    return any(
        one.forbids & actions and (not one.partitions or has_partition(one.partitions, partition))
        for one in restrictions
    )


# Compatibility with 0.4.0: its nodes report no restrictions.
def _derived(answer: StatusAnswer) -> list[Restriction]:
    refusal = Condition.DISK_FULL if answer.uses_reserve else Condition.STORAGE_FAULT
    non_voting = int.from_bytes(answer.non_voting, "little")
    if answer.whole and answer.partitions_behind:
        non_voting |= ~int.from_bytes(answer.whole, "little")
    if answer.damage_found and answer.logs_behind:
        non_voting = -1  # Damage may have cost the node the state of any log.
    non_voting &= (1 << answer.partitions) - 1
    every, unknown = b"\xff" * (answer.partitions + 7 >> 3), b"\0"
    bitmap = non_voting.to_bytes(len(every), "little")
    return [
        restriction_of(condition, answer.unwritable_reason, count, partitions)
        for condition, count, partitions in (
            (Condition.FENCED if is_fenced(answer) else refusal, not answer.writable, b""),
            (Condition.HUNG_DISK, answer.sync_hung, b""),
            (Condition.UNVERIFIED, answer.partitions_not_ready, unknown),
            (Condition.CATCHING_UP, partitions_catching_up(answer), unknown),
            (Condition.UNCONFIRMED_COPY, answer.partitions_owned * bool(answer.copy_awaits), every),
            (Condition.NON_VOTING, min(non_voting.bit_count(), answer.partitions_owned), bitmap),
        )
        if count
    ]
