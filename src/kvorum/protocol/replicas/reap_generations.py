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
nor sent to other nodes. Its records are set aside (``protocol/health/stale_copies.py``), and the
other owners refill the partition.

Before a store serves a partition, it makes sure that it has not missed a round:

- A *new* replica first adopts the highest generation that the other assigned nodes know.
- A replica from *before the current start* waits up to one second for another assigned node to
  confirm it. A clean shutdown proves nothing here, because a restored disk image also contains one.

The nodes of one machine cannot confirm each other, because they get new or restored disks together.

The rounds that raise generations are in ``features/tombstones/reap_rounds.py``.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from msgspec.structs import replace

from kvorum.base.durations import REAP_REPORT_WAIT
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

# Minimum interval between two queries for the reap generation of the same partition.
QUERY_INTERVAL_US: Final = 20_000

# The payload of a ``STALE_GENERATION`` refusal: the refusing node's reap generation, and the latest
# generation in which records were removed.
_stale: Final = Struct("<QQ")
pack_stale: Final = _stale.pack


def number_of(generation: int) -> int:
    """Return the counter in a reap generation, without the id of the member that raised it."""
    return generation >> 16


def raised_by(generation: int) -> int:
    """Return the id of the member that raised a partition's reap generation to this value."""
    return generation & 0xFFFF


def make_generation(number: int, member: int) -> int:
    """Build a reap generation from a counter and the id of the member that raises it.

    The member id ensures that two members never choose the same generation.
    """
    return number << 16 | member


class _GenerationReport:
    """The reap generations that one member has reported for its partitions."""

    __slots__ = ("_entered", "epoch", "unadopted")

    def __init__(self, states: GenerationStates) -> None:
        self.epoch = states.epoch
        self.unadopted = states.unadopted
        self._entered = {
            entry[0]: (entry[1], entry[2]) for entry in states.entered if entry[2] <= entry[1]
        }

    def generation_of(self, number: int) -> tuple[int, int]:
        """Return the member's reap generation, and the latest one that removed records."""
        return self._entered.get(number, (FIRST_GENERATION, FIRST_GENERATION))


