"""Makes the members of a cluster follow the replica count of its StatefulSet.

Several pods do this at the same time. The changes are idempotent, and the next round reverts a
change that was based on an outdated replica count.
"""

from collections.abc import Container
from typing import Literal

from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest
from kvorum.kubernetes.api import Api
from kvorum.kubernetes.events import Events
from kvorum.kubernetes.stateful_set import StatefulSet, ordinal_of
from kvorum.model.cluster.topology import Topology
from kvorum.status.leave_capacity import check_disk_space

Change = tuple[str, Literal["leave", "stay"]]


def needed_changes(topology: Topology, pods: StatefulSet) -> list[Change]:
    """Return the membership changes to request, in order. New nodes join by themselves."""
    if not pods.replicas:
        return []  # The cluster is paused.
    members = sorted(filter(pods.manages, topology.members), key=lambda m: -ordinal_of(m.name))
    elsewhere = sum(not pods.manages(member) for member in topology.staying)
    size = max(pods.replicas, topology.n - elsewhere)
    stays: list[Change] = []
    leaves: list[Change] = []
    for member in members:
        is_wanted = pods.replicas_to_include(member.name) <= size
        if is_wanted and member.state == "leaving":
            stays.append((member.name, "stay"))
        elif not is_wanted and not member.state:
            leaves.append((member.name, "leave"))
    return stays + leaves


def lacks_quorum(topology: Topology, absent: Container[int]) -> bool:
    """Return whether some partition has no majority of its owners without these members."""
    return any(
        2 * sum(owner in absent for owner in entry.owners) >= len(entry.owners)
        for entry in topology.partitions
    )


def reconcile(api: Api, client: Client, pods: StatefulSet, events: Events) -> None:
    """Compare the topology with the replica count once, and request the changes."""
    topology = client.learn_topology()
    if pods.replicas and (
        _restore_size(api, topology, pods, events)
        or _bring_back_quorum(api, topology, pods, events)
    ):
        return
    for name, action in needed_changes(topology, pods):
        try:
            if action == "leave":
                check_disk_space(client.learn_topology(), client.statuses(), name)
            client.change_member(name, action)
        except BadRequest as error:
            events.report("ScalingRefused", f"{name} cannot {action}: {error}", is_warning=True)
            return
        change = "is leaving" if action == "leave" else "stays in"
        events.report("Scaling", f"{name} {change} the cluster at {pods.replicas} replicas")


def _restore_size(api: Api, topology: Topology, pods: StatefulSet, events: Events) -> bool:
    """Include all members again if the StatefulSet has lost its size (see ``sizing.py``)."""
    if pods.initial_replicas is None:
        return False
    names = [member.name for member in topology.staying if pods.manages(member)]
    replicas = max([pods.initial_replicas, *map(pods.replicas_to_include, names)])
    if replicas <= pods.replicas:
        return False
    api.update(f"statefulsets/{pods.name}/scale", pods.version, {"spec": {"replicas": replicas}})
    events.report(
        "ScaledBack",
        f"the StatefulSet was replaced or created again, so it was scaled to {replicas} replicas "
        f"for the members {', '.join(names)}. To change the size, use kubectl scale",
        is_warning=True,
    )
    return True


def _bring_back_quorum(api: Api, topology: Topology, pods: StatefulSet, events: Events) -> bool:
    """Raise the replica count if data is unavailable without the pods that it excludes.

    This happens when a paused or uninstalled cluster is started with too few pods. Their data can
    be neither read nor moved until they run again.
    """
    absent = {
        member.id: member.name
        for member in topology.members
        if pods.manages(member) and not pods.includes(member.name) and member.state != "lost"
        if api.find(f"pods/{member.name}") is None
    }
    if not lacks_quorum(topology, absent):
        return False
    replicas = max(map(pods.replicas_to_include, absent.values()))
    api.update(f"statefulsets/{pods.name}/scale", pods.version, {"spec": {"replicas": replicas}})
    events.report(
        "ScaledBack",
        f"scaled from {pods.replicas} back to {replicas} replicas, because data is unavailable "
        f"without {', '.join(absent.values())}. You can scale down when those pods are ready",
        is_warning=True,
    )
    return True
