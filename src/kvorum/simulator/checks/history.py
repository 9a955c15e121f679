"""The ground truth of a simulation, against which the checkers compare the nodes' behavior.

The history observes every write to every store. For each dot it records when and for which put the
dot was created, and which versions the writer had seen (its causal context). It also tracks which
nodes store each acknowledged write, whether these copies are durable, and which copies each fault
has destroyed. ``key_history.py`` has the history of a single key.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, engine_key, table_id_of
from kvorum.model.keyspace import SPACE_GENERATIONS
from kvorum.model.records.causal_context import context_dots
from kvorum.model.records.hint import Hint, decode_hint, stored_record_of_hint
from kvorum.model.records.merge import dot_set_of, lacks_data, values_by_dot
from kvorum.model.records.record import LWW, Value, order_of, record_flags, split_values, supersedes
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas.partition_state import ReplicaRole
from kvorum.simulator.checks.disks.damage import has_unprovable_row
from kvorum.simulator.checks.disks.dead_ranges import DeadRangeChecker
from kvorum.simulator.checks.key_history import (
    REFUSED,
    AcknowledgedCopy,
    KeyHistory,
    Write,
    WrittenVersion,
)
from kvorum.simulator.checks.replicas.hint_bounds import check_hint_bounds
from kvorum.simulator.checks.replicas.merge_laws import MergeLaws
from kvorum.simulator.checks.replicas.node_invariants import check_memory_bounds, check_not_stuck
from kvorum.simulator.checks.requests.outcomes import OutcomeObserver
from kvorum.simulator.checks.requests.write_order import WriteOrderChecker
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.ledger import STORE, SYNCED, Cause, Loss
from kvorum.wire.client_frames import PutRequest

if TYPE_CHECKING:
    from kvorum.simulator.runtime.connections import SimulatedInboundConnection
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


class History(OutcomeObserver):
    """Records all writes of one simulation, and checks each change to a store as it happens."""

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self._world = world
        self.writes: dict[bytes, Write] = {}
        self.keys: dict[bytes, KeyHistory] = {}
        self.dots: dict[bytes, WrittenVersion] = {}
        # For each record that has been seen so far: the dots of its live values.
        self._records: dict[bytes, tuple[bytes, ...]] = {}
        # When the first node began each round of tombstone removal, by partition and reap
        # generation (the round's number).
        self._generation_entered_at: dict[bytes, int] = {}
        self._laws = MergeLaws(world)
        self._dead_ranges = DeadRangeChecker()
        self.order = WriteOrderChecker(world)
        # The hints that were delivered, by fallback node and key. Each item has the receiving owner
        # (None if no owner is known to have the record durably), the record, and the time of
        # delivery.
        self.delivered_hints: dict[tuple[int, bytes], list[tuple[Machine | None, bytes, int]]] = {}

    def sent(self, write: Write) -> None:
        self.writes[write.put_id] = write
        self.order.on_call(write)
        self._world.exemptions.keys.add(write.name)

    @override
    def on_turn(self, process: "Process", buffered_before: int) -> None:
        check_memory_bounds(process, buffered_before)
        check_not_stuck(process)
        self._dead_ranges.on_turn(process, buffered_before)

    @override
    def on_put_received(self, port: "SimulatedInboundConnection", payload: bytes) -> None:
        put = PutRequest(payload)
        port.puts[put.number] = put.put_id

    @override
    def on_answer_leaves(
        self, process: "Process", port: "SimulatedInboundConnection", frame: bytes
    ) -> None:
        if not process.machine.is_declared_lost:
            self._world.checks.on_answer_leaves(process, port, frame)

    # Methods that observe the nodes' stores.

    @override
    def watch(self, process: "Process") -> None:
        """Intercept all writes and deletes in the store of this process from now on."""
        super().watch(process)
        self._dead_ranges.watch(process)
        store = process.store
        put, delete = store.put, store.delete
        atomic, follow = self._world.atomic, self._world.follow

        def watched(key: bytes, stored: bytes) -> None:
            if follow is not None and follow.owns(key):
                put(key, stored)
                follow.on_write(process, key, stored)
            elif self._is_untracked(key):
                put(key, stored)
            elif key[0] == 1 and atomic is not None and atomic.owns(key):
                put(key, stored)
                atomic.on_record(process, key, stored)
            elif key[0] == 1:
                self._put_record(process, key, stored, put)
            elif key[0] == 2:
                old = self._replaced_row(process, key)
                put(key, stored)
                self._on_hint(process, SPACE_RECORDS + key[1:], old, decode_hint(stored))
            else:
                put(key, stored)
                if key.startswith(SPACE_GENERATIONS):
                    partition = key[len(SPACE_GENERATIONS) :]
                    self._generation_entered_at.setdefault(
                        partition + stored[:8], self._world.schedule.now
                    )

        def watched_delete(key: bytes) -> None:
            if follow is not None and follow.owns(key):
                follow.on_write(process, key, None)
                delete(key)
                process.hints_shed = process.env.counters.hints_shed
            elif self._is_untracked(key):
                delete(key)
                process.hints_shed = process.env.counters.hints_shed
            elif key[0] == 1 and atomic is not None and atomic.owns(key):
                atomic.on_delete(key, process.stored(key))
                delete(key)
            elif key[0] == 1:
                old = process.stored(key)
                delete(key)
                self._on_record_removed(process, key, record_of(old) if old else b"")
            elif key[0] == 2:
                old = self._replaced_row(process, key)
                delete(key)
                if old:
                    self._on_hint(process, SPACE_RECORDS + key[1:], old, None)
                # Update the eviction count even if the hint was too damaged to be checked.
                process.hints_shed = process.env.counters.hints_shed
            else:
                delete(key)

        store.put = watched
        store.delete = watched_delete

    def _is_untracked(self, key: bytes) -> bool:
        """Return whether a key belongs to a workload that checks its writes without the history."""
        world = self._world
        if world.collections is not None and world.collections.owns(key):
            return True
        is_atomic = world.atomic is not None and world.atomic.owns(key)
        return key[0] == 1 and not is_atomic and world.feeds is not None and world.feeds.owns(key)

    def _on_record_removed(self, process: "Process", key: bytes, old: bytes) -> None:
        """Check that a store had a valid reason to remove a record.

        The valid reasons are that the record's table was dropped, that the replica was stale, or
        that the record held only tombstones and expired values.
        """
        history = self.keys.get(key)
        if history is None or not old or process.machine.is_declared_lost:
            return
        if history.versions[0].write.table.name in self._world.checks.drop_begun:
            return
        machine = process.machine
        node = process.node
        if self._world.formatter is not None:
            self._world.formatter.forgotten(machine.name, key, old)
        partition = node.ring.partition_of_engine_key(key)
        if node.partitions.current[partition] < 0:
            if not self._world.exemptions.use(self._world.data_loss.of_replica(machine, partition)):
                self._world.fail(
                    f"set aside: {machine.name} set its records aside as stale, although it "
                    "never lost data"
                )
            last = self._write_only_on(machine, history) if self._world.remote_rings else ""
            machine.note_loss(Cause.SET_ASIDE, key)
            if last:
                self._world.fail(f"set aside: {machine.name} set aside the last copy of {last}")
            return
        for value in map(Value, split_values(old)):
            known = self.dots[value.dot].write.text
            if not value.tombstone and not value.expiry:
                self._world.fail(f"reaped alive: {machine.name} removed the live value {known}")
            self._world.expiry.check_reaped_value(process, value, known)
        self._check_reap_is_safe(process, key, old)
        self._world.count("records reaped")
        history.reap(history.mask_of_record(old), self._world.schedule.now)
        if history.lww:
            history.reaped_order = max(history.reaped_order, order_of(old))

    def _write_only_on(self, machine: "Machine", history: KeyHistory) -> str:
        """Describe a write that would be lost if this machine lost its data, if there is one.

        Such a write was acknowledged by this machine on its current disk, and exists on no other
        machine.
        """
        for write in history.acked:
            left = [copy for copy in write.copies if copy.alive]
            if left and all(
                copy.machine is machine
                and not self._world.ledger.losses(machine, None, copy.taken_at)
                for copy in left
            ):
                return write.text
        return ""

    def _check_reap_is_safe(self, process: "Process", key: bytes, old: bytes) -> None:
        """Check that it was safe to remove a deleted record for good (to reap it).

        All other owners must have had the same version when they joined that round of tombstone
        removal. Owners are exempt if they removed the record earlier, or if their disk has lost
        data since.
        """
        let_go = self.keys[key].reaped_records
        let_go[process.machine.member, old] = None
        partition = process.node.ring.partition_of_engine_key(key)
        known = process.node.reap_generations.known(partition)
        generation_key = partition.to_bytes(2, "big") + known.to_bytes(8, "little")
        stated_after = self._generation_entered_at.get(generation_key, self._world.schedule.now)
        for owner in self._world.owners_of(key):
            machine = self._world.all_machines.get(owner)
            # Skip a member that has no simulated machine yet. This can happen because the first
            # member of a region becomes an owner immediately, possibly before it starts.
            if machine is None or machine.role_changed_at.get(partition, -1) >= stated_after:
                continue
            if self._world.ledger.lacks(machine, stated_after):
                continue
            stored = machine.stored(key)
            if (owner, old) not in let_go and stored and not supersedes(record_of(stored), old):
                self._world.fail(
                    f"reaped unproven: {process.machine.name} removed a record that "
                    f"{machine.name} has never seen"
                )

    def _on_hint(
        self, process: "Process", key: bytes, old: bytes | None, hint: Hint | None
    ) -> None:
        """Check a hint that was written, or a hint's removal if ``hint`` is None.

        Every owner that is no longer listed as a recipient of the hint must have received the
        record.
        """
        before = decode_hint(old) if old else None
        if process.machine.is_declared_lost:
            if hint is None:
                self._end_copies(process.machine, key)
            else:
                self._on_record(process, key, b"", record_of(hint.copy))
            return
        check_hint_bounds(process, key, before, hint, has_moved=bool(self._world.moved_at))
        record = record_of(before.copy) if before is not None else b""
        if hint is not None:
            note = ", ".join(map(self._world.name_of, hint.owners))
            self._on_record(process, key, record, record_of(hint.copy), f"  (hint for {note})")
        if before is None:
            return
        ring = process.node.ring
        number = ring.partition_of_engine_key(key)
        owners = before.owners
        if hint is None and process.node.partitions.get(number).role == ReplicaRole.NONE:
            # The partition has moved away from this node, so its current owners must have received
            # the hinted record.
            owners = ring.owners(number)
        elif hint is None and process.node.partitions.current[number] < 0:
            # The node's replica was stale, so the hint was set aside with the rest of the
            # partition.
            process.machine.note_loss(Cause.SET_ASIDE, key)
            return
        if hint is None and process.env.counters.hints_shed != process.hints_shed:
            self._check_evicted_hint(process, key, before)
            return
        if (
            hint is None
            and process.machine.member in ring.owners(number)
            and not self._missing_at(process, key, record)
        ):
            return  # The node now owns the partition, and has merged the hint into its own record.
        write_replicas = ring.write_replicas(number)
        for owner in owners:
            if (
                owner not in write_replicas
                and hint is not None
                and {*hint.owners} & {*write_replicas}
            ):
                # This node no longer owns the key, so the hint was readdressed to the current
                # owners.
                continue
            if hint is None or owner not in hint.owners:
                self._on_hint_delivered(process, key, record, self._world.all_machines[owner])
        if hint is None:
            self._end_copies(process.machine, key)

    def _check_evicted_hint(self, process: "Process", key: bytes, hint: Hint) -> None:
        """Check that a hint was evicted only after enough owners had its record.

        The record must be on as many owners as its write quorum required. If the partition moved
        while the fallback node was querying the owners, the former owners that responded also
        count, because they will hand their data over to the new owners.
        """
        record = record_of(hint.copy)
        write = self.keys[key].versions[0].write
        asked_at = process.moment_of(process.node.hint_eviction.queried_at)
        on_owners = on_disk = 0
        ring = self._world.ring_of_member(process.machine.member)
        number = ring.partition_of_engine_key(key)
        for owner in (*ring.write_replicas(number), *ring.keepers(number)):
            machine = self._world.all_machines.get(owner)
            if machine is None:
                continue  # It has joined, but has not started yet.
            running = machine.process
            if running is None or self._world.ledger.losses(machine, key, asked_at):
                # Count this owner, because it might still have had the record when the fallback
                # node queried it.
                on_owners, on_disk = on_owners + 1, on_disk + 1
                continue
            if self._missing_at(running, key, record):
                continue
            on_owners += 1
            if not machine.volatile and not self._is_unsynced(running, record):
                on_disk += 1
                self._record_delivered_copies(process.machine, key, record, machine)
        w, disks = self._quorum_of_hint(process, key, hint)
        too_few = on_owners < w or on_disk < disks
        if too_few and write.table.name not in self._world.checks.drop_begun:
            self._world.fail(
                f"hint shed: {process.machine.name} evicted the hint for {write.name}, which "
                f"required {w} nodes and {disks} disks; {on_owners} owners have it, "
                f"{on_disk} of them on disk"
            )
        deliveries = self.delivered_hints.setdefault((process.machine.member, key), [])
        deliveries.append((None, record, 0))
        self._end_copies(process.machine, key)

    def _quorum_of_hint(self, process: "Process", key: bytes, hint: Hint) -> tuple[int, int]:
        """Return how many nodes and disks the writers of a hint have asked for.

        The numbers in the hint can only raise the result. They stand for the puts that have not
        been acknowledged yet.
        """
        w, disks = hint.w, hint.disks
        # These records hold writes for which the node no longer depends on this hint.
        others = [one for _, one, _ in self.delivered_hints.get((process.machine.member, key), ())]
        if stored := process.stored(key):
            others.append(record_of(stored))
        for copy in process.machine.copies:
            version, write = copy.version, copy.version.write
            if (
                write.key == key
                and not copy.was_in_replica  # A move hands such a write to the new owners.
                and self.covers(record_of(hint.copy), version)
                and not any(self.covers(other, version) for other in others)
            ):
                coordinator = self._world.all_machines[version.member]
                asked = min(write.w, coordinator.fewest_owners(key, write.sent_at))
                w, disks = max(w, asked), max(disks, write.disks_of(asked))
        return w, disks

    def _end_copies(self, machine: "Machine", key: bytes) -> None:
        """Record that a machine no longer has the writes that were in its hint for a key."""
        for copy in machine.copies:
            if copy.version.write.key == key:
                copy.alive = False
        machine.copies = [copy for copy in machine.copies if copy.version.write.key != key]

    def _on_hint_delivered(
        self, process: "Process", key: bytes, record: bytes, owner: "Machine"
    ) -> None:
        """Check that an owner has the record of a delivered hint, and track the owner's copy."""
        if self._world.formatter is not None:
            self._world.formatter.let_go(process.machine.name, key, owner.name)
        key_history = self.keys.get(key)
        if (
            key_history is None
            or key_history.versions[0].write.table.name in self._world.checks.drop_begun
        ):
            return
        running = owner.process
        # The owner cannot have received the record before its newest value was written.
        versions = [self.dots[dot] for dot in self._dots_of(record) if dot in self.dots]
        written_at = max((version.created_at for version in versions), default=0)
        intact = not owner.volatile and not self._world.ledger.losses(owner, key, written_at)
        if (
            running is not None
            and intact
            and (self._missing_at(running, key, record) or self._is_unsynced(running, record))
        ):
            self._world.fail(
                f"hint dropped: {process.machine.name} removed the hint for "
                f"{key_history.versions[0].write.name} before {owner.name} had the record on disk"
            )
            return
        deliveries = self.delivered_hints.setdefault((process.machine.member, key), [])
        if not intact:
            deliveries.append((None, record, 0))
            # The owner may have lost the record since the delivery, so do not count it as having a
            # copy.
            return
        deliveries.append((owner, record, self._world.schedule.now))
        self._record_delivered_copies(process.machine, key, record, owner)

    def _record_delivered_copies(
        self, keeper: "Machine", key: bytes, record: bytes, owner: "Machine"
    ) -> None:
        """Record that the owner now has every write that the hint contained."""
        for copy in list(keeper.copies):  # The keeper may have become an owner itself.
            if copy.version.write.key == key and self.covers(record, copy.version):
                self.record_owner_copy(copy.version, owner)

    def _missing_at(self, owner: "Process", key: bytes, record: bytes) -> int:
        """Return the bit mask of the writes in a hinted record that the owner has not seen.

        Writes that tombstone removal has already erased from the record's history do not count as
        missing.
        """
        key_history = self.keys[key]
        stored = owner.stored(key)
        seen = key_history.mask_of_record(record_of(stored)) if stored else 0
        return key_history.mask_of_record(record) & ~seen & ~key_history.reaped

    def _is_unsynced(self, process: "Process", record: bytes) -> bool:
        durable = process.store.durable_position
        return any(process.dot_positions.get(dot, 0) > durable for dot in self._dots_of(record))

    def _dots_of(self, record: bytes) -> list[bytes]:
        return [encoded[:16] for encoded in split_values(record)]

    def record_owner_copy(self, version: WrittenVersion, owner: "Machine") -> None:
        """Record that an owner has durably stored a write that a fallback node acknowledged."""
        copy = AcknowledgedCopy(owner, version, -1, True, self._world.schedule.now)
        copy.was_in_replica = True
        owner.copies.append(copy)
        version.write.copies.append(copy)

    def is_with_owners(self, process: "Process", version: WrittenVersion) -> bool:
        """Return whether the partition has moved away from a node and the owners have the write.

        This matters for a delayed or repeated response. Such a response lists the replicas that
        originally accepted the write, and the partition may have moved away from them since.
        """
        ring = process.node.ring
        partition = ring.partition_of_engine_key(version.write.key)
        if process.machine.member in ring.write_replicas(partition) + ring.keepers(partition):
            return False
        owners = [self._world.all_machines[owner] for owner in ring.owners(partition)]
        for owner in owners:
            if owner.process is not None and not self.holds(owner.process, version):
                return False
        for owner in owners:
            self.record_owner_copy(version, owner)
        return True

    def _put_record(
        self, process: "Process", key: bytes, stored: bytes, put: Callable[[bytes, bytes], None]
    ) -> None:
        """Store a record with ``put``, and check it against the row that it replaces."""
        old, is_misled = self._replaced_row(process, key), process.may_misread(key)
        is_unprovable = is_misled and has_unprovable_row(process, key)
        put(key, stored)
        before = record_of(old) if old else b""
        if is_misled:
            on_write = self._on_unprovable_write if is_unprovable else self._on_record
            check = partial(on_write, process, key, before, record_of(stored))
            process.unchecked_writes.setdefault(key, []).append(check)
        else:
            self._on_record(process, key, before, record_of(stored))

    def _replaced_row(self, process: "Process", key: bytes) -> bytes | None:
        """Return the row that a write replaces. An unreadable row is lost, like a corrupt one."""
        old = process.stored(key)
        is_struck = process.machine.has_damaged(key, key + b"\0")
        if (
            old
            and is_struck
            and (key in process.store.buffer.quarantined() or process.cannot_read(key))
        ):
            if key.startswith(SPACE_RECORDS):
                probe("checker.unreadable_record_replaced")
            process.machine.note_lost_record(key)
            return None
        return old

    def _on_unprovable_write(
        self, process: "Process", key: bytes, old: bytes, record: bytes
    ) -> None:
        """Check a write that rests on a wrong row, against which the node has no evidence."""
        if old and not supersedes(record, old):
            name = self.keys[key].versions[0].write.name
            self._world.exemptions.use(Exemption.UNNOTICED_DAMAGE, name)
            process.machine.note_lost_record(key)
            old = b""
        self._on_record(process, key, old, record)

    def _on_record(
        self, process: "Process", key: bytes, old: bytes, record: bytes, note: str = ""
    ) -> None:
        if old and not process.machine.is_declared_lost and not supersedes(record, old):
            self._check_shrunk_record(process, key, old, record)
        if old and lacks_data(record, 0):
            self._world.expiry.check_discarded_data(
                process, values_by_dot(old), values_by_dot(record)
            )
        dots = self._records.get(record)
        if dots is None:
            dots = self._records[record] = self._on_new_record(process, key, old, record)
            self._laws.on_record(key, record)
        if self._world.formatter is not None:
            self._world.formatter.stored(process.machine.name, key, record, note)
        position = process.store.position
        held = process.dot_positions
        before = self._records.get(old, ())
        for dot in dots:
            # Record the log position only for writes that are new in this record. The record's
            # other writes were stored earlier, possibly before a restart.
            if dot not in before:
                held.setdefault(dot, position)

    def _check_shrunk_record(
        self, process: "Process", key: bytes, old: bytes, record: bytes
    ) -> None:
        """Check a record whose version vector has shrunk.

        This is allowed only when the entries of actors that will never write again are removed.
        """
        history = self.keys[key]
        if not history.lww and values_by_dot(old) == values_by_dot(record):
            self._world.count("records with retired actors")
            missing = history.mask_of_record(old) & ~history.mask_of_record(record)
            history.reap(missing, self._world.schedule.now)
            return
        self._world.fail(
            f"backwards: {process.machine.name} replaced a record with one that has seen fewer "
            "writes",
        )

    def _on_new_record(
        self, process: "Process", key: bytes, old: bytes, record: bytes
    ) -> tuple[bytes, ...]:
        dots: list[bytes] = []
        for encoded in split_values(record):
            dot = encoded[:16]
            dots.append(dot)
            known = self.dots.get(dot)
            if known is not None:
                self._world.lost_regions.check_no_crossing(process, known)
                self._check_not_resurrected(process, key, known)
            if known is None:
                self._on_new_version(process, key, old, record, dot, encoded)
            elif known.write.key != key or encoded not in (known.encoded, known.without_data):
                self._world.fail(
                    f"dot twice: {process.machine.name} stores dot {dot.hex()} with a different "
                    f"value than {known.write.text}"
                )
        return tuple(dots)

    def _check_not_resurrected(
        self, process: "Process", key: bytes, version: WrittenVersion
    ) -> None:
        """Check that a deleted value does not reappear after its tombstone was removed (reaped).

        A node whose disk was rolled back to a time before the removal is exempt, because that node
        sets aside its stale replica as soon as it learns of the removal.
        """
        history = self.keys.get(key)
        value = Value(version.encoded)
        if history and history.reaped & version.bit and not value.tombstone and not value.expiry:
            self._world.fail_unless(
                self._world.data_loss.of_reap(process.machine, history.reaped_at(version.bit)),
                version.write.name,
                f"undead: {process.machine.name} stored {version.write.text}, which was reaped",
            )

    def _on_new_version(
        self, process: "Process", key: bytes, old: bytes, record: bytes, dot: bytes, encoded: bytes
    ) -> None:
        world = self._world
        value = Value(encoded)
        write = self.writes.get(value.put_id)
        if write is None or value.data != write.value or value.tombstone != write.tombstone:
            world.fail(
                f"strange value: {process.machine.name} stored {value.data!r}, which no "
                "client wrote"
            )
            return
        if dot[:8] != process.store.store_id:
            world.fail(
                f"strange dot: {process.machine.name} is the first to store {dot.hex()}, a dot "
                "of another node"
            )
        if write.outcome == REFUSED:
            world.fail(f"refused appears: {write.text} was refused, but has now been stored")
        if write.acked_at >= 0:
            world.fail(
                f"executed late: {process.machine.name} created a version for {write.text} after "
                "the put was acknowledged"
            )
        self._check_placement(write, key, record)
        history = self.keys.get(key)
        if history is None:
            history = self.keys[key] = KeyHistory(key, bool(record_flags(record, 0) & LWW))
        version = WrittenVersion(
            dot, len(history.versions), encoded, write, process.machine.member, world.schedule.now
        )
        history.versions.append(version)
        self.dots[dot] = version
        write.key = key
        write.versions.append(version)
        world.expiry.check_new_value(process, version)
        if not history.lww:
            self._record_causal_past(process, history, version, old, record)
        elif version.order < history.reaped_order and not write.can_lose:
            world.fail_unless(
                world.expiry.uncorrectable_clocks,
                write.name,
                f"overtaken: {process.machine.name} gave {write.text} an earlier timestamp than "
                "a reaped value, so replicas that still have that value will ignore the write",
            )
        world.schedule.note(f"{process.machine.name} mints {dot.hex()} for {write.text}")

    def _check_placement(self, write: Write, key: bytes, record: bytes) -> None:
        """Check that a write is stored under the caller's key, in a record of its table's kind.

        All later checks of the write rely on the stored key and on the kind of the record.
        """
        world = self._world
        partition_key, _, sort_key = write.name.encode().partition(b"/")[2].partition(b"/")
        if key != engine_key(world.ring.hash_key, table_id_of(key), partition_key, sort_key):
            world.fail(f"misplaced: {write.text} was stored under another key")
        if bool(record_flags(record, 0) & LWW) != write.table.lww:
            world.fail(f"misplaced: {write.text} was stored with another conflict resolution mode")

    def _record_causal_past(
        self,
        process: "Process",
        history: KeyHistory,
        version: WrittenVersion,
        old: bytes,
        record: bytes,
    ) -> None:
        write = version.write
        if write.read_first:
            # The coordinator read the key before writing, so the client's context does not show
            # which versions the put replaced. Take the replaced versions from the new record
            # instead. ``requests/write_order.py`` checks that the put was allowed to replace them.
            past = history.mask_of(dot_set_of(record)) & ~version.bit
            for dot in values_by_dot(record):
                known = self.dots.get(dot)
                if known is not None:
                    past &= ~known.bit
            version.past = past
        elif write.context:
            version.past = history.mask_of(context_dots(write.context)) & ~version.bit
        history.superseded |= version.past
        if old:
            live_values = values_by_dot(record)
            for dot in values_by_dot(old):
                known = self.dots.get(dot)
                if dot not in live_values and known is not None and not version.past & known.bit:
                    self._world.fail(
                        f"unseen destroyed: {write.text} at {process.machine.name} removed "
                        f"{known.write.text}, which its writer had not seen",
                    )
        own = history.past_of_client.get(write.client, 0)
        if own & ~version.past or not own:
            history.sibling_limit += 1
        history.past_of_client[write.client] = own | version.bit

    # Methods that track which nodes still have each acknowledged write.

    def covers(self, record: bytes, version: WrittenVersion) -> bool:
        """Return whether a record has seen this write, even if a later write has replaced it."""
        if record_flags(record, 0) & LWW:
            return order_of(record) >= version.order
        return dot_set_of(record).covers(version.dot)

    def holds(self, process: "Process", version: WrittenVersion) -> bool:
        stored = process.stored(version.write.key)
        if self.keys[version.write.key].reaped & version.bit:
            # The write was deleted and its tombstone has been removed. It counts as seen, because a
            # tombstone is removed only after all owners have seen it.
            return True
        if stored and self.covers(record_of(stored), version):
            return True
        hint = process.stored(SPACE_HINTS + version.write.key[1:])
        return bool(hint) and self.covers(record_of(stored_record_of_hint(hint or b"")), version)

    def position_of(self, process: "Process", version: WrittenVersion) -> int:
        """Return the write-ahead log position at which this node's copy of a write is durable.

        The result is -1 if the node already had the write when its process started. If the node
        only ever stored a later value that replaced the write, the result is the position of that
        later value.
        """
        if version.dot in process.dot_positions:
            return process.dot_positions[version.dot]
        stored = process.stored(version.write.key)
        hint = process.stored(SPACE_HINTS + version.write.key[1:])
        records = [record_of(stored)] if stored else []
        if hint:
            records.append(record_of(stored_record_of_hint(hint)))
        return max(
            (
                process.dot_positions.get(dot, -1)
                for record in records
                if self.covers(record, version)
                for dot in self._dots_of(record)
            ),
            default=-1,
        )

    @override
    def on_start(self, machine: "Machine") -> None:
        """Mark all copies on a machine as durable, because startup replays and syncs the log."""
        for copy in machine.copies:
            copy.durable = True
            copy.position = -1

    @override
    def on_death(self, machine: "Machine", power: bool) -> None:
        """Record which copies survive the end of a process.

        If ``power`` is true, the machine lost power, and its unsynced writes count as lost.
        """
        process = machine.process
        for copy in machine.copies:
            if copy.durable:
                continue
            if process is None or copy.position < 0:
                # This copy was written before the last restart and has not been synced since, so a
                # power loss destroys it.
                copy.alive = copy.alive and not power
            else:
                store = process.store
                reached = store.durable_position if power else store.written_position
                copy.alive = reached >= copy.position
                copy.durable = power
                copy.position = -1
        self._forget_dead(machine)

    @override
    def on_loss(self, machine: "Machine", loss: Loss) -> None:
        """End the copies that a loss covers. ``on_death`` handles the loss of unsynced writes."""
        if loss.cause not in SYNCED | Cause.SET_ASIDE:
            return
        self._world.data_loss.on_loss(machine)
        if self._world.atomic is not None:
            self._world.atomic.check_before_loss()
        if loss.cause is Cause.ROLLBACK:
            self._world.wiped_regions.end(machine.region, loss.kept_until)
        elif loss.cause in STORE:
            self._world.data_loss.on_store_lost(machine)
        for copy in machine.copies:
            if loss.covers(copy.version.write.key, copy.taken_at):
                copy.alive = False
        self._forget_dead(machine)
        if loss.cause in STORE:
            self._forget_reaps(machine)

    def _forget_reaps(self, machine: "Machine") -> None:
        world = self._world
        rings = (world.ring, *world.remote_rings)
        partition_of = world.ring.partition_of_engine_key
        for key_history in self.keys.values():
            partition = partition_of(key_history.key)
            owner_ids = [member for ring in rings for member in ring.owners(partition)]
            other_ids = [
                member
                for ring in rings
                for member in ring.others(partition) + ring.keepers(partition)
            ]
            # A member that has never started has no machine.
            owners, others = (
                [world.all_machines[member] for member in members if member in world.all_machines]
                for members in (owner_ids, other_ids)
            )
            if machine in owners + others:
                key_history.forget_reaps(owners, others, world.schedule.now)

    def _forget_dead(self, machine: "Machine") -> None:
        machine.copies = [copy for copy in machine.copies if copy.alive]
