"""Finds the machines of a region that respond to the observer, but cannot reach each other.

Every node reports on every other, so one cut-off machine causes dozens of messages, most of them on
healthy machines. This module reduces them to a statement about machines. A node that runs alone is
a machine too. For network partitions between regions, see ``regions.py``.
"""

from collections.abc import Sequence
from itertools import combinations

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.model.cluster.machines import Machine, machines_of
from kvorum.model.cluster.topology import Topology
from kvorum.status.regions import STARTUP_GRACE_US
from kvorum.wire.messages import PeerStatus, StatusAnswer


class NetworkPartitions:
    """The pairs of responding machines that have lost all connections in at least one direction."""

    def __init__(self, topology: Topology, statuses: Statuses) -> None:
        # A node that has only just started may not have connected yet.
        answers = {
            name: answer
            for name, answer in answers_in(statuses).items()
            if answer.uptime >= STARTUP_GRACE_US
        }
        self._machines = {
            machine.name: machine
            for machine in machines_of(topology.members)
            if any(member.name in answers for member in machine.members)
        }
        lost = _lost_directions(list(self._machines.values()), answers)
        # For each machine, the machines that it is cut off from.
        self._apart: dict[str, list[str]] = {name: [] for name in self._machines}
        for one, other in combinations(self._machines, 2) if lost else ():
            is_lost = (one, other) in lost or (other, one) in lost
            if is_lost and self._region_of(one) == self._region_of(other):
                self._apart[one].append(other)
                self._apart[other].append(one)

    def sentences(self) -> list[str]:
        """Return texts such as "m2 is cut off from m1 and m3", which name every pair once."""
        texts = []
        for names, others in self._statements():
            verb = "is" if len(names) == 1 else "are"
            texts.append(f"{_listed(names)} {verb} cut off from {_listed(others)}")
        return texts

    def faults(self) -> dict[str, str]:
        """Return a fault for each node, by name, whose machine is the subject of a sentence."""
        return {
            member.name: f"is cut off from {_listed(self._apart[name])}"
            for names, _ in self._statements()
            for name in names
            for member in self._machines[name].members
        }

    def unreachable_peers(self) -> dict[str, list[str]]:
        """For each node, list the nodes of the machines that its own machine is cut off from."""
        return {
            member.name: [peer.name for other in others for peer in self._machines[other].members]
            for name, others in self._apart.items()
            if others
            for member in self._machines[name].members
        }

    def sides(self, region: str) -> list[set[int]]:
        """Return the member ids on each side of a region's network partition.

        The side with the most machines comes first. Machines that reach each other through a third
        one are on one side, so a region that is not split has at most one side.
        """
        remaining = [name for name in self._machines if self._region_of(name) == region]
        sides = []
        while remaining:
            side = [remaining.pop(0)]
            for name in side:  # The loop also visits the machines that it appends.
                side += [other for other in remaining if other not in self._apart[name]]
                remaining = [other for other in remaining if other in self._apart[name]]
            sides.append(side)
        return [
            {member.id for name in side for member in self._machines[name].members}
            for side in sorted(sides, key=len, reverse=True)
        ]

    def isolated_members(self) -> set[int]:
        """Return the ids of the members that are not on the largest side of their region."""
        regions = {self._region_of(name) for name, others in self._apart.items() if others}
        return {member for region in regions for side in self.sides(region)[1:] for member in side}

    def _region_of(self, machine: str) -> str:
        return self._machines[machine].members[0].region

    def _statements(self) -> list[tuple[list[str], list[str]]]:
        """Return pairs of subjects and objects. The machines that reach the fewest come first."""
        apart, statements = dict(self._apart), []
        while others := max(apart.values(), key=len, default=None):
            names = [name for name in apart if apart[name] == others]
            statements.append((names, others))
            apart = {
                name: [other for other in rest if other not in names]
                for name, rest in apart.items()
                if name not in names
            }
        return statements


def _lost_directions(
    machines: Sequence[Machine], answers: dict[str, StatusAnswer]
) -> set[tuple[str, str]]:
    """Return the pairs of machines in which no node of the first reaches any of the second."""
    if all(peer.connected and not peer.silent for one in answers.values() for peer in one.peers):
        return set()  # The usual case must be cheap, because the admin page polls it.
    machine_of = {
        member.name: machine.name
        for machine in machines
        for member in machine.members
        if member.name in answers
    }
    lost: set[tuple[str, str]] = set()
    working: set[tuple[str, str]] = set()
    for name, machine in machine_of.items():
        for peer in answers[name].peers:
            if peer.name in machine_of:
                (lost if _is_lost(peer) else working).add((machine, machine_of[peer.name]))
    return lost - working


def _is_lost(peer: PeerStatus) -> bool:
    # An overdue response alone happens on any busy machine.
    return not peer.connected or (peer.silent and peer.belief != "alive")


def _listed(names: Sequence[str]) -> str:
    *first, last = names
    return f"{', '.join(first)} and {last}" if first else last
