r"""What a node knows of each partition: who holds it, and what this node's own copy is good for.

The topology names the holders of a partition: its owners, while it moves the next or last owners
beside them, the listed fallbacks, and keepers. This node keeps one ``Partition`` object for each
partition that it knows something of. Where it is a holder itself, its copy is in one of these
states:

    ABSENT ---> INITIALISING ---> FILLING <---> SERVING
        \                          ^     ^         |
         `----> VERIFYING --------'       `- STALE <-'

A new copy is INITIALISING until it knows the partition's reap generation (``reap_generations.py``). A
copy that was there before this start is VERIFYING until another holder has confirmed that it missed
no reap round. A copy that may lack acknowledged writes is FILLING until it has exchanged with all
who may have them (``catch_up.py``). A SERVING copy answers reads. A copy that did miss a round is
STALE: it is taken out of use (``../protocol/stale_copies.py``) and then filled again.

``Partitions`` alone changes these objects. The request path reads flat lists instead, which
``Partitions`` keeps up to date: ``current``, ``taken``, ``owned``, ``copied``, ``epochs`` and
``behind``.
"""

from collections.abc import Iterable
from enum import IntEnum
from struct import Struct
from typing import Final

from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.keyspace import KEY_COMPLETE, KEY_EPOCH, KEY_UNADOPTED, SPACE_GENERATIONS
from kvorum.protocol.core import Core

# In place of a member that a copy awaits: anybody whose copy is complete. What all copies of a
# region have missed, only another region has.
ANYBODY: Final = 0
FIRST: Final = 0  # the generation that every partition begins with
NOT_READY: Final = -1  # in place of a generation: the partition is not served here

_generations: Final = Struct("<QQ")


class Part(IntEnum):
    """The role of this node for a partition, by the topology."""

    NONE = 0
    KEEPER = 1  # gives the owners what it has, and takes nothing
    FALLBACK = 2  # keeps hints
    TAKER = 3  # next or last owner: takes every write, and does not coordinate
    OWNER = 4


class State(IntEnum):
    """The use that can be made of this node's copy of a partition."""

    ABSENT = 0  # not a holder; records left from an earlier topology are not served
    INITIALISING = 1  # new, without a reap generation: takes and serves nothing
    VERIFYING = 2  # waits for another holder to confirm it: takes and serves nothing
    FILLING = 3  # takes writes; does not count for reads, as it may lack acknowledged writes
    SERVING = 4  # takes writes and answers reads
    STALE = 5  # missed a reap round: is taken out of use, then filled again


OPEN: Final = (State.FILLING, State.SERVING)  # states in which a copy takes writes


class Partition:
    """One partition as this node knows it. Only ``Partitions`` may change it."""

    __slots__ = (
        "awaited", "complete", "dropped", "generation", "lost_at", "number", "objection", "owners",
        "part", "state", "unmet",
    )  # fmt: skip

    def __init__(self, number: int, owners: tuple[int, ...]) -> None:
        self.number = number
        self.owners = owners  # member ids, in the order of the preference list
        self.part = Part.NONE  # this node's
        self.state = State.ABSENT  # of this node's copy
        self.generation = FIRST  # the reap generation that this node has entered
        self.dropped = FIRST  # the last generation whose round dropped anything, as far as known
        self.complete = False  # this store has once held every record of the partition
        self.awaited: tuple[int, ...] = ()  # members that may have what this copy lacks
        # While it moves: owners with which it was not exchanged in this epoch of its entry.
        self.unmet: tuple[int, ...] = ()
        self.lost_at = 0  # number of the last loss of records here (``CatchUp.losses``)
        # Generation and last drop of another holder that prove a copy under verification stale.
        self.objection: tuple[int, int] | None = None

    def awaits(self, member: int) -> bool:
        """Return whether this node has yet to exchange the partition with ``member``."""
        return member in self.awaited or member in self.unmet or ANYBODY in self.awaited


