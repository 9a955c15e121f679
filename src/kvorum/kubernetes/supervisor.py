"""The main process of a pod, which starts its node and decides when the node stops.

A preStop hook could not do this job. Its output is not logged, and it cannot restart a node that
crashes while it hands over its data.
"""

import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import kvorum
from kvorum.cli.node.settings import read_topology
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError, NotAllowed, SettingsInvalid
from kvorum.kubernetes.api import Api, ApiError
from kvorum.kubernetes.data_directory import DataDirectory
from kvorum.kubernetes.declared_users import Users, apply_users
from kvorum.kubernetes.events import Events
from kvorum.kubernetes.founding import has_started, mark_started
from kvorum.kubernetes.membership import reconcile
from kvorum.kubernetes.node_process import NodeProcess, resolves_to
from kvorum.kubernetes.sizing import set_initial_size
from kvorum.kubernetes.stateful_set import StatefulSet, address_of, set_name_of
from kvorum.kubernetes.stop_gate import Termination, is_cut_off, request_restart, termination_of
from kvorum.kubernetes.user_secrets import publish_keys
from kvorum.kubernetes.zones import should_replace, zone_of
from kvorum.model.cluster.topology import Topology

DATA: Final = Path("/var/lib/kvorum/node")
INITIAL_TOPOLOGY: Final = Path("/etc/kvorum/topology.json")
POLL_SECONDS: Final = 1.0
RECONCILE_SECONDS: Final = 5.0
REQUEST_TIMEOUT_SECONDS: Final = 5.0
# This many pods reconcile the membership, so that they need no leader election.
RECONCILING_PODS: Final = 3
# The time that Services and load balancers get to stop routing to a terminating pod.
DEREGISTRATION_SECONDS: Final = 5.0
# A terminating pod's node counts as hung when it has not responded for this long.
HUNG_SECONDS: Final = 60.0
# A terminating pod can wait for hours, so it polls less often after this time.
FREQUENT_POLLS_SECONDS: Final = 60.0
# Requests are expected to fail for this long, because the other pods may be starting too.
STARTUP_SECONDS: Final = 60.0
# A terminating pod's node counts as cut off when it has reached no peer for this long. The other
# pods' readiness probes must have had time to fail, if they are cut off too.
CUT_OFF_SECONDS: Final = 35.0
CRASH_DELAY_SECONDS: Final = 5.0


