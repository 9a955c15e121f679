"""Reap generations: they keep deleted values from coming back.

When all owners remove a tombstone, an older copy of the key may still be on its way between two
nodes. If it arrived afterwards the deleted value would be back. So every holder of a partition
keeps a durable **generation**, and each message with a record names the generation under which the
record was *read*. A reap round raises the generation before it removes anything. A receiver refuses
records of a lower generation; the sender then enters the higher one, reads the record again and
sends that.

Beside the generation stands the *last drop*: the latest generation whose round removed something. A
store that never entered that generation has missed the round, because its disk was rolled back or
restored from a backup. Its copy is **stale**: it is not served or sent, it is moved aside
(``../protocol/stale_copies.py``), and the other owners fill the partition again.

Before it serves a partition, a store makes sure that it has missed no round:

- A *new* copy first adopts the highest generation that the other holders know.
- A copy from *before the start* first waits for another holder to confirm it, one second at most. A
  clean stop is no proof: a restored disk image contains that, too.

``features/tombstones/reap_rounds.py`` runs the rounds that raise generations.
"""

from struct import Struct
from typing import Final

from kvorum.model.records.record import record_digest
from kvorum.model.records.stored_record import NO_OWN, with_own
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import (
    FIRST,
    NOT_READY,
    Partition,
    State,
    is_decided,
    is_set,
)
from kvorum.wire.messages.reaping import GenerationQuery, GenerationState, GenerationStates

ADOPTION_PATIENCE: Final = 1_000_000  # for all holders to answer, counted from the first answer
CONFIRM_PATIENCE: Final = 1_000_000  # for a holder to confirm copies from before the start
ASK_PAUSE: Final = 20_000  # between two queries about one partition

_stale: Final = Struct("<QQ")  # payload of ``STALE_GENERATION``: the generation, and the last drop
pack_stale: Final = _stale.pack


def number_of(generation: int) -> int:
    """Return the generation's number, without the member that raised it."""
    return generation >> 16


def raised_by(generation: int) -> int:
    """Return the member that raised the generation."""
    return generation & 0xFFFF


def make_generation(number: int, member: int) -> int:
    """Return the generation with this number; the member id keeps two raisers apart."""
    return number << 16 | member


class _Report:
    """The generations that a member has told."""

    __slots__ = ("_entered", "epoch", "unadopted")

    def __init__(self, states: GenerationStates) -> None:
        self.epoch = states.epoch
        self.unadopted = states.unadopted
        self._entered = {
            each[0]: (each[1], each[2]) for each in states.entered if each[2] <= each[1]
        }

    def generation_of(self, number: int) -> tuple[int, int]:
        """Return its generation of a partition, and the last drop."""
        return self._entered.get(number, (FIRST, FIRST))