class ReapGenerations:
    """Keeps this node's reap generations in step with those of each partition's other nodes.

    A partition's reap generation increases before tombstones are removed, so that delayed records
    from before the removal can be refused. The generations themselves are stored in the lists of
    ``Partitions``, which are read for every message.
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
        "first_adopted_at",
    )

    def __init__(
        self,
        shared: SharedState,
        partitions: Partitions,
        records: RecordStore,
        on_stale_replica: Callable[[int, int, int], None],
    ) -> None:
        """``on_stale_replica`` is called when a replica has missed a tombstone removal.

        Its arguments are the partition, the partition's current reap generation, and the latest
        generation in which records were removed.
        """
        self._shared = shared
        self._on_stale_replica = on_stale_replica
        self._records = records
        self._partitions = partitions
        self._partition_of = shared.ring.partition_of_engine_key
        # For each partition whose local replica was found stale, the reap generation at which that
        # replica was replaced. Writes that were made under lower generations went into the stale
        # replica.
        self._stale_below: dict[int, int] = {}
        # For each partition, when this node last asked the partition's other nodes for their reap
        # generation.
        self._queried_at: dict[int, int] = {}
        # The reap generations that each member has most recently reported.
        self._reported: dict[int, _GenerationReport] = {}
        self._first_reported_at = -1
        self.first_adopted_at = -1  # When this process first initialized a new replica.
        # Digests of the versions that the latest tombstone removal has removed, by partition and
        # key. If a peer sends such a version again, it is not stored.
        self._reaped: dict[int, dict[bytes, bytes]] = {}
        if partitions.verifying:
            shared.timers.at(shared.env.now + REAP_REPORT_WAIT.us, self._end_verification)
        if partitions.initializing and not self._members_to_query():
            # A new replica is normally initialized when another node reports the partition's state.
            # This node has no other node to ask, so a timer triggers the initialization.
            shared.timers.at(shared.env.now, self._ask_again)

    def known(self, partition: int) -> int:
        """Return a partition's local reap generation, even if the partition is not served."""
        return self._partitions.get(partition).generation

    def dropped(self, partition: int) -> int:
        """Return the partition's latest reap generation in which records were removed.

        The result is ``FIRST_GENERATION`` if none were ever removed.
        """
        return self._partitions.get(partition).dropped

    # Raising a partition's reap generation.

    def enter(self, partition: int, generation: int, dropped: int) -> None:
        """Raise a partition's reap generation, which must happen before tombstones are removed.

        The new generation enters the write-ahead log before any write that depends on it.
        """
        self._reaped.pop(partition, None)
        self._partitions.enter(self._partitions.get(partition), generation, dropped)

    def record_drop(self, partition: int, generation: int) -> None:
        """Note that records are about to be removed in the current reap generation."""
        self._partitions.record_drop(self._partitions.get(partition), generation)

    def learn(self, partition: int, generation: int, dropped: int) -> bool:
        """Adopt the reap generation that another node has reported, if it is higher than ours.

        Returns whether this node is at ``generation`` afterwards. If the report shows that the
        local replica has missed a tombstone removal, its records are set aside. Nothing happens
        while the store cannot accept writes, because the generation will be reported again.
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
            # The report is malformed, because the generation that last removed records cannot be
            # higher than the current generation.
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
        """Read a record again after a peer has refused it because of its old reap generation.

        ``stale`` is the payload of the peer's refusal. With ``hinted``, the key's hint is read
        instead of its record. Returns the record in the form that is sent to peers, and the
        generation under which it was read. The record is None if it no longer exists, and
        ``DAMAGED`` if it cannot be read or must not be sent.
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

    def _can_confirm(self, member: int, partition: Partition) -> bool:
        """Return whether a member is on another machine, or the partition has no owner on one."""
        machines, me = self._shared.ring.machines, self._shared.me
        return machines.are_apart(member, me) or machines.count((me, *partition.owners)) == 1

    def on_topology(self) -> None:
        """Ask the other nodes for the reap generations of this node's newly assigned partitions."""
        partitions = self._partitions
        if partitions.verifying:
            self._shared.timers.at(
                self._shared.env.now + REAP_REPORT_WAIT.us, self._end_verification
            )
        if partitions.initializing:
            # Discard the generations that members reported earlier, because a tombstone removal may
            # have raised them since.
            self._reported.clear()
            self._first_reported_at = -1
            if not self._ask_all():
                # Initialize the new replicas now, because no other node is left that could know a
                # higher reap generation.
                self._adopt()

    def _members_to_query(self) -> list[int]:
        """Return the members that share a partition whose replica on this node is initializing."""
        holders = {
            member for number in self._partitions.initializing for member in self._holders(number)
        }
        return sorted(holders - {self._shared.me})

    def _ask_all(self) -> bool:
        """Query the members that might know the reap generation of a new local replica.

        Return whether there are any such members.
        """
        query = self.states()
        others = self._members_to_query()
        for member in others:
            self._shared.env.send(member, query)
        return bool(others)

    def ask_holders(self, partition: int) -> None:
        """Ask a partition's other nodes for their reap generation.

        This is called when a received record carries a higher generation than this node's.
        """
        now = self._shared.env.now
        if now - self._queried_at.get(partition, -QUERY_INTERVAL_US) < QUERY_INTERVAL_US:
            return
        self._queried_at[partition] = now
        for member in self._holders(partition):
            if member != self._shared.me:
                self._shared.env.send(member, GenerationQuery(partition))

    def on_query(
        self, member: int, query: GenerationQuery, has_storage_fault: bool
    ) -> GenerationState | None:
        """Answer a peer's query. Return the response, unless it is sent here or there is none."""
        partition = query.partition
        if not 0 <= partition < self._partitions.ring.partitions:
            return None
        state = self.state_of(partition)
        if not has_storage_fault:
            return state
        # This node could not enter the generation of a new round, and its replica would then be
        # unreadable for the nodes that have. The first message ends such a round. The second is
        # for a peer that asks because it lags behind.
        self._shared.env.send(member, replace(state, adopted=False))
        self._shared.env.send(member, state)
        return None

    def state_of(self, partition: int) -> GenerationState:
        """Return the message that reports this node's reap generation for a partition."""
        adopted = self._partitions.current[partition] >= 0
        return GenerationState(partition, self.known(partition), self.dropped(partition), adopted)

    def on_state(self, state: GenerationState) -> None:
        """Handle a peer's response to a generation query."""
        if state.adopted and 0 <= state.partition < self._partitions.ring.partitions:
            self.learn(state.partition, state.generation, state.dropped)

    # When two nodes connect, they exchange the reap generations of all partitions.

    def states(self, answers: bool = False) -> GenerationStates:
        """Return the message with all of this node's reap generations, for a new connection.

        While this node is waiting for its peers' generations, the message asks for a reply. The
        peer would otherwise send its generations only on its own connection to this node, which may
        take seconds to open.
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
        """Handle a member's report of its reap generations.

        Start serving the local replicas that, according to the report, have missed no tombstone
        removal.
        """
        missing = states.unadopted
        verifying = self._partitions.verifying
        for number, generation, dropped in states.entered:
            if 0 <= number < self._partitions.ring.partitions and not is_set(missing, number):
                self.learn(number, generation, dropped)
                partition = verifying.get(number)
                if partition is not None and partition.generation < dropped <= generation:
                    # The report shows that this replica has missed a tombstone removal. ``learn``
                    # could not set aside the replica, because the store is not writable, so keep
                    # the evidence for later.
                    partition.stale_proof = (generation, dropped)
        for number, partition in list(verifying.items()):
            if (
                partition.stale_proof is None
                and not is_set(missing, number)
                and member in self._holders(number)
                and self._can_confirm(member, partition)
            ):
                self._partitions.open(partition)
        if self._partitions.initializing:
            self._reported[member] = _GenerationReport(states)
            if self._first_reported_at < 0:
                self._first_reported_at = self._shared.env.now
                self._shared.timers.at(self._shared.env.now + REAP_REPORT_WAIT.us, self._ask_again)
            self._adopt(member)

    def is_verifying(self, partition: int) -> bool:
        """Return whether the replica is waiting to learn if it missed a tombstone removal.

        This wait follows a restart, and takes at most a second.
        """
        verified = self._partitions.verifying.get(partition)
        return verified is not None and verified.stale_proof is None

    def _end_verification(self) -> None:
        """Stop waiting for other nodes to confirm that the local replicas are not stale.

        The unconfirmed replicas start serving. A replica that is known to be stale is set aside
        as soon as the store accepts writes.
        """
        for number, partition in list(self._partitions.verifying.items()):
            if partition.stale_proof is None:
                self._partitions.open(partition)
            else:
                self.learn(number, *partition.stale_proof)
        if self._partitions.verifying:
            self._shared.timers.at(
                self._shared.env.now + REAP_REPORT_WAIT.us, self._end_verification
            )

    def _ask_again(self) -> None:
        self._adopt()
        if self._partitions.initializing:
            self._ask_all()
            self._shared.timers.at(self._shared.env.now + REAP_REPORT_WAIT.us, self._ask_again)

    def _adopt(self, reporter: int = 0) -> None:
        """Initialize new replicas with the highest reap generation that other nodes report.

        If ``reporter`` is given, only the partitions that are assigned to that member are examined.

        A replica waits for reports from all nodes of its partition, but no longer than
        ``REAP_REPORT_WAIT``. If a node that did not report turns out to know of a later
        tombstone removal, the replica is stale and is refilled.

        If rebalancing has assigned the partition to this node, one report is enough, provided that
        it comes from one of the partition's nodes that knows of the new assignment. That node will
        not take part in a removal without this node.

        If no node of another region has reported, the replica keeps waiting, because only that
        region may know that a removal took place.
        """
        if not self._shared.store.writable:
            return
        partitions = self._partitions
        waited = self._shared.env.now - self._first_reported_at >= REAP_REPORT_WAIT.us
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
            is_confirmed = any(self._can_confirm(member, partition) for member in reported)
            enough = is_known or (waited and (is_confirmed or sole))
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
            if self.first_adopted_at < 0:
                self.first_adopted_at = self._shared.env.now
            for partition in adopted:
                partitions.open(partition)
            partitions.store_initializing()
            self._shared.env.report("generations_adopted", partitions=len(adopted))
        if not partitions.initializing:
            self._reported.clear()

    def _has_enough_reports(self, partition: int, reported: list[int]) -> bool:
        """Return whether enough nodes have reported a reap generation in a multi-region cluster.

        One report is enough if its sender already knows the partition's generation, because that
        node has taken part in the last tombstone removal. Otherwise an owner in every other region
        must have reported.
        """
        return any(
            not is_set(self._reported[member].unadopted, partition) for member in reported
        ) or all(
            any(member in reported for member in entries[partition].owners)
            for entries in self._partitions.ring.remote_entries
        )

    # Versions that were removed under the current reap generation.

    def remember_reaped(self, key: bytes, version: bytes) -> None:
        """Remember a removed version, so that it is not stored again if a peer sends it."""
        self._reaped.setdefault(self._partition_of(key), {})[key] = version

    def was_reaped(self, key: bytes, record: bytes) -> bool:
        """Return whether exactly this version was removed under the current reap generation."""
        reaped = self._reaped.get(self._partition_of(key))
        return reaped is not None and reaped.get(key) == record_digest(record)

    @property
    def recently_reaped(self) -> bool:
        """Whether this node remembers any recently removed version."""
        return bool(self._reaped)

    def recently_reaped_near(self, key: bytes) -> bool:
        """Return whether this node remembers any recently removed version in a key's partition."""
        return self._partition_of(key) in self._reaped

    # Stale replicas.
    def _retire(self, partition: int, generation: int, dropped: int) -> None:
        """Set aside the local replica, because it has missed a tombstone removal.

        ``dropped`` is the reap generation in which that removal took place.
        """
        self._partitions.set_state(self._partitions.get(partition), ReplicaState.STALE)
        self._stale_below[partition] = generation
        self._on_stale_replica(partition, generation, dropped)

    def was_stale(self, key: bytes, generation: int) -> bool:
        """Return whether a write went into a local replica that was later found to be stale.

        ``generation`` is the reap generation under which the write was made.
        """
        return generation < self._stale_below.get(self._partition_of(key), FIRST_GENERATION)
