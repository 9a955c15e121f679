"""Decides when the node of a terminating pod may stop.

Rollouts ignore disruption budgets, and a pod is ready before its node has caught up. Kubernetes
alone would therefore stop a second node too early.
"""

from collections.abc import Callable
from enum import Enum, auto
from http import HTTPStatus
from typing import Final

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.kubernetes.api import Api, ApiError, is_deleted
from kvorum.kubernetes.lease import Lease
from kvorum.kubernetes.stateful_set import StatefulSet
from kvorum.model.cluster.topology import Topology
from kvorum.protocol.replicas.actions import MAJORITY
from kvorum.status.node_states import restrictions_of
from kvorum.status.restart_check import temporary_obstacles

# The responses after a pod was deleted by force, or its service account was uninstalled.
REMOVED: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)
# A cluster with fewer members can never spare a node, so waiting would not help.
MEMBERS_MIN: Final = 3


class Termination(Enum):
    """The reason why a pod has received SIGTERM."""

    RESTART = auto()  # A rollout, an eviction or a deletion, after which the pod is recreated.
    SCALE_DOWN = auto()
    # The whole cluster is stopping, a probe has failed, or the machine is shutting down.
    IMMEDIATE = auto()


def termination_of(api: Api, name: str) -> Termination:
    try:
        pods = StatefulSet.of_pod(api, name)
        if (
            not pods.replicas
            or not is_deleted(api.get(f"pods/{name}"))
            # Kubernetes deletes a namespace's pods before its StatefulSets.
            or is_deleted(api.get(f"/api/v1/namespaces/{api.namespace}"))
        ):
            return Termination.IMMEDIATE
    except ApiError as error:
        if error.status in REMOVED:
            return Termination.IMMEDIATE
        raise
    return Termination.RESTART if pods.includes(name) else Termination.SCALE_DOWN


def is_cut_off(name: str, statuses: Statuses) -> bool:
    """Return whether a node responds to its supervisor, but is connected to none of its peers."""
    status = answers_in(statuses).get(name)
    return (
        status is not None
        and bool(status.peers)
        and not any(peer.connected for peer in status.peers)
    )


def _is_ready(api: Api, name: str) -> bool:
    conditions = (api.find(f"pods/{name}") or {}).get("status", {}).get("conditions", ())
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


def _obstacles_by_readiness(api: Api, name: str, topology: Topology, holder: str) -> list[str]:
    """Ask Kubernetes whether the cluster runs without a node that cannot see its peers."""
    if _is_ready(api, name):
        return ["this node reaches no other node, but its pod is still ready"]
    if holder and _is_ready(api, holder):
        return [f"node {holder} is stopping"]
    pods = StatefulSet.of_pod(api, name)
    replicas = {node for entry in topology.partitions for node in entry.owners + entry.others}
    return [
        f"this node reaches no other node, and pod {member.name} is not ready either"
        for member in topology.members
        if member.name != name and member.id in replicas and pods.manages(member)
        if pods.includes(member.name) and not _is_ready(api, member.name)
    ]


def request_restart(
    api: Api,
    name: str,
    survey: Callable[[], tuple[Topology, Statuses]],
    *,
    was_cut_off: bool = False,
) -> list[str]:
    """Take this pod's turn to stop, or return the reasons why it must wait.

    The Lease is read before the survey of the nodes, and acquired after it. If two pods both see a
    healthy cluster, only one of them therefore acquires it. ``was_cut_off`` says that the node has
    reached no peer for a while.
    """
    lease = Lease(api, name)
    holder = lease.holder()
    topology, statuses = survey()
    answers = answers_in(statuses)
    # A holder that no longer responds is treated like any node that is down. Otherwise, a pod that
    # remains on a failed machine would block all restarts.
    if holder != name and holder in answers:
        return [f"node {holder} is stopping"]
    # A node that counts toward no majority at all gains nothing by waiting.
    restrictions = restrictions_of(answers[name], MAJORITY) if name in answers else []
    is_broken = any(not restriction.partitions for restriction in restrictions)
    can_wait = len(topology.members) >= MEMBERS_MIN and not is_broken
    if not is_cut_off(name, statuses):
        obstacles = temporary_obstacles(topology, statuses)
    elif was_cut_off:
        obstacles = _obstacles_by_readiness(api, name, topology, holder)
    else:
        obstacles = ["this node reaches no other node"]
    if can_wait and obstacles:
        return obstacles
    try:
        lease.acquire(api.get(f"pods/{name}"))
    except ApiError as error:
        if error.status == HTTPStatus.CONFLICT:
            return ["another node is stopping"]
        raise
    return []
