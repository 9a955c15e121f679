"""Reads from a status what a node can do. ``protocol/health/conditions.py`` names the actions."""

from collections.abc import Iterable

from kvorum.status.region_status import has_partition
from kvorum.wire.messages import Restriction, StatusAnswer


def restrictions_of(answer: StatusAnswer, actions: int) -> list[Restriction]:
    """Return the restrictions of a node that forbid one of the actions, in any partition."""
    return [one for one in answer.restrictions or () if one.forbids & actions]


def forbids(restrictions: Iterable[Restriction], actions: int, partition: int) -> bool:
    """Return whether a node's restrictions forbid one of the actions in a partition."""
    return any(
        one.forbids & actions and (not one.partitions or has_partition(one.partitions, partition))
        for one in restrictions
    )
