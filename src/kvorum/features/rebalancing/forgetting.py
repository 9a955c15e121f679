"""Declares a member lost when it has been dead for ``forget_after_s``, if no data depends on it.

A dead member stays assigned to its partitions as a draining node, because it may have writes that
the owners lack. The planner forgets it only if each of those partitions has ``n`` other owners, and
every other node of those partitions, and every voter that is up, confirms that:

- it considers the member dead too, so that a partial network partition removes nobody;
- its replicas are complete, and it has delivered its hints; and
- it knows of no crash, lost disk or table with ``w=1`` that may have left a write only on the
  member (``disk_losses.py``).

Every acknowledged write therefore survives, unless its own request has asked for ``w=1``. A node
that is cut off can accept such a write, so no other node can know of it. Two dead members sharing a
partition are never forgotten, because together they may have been a write quorum. The exception is
the nodes of one machine, which count only once toward a quorum. They are forgotten together,
because each would otherwise be a survivor of the other's lost disk. A dead zone of several machines
is not forgotten, and neither is a machine or zone that the cluster waits for (``gone_members``).

A majority of the voters must have seen the member dead for the whole period, because the planner
alone may have been isolated. They use their monotonic clocks, so a restart can only prolong the
period.

The confirmations apply to one epoch, and the planner keeps no other state. The resulting topology
is the one that ``kvorum remove --lost`` proposes, so backups know how to handle it.
Atomic tables do not depend on the member, because a draining node is in no Raft group.
"""

from collections.abc import Collection, Iterable, Iterator
from functools import partial
from typing import Final

import msgspec

from kvorum.base.thresholds import FORGET_AFTER_S
from kvorum.features.rebalancing.controller import RebalanceController
from kvorum.features.rebalancing.disk_losses import DiskLosses, sharing_partitions
from kvorum.features.rebalancing.primary_region_change import is_promoting
from kvorum.features.rebalancing.transitions import gone_members, successor_of
from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.regions import entries_of, holders, view_of
from kvorum.model.cluster.topology import Member, Topology
from kvorum.protocol.core import Core
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.replicas.partition_state import ReplicaRole, ReplicaState
from kvorum.wire.messages.membership_changes import ForgetQuery, ForgetResponse

# A check reads all assignments, so it is repeated at most this often, unless the period is shorter.
CHECK_INTERVAL_US: Final = 10_000_000


def down_together(topology: Topology, member: int, down: Collection[int]) -> list[Member]:
    """Return a member and the other nodes of its machine that are down, ordered by id."""
    machine_of = failure_domains(topology.members)
    return [
        node
        for node in sorted(topology.members, key=lambda node: node.id)
        if machine_of[node.id] == machine_of.get(member)
        and (node.id == member or (node.id in down and node.state != "lost"))
    ]


def topology_obstacle(topology: Topology, member: Member, down: Collection[int]) -> str:
    """Return why a member must not be forgotten while the members in ``down`` are down, or ""."""
    if member.region not in topology.regions:
        return f"its region is leaving, and may have unreplicated writes. {_remedy(member.name)}"
    together = [node.id for node in down_together(topology, member.id, down)]
    sharing = sharing_partitions(topology, member.id)
    if also_down := [other for other in sharing if other in down and other not in together]:
        names = _names(topology, [member.id, *also_down])
        return f"{names} are down, and may have the only replicas of some writes. {_remedy(names)}"
    region = view_of(topology, member.region)
    others = [node for node in region.staying if node.id not in together]
    if len(others) < topology.n:
        return f"too few nodes remain for n={topology.n} replicas. Start it, or add a node"
    if member.id not in gone_members(region, together, down):
        return (
            "no other machine or zone can take its replicas. Start it, or add a machine in its "
            "place"
        )
    entries = [
        entry for entry in entries_of(topology, member.region) if member.id in holders(entry)
    ]
    if any(all(owner in together for owner in entry.owners) for entry in entries):
        return f"it has the only replica of some partitions. {_remedy(member.name)}"
    if any(member.id in entry.owners or len(entry.owners) < topology.n for entry in entries):
        return "its replicas have not all been re-created yet"
    return "the primary region is being changed" if is_promoting(topology) else ""


def _names(topology: Topology, members: Collection[int]) -> str:
    return ", ".join(member.name for member in topology.members if member.id in members)


def _remedy(names: str) -> str:
    return (
        f"Start {names} again (scale back up, if you have scaled down), or accept the loss with "
        "`kvorum remove NAME --lost`"
    )