class Partitions:
    """All partitions, under the topology in force."""

    __slots__ = (
        "_all", "_complete", "_left", "_store", "awaiting", "behind", "copied", "current", "epochs",
        "initialising", "me", "owned", "ring", "stale", "taken", "unmet", "verifying",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        """Restore what the store knows. ``ring`` is updated in place by ``change``."""
        ring = core.ring
        self._store = core.store
        self.ring = ring
        self.me = core.me
        self._all: dict[int, Partition] = {}
        # By state.
        self.initialising: dict[int, Partition] = {}
        self.verifying: dict[int, Partition] = {}
        self.stale: dict[int, Partition] = {}
        self.awaiting: dict[int, Partition] = {}  # those with ``Partition.awaited``
        self.unmet: dict[int, Partition] = {}  # those with ``Partition.unmet``
        # By partition: the generation under which this node serves it, or ``NOT_READY``.
        self.current = [NOT_READY] * ring.partitions  # in any part
        self.taken = [NOT_READY] * ring.partitions  # the same if it takes the writes as its own
        self.owned = [NOT_READY] * ring.partitions  # the same if it is an owner
        self.copied = [NOT_READY] * ring.partitions  # the same if it compares its copy with others
        # The epoch of each entry that the cluster itself has changed; 0 for the others. Whoever
        # coordinates under an older one is refused.
        self.epochs = [0] * ring.partitions
        self.behind = [0] * ring.partitions  # 1 if this copy may lack acknowledged writes
        self._left: list[int] = []  # taken from this node, with a copy still to be removed
        # The complete marks as they are stored, which happens for each of thousands of partitions
        # when a whole disk turns out to be stale.
        self._complete = bytearray(ring.partitions + 7 >> 3)
        self._load()

    def _load(self) -> None:
        store, ring = self._store, self.ring
        end = SPACE_GENERATIONS + b"\xff" * 3
        for key, encoded in store.scan(SPACE_GENERATIONS, end, ring.partitions + 1):
            partition = self.get(int.from_bytes(key[len(SPACE_GENERATIONS) :], "big"))
            partition.generation, partition.dropped = _generations.unpack(encoded)
        listed = store.get(KEY_UNADOPTED)
        alone = len(ring.member_ids) == 1
        # A node that was the only member has written no list; it knows all generations.
        was_alone = (
            listed is None
            and store.start_count > 1
            and bool(store.scan(SPACE_RECORDS, SPACE_HINTS, 1))
        )
        epoch = int.from_bytes(store.get(KEY_EPOCH) or b"\1", "little")
        marks = store.get(KEY_COMPLETE) or b""
        for number in range(ring.partitions):
            self._note_epoch(number)
            if ring.partition_epoch(number) > epoch:
                self._reassign(self.get(number))  # The store does not name the last owners.
                continue
            part = self._part_in(number)
            if part == Part.NONE:
                continue
            partition = self.get(number)
            partition.part = part
            self._set_complete(partition, is_set(marks, number))
            self._begin_to_meet(partition)
            known = alone or was_alone if listed is None else not is_set(listed, number)
            if not known:
                self.become(partition, State.INITIALISING)
            elif alone or store.start_count == 1:
                self.open(partition)
            else:
                self.become(partition, State.VERIFYING)
        if ring.epoch != epoch:
            self._keep_epoch()
        elif self.initialising and listed is None:
            self.keep_initialising()

    def get(self, number: int) -> Partition:
        """Return the partition with this number; this node need not hold it."""
        found = self._all.get(number)
        if found is None:
            found = self._all[number] = Partition(number, self.ring.owners(number))
        return found

    def part_in(self, number: int) -> Part:
        """Return what this node is to a partition."""
        found = self._all.get(number)
        return Part.NONE if found is None else found.part

    def held(self) -> Iterable[Partition]:
        """Return the partitions that this node holds."""
        return [each for each in self._all.values() if each.state != State.ABSENT]

    def entered(self) -> Iterable[Partition]:
        """Return the partitions beyond the first generation, held or not."""
        return [each for each in self._all.values() if each.generation]

    @property
    def not_ready(self) -> int:
        """The number of partitions that this node holds but does not serve."""
        return len(self.initialising) + len(self.verifying) + len(self.stale)

    # The topology.

    def change(self, topology: Topology) -> list[int]:
        """Put a newer topology in force; return the partitions whose entries differ.

        There is no other way to change the topology. Where this node becomes a taker, it exchanges
        with all owners before its answers count for reads. Where it stops being a holder, it serves
        its records no longer. If the cluster itself has moved the partition it also removes them,
        since every owner has what they say.
        """
        had_far = bool(self.ring.far)
        changed = self.ring.put_in_force(topology)
        if had_far and not self.ring.far:
            for partition in list(self.awaiting.values()):
                self._met(partition, ANYBODY)  # Nobody else can have more than those here.
        if self.ring.far and not had_far:
            # New disks may have begun with the founders' topology, which names one region.
            for partition in list(self.awaiting.values()):
                self._await_new(partition, partition.awaited)
        for number in changed:
            self._note_epoch(number)
            self._reassign(self.get(number))
        self._keep_epoch()
        return changed

    def _note_epoch(self, number: int) -> None:
        entry_epoch = self.ring.partition_epoch(number)
        self.epochs[number] = entry_epoch if is_decided(self.ring.topology) else 0

    def _part_in(self, number: int) -> Part:
        """Return what this node is to a partition."""
        entry, me = self.ring.entries[number], self.me
        if me in entry.owners:
            return Part.OWNER
        if me in entry.next_owners or me in entry.last_owners:
            return Part.TAKER
        if me in entry.keepers:
            return Part.KEEPER
        return Part.FALLBACK if me in self.ring.fallbacks(number) else Part.NONE

    def _reassign(self, partition: Partition) -> None:
        """Apply the topology's entry for the partition, which has changed."""
        ring, number = self.ring, partition.number
        before, last_owners = partition.part, partition.owners
        part = partition.part = self._part_in(number)
        partition.owners = ring.owners(number)
        self._begin_to_meet(partition)
        if part >= Part.TAKER:
            if before >= Part.TAKER:
                passed = ring.entries[number].passed
                awaited = [
                    each
                    for each in partition.awaited
                    if each == ANYBODY or (each in self._copies(number) and each != passed)
                ]
                if not is_decided(ring.topology):
                    # Nobody has waited for the new owners to get their copies.
                    awaited += [each for each in partition.owners if each not in last_owners]
                self.await_members(partition, tuple(awaited))
            else:
                self._set_complete(partition, False)
                self._await_new(
                    partition,
                    partition.owners if ring.next_owners(number) else self._copies(number),
                )
        else:
            self._set_complete(partition, False)
            self.await_members(partition, ())
        if part == Part.NONE:
            self.become(partition, State.ABSENT)
            if is_decided(ring.topology):
                self._forget(partition)
        elif partition.state in OPEN:
            self.open(partition)  # The lists depend on this node's part.
        elif partition.state == State.ABSENT:
            low, high = ring.partition_range(number)
            has_copy = partition.generation or self._store.scan(low, high, 1)
            self.become(partition, State.VERIFYING if has_copy else State.INITIALISING)

    def _begin_to_meet(self, partition: Partition) -> None:
        """Note the owners that a move of the partition makes this node exchange with."""
        next_owners = self.ring.next_owners(partition.number)
        moves = self.me in next_owners or partition.part == Part.KEEPER
        far: tuple[int, ...] = ()
        if partition.part == Part.OWNER:  # Only owners compare their copies with other regions.
            far = tuple([each for each in partition.unmet if self.ring.is_far(each)])
        self.meet(partition, far + partition.owners if moves else far)

    def meet(self, partition: Partition, members: tuple[int, ...]) -> None:
        """Set the members to exchange with though this copy lacks nothing of before."""
        partition.unmet = self._but_me(members)
        if partition.unmet:
            self.unmet[partition.number] = partition
        else:
            self.unmet.pop(partition.number, None)

    def _copies(self, number: int) -> tuple[int, ...]:
        """Return the members that may have records of a partition besides hints."""
        return self.ring.takers(number) + self.ring.keepers(number)

    def _but_me(self, members: tuple[int, ...]) -> tuple[int, ...]:
        others = dict.fromkeys(members)
        others.pop(self.me, None)
        return tuple(others)

    def _forget(self, partition: Partition) -> None:
        """Remove this node's copy, and its generation: every owner has what it held."""
        self._left.append(partition.number)
        if partition.generation:
            partition.generation = partition.dropped = FIRST
            self._store.delete(SPACE_GENERATIONS + partition.number.to_bytes(2, "big"))

    def take_left(self) -> list[int]:
        """Return the partitions that the cluster has taken from this node, once each."""
        left, self._left = self._left, []
        return left

    def _keep_epoch(self) -> None:
        """Store the marks that depend on the topology, and then its epoch."""
        self.keep_initialising()
        self.keep_complete()
        self._store.put(KEY_EPOCH, self.ring.epoch.to_bytes(8, "little"))

    # States.

    def become(self, partition: Partition, state: State) -> None:
        """Change the state of this node's copy, and the lists that depend on it."""
        number = partition.number
        for index in (self.initialising, self.verifying, self.stale):
            index.pop(number, None)
        partition.state = state
        partition.objection = None
        part, generation = partition.part, partition.generation
        if state not in OPEN:
            part, generation = Part.NONE, NOT_READY
        self.current[number] = generation
        self.taken[number] = generation if part >= Part.TAKER else NOT_READY
        self.owned[number] = generation if part == Part.OWNER else NOT_READY
        copied = part >= Part.TAKER or part == Part.KEEPER
        self.copied[number] = generation if copied else NOT_READY
        if state == State.INITIALISING:
            self.initialising[number] = partition
        elif state == State.VERIFYING:
            self.verifying[number] = partition
        elif state == State.STALE:
            self.stale[number] = partition

    def open(self, partition: Partition) -> None:
        """Start to serve the partition, as FILLING or SERVING."""
        self.become(partition, State.FILLING if partition.awaited else State.SERVING)

    # Generations.

    def adopt(self, partition: Partition, generation: int, dropped: int) -> None:
        """Set the generation that the other holders know, before the partition is served."""
        partition.generation = generation
        self.note_drop(partition, dropped)

    def enter(self, partition: Partition, generation: int, dropped: int) -> None:
        """Serve the partition under a higher generation, which one log entry records."""
        assert generation > partition.generation
        self.adopt(partition, generation, dropped)
        self.open(partition)

    def note_drop(self, partition: Partition, dropped: int) -> None:
        """Store the partition's generation and its last drop, which never goes down."""
        partition.dropped = max(partition.dropped, dropped)
        state = _generations.pack(partition.generation, partition.dropped)
        self._store.put(SPACE_GENERATIONS + partition.number.to_bytes(2, "big"), state)

    def keep_initialising(self) -> None:
        """Store which partitions are INITIALISING."""
        self._store.put(KEY_UNADOPTED, self.bit_map(self.initialising))

    def bit_map(self, partitions: Iterable[int]) -> bytes:
        """Return a bit map of the ring's partitions in which those given are set."""
        bits = bytearray((self.ring.partitions + 7) >> 3)
        for number in partitions:
            bits[number >> 3] |= 1 << (number & 7)
        return bytes(bits)

    # Completeness.

    def await_members(self, partition: Partition, members: tuple[int, ...]) -> None:
        """Set the members still to be exchanged with. None at all completes the copy."""
        number = partition.number
        awaited = partition.awaited = self._but_me(members) if members else ()
        self.behind[number] = 1 if awaited else 0
        if awaited:
            self.awaiting[number] = partition
        else:
            self.awaiting.pop(number, None)
            if partition.part >= Part.TAKER:
                self._set_complete(partition, True)
        if partition.state in OPEN:
            partition.state = State.FILLING if awaited else State.SERVING

    def await_all(self, partition: Partition) -> None:
        """Require an exchange with everybody who may have records that this node lacks."""
        number = partition.number
        if partition.part >= Part.TAKER:
            self._await_new(partition, self._copies(number))
        self._begin_to_meet(partition)

    def _await_new(self, partition: Partition, members: tuple[int, ...]) -> None:
        """Await these members and, if this copy has never been complete, one that is."""
        if self.ring.far and not partition.complete:
            members += (ANYBODY,)
        self.await_members(partition, members)

    def met(self, partition: Partition, member: int, is_whole: bool = False) -> None:
        """Note an exchange with a member that was begun in this epoch of the entry.

        ``has_full_history`` says that the member's copy was complete by then, and lacked nothing.
        """
        if member in partition.unmet:
            partition.unmet = tuple(each for each in partition.unmet if each != member)
            if not partition.unmet:
                del self.unmet[partition.number]
        self._met(partition, member)
        if is_whole:
            self._met(partition, ANYBODY)

    def lacks_far_only(self, number: int) -> bool:
        """Return whether a copy has met all near ones, and waits for one that is complete."""
        return self.get(number).awaited == (ANYBODY,)

    def lacks_far(self, key: bytes, are_behind: bool) -> bool:
        """Return whether only another region may have all that there is of an engine key.

        Owners know that their copies wait for a complete one. Whoever stands in for them does not,
        so it has to think so if they answer, and ``are_behind``.
        """
        partition = self.get(self.ring.partition_of_engine_key(key))
        if partition.part < Part.TAKER:
            return are_behind and bool(self.ring.far)
        return ANYBODY in partition.awaited

    def _met(self, partition: Partition, member: int) -> None:
        if member in partition.awaited:
            left = tuple(each for each in partition.awaited if each != member)
            self.await_members(partition, left)

    def forget_complete(self, partitions: Iterable[Partition]) -> None:
        """Clear the complete marks: this store may lack records that it once held."""
        for partition in partitions:
            self._set_complete(partition, False)
        self.keep_complete()

    def _set_complete(self, partition: Partition, complete: bool) -> None:
        partition.complete = complete
        number = partition.number
        if complete:
            self._complete[number >> 3] |= 1 << (number & 7)
        else:
            self._complete[number >> 3] &= ~(1 << (number & 7))

    @property
    def complete_marks(self) -> bytes:
        """A bit map of the partitions that this store has once held every record of."""
        return bytes(self._complete)

    def keep_complete(self) -> None:
        """Store the complete marks if any has changed, unless the store takes no writes."""
        marks = self.complete_marks
        if self._store.writable and marks != (self._store.get(KEY_COMPLETE) or bytes(len(marks))):
            self._store.put(KEY_COMPLETE, marks)


def is_decided(topology: Topology) -> bool:
    """Return whether the cluster itself has made this topology; the first one is a person's."""
    return bool(topology.previous)


def is_set(bits: bytes | bytearray, number: int) -> bool:
    """Return the bit of a partition in a bit map; partitions beyond its end are not set."""
    return number >> 3 < len(bits) and bool(bits[number >> 3] >> (number & 7) & 1)
