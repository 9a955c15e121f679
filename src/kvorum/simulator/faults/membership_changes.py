"""Adds and removes members under load, with the same requests as the command line tools.

Like the other faults (see ``node_faults.py``), these are functions of the world and a planned
fault. Every requested change must have completed some time after all faults are healed.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.overrides import override
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.errors import KvorumError
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.model.cluster.regions import region_from_text, region_name
from kvorum.model.cluster.topology import decode_topology
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.simulator.refusal_causes import RefusalCause
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.workloads.key_value import SimulatedClient
from kvorum.wire.messages.membership_changes import (
    JoinAnswer,
    JoinQuery,
    MemberChange,
    MemberChanged,
    RecoverQuery,
)

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

# Host number of the first client that requests a membership change.
FIRST_OPERATOR_HOST: Final = 5001
MEMBERS_MAX: Final = 12  # No more nodes join once the cluster has this many members.
RETRY_US: Final = SECOND // 2


class MembershipRequest:
    """A membership change that is retried until it succeeds or is refused for a valid reason."""

    def __init__(
        self,
        world: "World",
        ask: Callable[[], ControlRequest[Any]],
        on_done: Callable[[Any], None],
        only: int = 0,
    ) -> None:
        """Send the request. ``only`` is the member that must receive it, or 0 for any member."""
        self._world = world
        self._ask = ask
        self._on_done = on_done
        self._only = only
        self.done = False
        self._client = SimulatedClient(
            world, FIRST_OPERATOR_HOST + len(world.membership_requests), True, only
        )
        world.membership_requests.append(self)
        self._client.call_session(lambda session: session.start())
        self.send()

    def send(self) -> None:
        request = self._ask()
        self._client.ask(request, lambda: self._on_answer(request))

    def _on_answer(self, request: ControlRequest[Any]) -> None:
        error = request.error
        if error is None:
            self.done = True
            self._on_done(request.result)
        elif not self._only and self._is_region_gone(error):
            self._world.schedule.after(RETRY_US, self._retry_elsewhere)
        elif self._is_final(error):
            self.done = True
            self._world.count("changes of members refused")
            self._world.schedule.note(f"refused: {error}")
            self.on_refused(error)
        else:
            self._world.schedule.after(RETRY_US, self.send)

    def on_refused(self, error: KvorumError) -> None:
        """Hook for the operator's reaction when the change is refused for a valid reason."""

    def _is_region_gone(self, error: KvorumError) -> bool:
        """Return whether the client's region has left, was destroyed, or was declared lost."""
        remaining = [
            candidate for candidate in self._world.machines.values() if candidate.should_run
        ]
        is_lost = all(machine.region != self._client.region for machine in remaining)
        return is_lost or RefusalCause.FENCED.explains(error)

    def _retry_elsewhere(self) -> None:
        """Repeat the request with a new client, which connects to a surviving region."""
        self.done = True
        MembershipRequest(self._world, self._ask, self._on_done)

    def _is_final(self, error: KvorumError) -> bool:
        return RefusalCause.IMPOSSIBLE_CHANGE.explains(error) or RefusalCause.FENCED.explains(error)


def join(world: "World", fault: PlannedFault, random: Random) -> str:
    """Add a node to the cluster, unless the cluster has reached its maximum size."""
    number = len(world.all_machines) + sum(
        not request.done for request in world.membership_requests
    )
    return "" if number >= MEMBERS_MAX else add_member(world)


def add_member(world: "World") -> str:
    """Request that a new node joins, start it once it is accepted, and return its name."""
    number = len(world.all_machines) + sum(
        not request.done for request in world.membership_requests
    )
    name = world.new_name()

    def ask() -> ControlRequest[JoinAnswer]:
        address = world.address_of(name)
        zone, region = world.plan.zone_of(number + 1), world.plan.region_of(number + 1)
        if world.plan.servers:
            zone = world.zone_of(name)
        query = JoinQuery(0, name, address.host, address.port, zone, region=region)
        return ControlRequest(query, JoinAnswer)

    def start(answer: JoinAnswer) -> None:
        topology = decode_topology(answer.document)
        newest = world.ring.topology
        if topology.removals != newest.removals:
            member = newest.named(name)
            if member is None or member.id != answer.member:
                # Do not start the node, because the region that accepted it has since been declared
                # lost.
                return
        machine = Machine(world, answer.member, False, topology)
        world.machines[answer.member] = world.all_machines[answer.member] = machine
        machine.start()
        world.count("members joined")

    MembershipRequest(world, ask, start)
    return name


def leave(world: "World", fault: PlannedFault, random: Random) -> str:
    """Decommission a member. It stops once the other members have all of its data."""
    machine = world.pick(fault.node)
    return "" if len(world.machines) <= world.plan.n else decommission(world, machine)


def decommission(world: "World", machine: Machine) -> str:
    """Request that a member leaves the cluster, and return its name."""
    name = machine.name

    def ask() -> ControlRequest[MemberChanged]:
        return ControlRequest(MemberChange(0, name, "leave"), MemberChanged)

    MembershipRequest(world, ask, lambda _: world.count("members told to leave"))
    return name