class Supervisor:
    """Runs the node of the pod ``name``."""

    def __init__(self, api: Api, name: str, serve_options: Sequence[str], users: Users) -> None:
        self._api = api
        self._name = name
        self._serve_options = serve_options
        self._users = users
        self._has_applied_users = False
        self._address = address_of(name, api.namespace)
        self._seeds = f"{os.environ['KVORUM_NODES']},{self._address}"
        self._data = DataDirectory(DATA, name)
        self._events = Events(api, name)
        self._connected: Client | None = None
        self._terminated_at: float | None = None
        # Whether the node was leaving, and responding, at the last survey.
        self._is_handing_over = False
        self._responded_at = 0.0
        self._cut_off_since: float | None = None
        self._hung_seconds = HUNG_SECONDS

    def run(self) -> int:
        """Run the node until the container should end, and return the container's exit code."""
        signal.signal(signal.SIGTERM, self._on_sigterm)
        while (options := self._wait_for_start()) is not None:
            node = NodeProcess(options)
            self._serve(node)
            self._wait_for_stop(node)
            code = node.stop()
            if code == 0 and self._is_handing_over:
                self._delete_data_after_leave()
            # Leave restarts to Kubernetes, which counts them. It never restarts a terminating pod.
            if self._terminated_at is None or not self._must_hand_over():
                return code
            time.sleep(CRASH_DELAY_SECONDS)
        return 0

    def _on_sigterm(self, *_: object) -> None:
        self._terminated_at = self._terminated_at or time.monotonic()

    def _wait_for_start(self) -> list[str] | None:
        """Return the options of ``kvorum serve``, or None if the pod should end without a node."""
        while self._terminated_at is None or self._must_hand_over():
            with self._attempt("WaitingToStart"):
                if not (obstacle := self._prepare()):
                    return self._node_options()
                self._events.report("WaitingToStart", obstacle)
            time.sleep(POLL_SECONDS)
        return None

    def _node_options(self) -> list[str]:
        options = [f"--name={self._name}", f"--data={self._data.path}", *self._serve_options]
        if self._data.owner():
            return [*options, f"--topology={self._data.topology_file}"]
        zone = zone_of(self._api, self._name)
        return [*options, f"--join={self._seeds}", f"--listen={self._address}", f"--zone={zone}"]

    def _prepare(self) -> str:
        """Prepare the data directory. Return why the node cannot start yet, or ""."""
        try:
            is_member = bool(self._data.owner())
            if not set_initial_size(self._api, set_name_of(self._name), is_member=is_member):
                return "the StatefulSet is scaled to 0"
        except ApiError:
            # A member must be able to restart without the API. ``_serve`` sets the size later.
            if not self._data.owner():
                raise
        if not resolves_to(self._address.host, os.environ["POD_IP"]):
            return f"{self._address.host} does not resolve to this pod yet"
        try:
            topology = self._client().learn_topology()
        except KvorumError as error:
            if self._data.owner() or self._found_cluster():
                return ""
            return f"this pod's volume is empty, so it waits for the existing cluster: {error}"
        if self._data.was_removed_from(topology):
            self._events.report(
                "DataSetAside",
                f"{self._name} was removed from the cluster, and joins as a new node. Its old "
                f"data is in {self._data.set_aside()}; delete that folder to free the space",
                is_warning=True,
            )
        if member := topology.named(self._name):
            if member.state == "lost":
                return f"the cluster is still removing the previous node {self._name}"
            if not self._data.topology_file.exists():
                self._data.assign(topology)
        return ""

    def _found_cluster(self) -> bool:
        """Start from the initial topology, if it lists this pod and the cluster has never run."""
        if not INITIAL_TOPOLOGY.stat().st_size:
            return False
        topology = read_topology(INITIAL_TOPOLOGY)
        if topology.named(self._name) is None or has_started(
            self._api, self._name, topology.cluster_id
        ):
            return False
        self._data.assign(topology)
        return True

    def _serve(self, node: NodeProcess) -> None:
        """Configure the node and reconcile the membership, until it exits or SIGTERM arrives."""
        is_configured, began = False, time.monotonic()
        reconcile_at = users_at = began
        while self._terminated_at is None and node.exit_code() is None:
            time.sleep(POLL_SECONDS)
            if node.is_starting():
                continue
            if not is_configured:
                is_early = time.monotonic() - began < STARTUP_SECONDS
                with suppress(ApiError, KvorumError) if is_early else self._attempt("Starting"):
                    is_configured = self._configure()
            if is_configured and time.monotonic() >= users_at:
                self._reconcile_users()
                users_at = time.monotonic() + RECONCILE_SECONDS
            if time.monotonic() >= reconcile_at:
                with self._attempt("WaitingToScale"):
                    pods = StatefulSet.of_pod(self._api, self._name)
                    if pods.replicas_to_include(self._name) <= RECONCILING_PODS:
                        reconcile(self._api, self._client(), pods, self._events)
                reconcile_at = time.monotonic() + RECONCILE_SECONDS

    def _reconcile_users(self) -> None:
        """Apply the declared users once, and keep their Secrets up to date."""
        name = set_name_of(self._name)
        # A rollout reaches the first pod last, so no pod with older values can undo a change.
        if not self._users or self._name != f"{name}-0":
            return
        if not self._has_applied_users:
            with self._attempt("WaitingForUsers"):
                apply_users(self._api, name, self._client(), self._users)
                self._has_applied_users = True
        with self._attempt("WaitingForUsers"):
            publish_keys(self._api, name, self._client(), self._users, os.environ["KVORUM_SECURE"])

    def _configure(self) -> bool:
        """Apply the zone. Return False if the node has not joined yet."""
        client = self._client()
        topology = client.learn_topology()
        if (member := topology.named(self._name)) is None:
            return False
        mark_started(self._api, self._name, topology.cluster_id, self._data.engine())
        zone = zone_of(self._api, self._name)
        if should_replace(member.zone, zone):
            client.change_member(self._name, "set", zone=zone)
        return True

    def _wait_for_stop(self, node: NodeProcess) -> None:
        """Return when the node has exited, may stop, or hangs."""
        began = self._responded_at = time.monotonic()
        while node.exit_code() is None:
            with self._attempt("WaitingToStop"):
                if not (obstacle := self._obstacle_to_stop()):
                    return
                self._events.report("WaitingToStop", obstacle)
            if time.monotonic() - self._responded_at > self._hung_seconds:
                message = f"stopping {self._name} without waiting, because it does not respond"
                self._events.report("NodeHung", message, is_warning=True)
                # If the node is restarted to hand over its data, it may need longer to recover.
                self._hung_seconds *= 2
                return
            is_recent = time.monotonic() - began < FREQUENT_POLLS_SECONDS
            time.sleep(POLL_SECONDS if is_recent else RECONCILE_SECONDS)

    def _obstacle_to_stop(self) -> str:
        assert self._terminated_at is not None
        try:
            termination = termination_of(self._api, self._name)
        except ApiError:
            self._survey()  # Keep a healthy node running while the API is unavailable.
            raise
        if termination is Termination.IMMEDIATE:
            return ""
        is_deregistered = time.monotonic() - self._terminated_at >= DEREGISTRATION_SECONDS
        # The pods that usually reconcile may all be terminating too. A lost size is restored at
        # once, because an autoscaler would replace it with its minimum.
        pods = StatefulSet.of_pod(self._api, self._name)
        if is_deregistered or pods.initial_replicas is not None:
            with self._attempt("WaitingToScale"):
                reconcile(self._api, self._client(), pods, self._events)
        if not is_deregistered:
            self._survey()
            return "load balancers are removing this pod"
        if termination is Termination.RESTART:
            since = self._cut_off_since
            was_cut_off = since is not None and time.monotonic() - since > CUT_OFF_SECONDS
            obstacles = request_restart(
                self._api, self._name, self._survey, was_cut_off=was_cut_off
            )
            return f"the cluster cannot spare this node yet: {obstacles[0]}" if obstacles else ""
        topology, _ = self._survey()
        if self._cut_off_since is not None:
            return "this node reaches no other node, so it cannot hand over its data; scale back up"
        if self._is_handing_over:
            return "this node is handing over its data; `kvorum status` shows the progress"
        if pods.replicas_to_include(self._name) <= topology.n:
            return f"each record needs {topology.n} replicas; scale back up, or to 0 to pause"
        return "this node has not begun to leave the cluster yet"

    def _must_hand_over(self) -> bool:
        """Return whether the pod was scaled away while its node is still a member."""
        with self._attempt("WaitingToStop"):
            if termination_of(self._api, self._name) is Termination.SCALE_DOWN:
                member = self._client().learn_topology().named(self._name)
                return member is not None and member.state != "lost"
        return False

    def _delete_data_after_leave(self) -> None:
        with self._attempt("WaitingToStop"):
            if self._data.was_removed_from(self._client().learn_topology()):
                self._data.delete()
                self._events.report("Left", f"{self._name} has handed over its data and left")

    def _survey(self) -> tuple[Topology, Statuses]:
        """Return the topology and the statuses, and note the state of this pod's node."""
        client = self._client()
        statuses = client.statuses()
        if "--allow-insecure-network" in self._serve_options and any(
            isinstance(status, NotAllowed) for status in statuses.values()
        ):
            # While TLS is being turned on or off, some nodes accept only plaintext.
            with kvorum.connect(self._seeds, secure="") as plain:
                statuses |= answers_in(plain.statuses())
        responds = self._name in answers_in(statuses)
        if responds:
            self._responded_at = time.monotonic()
        if not is_cut_off(self._name, statuses):
            self._cut_off_since = None
        elif self._cut_off_since is None:
            self._cut_off_since = time.monotonic()
        if member := client.topology.named(self._name):
            self._is_handing_over = responds and member.state == "leaving"
        return client.topology, statuses

    def _client(self) -> Client:
        if self._connected is None:
            self._connected = kvorum.connect(self._seeds, timeout_seconds=REQUEST_TIMEOUT_SECONDS)
        return self._connected

    @contextmanager
    def _attempt(self, reason: str) -> Iterator[None]:
        """Report a failed request as an event. A running node must outlive such failures."""
        try:
            yield
        except (ApiError, KvorumError) as error:
            self._events.report(reason, str(error), is_warning=isinstance(error, SettingsInvalid))
