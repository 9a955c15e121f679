"""Computes the next topology of a rebalance, in small steps that do not delay requests.

**Targets.** The target owners of each partition follow from the list of members. Computing them
takes about a second in a large cluster, so it happens in a thread (``Environment.run_in_thread``).

**Rounds.** The planner then examines the partitions that have not reached their targets, as
background work, and collects the next step of each. One epoch changes only a few assignments,
because every member applies it within a single iteration, during which clients wait.

A round starts as soon as there is a new topology, target or progress report. Its result is proposed
at once only if the epoch is full, or if no partition has to wait. Otherwise the steps are left to
the controller's periodic round, so that a long transfer does not cause a stream of tiny epochs.

**Disk checks.** Each step makes the partition's Raft leader step down. With a dead owner, the next
election can need the disks of all other owners, whereas the old leader could serve reads without
any. An idle disk can hang unnoticed, so such a step is postponed by one epoch, and is taken only
when the other owners have reported that epoch as synced.
"""

from collections import OrderedDict
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from kvorum.base.overrides import override
from kvorum.features.rebalancing.primary_region_change import is_promoting, next_step
from kvorum.features.rebalancing.transitions import (
    MoveTransitions,
    gone_members,
    spread_voters,
    successor_of,
)
from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.regions import view_of
from kvorum.model.cluster.topology import Member, PartitionEntry, Topology
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks
from kvorum.model.placement.machine_spread import is_spread_noted, plans_by_machine
from kvorum.model.placement.rebalance import PartitionPlacement, rebalance
from kvorum.model.placement.validate import PlanInvalid, check_plan
from kvorum.protocol.background.scheduler import Task, take_steps
from kvorum.protocol.core import Core

if TYPE_CHECKING:
    from kvorum.features.rebalancing.controller import RebalanceController

# In a small cluster, one new topology may change the owners of at most this many partitions.
CHANGES_PER_EPOCH_MIN: Final = 64
# In a cluster with many partitions, one new topology may change 1/64 of the partitions (a right
# shift by 6). Distributing a topology is expensive in such a cluster, so fewer and larger changes
# are cheaper.
CHANGES_SHIFT: Final = 6
VISITS_MAX: Final = 8  # The number of partitions that are examined without a pause.
VISIT_COST: Final = 4  # The cost of examining a partition, in units of background work.
# The cost of applying a changed assignment. Charging it leaves time for requests between epochs.
CHANGE_COST: Final = 100


class TargetInputs(NamedTuple):
    """The facts whose change makes the planner compute new targets. See ``Targets``."""

    members: tuple[Member, ...]
    dead: tuple[int, ...]
    full: tuple[int, ...]
    down: tuple[int, ...]
    is_spread_noted: bool


class Targets:
    """The owners that each partition should finally have, given the live and dead members."""

    def __init__(
        self,
        topology: Topology,
        dead: tuple[int, ...],
        full: tuple[int, ...] = (),
        down: tuple[int, ...] = (),
    ) -> None:
        """Compute the target owners. This reads only the arguments, so it can run in any thread.

        ``full`` has the members that lack the disk space for further partitions, and ``down``
        those that do not respond.
        """
        self.inputs = TargetInputs(
            without_disks(topology), dead, full, down, is_spread_noted(topology)
        )
        self._by_machine = plans_by_machine(topology)
        self._full = full
        # Why the computed placement is invalid, or None if it is valid. No partitions are moved
        # while the placement is invalid.
        self.refused: PlanInvalid | None = None
        self.placed: list[PartitionPlacement] = []
        for region in topology.regions:
            self.placed += self._place(view_of(topology, region), dead)
        self.open = [
            number
            for number, entry in enumerate(entries_with_fallbacks(topology))
            if not is_at_target(entry, self.placed[number])
        ]

    def _expected_owners(self, entry: PartitionEntry) -> tuple[int, ...]:
        """Return the owners from which to plan, which disregard a transfer that lacks space.

        Otherwise a node that returns or joins would relieve full nodes only through moves that also
        wait for those nodes.
        """
        is_paused = any(
            node in self._full and node not in entry.owners for node in entry.next_owners
        )
        return entry.owners if is_paused else entry.next_owners or entry.owners

    def _place(self, topology: Topology, dead: tuple[int, ...]) -> list[PartitionPlacement]:
        """Return the target placement of one region's partitions."""
        entries = entries_with_fallbacks(topology)
        present = [
            PartitionPlacement(self._expected_owners(entry), entry.fallbacks or ())
            for entry in entries
        ]
        copies = [(*entry.owners, *entry.others, *entry.keepers) for entry in entries]
        gone = gone_members(topology, dead, self.inputs.down)
        placed = rebalance(topology.members, topology.n, present, gone, copies, self._by_machine)
        refused = check_plan(topology.members, topology.n, present, placed, gone, self._by_machine)
        self.refused = self.refused or refused
        return present if refused else placed


