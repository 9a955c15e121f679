"""Which nodes a call needs, as ``docs/operate/availability.md`` states it.

This module imports nothing from kvorum, so that a mistake in the product cannot change the rule.
A node is any hashable value, such as a member id or a name.
"""

from collections.abc import Callable, Hashable
from enum import Enum, auto
from typing import Any, NamedTuple

Nodes = frozenset[Hashable]


class Replicas(NamedTuple):
    """The nodes of one partition in one region."""

    owners: Nodes
    fallbacks: Nodes = frozenset()


class Group(NamedTuple):
    """Healthy nodes that all reach each other."""

    nodes: Nodes
    # Those of them that have a new, damaged or rolled-back disk, and have not caught up.
    without_data: Nodes = frozenset()
    without_disk: Nodes = frozenset()  # Those that use the memory engine.
    machines: Callable[[frozenset[Any]], int] = len  # Counts the machines of some nodes.

    def counting(self, owners: Nodes) -> Nodes:
        """Return the owners that count for a read. One without data needs all the others."""
        return owners if owners <= self.nodes else (owners & self.nodes) - self.without_data

    def has_majority(self, owners: Nodes) -> bool:
        """Return whether these owners of an atomic key can elect a leader."""
        return 2 * len(self.counting(owners)) > len(owners)


class Read(NamedTuple):
    """A read of ``r`` owners, or of all owners if there are fewer."""

    r: int
    # Whether one of two machines is enough. That holds for the gets and ranges of a sloppy table
    # with default quorums, because a default write needs both machines.
    may_use_one_machine: bool = False

    def is_met(self, replicas: Replicas, group: Group) -> bool:
        owners = replicas.owners
        counting = group.counting(owners)
        has_two_machines = group.machines(owners | replicas.fallbacks) == 2 < len(owners)
        if self.may_use_one_machine and has_two_machines and group.machines(owners - counting) < 2:
            counting |= replicas.fallbacks & group.nodes
        return len(counting) >= min(self.r, len(owners))


class Write(NamedTuple):
    """A write to ``w`` nodes on different machines, as far as the owners have that many."""

    w: int
    sloppy: bool = True  # Whether fallback nodes count.
    # Whether the write removes what it has read, so that one of its nodes must have the key's data.
    removes: bool = False
    disks: int = 0  # How many of the nodes must have a disk.

    def is_met(self, replicas: Replicas, group: Group) -> bool:
        owners, w = replicas.owners, min(self.w, len(replicas.owners))
        nodes = owners & group.nodes
        # Fallback nodes only stand in for missing owners, and the writer cannot choose them.
        stand_ins = replicas.fallbacks & group.nodes if self.sloppy else frozenset()
        missing = len(owners - nodes)
        disks = len(nodes - group.without_disk)
        disks += max(0, min(missing, len(stand_ins)) - len(stand_ins & group.without_disk))
        nodes |= stand_ins
        return (
            len(nodes) >= w
            and group.machines(nodes) >= min(w, group.machines(owners))
            and disks >= min(self.disks, w)
            and bool(group.counting(owners) or not self.removes)
        )


class Majority(Enum):
    OF_OWNERS = auto()  # Those of the primary region, for an atomic table.
    OF_VOTERS = auto()  # For a change of tables, consumers or members.


Need = Read | Write | Majority