class Forgetting:
    """Asks for the confirmations while this node is the planner, and gives this node's own."""

    def __init__(self, core: Core, controller: RebalanceController, losses: DiskLosses) -> None:
        self._core = core
        self._controller = controller
        self._losses = losses
        self._period_us = core.config.forget_after_s * 1_000_000
        self._checks_at = 0
        self._obstacles: dict[Member, str] = {}

    @property
    def obstacles(self) -> dict[str, str]:
        """Why this node, as the planner, cannot forget each dead member, by the member's name."""
        gone = self._core.members.gone
        return {member.name: text for member, text in self._obstacles.items() if member.id in gone}

    # The planner.

    def check(self) -> None:
        """Forget the members whose period is over, or find out what prevents it."""
        core, controller = self._core, self._controller
        if not self._period_us or core.env.now < self._checks_at:
            return
        self._checks_at = core.env.now + min(CHECK_INTERVAL_US, self._period_us)
        # If all voters are down, there is no planner, so every node reports the obstacles.
        is_responsible = controller.planner == core.me or controller.planner in core.members.gone
        dead = controller.find_dead() if is_responsible else ()
        topology, previous = core.ring.topology, self._obstacles
        self._obstacles = {}
        ready = []
        for member in topology.members:
            if member.id not in dead or member.state == "lost":
                continue
            if obstacle := topology_obstacle(topology, member, core.members.gone):
                self._obstacles[member] = obstacle
            elif self._is_overdue(member.id) and controller.may_plan():
                if member in previous:
                    self._obstacles[member] = previous[member]
                ready.append(member)
        for member in ready:
            group = down_together(topology, member.id, core.members.gone)
            if member == group[0] and all(node in ready for node in group):
                self._ask(topology, group, member)

    def _ask(self, topology: Topology, group: list[Member], member: Member) -> None:
        """Ask for the confirmations for one member of a group that is forgotten together."""
        core = self._core
        voters = [voter for voter in self._controller.voters if voter not in core.members.gone]
        excused = {core.me, *[node.id for node in group]}
        asked = sorted({*sharing_partitions(topology, member.id), *voters} - excused)
        if unknown := [node for node in asked if not core.peer_features.handles(node, ForgetQuery)]:
            self._connect(unknown)
            names = _names(topology, unknown)
            self._obstacles[member] = f"these nodes are not connected: {names}"
            return
        query = ForgetQuery(0, member.id, topology.epoch)
        conclude = partial(self._conclude, group, member, query)
        core.queries.ask_all(dict.fromkeys(asked, query), ForgetResponse, conclude)

    def _connect(self, members: Iterable[int]) -> None:
        """Open the connections that a large cluster opens only on demand."""
        env = self._core.env
        for member in members:
            if member in env.on_demand and (link := env.link_to(member)) is not None:
                link.request_connection()

    def _conclude(
        self,
        group: list[Member],
        member: Member,
        query: ForgetQuery,
        results: dict[int, ForgetResponse | NoResponse],
    ) -> None:
        core, voters = self._core, self._controller.voters
        topology = core.ring.topology
        if topology.epoch != query.epoch:
            return
        results[core.me] = self.on_query(core.me, query)
        overdue = 0
        for node, result in sorted(results.items()):
            if isinstance(result, NoResponse) or result.objection:
                text = "does not respond" if isinstance(result, NoResponse) else result.objection
                self._obstacles[member] = f"node {_names(topology, [node])} {text}"
                return
            overdue += result.is_overdue and node in voters
        if 2 * overdue <= len(voters):
            self._obstacles[member] = "most voters have not seen it down for forget_after_s yet"
            return
        self._obstacles.pop(member, None)
        if member != group[-1]:
            self._ask(topology, group, group[group.index(member) + 1])
            return
        members = [
            msgspec.structs.replace(node, state="lost") if node in group else node
            for node in topology.members
        ]
        FORGET_AFTER_S.note()
        for forgotten in group:
            core.env.report("forgetting_member", member=forgotten.id)
        self._controller.paxos.propose(
            successor_of(topology, core.me, members, absent=self._controller.find_dead())
        )

    # Every node.

    def on_query(self, sender: int, query: ForgetQuery) -> ForgetResponse:
        objection = next(self._objections(query), "")
        return ForgetResponse(query.query, objection, self._is_overdue(query.member))

    def _is_overdue(self, member: int) -> bool:
        members = self._core.members
        down_us = self._core.env.now - members.abandoned_since(member)
        return member in members.gone and down_us >= self._period_us

    def _objections(self, query: ForgetQuery) -> Iterator[str]:
        core, dead = self._core, query.member
        if not self._period_us:
            yield "runs without forget_after_s. Set it on every node"
        me = core.ring.member(core.me)
        if core.ring.epoch != query.epoch or me is None or me.disk != self._controller.paxos.disk:
            yield "is waiting for a new topology"
        if dead not in core.members.gone:
            yield "does not consider it down"
        if objection := self._losses.objection(dead):
            yield f"{objection}. {_remedy(_names(core.ring.topology, [dead]))}"
        if not core.store.writable:
            yield "refuses writes"
        together = {node.id for node in down_together(core.ring.topology, dead, core.members.gone)}
        for partition in core.partitions.held():
            if dead not in core.ring.holders(partition.number):
                continue
            # After a crash, an owner waits for all draining nodes, including the dead ones.
            lacks_writes = partition.role == ReplicaRole.OWNER and {*partition.awaited} - together
            if lacks_writes or partition.state != ReplicaState.SERVING:
                yield "is still catching up"
            if not core.hints.loaded or core.hints.keys_of(partition.number):
                yield "still has hinted writes to deliver"