def is_at_target(entry: PartitionEntry, target: PartitionPlacement) -> bool:
    """Return whether a partition has reached its target and its move has completely finished."""
    return (
        entry.owners == target.owners
        and entry.fallbacks == target.fallbacks
        and not (entry.next_owners or entry.last_owners or entry.keepers or entry.passed)
    )


def without_disks(topology: Topology) -> tuple[Member, ...]:
    """Return the members without their disk ids, which do not affect the placement."""
    return tuple(msgspec.structs.replace(member, disk="") for member in topology.members)


class Planner(Task):
    """Computes and proposes new topologies while this node is in charge of partition moves."""

    def __init__(self, core: Core, planning: "RebalanceController") -> None:
        self._core = core
        self._controller = planning
        self._changes_max = max(CHANGES_PER_EPOCH_MIN, core.ring.partitions >> CHANGES_SHIFT)
        self._targets: Targets | None = None
        # The inputs of the placement computation that was started last.
        self._wanted: TargetInputs | None = None
        # The partitions that might not have their final owners yet. Each examined partition goes to
        # the end of the queue.
        self._queue: OrderedDict[int, None] = OrderedDict()
        # The number of partition assignments in all regions.
        self._assignments = len(core.ring.topology.partitions)
        # The generator that is computing the next topology, or None. The computation is spread over
        # many event loop iterations.
        self._round: Iterator[int] | None = None
        # Whether a round's inputs have changed since the last one began.
        self._has_news = False
        # Whether the next complete round proposes its steps however few they are.
        self._is_periodic = False
        # For each partition whose next step awaits a disk check, the epoch that must be synced.
        self._disk_checks: dict[int, int] = {}

    @property
    def is_done(self) -> bool:
        """Whether all partitions have reached their targets for the current members."""
        targets = self._targets
        present = self._inputs(self._core.ring.topology, self._controller.find_dead())
        return targets is not None and targets.inputs == present and not self._queue

    def on_topology(self, changed: list[int]) -> None:
        """Abandon the topology being computed, and queue the partitions that have changed."""
        self._round = None
        core = self._core
        if self._controller.may_plan():
            core.background.charge(CHANGE_COST * min(len(changed), self._changes_max))
        ring, queue = core.ring, self._queue
        total = len(ring.topology.partitions)
        if ring.remote_entries:
            # The topology lists the partition assignments of all regions one after another. These
            # are the indexes at which each region begins.
            firsts = range(0, total, ring.partitions)
            changed = [first + number for first in firsts for number in ring.affected]
        for number in range(total, self._assignments):
            queue.pop(number, None)  # The assignment belonged to a region that has been removed.
        self._assignments = total
        for number in changed:
            self._disk_checks.pop(number, None)
        queue.update(dict.fromkeys(changed))
        self.on_news()

    def on_news(self) -> None:
        """Start a round soon, because there is a new topology, target or progress report."""
        if self._controller.may_plan():
            self._has_news = True
            self._core.background.wake(self)

    def on_timer(self) -> None:
        """Start the periodic round."""
        self._is_periodic = True
        self.on_news()

    @override
    def work_for(self, allowance: int) -> int:
        if self._round is None and self._has_news:
            self._has_news = False
            if self._controller.may_plan():
                self.plan()
        if self._round is None:
            return 0
        return take_steps(self._round, allowance, self._core.env.cpu_time)

    def plan(self) -> None:
        """Start computing the next topology.

        Nothing is started if a computation is already running, or if the target owners are not
        known yet.
        """
        dead = self._controller.find_dead()
        if (
            self._round is None
            and is_promoting(self._core.ring.topology)
            and self._advance_promotion()
        ):
            return
        if self._round is None and self._has_targets(self._core.ring.topology, dead):
            self._round = self._make_epoch(dead)

    def _advance_promotion(self) -> bool:
        """Propose the next step in promoting a region to primary.

        Return whether partition moves must wait for the promotion.
        """
        core = self._core
        topology, members = core.ring.topology, core.members
        suspected = [
            status.member for status in members.statuses() if status.state == MemberState.SUSPECT
        ]
        step = next_step(topology, core.me, self._controller.reports, members.gone, suspected)
        if step is not None:
            self._controller.paxos.propose(step)
        change = topology.home_change
        return step is not None or (change is not None and change.joint)

    def _has_targets(self, topology: Topology, dead: tuple[int, ...]) -> bool:
        """Return whether the target placement is ready. If not, start computing the placement."""
        wanted = self._inputs(topology, dead)
        if self._wanted != wanted:
            self._wanted = wanted
            compute = partial(Targets, topology, dead, wanted.full, wanted.down)
            self._core.env.run_in_thread(compute, self._on_targets)
        return self._targets is not None and self._targets.inputs == wanted

    def _inputs(self, topology: Topology, dead: tuple[int, ...]) -> TargetInputs:
        # A member that is merely down matters only if its zone or machine also has a dead one.
        down = tuple(sorted(self._core.members.gone)) if dead else ()
        return TargetInputs(
            without_disks(topology), dead, self._find_full(), down, is_spread_noted(topology)
        )

    def _find_full(self) -> tuple[int, ...]:
        reports = self._controller.reports
        return tuple(sorted(member for member, report in reports.items() if report.lacks_space))

    def _on_targets(self, targets: Targets) -> None:
        if targets.inputs != self._wanted:
            return  # The membership has changed again during the computation.
        if targets.refused:
            self._core.env.report("plan_refused", reason=str(targets.refused))
        self._targets = targets
        self._disk_checks.clear()
        self._queue.update({number: None for number in targets.open if number < self._assignments})
        self.on_news()

    def _make_epoch(self, dead: tuple[int, ...]) -> Iterator[int]:
        """Examine the queued partitions and propose their next steps, yielding the costs."""
        core, queue = self._core, self._queue
        topology = core.ring.topology
        lost = [member.id for member in topology.members if member.state == "lost"]
        steps = MoveTransitions(self._controller.reports, lost, core.members.gone, dead)
        entries = list(entries_with_fallbacks(topology))
        changes, needs_epoch = 0, False
        for visited in range(len(queue)):
            if visited and visited % VISITS_MAX == 0:
                yield VISITS_MAX * VISIT_COST
            if changes >= self._changes_max:
                break
            # The target placement can be recomputed while this generator is paused, but is never
            # reset to None.
            assert self._targets is not None
            number, _ = queue.popitem(last=False)
            entry, target = entries[number], self._targets.placed[number]
            if is_at_target(entry, target):
                continue
            queue[number] = None
            partition = number % core.ring.partitions
            step = steps.next_entry(partition, entry, target, topology.epoch + 1)
            if step is entry or not steps.needs_disk_check(entry):
                self._disk_checks.pop(number, None)
            else:
                epoch = self._disk_checks.setdefault(number, topology.epoch + 1)
                needs_epoch |= epoch > topology.epoch
                if not steps.have_synced(entry, epoch):
                    continue
            entries[number] = step
            changes += step is not entry
        self._round = None
        if changes < min(self._changes_max, len(queue)) and not self._is_periodic:
            return
        self._is_periodic = False
        successor = successor_of(
            topology, core.me, self._with_disks(topology), tuple(entries), absent=dead
        )
        voters = spread_voters(successor, self._controller.find_responding())
        successor = msgspec.structs.replace(successor, voters=voters)
        has_same_members = (successor.members, successor.voters) == (
            topology.members,
            topology.voters,
        )
        if changes or needs_epoch or not has_same_members:
            self._controller.paxos.propose(successor)

    def _with_disks(self, topology: Topology) -> tuple[Member, ...]:
        """Return the members, each with the disk id from its latest progress report.

        A voter whose disk was replaced can vote again only after the new disk id is stored in a
        topology.
        """
        disks = {member: report.disk for member, report in self._controller.reports.items()}
        return tuple(
            msgspec.structs.replace(node, disk=disks.get(node.id, node.disk))
            for node in topology.members
        )
