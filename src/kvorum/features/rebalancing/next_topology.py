"""Makes the next epoch, a slice at a time: clients and members wait for every turn.

**Targets.** Where each partition should get to follows from the members. That takes a second in a
large cluster, so it is worked out beside the turns (``Environment.run_in_thread``).

**Rounds.** The planner then looks at the partitions that are not where they should be, some in each
turn, and collects the steps that they can take. An epoch changes few entries, since every member
puts it in force within one turn, in which clients wait; the next epoch follows soon.
"""

from collections import OrderedDict
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from kvorum.features.rebalancing.primary_region_change import is_changing, next_step
from kvorum.features.rebalancing.transitions import Steps, gone_members, succeed
from kvorum.model.cluster.member_status import State
from kvorum.model.cluster.regions import view_of
from kvorum.model.cluster.topology import Member, PartitionEntry, Topology
from kvorum.model.placement.legacy_fallbacks import written_down
from kvorum.model.placement.rebalance import Placed, rebalance
from kvorum.model.placement.validate import check_plan
from kvorum.protocol.core import Core

if TYPE_CHECKING:
    from kvorum.features.rebalancing.controller import Planning

CHANGES_LEAST: Final = 64  # entries that one epoch may change; but in large clusters ...
CHANGES_SHIFT: Final = 6  # ... one in 64, as there every epoch by itself costs more
VISITS_MAX: Final = 64  # partitions in one turn
SLICE_PAUSE: Final = 4_000  # between two turns of a round
NEXT_ROUND: Final = 50_000  # after an epoch that had no room for all steps


class Targets:
    """The owners that partitions should get, given the members and which of them are dead."""

    __slots__ = ("made_for", "open", "placed", "refused")

    def __init__(self, topology: Topology, dead: tuple[int, ...]) -> None:
        """Work out where copies should be; in any thread, as only the arguments are touched."""
        self.made_for = (without_disks(topology), dead)
        self.refused = ""  # why partitions stay where they are, if the plan breaks a rule
        self.placed: list[Placed] = []
        for region in topology.regions:
            self.placed += self._place(view_of(topology, region), dead)
        self.open = [
            number
            for number, entry in enumerate(written_down(topology))
            if not is_there(entry, self.placed[number])
        ]

    def _place(self, topology: Topology, dead: tuple[int, ...]) -> list[Placed]:
        """Return where the partitions of one region should be."""
        entries = written_down(topology)
        present = [
            Placed(entry.next_owners or entry.owners, entry.fallbacks or ()) for entry in entries
        ]
        copies = [(*entry.owners, *entry.others, *entry.keepers) for entry in entries]
        gone = gone_members(topology, dead)
        placed = rebalance(topology.members, topology.n, present, gone, copies)
        refused = check_plan(topology.members, topology.n, present, placed, gone)
        self.refused = self.refused or refused
        return present if refused else placed


def is_there(entry: PartitionEntry, target: Placed) -> bool:
    """Return whether a partition is where it should be, and nothing of its move is left."""
    return (
        entry.owners == target.owners
        and entry.fallbacks == target.fallbacks
        and not (entry.next_owners or entry.last_owners or entry.keepers or entry.passed)
    )


def without_disks(topology: Topology) -> tuple[Member, ...]:
    """Return the members as far as they matter for the placement of partitions."""
    return tuple(msgspec.structs.replace(member, disk="") for member in topology.members)


