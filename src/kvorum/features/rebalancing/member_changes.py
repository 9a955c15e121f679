"""The membership changes that clients can request.

Each change is a function from one topology to the next, so it can be retried after another change
has been chosen first. A change that is impossible is refused, with the reason and an alternative.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Sequence
from typing import Generic, TypeVar

import msgspec

from kvorum.base.overrides import override
from kvorum.errors import BadRequest, Refused
from kvorum.features.rebalancing.paxos import Proposal
from kvorum.features.rebalancing.primary_region_change import start_promotion, target_primary_region
from kvorum.features.rebalancing.transitions import next_member_id, recovered, successor_of
from kvorum.model.cluster.host_checks import advertised_host_error
from kvorum.model.cluster.lost_regions import are_declared_lost, regions_text
from kvorum.model.cluster.regions import primary_region_of, region_from_text, region_name
from kvorum.model.cluster.topology import (
    Member,
    Topology,
    TopologyInvalid,
    check_topology,
    encode_topology,
)
from kvorum.model.cluster.topology_history import past_sizes, with_remark
from kvorum.model.placement.machine_spread import SPREAD_NOTE, plans_by_machine
from kvorum.protocol.environment import ClientChannel, refused
from kvorum.wire.codec import encode
from kvorum.wire.messages.membership_changes import (
    JoinAnswer,
    JoinQuery,
    MemberChange,
    MemberChanged,
    MembershipRequest,
    RecoverQuery,
    SpreadQuery,
)

W = TypeVar("W", bound=MembershipRequest)


class RequestedChange(Proposal, ABC, Generic[W]):
    """One requested change, and the client that is waiting for it."""

    def __init__(self, client: ClientChannel, request: W, now: int) -> None:
        super().__init__()
        self.client = client
        self.request = request
        self.began_at = now
        # The members for whose confirmation the change last had to wait (``fork_rule.py``).
        self.awaited: list[Member] = []

    def is_applied(self, topology: Topology) -> bool:
        """Return whether the topology already contains the change. The default is False."""
        return False

    @abstractmethod
    def apply(self, topology: Topology, planner: int) -> Topology:
        """Return the next topology, with the change applied. Raises ``BadRequest``."""

    def proposal(self, topology: Topology, planner: int) -> Topology:
        """Return the topology to propose to the voters. Raises ``BadRequest``."""
        return self.apply(topology, planner)

    def response(self, topology: Topology) -> bytes:
        """Return the response for the client, after the change has been chosen."""
        return encode(MemberChanged(self.request.request, topology.epoch))

    def finish(self, answer: bytes | Refused) -> None:
        """Send the client its response, or the reason why the change was refused."""
        if isinstance(answer, Refused):
            answer = refused(self.request.request, answer)
        self.client.answer(answer)


def _checked(topology: Topology) -> Topology:
    try:
        check_topology(topology)
    except TopologyInvalid as error:
        raise BadRequest(str(error)) from None
    return topology


def _check_host(topology: Topology, name: str, host: str) -> None:
    """Refuse a member's host address if the other members could not connect to that address."""
    if problem := advertised_host_error(
        host, [member.host for member in topology.members if member.name != name]
    ):
        raise problem


def _names(members: Sequence[Member]) -> str:
    return ", ".join(member.name for member in members)


def _unknown(topology: Topology, name: str) -> BadRequest:
    return BadRequest(f"there is no member {name!r}; the members are {_names(topology.members)}")


def check_replica_count(topology: Topology, request: MemberChange) -> None:
    """Raise ``BadRequest`` if removing a member would leave fewer than ``n`` replicas.

    The request's ``fewer_copies`` flag skips the check. A member that is being declared lost is
    gone whether or not the request is refused. Such a request is therefore refused only if other
    members are leaving and could stay to provide the replicas.
    """
    own = topology.named(request.name)
    others = [
        member
        for member in topology.members
        if member is not own and (own is None or member.region == own.region)
    ]
    staying = [member for member in others if not member.state]
    leaving = [member for member in others if member.state == "leaving"]
    if request.fewer_copies or not staying or len(staying) >= _members_needed(topology):
        return
    text = (
        f"with only {_names(staying)} left, there would be fewer than n={topology.n} replicas of "
    )
    if request.action == "leave":
        text += "each key. Add another node first, or allow it with --fewer-copies"
        raise BadRequest(text)
    if request.action == "lose" and leaving and len(staying) < len(topology.staying):
        last = leaving[-1].name
        raise BadRequest(
            f"{text}each key, because {_names(leaving)} would leave too. Keep {last} (kvorum "
            f"leave {last} --undo), or allow it with --fewer-copies"
        )


