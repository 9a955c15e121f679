"""Reap generations prevent deleted values from reappearing after their tombstones are removed.

When all owners remove (reap) a tombstone, an older version of the key may still be in transit
between two nodes. If it arrived afterwards, the deleted value would reappear. To prevent this,
every node that is assigned to a partition stores a **generation** for it, and every message with a
record carries the generation under which that record was *read*. A reap round raises the generation
before it removes anything. A receiver refuses records of a lower generation. The sender then enters
the higher generation, reads the record again, and sends the result.

Along with the generation, a node stores the *last drop*: the latest generation whose round removed
something. A store that never entered that generation has missed the round, because its disk was
rolled back or restored from an image. Its replica is **stale**. A stale replica is neither served
nor sent to other nodes. Its records are set aside (``protocol/stale_copies.py``), and the other
owners refill the partition.

Before a store serves a partition, it makes sure that it has not missed a round:

- A *new* replica first adopts the highest generation that the other assigned nodes know.
- A replica from *before the current start* waits up to one second for another assigned node to
  confirm it. A clean shutdown proves nothing here, because a restored disk image also contains one.

The rounds that raise generations are in ``features/tombstones/reap_rounds.py``.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from kvorum.model.key_hashing import table_id_of
from kvorum.model.records.record import record_digest
from kvorum.model.records.stored_record import DAMAGED, NO_LOCAL_DOT, with_local_dot
from kvorum.protocol.replicas.partition_state import (
    FIRST_GENERATION,
    NOT_READY,
    Partition,
    Partitions,
    ReplicaState,
    is_agreed,
    is_set,
)
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.reaping import GenerationQuery, GenerationState, GenerationStates

# How long a new replica waits for all assigned nodes to report, counted from the first report.
ADOPTION_TIMEOUT_US: Final = 1_000_000
# How long a replica from before the current start waits for another node to confirm it.
CONFIRM_TIMEOUT_US: Final = 1_000_000
QUERY_INTERVAL_US: Final = 20_000  # Minimum interval between two queries about the same partition.

# The payload of a ``STALE_GENERATION`` refusal: the current generation and the last drop.
_stale: Final = Struct("<QQ")
pack_stale: Final = _stale.pack


def number_of(generation: int) -> int:
    """Return the sequence number of a generation, without the id of the member that raised it."""
    return generation >> 16


def raised_by(generation: int) -> int:
    """Return the member that raised the generation."""
    return generation & 0xFFFF


def make_generation(number: int, member: int) -> int:
    """Build a generation. The member id keeps the rounds of two different members distinct."""
    return number << 16 | member


class _GenerationReport:
    """The generations that one member has reported."""

    __slots__ = ("_entered", "epoch", "unadopted")

    def __init__(self, states: GenerationStates) -> None:
        self.epoch = states.epoch
        self.unadopted = states.unadopted
        self._entered = {
            entry[0]: (entry[1], entry[2]) for entry in states.entered if entry[2] <= entry[1]
        }

    def generation_of(self, number: int) -> tuple[int, int]:
        """Return the member's generation and last drop for a partition."""
        return self._entered.get(number, (FIRST_GENERATION, FIRST_GENERATION))