class Planner:
    """Plans the next epochs while this node is the one to do so."""

    __slots__ = (
        "_changes_max", "_core", "_planning", "_queue", "_round", "_targets", "_wanted",
        "_was_full",
    )  # fmt: skip

    def __init__(self, core: Core, planning: "Planning") -> None:
        self._core = core
        self._planning = planning
        self._changes_max = max(CHANGES_LEAST, core.ring.partitions >> CHANGES_SHIFT)
        self._targets: Targets | None = None
        # What targets are being worked out for.
        self._wanted: tuple[tuple[Member, ...], tuple[int, ...]] = ((), ())
        # Partitions that may not be where they should be; those looked at go to the end.
        self._queue: OrderedDict[int, None] = OrderedDict()
        self._round: Iterator[None] | None = None  # the present one, which takes many turns
        self._was_full = False  # the last epoch had no room for all steps

    @property
    def is_done(self) -> bool:
        """Whether all partitions are where they should be, given the present members."""
        targets = self._targets
        present = (without_disks(self._core.ring.topology), self._planning.find_dead())
        return targets is not None and targets.made_for == present and not self._queue

    def on_topology(self, changed: list[int]) -> None:
        """Begin anew under another topology, in which these entries are others."""
        self._round = None
        ring, queue = self._core.ring, self._queue
        total = len(ring.topology.partitions)
        if ring.far:
            firsts = range(0, total, ring.partitions)  # of each region
            changed = [first + number for first in firsts for number in ring.affected]
        for number in [each for each in queue if each >= total]:
            del queue[number]  # Its region has gone.
        queue.update(dict.fromkeys(changed))
        if self._was_full:
            self._core.timers.at(self._core.env.now + NEXT_ROUND, self.on_timer)

    def on_timer(self) -> None:
        if self._round is not None:
            next(self._round, None)
        elif self._was_full and self._planning.may_plan():
            self.plan()

    def plan(self) -> None:
        """Begin a round, unless one is under way or there are no targets yet."""
        dead = self._planning.find_dead()
        if self._round is None and is_changing(self._core.ring.topology) and self._change_home():
            return
        if self._round is None and self._has_targets(self._core.ring.topology, dead):
            self._round = self._make_epoch(dead)
            next(self._round, None)

    def _change_home(self) -> bool:
        """Propose the next step to another home; return whether partitions have to wait for it."""
        core = self._core
        topology, members = core.ring.topology, core.members
        doubted = [each.member for each in members.beliefs() if each.state == State.SUSPECT]
        step = next_step(topology, core.me, self._planning.words, members.gone, doubted)
        if step is not None:
            self._planning.decree.propose(step)
        change = topology.home_change
        return step is not None or (change is not None and change.joint)

    def _has_targets(self, topology: Topology, dead: tuple[int, ...]) -> bool:
        """Return whether there are targets for these members; else have them worked out."""
        wanted = (without_disks(topology), dead)
        if self._wanted != wanted:
            self._wanted = wanted
            self._core.env.run_in_thread(partial(Targets, topology, dead), self._take_targets)
        return self._targets is not None and self._targets.made_for == wanted

    def _take_targets(self, targets: Targets) -> None:
        if targets.made_for != self._wanted:
            return  # The members have changed again.
        if targets.refused:
            self._core.env.report("plan_refused", reason=targets.refused)
        self._targets = targets
        self._queue.update(dict.fromkeys(targets.open))

    def _make_epoch(self, dead: tuple[int, ...]) -> Iterator[None]:
        """Look at the queued partitions, some in each turn, and propose what they can do next."""
        core, queue = self._core, self._queue
        topology = core.ring.topology
        lost = [member.id for member in topology.members if member.state == "lost"]
        steps = Steps(self._planning.words, lost, core.members.gone, dead)
        entries = list(written_down(topology))
        changes = 0
        for visited in range(len(queue)):
            if visited and visited % VISITS_MAX == 0:
                core.timers.at(core.env.now + SLICE_PAUSE, self.on_timer)
                yield
            if changes >= self._changes_max:
                break
            assert self._targets is not None  # Others may have come since the last turn.
            number, _ = queue.popitem(last=False)
            entry, target = entries[number], self._targets.placed[number]
            if is_there(entry, target):
                continue
            queue[number] = None
            near = number % core.ring.partitions
            entries[number] = steps.next_entry(near, entry, target, topology.epoch + 1)
            changes += entries[number] is not entry
        self._round = None
        self._was_full = changes >= self._changes_max
        successor = succeed(
            topology, core.me, self._with_disks(topology), tuple(entries), absent=dead
        )
        if changes or (successor.members, successor.voters) != (topology.members, topology.voters):
            self._planning.decree.propose(successor)

    def _with_disks(self, topology: Topology) -> tuple[Member, ...]:
        """Return the members, each with the disk that it has named last.

        A voter whose disk was replaced votes again only after that.
        """
        disks = {member: word.disk for member, word in self._planning.words.items()}
        return tuple(
            msgspec.structs.replace(each, disk=disks.get(each.id, each.disk))
            for each in topology.members
        )
