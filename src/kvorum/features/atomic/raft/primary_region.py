"""Where the logs of atomic tables are: at the owners in the region that is home.

One writer changes a key after another only if all of them ask one leader. So atomic tables, their
change streams and what is built on them live in one region, and nodes of other regions pass
requests on to it. The records of decided rows come to the other regions like those of any table.

While another region becomes home (``features/rebalancing/primary_region_change.py``), its owners are *learners*: they get all rows
from the leaders at home. At first nobody waits for them; in the end rows and answers need a
majority of them, too.
"""

from collections.abc import Sequence

from kvorum.model.cluster.regions import Entries, entries_of, home_of, region_name
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import NOT_READY


class Home:
    """The owners of all logs under the topology in force, and which of them are in reach."""

    __slots__ = (
        "_changed_in", "_core", "_entries", "_next_entries", "_nowhere", "_removals", "comes",
        "is_here", "is_joint", "is_lost", "owned", "region", "taken",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        self._core = core
        self._nowhere = [NOT_READY] * core.ring.partitions
        self._entries: Entries = ()  # those of home, if this node is in another region
        self._next_entries: Entries = ()  # those of the next home, if there is one
        self._changed_in = 0  # the epoch of the last step of a change of home
        self.region = ""
        self.is_here = True
        self.comes = False  # this node's region becomes home
        self.is_joint = False  # rows and answers need a majority of the learners
        self.is_lost = False  # the last topology has given up the home of before, with its logs
        self._removals = len(core.ring.topology.removals)
        # By partition, as in ``Partitions``: whether this node owns the log, or takes its rows.
        self.owned = core.partitions.owned
        self.taken = core.partitions.taken
        self.on_topology()

    def on_topology(self) -> bool:
        """Look up where home is, in another topology; return whether that has changed."""
        ring, partitions = self._core.ring, self._core.partitions
        topology, change = ring.topology, ring.topology.home_change
        before = self.region, self._changed_in
        has_removed = len(topology.removals) > self._removals
        self._removals = len(topology.removals)
        self.region = home_of(topology.members, topology.voters)
        self.is_here = self.region == ring.region
        self._entries = () if self.is_here else entries_of(topology, self.region)
        self._next_entries = ()
        self.comes = self.is_joint = False
        if change is not None:
            self._changed_in = change.epoch
            if change.next is not None:
                self._next_entries = entries_of(topology, change.next)
                self.comes = change.next == ring.region
                self.is_joint = change.joint
        self.owned = partitions.owned if self.is_here else self._nowhere
        self.taken = partitions.taken if self.is_here or self.comes else self._nowhere
        self.is_lost = has_removed and self.region != before[0]
        return before != (self.region, self._changed_in)

    def owners(self, number: int) -> tuple[int, ...]:
        """Return the owners of a partition's log, the first one first."""
        return self._core.ring.owners(number) if self.is_here else self._entries[number].owners

    def learners(self, number: int) -> tuple[int, ...]:
        """Return who will own a partition's log when another region is home."""
        return self._next_entries[number].owners if self._next_entries else ()

    def epoch_of(self, number: int) -> int:
        """Return the epoch in which the holders of a partition's log were last changed."""
        if self.is_here and not self._changed_in:
            return self._core.ring.partition_epoch(number)
        entries = self._core.ring.entries if self.is_here else self._entries
        epoch = max(entries[number].epoch, self._changed_in)
        return max(epoch, self._next_entries[number].epoch) if self._next_entries else epoch

    @property
    def moves(self) -> bool:
        """Whether another region becomes home."""
        return self._next_entries != ()

    def meet(self, number: int, anew: bool = False) -> None:
        """Have this learner exchange a partition with home: a log lacks what came before it.

        Unless ``anew`` is set, only if a member that was to be met has ceased to be an owner.
        """
        core = self._core
        if not core.ring.is_owner(core.me, number):
            return
        owners = self.owners(number)
        there = tuple([each for each in core.anti_entropy.counterparts(number) if each in owners])
        unmet = core.partitions.get(number).unmet
        if anew or any(core.ring.is_far(each) and each not in there for each in unmet):
            core.catch_up.require_sync_with(number, there)

    def is_volatile(self, member: int) -> bool:
        """Return whether a member keeps its data in memory only."""
        return self._core.peer_features.volatile.get(member, False)

    def oldest_epoch(self, number: int) -> int:
        """Return the epoch under which rows must at least be sent."""
        if self.is_here and not self._changed_in:
            return self._core.partitions.epochs[number]
        return self.epoch_of(number)

    def first_in_reach(self, number: int) -> int:
        """Return the first owner in this region that answers, which should lead where nobody does.

        Clients send most requests to it.
        """
        core = self._core
        for owner in core.ring.owners(number):
            link = core.env.links.get(owner)
            if link is None or (link.alive and not link.silent):
                return owner
        return core.me

    def missing(self, number: int) -> str:
        """Return which owners are out of reach, if the others are not a majority; else nothing."""
        core = self._core
        owners, links = core.ring.owners(number), core.env.links
        missing = [each for each in owners if each != core.me and not links[each].alive]
        if 2 * len(missing) < len(owners):
            return ""
        members = [core.ring.member(each) for each in missing]
        return ", ".join([each.name for each in members if each is not None])

    def route(self, number: int) -> list[int]:
        """Return the owners of a log that answer this node in another region, the best last.

        That is the first one, who leads unless it has failed.
        """
        return self._best(self.owners(number))[::-1]

    def answering(self) -> list[int]:
        """Return the members at home that answer this node, the best first."""
        members = self._core.ring.topology.members
        return self._best([member.id for member in members if member.region == self.region])

    def _best(self, members: Sequence[int]) -> list[int]:
        env = self._core.env
        answering = [each for each in members if env.reaches(each)]
        return sorted(answering, key=lambda each: each in env.links and env.links[each].silent)

    @property
    def name(self) -> str:
        """The region's name for people."""
        return region_name(self.region)

    @property
    def absence(self) -> str:
        """The error text for applications while the primary region is unreachable."""
        return (
            f"atomic tables are unavailable in this region, because the primary region {self.name} "
            "is unreachable. Try again later (kvorum status shows the state of the regions)"
        )