class ReapGenerations:
    """Keeps this node's reap generations in step with those of the other assigned nodes.

    The generations themselves are stored in the lists of ``Partitions``, which are read for every
    message.
    """

    __slots__ = (
        "_first_reported_at",
        "_on_stale_replica",
        "_partition_of",
        "_partitions",
        "_queried_at",
        "_reaped",
        "_records",
        "_reported",
        "_shared",
        "_stale_below",
    )

    def __init__(
        self,
        shared: SharedState,
        partitions: Partitions,
        records: RecordStore,
        on_stale_replica: Callable[[int, int, int], None],
    ) -> None:
        """``on_stale_replica`` is called with the partition, its generation and its last drop."""
        self._shared = shared
        self._on_stale_replica = on_stale_replica
        self._records = records
        self._partitions = partitions
        self._partition_of = shared.ring.partition_of_engine_key
        # For each partition that was found stale: writes under generations below this value went
        # into the stale replica.
        self._stale_below: dict[int, int] = {}
        # For each partition, when the other assigned nodes were last queried.
        self._queried_at: dict[int, int] = {}
        self._reported: dict[int, _GenerationReport] = {}  # The latest report of each member.
        self._first_reported_at = -1
        # For each partition and key, the digest of the version that was reaped under the current
        # generation.
        self._reaped: dict[int, dict[bytes, bytes]] = {}
        if partitions.verifying:
            shared.timers.at(shared.env.now + CONFIRM_TIMEOUT_US, self._end_verification)
        if partitions.initializing and not self._members_to_query():
            # There is no other node to ask, so no report will arrive to trigger the adoption.
            shared.timers.at(shared.env.now, self._ask_again)

    def known(self, partition: int) -> int:
        """Return the generation that this node has entered, even if it does not serve the
        partition.
        """
        return self._partitions.get(partition).generation

    def dropped(self, partition: int) -> int:
        """Return the last generation whose round removed anything, or the first generation if none
        did.
        """
        return self._partitions.get(partition).dropped

    # Entering higher generations.

    def enter(self, partition: int, generation: int, dropped: int) -> None:
        """Enter a higher generation. It is logged before any write that depends on it."""
        self._reaped.pop(partition, None)
        self._partitions.enter(self._partitions.get(partition), generation, dropped)

    def record_drop(self, partition: int, generation: int) -> None:
        """Record that the round of ``generation``, which this node has entered, will remove
        records.
        """
        self._partitions.record_drop(self._partitions.get(partition), generation)

    def learn(self, partition: int, generation: int, dropped: int) -> bool:
        """Enter the generation that another node has reported, if it is higher than ours.

        Returns whether this node is at ``generation`` afterwards. If the report proves that the
        local replica is stale, the replica is set aside. Nothing happens while the store cannot
        accept writes, because the generation will be reported again.
        """
        partitions = self._partitions
        local_generation = self.known(partition)
        if (
            generation < local_generation
            or partition in partitions.initializing
            or partition in partitions.stale
        ):
            return False
        if dropped > generation:
            # The report is malformed: a round cannot remove records before its generation exists.
            return False
        if not self._shared.store.writable or self._shared.me not in self._holders(partition):
            return False
        if generation == local_generation:
            if dropped > self.dropped(partition):
                self.record_drop(partition, dropped)
            return True
        if local_generation < dropped:
            self._retire(partition, generation, dropped)
            return False
        self.enter(partition, generation, dropped)
        return True

    def read_again(self, key: bytes, stale: bytes, hinted: bool) -> tuple[bytes | None, int]:
        """Read a record again after a peer has refused it because of its generation.

        ``stale`` is the payload of the peer's refusal. With ``hinted``, the key's hint is read
        instead of its record. Returns the stored record without its local actor, and the generation
        under which it was read. The record is None if it no longer exists, and ``DAMAGED`` if it
        cannot be read or must not be sent.
        """
        if len(stale) != _stale.size:
            return DAMAGED, FIRST_GENERATION
        shared = self._shared
        reported, dropped = _stale.unpack(stale)
        partition = self._partition_of(key)
        self.learn(partition, reported, dropped)
        generation = self._partitions.current[partition]
        if generation < reported or generation == NOT_READY:
            return DAMAGED, reported
        stored = self._records.get_hinted(key) if hinted else self._records.get(key)
        if not stored or table_id_of(key) in shared.registry.dropped_ids:
            return (None if stored is None else DAMAGED), generation
        return with_local_dot(stored, NO_LOCAL_DOT), generation

    def _holders(self, partition: int) -> tuple[int, ...]:
        return self._partitions.ring.all_holders(partition)

    def on_topology(self) -> None:
        """Ask the other nodes for the generations of the partitions newly assigned to this node."""
        partitions = self._partitions
        if partitions.verifying:
            self._shared.timers.at(
                self._shared.env.now + CONFIRM_TIMEOUT_US, self._end_verification
            )
        if partitions.initializing:
            # Discard earlier reports, because a reap round may have started since they were made.
            self._reported.clear()
            self._first_reported_at = -1
            if not self._ask_all():
                self._adopt()  # No other node is left that could know a higher generation.

    def _members_to_query(self) -> list[int]:
        """Return the other members that are assigned to any partition that is initializing here."""
        holders = {
            member for number in self._partitions.initializing for member in self._holders(number)
        }
        return sorted(holders - {self._shared.me})

    def _ask_all(self) -> bool:
        """Query every member that may know a new replica's generation. Return whether any exist."""
        query = self.states()
        others = self._members_to_query()
        for member in others:
            self._shared.env.send(member, query)
        return bool(others)

    def ask_holders(self, partition: int) -> None:
        """Ask the other assigned nodes for their generation, after a record carried
        a higher one.
        """
        now = self._shared.env.now
        if now - self._queried_at.get(partition, -QUERY_INTERVAL_US) < QUERY_INTERVAL_US:
            return
        self._queried_at[partition] = now
        for member in self._holders(partition):
            if member != self._shared.me:
                self._shared.env.send(member, GenerationQuery(partition))

    def on_query(self, query: GenerationQuery) -> GenerationState | None:
        """Return the response to a peer's query, or None if the partition does not exist."""
        partition = query.partition
        if not 0 <= partition < self._partitions.ring.partitions:
            return None
        return self.state_of(partition)

    def state_of(self, partition: int) -> GenerationState:
        """Return the message that reports this node's generation of a partition."""
        adopted = self._partitions.current[partition] >= 0
        return GenerationState(partition, self.known(partition), self.dropped(partition), adopted)

    def on_state(self, state: GenerationState) -> None:
        """Handle a peer's response to a generation query."""
        if state.adopted and 0 <= state.partition < self._partitions.ring.partitions:
            self.learn(state.partition, state.generation, state.dropped)

    # The exchange of all generations on a new connection.

    def states(self, answers: bool = False) -> GenerationStates:
        """Return the message with all of this node's generations, which is sent on each new
        connection.

        While this node is waiting for its peers' generations, the message asks for a reply, because
        the peer may take seconds to open its own connection to this node.
        """
        partitions = self._partitions
        entered = [
            (partition.number, partition.generation, partition.dropped)
            for partition in partitions.entered()
        ]
        missing = [*partitions.initializing, *partitions.stale]
        asks = not answers and bool(partitions.initializing or partitions.verifying)
        unadopted = partitions.bitmap(missing) if missing else b""
        topology = partitions.ring.topology
        epoch = topology.epoch if is_agreed(topology) else 0
        return GenerationStates(entered, unadopted, asks, epoch)

    def on_states(self, member: int, states: GenerationStates) -> None:
        """Handle a member's report of all its generations, and open the replicas
        that it confirms.
        """
        missing = states.unadopted
        verifying = self._partitions.verifying
        for number, generation, dropped in states.entered:
            if 0 <= number < self._partitions.ring.partitions and not is_set(missing, number):
                self.learn(number, generation, dropped)
                partition = verifying.get(number)
                if partition is not None and partition.generation < dropped <= generation:
                    # The replica is stale, but ``learn`` could not act because the store is not
                    # writable.
                    partition.stale_proof = (generation, dropped)
        for number, partition in list(verifying.items()):
            if (
                partition.stale_proof is None
                and not is_set(missing, number)
                and member in self._holders(number)
            ):
                self._partitions.open(partition)
        if self._partitions.initializing:
            self._reported[member] = _GenerationReport(states)
            if self._first_reported_at < 0:
                self._first_reported_at = self._shared.env.now
                self._shared.timers.at(self._shared.env.now + ADOPTION_TIMEOUT_US, self._ask_again)
            self._adopt(member)

    def is_verifying(self, partition: int) -> bool:
        """Return whether the replica is only waiting for confirmation, which takes at most a
        second.
        """
        verified = self._partitions.verifying.get(partition)
        return verified is not None and verified.stale_proof is None

    def _end_verification(self) -> None:
        """Start serving the replicas that were neither confirmed in time nor proven stale.

        A replica that was proven stale is set aside as soon as the store accepts writes.
        """
        for number, partition in list(self._partitions.verifying.items()):
            if partition.stale_proof is None:
                self._partitions.open(partition)
            else:
                self.learn(number, *partition.stale_proof)
        if self._partitions.verifying:
            self._shared.timers.at(
                self._shared.env.now + CONFIRM_TIMEOUT_US, self._end_verification
            )

    def _ask_again(self) -> None:
        self._adopt()
        if self._partitions.initializing:
            self._ask_all()
            self._shared.timers.at(self._shared.env.now + ADOPTION_TIMEOUT_US, self._ask_again)

    def _adopt(self, reporter: int = 0) -> None:
        """Let new replicas adopt the highest generation that the other assigned nodes have
        reported.

        If ``reporter`` is given, only the partitions that are assigned to that member are examined.

        A replica waits for all assigned nodes, but no longer than ``ADOPTION_TIMEOUT_US``. If a
        node that did not report turns out to know a later drop, the replica is stale and is
        refilled. If the cluster itself has assigned the partition to this node, one report is
        enough, provided that it comes from an assigned node that knows of the assignment. That node
        can no longer take part in a round that excludes this one. If no node of another region has
        reported, the replica keeps waiting, because only that region may know that a round took
        place.
        """
        if not self._shared.store.writable:
            return
        partitions = self._partitions
        waited = self._shared.env.now - self._first_reported_at >= ADOPTION_TIMEOUT_US
        adopted: list[Partition] = []
        for number, partition in partitions.initializing.items():
            holders = self._holders(number)
            if reporter and reporter not in holders:
                continue
            others = [member for member in holders if member != self._shared.me]
            epoch = partitions.epochs[number]
            reported = [
                member
                for member in others
                if member in self._reported and self._reported[member].epoch >= epoch
            ]
            is_known = epoch and any(
                not is_set(self._reported[member].unadopted, number) for member in reported
            )
            # This node is the only owner, so there is no other replica to wait for.
            sole = partition.owners == (self._shared.me,)
            enough = is_known or (waited and (reported or sole))
            if enough and partitions.ring.remote_entries and not is_known:
                enough = self._has_enough_reports(number, reported)
            if enough or len(reported) == len(others):
                generation, dropped = max(
                    (self._reported[member].generation_of(number) for member in reported),
                    default=(FIRST_GENERATION, FIRST_GENERATION),
                )
                adopted.append(partition)
                if generation:
                    partitions.adopt(partition, generation, dropped)
        if adopted:
            for partition in adopted:
                partitions.open(partition)
            partitions.store_initializing()
            self._shared.env.report("generations_adopted", partitions=len(adopted))
        if not partitions.initializing:
            self._reported.clear()

    def _has_enough_reports(self, partition: int, reported: list[int]) -> bool:
        """Return whether the reports so far are enough in a cluster with several regions.

        They are enough if a reporting node knows the generation, because it has then taken part in
        the last round, or if an owner in every other region has reported.
        """
        return any(
            not is_set(self._reported[member].unadopted, partition) for member in reported
        ) or all(
            any(member in reported for member in entries[partition].owners)
            for entries in self._partitions.ring.remote_entries
        )

    # Versions that were reaped under the current generation.

    def remember_reaped(self, key: bytes, version: bytes) -> None:
        """Remember a reaped version, so that it is not stored again under this generation."""
        self._reaped.setdefault(self._partition_of(key), {})[key] = version

    def was_reaped(self, key: bytes, record: bytes) -> bool:
        """Return whether exactly this version was reaped under the current generation."""
        reaped = self._reaped.get(self._partition_of(key))
        return reaped is not None and reaped.get(key) == record_digest(record)

    @property
    def reaped_lately(self) -> bool:
        """Whether any version is remembered as reaped."""
        return bool(self._reaped)

    # Stale replicas.
    def _retire(self, partition: int, generation: int, dropped: int) -> None:
        """Set this node's replica aside, because it has missed the reap round ``dropped``."""
        self._partitions.set_state(self._partitions.get(partition), ReplicaState.STALE)
        self._stale_below[partition] = generation
        self._on_stale_replica(partition, generation, dropped)

    def was_stale(self, key: bytes, generation: int) -> bool:
        """Return whether a write under ``generation`` went into a replica that has since proved
        stale.
        """
        return generation < self._stale_below.get(self._partition_of(key), FIRST_GENERATION)