class Generations:
    """Keeps this node's reap generations in step with those of the other holders.

    ``Partitions`` has them in lists, which are read for every message.
    """

    __slots__ = (
        "_asked", "_core", "_first_reported_at", "_partition_of", "_partitions", "_reaped",
        "_reported", "_stale_below",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        self._core = core
        self._partitions = core.partitions
        self._partition_of = core.ring.partition_of_engine_key
        # Partition -> writes of this run under lower generations went into a stale copy.
        self._stale_below: dict[int, int] = {}
        self._asked: dict[int, int] = {}  # partition -> when its holders were last asked
        self._reported: dict[int, _Report] = {}  # member -> its latest states
        self._first_reported_at = -1
        # Partition -> key -> digest of the version reaped under the present generation.
        self._reaped: dict[int, dict[bytes, bytes]] = {}
        if core.partitions.verifying:
            core.timers.at(core.env.now + CONFIRM_PATIENCE, self._end_verification)
        if core.partitions.initialising and not self._find_tellers():
            core.timers.at(core.env.now, self._ask_again)  # No report will come that begins it.

    def known(self, partition: int) -> int:
        """Return the generation that this node has entered, served or not."""
        return self._partitions.get(partition).generation

    def dropped(self, partition: int) -> int:
        """Return the last generation whose round dropped anything; ``FIRST`` if there was none."""
        return self._partitions.get(partition).dropped

    # Higher generations.

    def enter(self, partition: int, generation: int, dropped: int) -> None:
        """Enter a higher generation, by one log entry before anything else is written."""
        self._reaped.pop(partition, None)
        self._partitions.enter(self._partitions.get(partition), generation, dropped)

    def note_drop(self, partition: int, generation: int) -> None:
        """Record that the round of ``generation`` is about to drop. This node has entered it."""
        self._partitions.note_drop(self._partitions.get(partition), generation)

    def learn(self, partition: int, generation: int, dropped: int) -> bool:
        """Enter the generation that another holder has reported, if it is higher.

        Returns whether this node is at ``generation`` afterwards. If the report proves this node's
        copy stale, the copy is taken out of use. While the store takes no writes nothing happens;
        the generation will be reported again.
        """
        partitions = self._partitions
        mine = self.known(partition)
        if (
            generation < mine
            or partition in partitions.initialising
            or partition in partitions.stale
        ):
            return False
        if dropped > generation:
            return False  # Malformed: a round cannot drop before its generation is entered.
        if not self._core.store.writable or self._core.me not in self._holders(partition):
            return False
        if generation == mine:
            if dropped > self.dropped(partition):
                self.note_drop(partition, dropped)
            return True
        if mine < dropped:
            self._retire(partition, generation, dropped)
            return False
        self.enter(partition, generation, dropped)
        return True

    def read_again(self, key: bytes, stale: bytes, hinted: bool) -> tuple[bytes | None, int]:
        """Read a record again, or with ``hinted`` its hint, under the generation of a peer.

        ``stale`` is the payload of the peer's refusal. Returns the stored entry without its local
        actor, and the generation under which it was read. The entry is None if there is none, and
        empty if it must not be sent.
        """
        if len(stale) != _stale.size:
            return b"", FIRST
        core = self._core
        reported, dropped = _stale.unpack(stale)
        partition = self._partition_of(key)
        self.learn(partition, reported, dropped)
        generation = self._partitions.current[partition]
        if generation < reported or generation == NOT_READY:
            return b"", reported
        held = core.records.get_hinted(key) if hinted else core.records.get(key)
        if not held or key[17:25] in core.registry.dropped_ids:
            return held and b"", generation
        return with_own(held, NO_OWN), generation

    def _holders(self, partition: int) -> tuple[int, ...]:
        return self._partitions.ring.all_holders(partition)

    def on_topology(self) -> None:
        """Ask the other holders for the generations of what this node has come to hold."""
        partitions = self._partitions
        if partitions.verifying:
            self._core.timers.at(self._core.env.now + CONFIRM_PATIENCE, self._end_verification)
        if partitions.initialising:
            # What was reported earlier may be older than a round that began since.
            self._reported.clear()
            self._first_reported_at = -1
            if not self._ask_all():
                self._adopt()  # Nobody is left who could know of any.

    def _find_tellers(self) -> list[int]:
        """Return the other members that hold something of what is initialising here."""
        holders = {
            each for number in self._partitions.initialising for each in self._holders(number)
        }
        return sorted(holders - {self._core.me})

    def _ask_all(self) -> bool:
        """Ask all who may know the generations of new copies; return whether there are any."""
        asking = self.states()
        others = self._find_tellers()
        for member in others:
            self._core.env.send(member, asking)
        return bool(others)

    def ask_holders(self, partition: int) -> None:
        """Ask the other holders for their generation: a record has come with a higher one."""
        now = self._core.env.now
        if now - self._asked.get(partition, -ASK_PAUSE) < ASK_PAUSE:
            return
        self._asked[partition] = now
        for member in self._holders(partition):
            if member != self._core.me:
                self._core.env.send(member, GenerationQuery(partition))

    def on_query(self, query: GenerationQuery) -> GenerationState | None:
        """Return the answer to a holder's query, or None if there is no such partition."""
        partition = query.partition
        if not 0 <= partition < self._partitions.ring.partitions:
            return None
        return self.state_of(partition)

    def state_of(self, partition: int) -> GenerationState:
        """Return this node's generation of a partition, as it is sent to other holders."""
        adopted = self._partitions.current[partition] >= 0
        return GenerationState(partition, self.known(partition), self.dropped(partition), adopted)

    def on_state(self, state: GenerationState) -> None:
        """Learn from another holder's answer."""
        if state.adopted and 0 <= state.partition < self._partitions.ring.partitions:
            self.learn(state.partition, state.generation, state.dropped)

    # New connections.

    def states(self, answers: bool = False) -> GenerationStates:
        """Return this node's generations of all partitions, sent on each new connection.

        While this node waits for the others' generations it asks for an answer: the member's own
        connection to this node may take seconds.
        """
        partitions = self._partitions
        entered = [(each.number, each.generation, each.dropped) for each in partitions.entered()]
        missing = [*partitions.initialising, *partitions.stale]
        asks = not answers and bool(partitions.initialising or partitions.verifying)
        unadopted = partitions.bit_map(missing) if missing else b""
        topology = partitions.ring.topology
        epoch = topology.epoch if is_decided(topology) else 0
        return GenerationStates(entered, unadopted, asks, epoch)

    def on_states(self, member: int, states: GenerationStates) -> None:
        """Learn a member's generations; open the copies that it confirms."""
        missing = states.unadopted
        verifying = self._partitions.verifying
        for number, generation, dropped in states.entered:
            if 0 <= number < self._partitions.ring.partitions and not is_set(missing, number):
                self.learn(number, generation, dropped)
                partition = verifying.get(number)
                if partition is not None and partition.generation < dropped <= generation:
                    partition.objection = (generation, dropped)  # ``learn`` could not write.
        for number, partition in list(verifying.items()):
            if (
                partition.objection is None
                and not is_set(missing, number)
                and member in self._holders(number)
            ):
                self._partitions.open(partition)
        if self._partitions.initialising:
            self._reported[member] = _Report(states)
            if self._first_reported_at < 0:
                self._first_reported_at = self._core.env.now
                self._core.timers.at(self._core.env.now + ADOPTION_PATIENCE, self._ask_again)
            self._adopt(member)

    def is_verifying(self, partition: int) -> bool:
        """Return whether the copy only waits to be confirmed, which takes a second at most."""
        verified = self._partitions.verifying.get(partition)
        return verified is not None and verified.objection is None

    def _end_verification(self) -> None:
        """Serve the copies that nobody has confirmed in time, but not those proven stale.

        Those are taken out of use as soon as the store takes writes.
        """
        for number, partition in list(self._partitions.verifying.items()):
            if partition.objection is None:
                self._partitions.open(partition)
            else:
                self.learn(number, *partition.objection)
        if self._partitions.verifying:
            self._core.timers.at(self._core.env.now + CONFIRM_PATIENCE, self._end_verification)

    def _ask_again(self) -> None:
        self._adopt()
        if self._partitions.initialising:
            self._ask_all()
            self._core.timers.at(self._core.env.now + ADOPTION_PATIENCE, self._ask_again)

    def _adopt(self, teller: int = 0) -> None:
        """Adopt the highest generation that the other holders have reported, for new copies.

        After the report of a ``teller`` only the partitions that it holds are looked at.
        It waits for all holders, but not longer than ``ADOPTION_PATIENCE``. If a silent one turns
        out to know a later drop, this copy is stale and is filled again. Where the cluster has made
        this node a holder, one answer is enough, if it comes from another holder that knows so:
        it can take part in no round any more that does not include this node. If all of another
        region are silent, this node waits: only they may know that there was a round.
        """
        if not self._core.store.writable:
            return
        partitions = self._partitions
        waited = self._core.env.now - self._first_reported_at >= ADOPTION_PATIENCE
        adopted: list[Partition] = []
        for number, partition in partitions.initialising.items():
            holders = self._holders(number)
            if teller and teller not in holders:
                continue
            others = [each for each in holders if each != self._core.me]
            epoch = partitions.epochs[number]
            heard = [
                each
                for each in others
                if each in self._reported and self._reported[each].epoch >= epoch
            ]
            knowing = epoch and any(
                not is_set(self._reported[each].unadopted, number) for each in heard
            )
            sole = partition.owners == (self._core.me,)  # There is no other copy to wait for.
            enough = knowing or (waited and (heard or sole))
            if enough and partitions.ring.far and not knowing:
                enough = self._is_told(number, heard)
            if enough or len(heard) == len(others):
                generation, dropped = max(
                    (self._reported[each].generation_of(number) for each in heard),
                    default=(FIRST, FIRST),
                )
                adopted.append(partition)
                if generation:
                    partitions.adopt(partition, generation, dropped)
        if adopted:
            for partition in adopted:
                partitions.open(partition)
            partitions.keep_initialising()
            self._core.env.report("generations_adopted", partitions=len(adopted))
        if not partitions.initialising:
            self._reported.clear()

    def _is_told(self, partition: int, heard: list[int]) -> bool:
        """Return whether anybody knows the generation, or some owner of each other region does not.

        A holder that knows one has taken part in the last round.
        """
        return any(not is_set(self._reported[each].unadopted, partition) for each in heard) or all(
            any(each in heard for each in entries[partition].owners)
            for entries in self._partitions.ring.far
        )

    # Versions reaped under the present generation.

    def note_reaped(self, key: bytes, version: bytes) -> None:
        """Remember a reaped version: it must not be stored again under this generation."""
        self._reaped.setdefault(self._partition_of(key), {})[key] = version

    def was_reaped(self, key: bytes, record: bytes) -> bool:
        """Return whether this very version was reaped under the present generation."""
        reaped = self._reaped.get(self._partition_of(key))
        return reaped is not None and reaped.get(key) == record_digest(record)

    @property
    def reaped_lately(self) -> bool:
        """Whether any version is remembered as reaped."""
        return bool(self._reaped)

    # Stale copies.
    def _retire(self, partition: int, generation: int, dropped: int) -> None:
        """Take this node's copy out of use: it has missed the round of ``dropped``."""
        self._partitions.become(self._partitions.get(partition), State.STALE)
        self._stale_below[partition] = generation
        self._core.on_stale_copy(partition, generation, dropped)

    def was_stale(self, key: bytes, generation: int) -> bool:
        """Return whether a write of this run under ``generation`` went into a copy now stale."""
        return generation < self._stale_below.get(self._partition_of(key), FIRST)