def _members_needed(topology: Topology) -> int:
    """Return how many members must stay in a region. This is ``n``, except in a small cluster.

    A cluster that was created with fewer members may return to that size, so that its nodes can be
    replaced by a join and a leave. Replacing all nodes at once doubles the size, so a cluster that
    was ever larger has grown on purpose.
    """
    sizes = past_sizes(topology)
    is_small = len(topology.regions) == 1 and max(sizes) <= 2 * sizes[0]
    return min(topology.n, sizes[0]) if is_small else topology.n


class JoinChange(RequestedChange[JoinQuery]):
    """Adds a new member."""

    @override
    def is_applied(self, topology: Topology) -> bool:
        request, member = self.request, topology.named(self.request.name)
        return (
            member is not None
            and (member.host, member.port) == (request.host, request.port)
            and not member.state
        )

    @override
    def apply(self, topology: Topology, planner: int) -> Topology:
        request = self.request
        known = topology.named(request.name)
        if known is not None and known.state:
            raise BadRequest(
                f"the member {request.name} is {known.state}; wait until it has been removed"
            )
        if known is not None:
            raise BadRequest(
                f"there is already a member {request.name}, at {known.address}. Choose another "
                "name, or use that address if this is the same node"
            )
        _check_host(topology, request.name, request.host)
        for existing in topology.members:
            if (existing.host, existing.port) == (request.host, request.port):
                raise BadRequest(
                    f"the member {existing.name} already has the address {existing.address}; give "
                    f"{request.name} another address"
                )
        member = Member(
            next_member_id(topology),
            request.name,
            request.host,
            request.port,
            request.zone,
            request.weight,
            region=request.region,
        )
        return _checked(
            successor_of(
                topology, planner, members=(*topology.members, member), next_member=member.id + 1
            )
        )

    @override
    def response(self, topology: Topology) -> bytes:
        member = topology.named(self.request.name)
        assert member is not None
        return encode(JoinAnswer(self.request.request, member.id, encode_topology(topology)))


class MemberUpdate(RequestedChange[MemberChange]):
    """Changes one member: it leaves, cancels leaving, is declared lost, or gets new settings.

    Leaving and canceling can also apply to all members of a region.
    """

    def _affected(self, topology: Topology) -> list[Member]:
        """Return the members that the change applies to."""
        if self.request.of_region:
            region = region_from_text(self.request.name)
            return [member for member in topology.members if member.region == region]
        member = topology.named(self.request.name)
        return [] if member is None else [member]

    @override
    def is_applied(self, topology: Topology) -> bool:
        affected = self._affected(topology)
        if not affected:
            return self.request.action in ("leave", "lose")
        return all(member == self._changed(member) for member in affected)

    def _changed(self, member: Member) -> Member:
        request = self.request
        state = {"leave": "leaving", "lose": "lost", "stay": "", "set": member.state}[
            request.action
        ]
        return msgspec.structs.replace(
            member,
            host=request.host or member.host,
            port=request.port or member.port,
            zone=member.zone if request.zone is None else request.zone,
            weight=request.weight or member.weight,
            state=state,
        )

    @override
    def apply(self, topology: Topology, planner: int) -> Topology:
        request = self.request
        affected = self._affected(topology)
        if not affected:
            raise _unknown(topology, request.name)
        if any(member.state == "lost" for member in affected) and request.action != "lose":
            raise BadRequest(
                f"{request.name} was declared lost; it can only join again as a new node, with an "
                "empty data directory"
            )
        changed = {member.id: self._changed(member) for member in affected}
        if changed[affected[0].id].host != affected[0].host:
            _check_host(topology, request.name, changed[affected[0].id].host)
        members = tuple(changed.get(other.id, other) for other in topology.members)
        if all(other.state for other in members):
            kind = "region" if request.of_region else "member"
            raise BadRequest(
                f"{request.name} is the last {kind} of the cluster, so it cannot leave; stop it "
                "instead"
            )
        if not request.of_region:
            check_replica_count(topology, request)
        home = primary_region_of(topology.members, topology.voters)
        staying = [other.region for other in members if not other.state]
        if home not in staying:
            raise BadRequest(
                f"without {request.name}, no node would be left in the primary region "
                f"{region_name(home)}, which serves the atomic tables. Promote another region "
                f"first: kvorum region promote {region_name(staying[0])}"
            )
        return _checked(successor_of(topology, planner, members=members))