def replace_all(world: "World", fault: PlannedFault, random: Random) -> str:
    """Add enough nodes for all replicas, and then decommission all present members."""
    present = list(world.machines.values())
    names = [add_member(world) for _ in range(world.plan.n)]
    joins = world.membership_requests[-len(names) :]
    world.faults.update(("join", "leave"))

    def decommission_once_joined() -> None:
        if all(request.done for request in joins):
            for machine in present:
                decommission(world, machine)
        else:
            world.schedule.after(RETRY_US // 10, decommission_once_joined)

    decommission_once_joined()
    return f"by {', '.join(names)}"


def recover(world: "World") -> None:
    """Recover the topology, as an operator would, if a majority of the voters cannot vote.

    The voters are the members that decide on topology changes. A voter cannot vote if it is down or
    has lost its disk. The operator also removes the members whose departures have been lost.
    """
    topology = world.ring.topology
    if world.data_loss.of_topology() and world.running:
        topology = max((one.node.ring.topology for one in world.running), key=lambda one: one.epoch)
    voters = [world.all_machines[voter] for voter in topology.voters if voter in world.all_machines]
    disks = {member.id: member.disk for member in topology.members}
    able = [
        voter
        for voter in voters
        if voter.process is not None
        and (
            voter.process.node.feature(Rebalancing).paxos.disk == disks[voter.member]
            # The topology of a young cluster does not name the disks of its voters yet.
            or not (disks[voter.member] or voter.volatile or world.ledger.losses(voter, None))
        )
    ]
    returned = [machine.name for machine in world.data_loss.lost_departures()]
    for name in returned:
        world.count("departures lost")
        change = MemberChange(0, name, "lose", fewer_copies=True)
        MembershipRequest(world, partial(ControlRequest, change, MemberChanged), lambda _: None)
    if not topology.voters or 2 * len(able) > len(topology.voters):
        return
    world.count("topologies recovered")
    MembershipRequest(
        world, lambda: ControlRequest(RecoverQuery(0, returned), MemberChanged), lambda _: None
    )


class DeclareLostRequest(MembershipRequest):
    """An operator's request in one region to declare other regions lost."""

    def __init__(
        self, world: "World", by: int, regions: list[str], lost: Sequence[Machine]
    ) -> None:
        """Send the request only to the member ``by``.

        If the request were retried on another member, both members could apply it. The operator
        therefore turns to another member only after ``by`` has left the cluster.
        """
        self._regions = regions
        self._lost = lost
        request = partial(ControlRequest, RecoverQuery(0, [], regions), MemberChanged)
        super().__init__(world, request, lambda _: world.count("regions given up"), by)

    @override
    def send(self) -> None:
        """Send the request, unless an earlier attempt succeeded and only its response was lost.

        Repeating a successful request would be harmful. A new region might have been added under
        the lost region's name, and would be declared lost too.
        """
        world = self._world
        machine = world.all_machines[self._only]
        has_left = machine.member not in world.machines and not machine.should_run
        if has_left and not machine.is_declared_lost:
            self.done = True
            declare_lost(world, region_name(machine.region), self._regions, self._lost)
            return
        process = machine.process
        removals = () if process is None else process.node.ring.topology.removals
        if all(region_from_text(region) in removals for region in self._regions):
            self.done = True
        else:
            super().send()

    @override
    def _is_final(self, error: KvorumError) -> bool:
        """Return whether the refusal is final, because the region really is still reachable.

        Right after a network partition or a crash, stale connections can make a region appear
        reachable for a moment, and the request must then be retried.
        """
        if not RefusalCause.REGION_REACHABLE.explains(error):
            return super()._is_final(error)
        running_regions = [region_name(process.machine.region) for process in self._world.running]
        return self._world.healed and any(region in running_regions for region in self._regions)

    @override
    def on_refused(self, error: KvorumError) -> None:
        """The region could not be declared lost, so remove its destroyed nodes one by one.

        The rest of the region is left alone, because new nodes may have joined it.
        """
        world = self._world
        for machine in self._lost:
            if machine.member in world.machines:
                lost = MemberChange(0, machine.name, "lose", fewer_copies=True)
                done = partial(self._on_lost, machine)
                MembershipRequest(world, partial(ControlRequest, lost, MemberChanged), done)

    def _on_lost(self, machine: Machine, _: MemberChanged) -> None:
        self._world.depart(machine)


def declare_lost(world: "World", by: str, regions: list[str], lost: Sequence[Machine] = ()) -> None:
    """Have an operator in region ``by`` declare other regions lost.

    Only the machines in ``lost`` are really destroyed, and the other machines of those regions can
    still be running. If region ``by`` has itself been declared lost, the request also makes it
    serve clients again.
    """
    members = [
        machine.member
        for machine in world.all_machines.values()
        if machine.should_run and region_name(machine.region) == by
    ]
    if members:
        DeclareLostRequest(world, members[0], regions, lost)


MEMBERSHIP_FAULTS: Final[tuple[Callable[["World", PlannedFault, Random], str], ...]] = (
    join,
    leave,
    replace_all,
)
