"""Compares what one call needs with the nodes that were healthy during a period."""

from collections.abc import Callable, Collection, Iterator
from functools import cached_property
from typing import cast

from kvorum.base.overrides import override
from kvorum.client.core.node_connection import BACKOFF_MAX_US
from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.regions import entries_of, primary_region_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import engine_key
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.health import Health
from kvorum.simulator.checks.availability.judged_world import JudgedWorld
from kvorum.simulator.checks.availability.needs import Group, Majority, Need, Nodes, Replicas
from kvorum.simulator.runtime.troubles import ONGOING, Period, Trouble

Counts = Callable[[Period], bool]  # Says whether a trouble makes its node or link unusable.


class Situation:
    """A call, and the troubles of the cluster from the time ``since`` until now."""

    def __init__(
        self, world: JudgedWorld, call: Call, since: int, topologies: list[Topology]
    ) -> None:
        """``topologies`` are all that may have been in force. Each must provide the nodes."""
        self._world = world
        self._call = call
        self._topologies = topologies
        self.health = Health(world, since)
        routes = call.client.session.routes
        given = [world.member_at(connection.address) for connection in routes.given]
        regions = [world.all_machines[one].region for one in given if one in world.all_machines]
        self.region = routes.region if routes.region is not None else next(iter(regions), "")
        for member in call.sent_to & routes.remote_members.keys():
            # The client has turned to another region, because its own nodes were slow.
            self.region = world.all_machines[member].region
        # The members to which the client may send the call.
        if call.target:
            members = routes.topology.members if routes.topology else ()
            is_known = any(one.id == call.target for one in members)
            self.contacts = [call.target] if is_known and world.ring.member(call.target) else []
        elif routes.only_given or routes.topology is None:
            self.contacts = given
        else:
            self.contacts = [one.id for one in routes.topology.members if one.region == self.region]
        # While a client has a connection to another region or to a node that has become silent, it
        # connects to the others only after a pause.
        has_silent = any(one.ended == ONGOING for one in self.troubles(self.contacts))
        pause_us = BACKOFF_MAX_US if world.plan.regions or has_silent else 0
        self._contact_health = Health(world, since, pause_us)

    @cached_property
    def partitions(self) -> Collection[int]:
        request, ring = self._call.request, self._world.ring
        if request is None or not request.table_id:
            return range(ring.partitions)
        key = engine_key(ring.hash_key, request.table_id, request.partition_key, b"")
        return [ring.partition_of_engine_key(key)]

    def replicas(self, need: Need) -> Iterator[Replicas]:
        """Yield each set of nodes that must meet a need. A partition that moves has two."""
        for topology in self._topologies:
            if need is Majority.OF_VOTERS:
                yield Replicas(frozenset(topology.voters or [one.id for one in topology.members]))
                continue
            primary = primary_region_of(topology.members, topology.voters)
            is_local = need is not Majority.OF_OWNERS and self.region in topology.regions
            regions, change = [self.region if is_local else primary], topology.home_change
            if need is Majority.OF_OWNERS and change and change.joint and change.next is not None:
                regions.append(change.next)  # The last step of a promotion needs both regions.
            for entries in [entries_of(topology, region) for region in regions]:
                for entry in [entries[partition] for partition in self.partitions]:
                    for owners in filter(None, (entry.owners, entry.others)):
                        yield Replicas(frozenset(owners), frozenset(entry.fallbacks or ()))

    @property
    def has_new_primary_region(self) -> bool:
        return len({primary_region_of(one.members, one.voters) for one in self._topologies}) > 1

    @property
    def has_new_loss_of_region(self) -> bool:
        return len({tuple(one.removals) for one in self._topologies}) > 1

    @staticmethod
    def ids(nodes: Nodes) -> frozenset[int]:
        return cast("frozenset[int]", nodes)

    @cached_property
    def _all_replicas(self) -> set[Replicas]:
        return {replicas for need in self._call.needs for replicas in self.replicas(need)}

    @cached_property
    def owners(self) -> set[int]:
        """The owners or voters that the call may use."""
        return {node for one in self._all_replicas for node in self.ids(one.owners)}

    @cached_property
    def fallbacks(self) -> set[int]:
        return {node for one in self._all_replicas for node in self.ids(one.fallbacks)}

    @property
    def members(self) -> set[int]:
        """All members that the call may use."""
        return self.owners | self.fallbacks | set(self.contacts)

    def troubles(self, members: Collection[int]) -> list[Period]:
        return self.health.among(members, self._call.client.host)

    def reached(self, counts: Counts) -> set[int]:
        """Return the healthy contacts of the client."""
        among, host = self._contact_health.among, self._call.client.host
        return {one for one in self.contacts if not any(map(counts, among([one], host)))}

    def is_served(
        self,
        counts: Counts,
        through: Collection[int] = (),
        uses_fallbacks: bool = True,
        needs_disks: bool = True,
        needs: tuple[Need, ...] = (),
    ) -> bool:
        """Return whether healthy nodes that include ``through`` meet the call's needs."""
        reached = self.reached(counts)
        groups = [
            self._group(nodes, needs_disks)
            for nodes in self.health.groups(counts)
            if nodes & reached and nodes.issuperset(through)
        ]
        return bool(groups) and all(
            any(_is_met(need, replicas, group) for group in groups)
            for need in needs or self._call.needs
            for replicas in {
                one if uses_fallbacks else Replicas(one.owners) for one in self.replicas(need)
            }
        )

    def _group(self, nodes: frozenset[int], needs_disks: bool) -> Group:
        machines = self._world.all_machines
        domains = FailureDomains(self._topologies[-1].members)
        without_data = [
            node
            for node in nodes
            if any(one.trouble is Trouble.NO_DATA for one in self.health.of_node(node))
        ]
        return Group(
            nodes,
            frozenset(without_data),
            frozenset(node for node in nodes if machines[node].volatile and needs_disks),
            domains.count,
        )

    @override
    def __str__(self) -> str:
        """Describe the nodes and their recent troubles, with times in milliseconds."""
        health, host = self.health, self._call.client.host
        members = sorted(self.owners | self.fallbacks)
        periods = {str(member): health.of_node(member) for member in sorted(self.members)}
        for member in members:
            others = (*(one for one in members if one > member), host)
            periods |= {f"{member}-{other}": health.of_link(member, other) for other in others}
        troubles = [
            f"{subject} {', '.join(dict.fromkeys(map(_describe, own)))}"
            for subject, own in periods.items()
            if own
        ]
        return (
            f"it began at {self._call.began // 1000} ms, with the needs {self._call.needs}, "
            f"owners {sorted(self.owners)}, fallback nodes {sorted(self.fallbacks)}, "
            f"troubles: {'; '.join(troubles) or 'none'}"
        )


def _describe(period: Period) -> str:
    ended = "now" if period.ended == ONGOING else period.ended // 1000
    return f"{period.trouble.name.lower()} {period.began // 1000}-{ended}"


def _is_met(need: Need, replicas: Replicas, group: Group) -> bool:
    if isinstance(need, Majority):
        return group.has_majority(replicas.owners)
    return need.is_met(replicas, group)
