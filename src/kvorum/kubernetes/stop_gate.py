"""Decides when the node of a terminating pod may stop.

Rollouts ignore disruption budgets, and a pod is ready before its node has caught up. Kubernetes
alone would therefore stop a second node too early.
"""

from collections.abc import Callable
from enum import Enum, auto
from http import HTTPStatus
from typing import Final

from kvorum.admin.restart_check import temporary_obstacles
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.kubernetes.api import Api, ApiError, is_deleted
from kvorum.kubernetes.lease import Lease
from kvorum.kubernetes.stateful_set import StatefulSet
from kvorum.model.cluster.topology import Topology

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


def request_restart(
    api: Api, name: str, survey: Callable[[], tuple[Topology, Statuses]]
) -> list[str]:
    """Take this pod's turn to stop, or return the reasons why it must wait.

    The Lease is read before the survey of the nodes, and acquired after it. If two pods both see a
    healthy cluster, only one of them therefore acquires it.
    """
    lease = Lease(api, name)
    holder = lease.holder()
    topology, statuses = survey()
    answers = answers_in(statuses)
    # A holder that no longer responds is treated like any node that is down. Otherwise, a pod that
    # remains on a failed machine would block all restarts.
    if holder != name and holder in answers:
        return [f"node {holder} is stopping"]
    is_broken = name in answers and (not answers[name].writable or answers[name].sync_hung > 0)
    can_wait = len(topology.members) >= MEMBERS_MIN and not is_broken
    if can_wait and (obstacles := temporary_obstacles(topology, statuses)):
        return obstacles
    try:
        lease.acquire(api.get(f"pods/{name}"))
    except ApiError as error:
        if error.status == HTTPStatus.CONFLICT:
            return ["another node is stopping"]
        raise
    return []