def check_removal(
    topology: Topology, regions: Sequence[str], me: int, answering: Collection[int]
) -> None:
    """Raise ``BadRequest`` if the member ``me`` is not allowed to declare these regions lost.

    ``answering`` lists the members that currently respond to ``me``.
    """
    present = topology.regions
    for region in regions:
        if region not in present:
            name = region_name(region)
            raise BadRequest(
                f"there is no region {name!r}; the regions are {regions_text(present)}"
            )
    # Include the members that are leaving, because their departure is canceled if all other members
    # are lost.
    others = [other for other in topology.members if other.state != "lost"]
    if len(present) == 1 and all(other.region in regions for other in others):
        raise BadRequest(f"{region_name(present[0])} is the last region, so it cannot be removed")
    own = next(member for member in topology.members if member.id == me)
    if own.region in regions:
        raise BadRequest(
            f"the request went to {own.name}, which is itself in {region_name(own.region)}; use "
            "--nodes to send it to a node of the surviving region"
        )
    reachable = [other for other in topology.members if other.id in answering or other.id == me]
    responding = [other.name for other in reachable if other.region in regions]
    if responding:
        listed = ", ".join(responding[:-1]) + (" and " if responding[1:] else "") + responding[-1]
        region = next(other.region for other in reachable if other.name == responding[0])
        raise BadRequest(
            f"{listed} of {regions_text(regions)} still respond{'' if responding[1:] else 's'}, so "
            "the region is not lost. To remove it without losing data, use kvorum region "
            f"remove {region_name(region)}"
        )
    heard = {member.region: None for member in reachable}
    silent = [region for region in present if region not in heard and region not in regions]
    if silent:
        all_silent = ",".join(map(region_name, [*regions, *silent]))
        raise BadRequest(
            f"no node of {regions_text(silent)} responds either. It may still be working with "
            f"the lost region, and the cluster would then split in two; declare {all_silent} "
            "lost together, or wait until it responds"
        )


class RegionPromotion(RequestedChange[MemberChange]):
    """Starts promoting another region to primary, or cancels a promotion that has not finished."""

    @override
    def is_applied(self, topology: Topology) -> bool:
        return region_from_text(self.request.name) == target_primary_region(topology)

    @override
    def apply(self, topology: Topology, planner: int) -> Topology:
        region = region_from_text(self.request.name)
        if region not in topology.regions:
            regions = regions_text(topology.regions)
            raise BadRequest(f"there is no region {self.request.name!r}; the regions are {regions}")
        is_home = region == primary_region_of(topology.members, topology.voters)
        return start_promotion(topology, planner, None if is_home else region)


class SpreadChange(RequestedChange[SpreadQuery]):
    """Allows the planner to move the owners that share a machine."""

    @override
    def is_applied(self, topology: Topology) -> bool:
        return plans_by_machine(topology)

    @override
    def apply(self, topology: Topology, planner: int) -> Topology:
        return with_remark(successor_of(topology, planner), SPREAD_NOTE)


class Recovery(RequestedChange[RecoverQuery]):
    """A request to continue after most voters, or whole regions, were permanently lost.

    If enough voters remain, removing regions is an ordinary change that goes through Paxos.
    """

    @override
    def is_applied(self, topology: Topology) -> bool:
        return are_declared_lost(topology, self.request.regions)

    def is_lost(self, member: Member) -> bool:
        """Return whether the operator has declared this member lost."""
        request = self.request
        return member.name in request.without or member.region in request.regions

    @override
    def proposal(self, topology: Topology, planner: int) -> Topology:
        """Return the topology without the lost regions, to be proposed to the voters."""
        members = [
            msgspec.structs.replace(member, state="lost") if self.is_lost(member) else member
            for member in topology.members
        ]
        return _checked(successor_of(topology, planner, members=members))

    @override
    def apply(self, topology: Topology, planner: int) -> Topology:
        for name in self.request.without:
            if topology.named(name) is None:
                raise _unknown(topology, name)
        # If all surviving members were about to leave the cluster, cancel their departure, because
        # no other node could take their data.
        stays = all(self.is_lost(member) for member in topology.staying)
        members = [
            # A voter may vote only if its disk matches the disk id in the topology. Clear the
            # stored disk ids, so that surviving members with replaced disks can vote. This is
            # unnecessary when a whole region is lost, because the survivors then still have their
            # disks.
            msgspec.structs.replace(
                other,
                disk=other.disk if self.request.regions else "",
                state="lost"
                if self.is_lost(other) or other.state == "lost"
                else ""
                if stays
                else other.state,
            )
            for other in topology.members
        ]
        if all(other.state for other in members):
            raise BadRequest("no member would be left in the cluster")
        return _checked(recovered(topology, planner, members))
