"""Decides whether a cluster's plans spread the owners of a partition over machines.

Releases up to 0.4.0 placed replicas without regard to machines. Correcting such a placement can
move most of the data, which must not start merely because nodes were upgraded. A cluster in which
owners share a machine needlessly therefore keeps planning as those releases did, until an operator
runs ``kvorum spread``. Its plans only avoid making matters worse (``span_floor.py``).

That command leaves a note in the topology's history. So does any
membership change that makes a correct placement improvable, such as the join of a third machine.
The note matters only until the moves have finished, so it may drop out of the history afterwards.
"""

from typing import Final

from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.cluster.topology_history import with_remark

SPREAD_NOTE: Final = "replicas are spread over machines"


def crowded_partitions(topology: Topology, with_moving: bool = False) -> int:
    """Return how many partitions have owners on fewer machines than they could, in all regions.

    A moving partition is judged by its future owners, or ``with_moving`` by its present ones.
    """
    machine_of = failure_domains(topology.members)
    if len(set(machine_of.values())) == len(machine_of):
        return 0
    crowded = 0
    for region in topology.regions:
        machines = len({machine_of[one.id] for one in topology.staying if one.region == region})
        for entry in entries_of(topology, region):
            owners = entry.owners if with_moving else entry.next_owners or entry.owners
            used = len({machine_of.get(owner, owner) for owner in owners})
            crowded += used < min(len(owners), machines)
    return crowded


def is_spread_noted(topology: Topology) -> bool:
    # Text as a code, because stored topologies have no field for this.
    return any(SPREAD_NOTE in note.why.split("; ") for note in topology.history)


def plans_by_machine(topology: Topology) -> bool:
    """Return the argument ``by_machine`` for the plans of a cluster. Pass all regions."""
    # Compatibility with data of 0.4.0: it did not spread owners over machines.
    return is_spread_noted(topology) or not crowded_partitions(topology)


def keep_planning_by_machine(before: Topology, after: Topology) -> Topology:
    """Return ``after``, with the note if a membership change would otherwise end the spreading.

    A change of addresses gets no note. While the nodes of a machine receive a new address one by
    one, they appear to be two machines, which is no reason to move data.
    """
    if (
        [member.id for member in before.staying] != [member.id for member in after.staying]
        and not plans_by_machine(after)
        and plans_by_machine(before)
    ):
        return with_remark(after, SPREAD_NOTE)
    return after
