"""Checks the cluster's guarantees during a simulation and after all faults are healed.

The response to a put names the replicas that stored the write and their durability levels. Together
with the injected faults, this determines whether a copy of the write must still exist. Only the
loss of such a write is a failure. Other losses are counted as outside the guarantees, for example
if the only synced disk was wiped and the other replicas lost power.

Each failure message begins with the name of its checker:

- ``hollow ack``: a put was acknowledged with fewer replicas or disks than the response claims.
- ``stale``: a get missed a write that one of the replicas it read certainly had.
- ``undead``: a get returned a value together with one that supersedes it, a store accepted a
  reaped value again, or a record of a dropped table still exists.
- ``vanished``: a context covers a write that is neither returned nor superseded.
- ``siblings``: a key has more siblings than its concurrent writes can explain.
- ``lost``: an acknowledged write that should have survived is missing at the end.
- ``unhealed``: replicas have not converged without reads after all faults were healed, or a
  node's Merkle trees or statistics do not match its records.
- ``false damage``: a node with intact files reports damage, for example because its Merkle trees
  are wrong (``runtime/damage_repair.py``).
- ``missed``: a get that claims to be complete missed a write, although its read quorum overlaps
  the write quorum and an acknowledging owner still has the write. With default quorums and
  durability, no flag excuses such a get.
- ``listing``: a listing of records repeated a key, or omitted one that all its owners have
  (``workloads/listing.py``).
- ``unequal``: replicas differ even after every key has been read and repaired.
- ``strict``: a fallback node was counted for a put that requires a strict quorum.
- ``hint dropped``: a hint was removed before its owner had the record on disk.
- ``hint shed``: a hint was evicted although too few owners have its record.
- ``hint bounds``: the hints on a node exceed their size limits.
- ``link bounds``, ``write buffer bounds``, ``request bounds``: a node exceeds one of its memory
  limits (``replicas/node_invariants.py``).
- ``stuck``: an open request has no pending event that could complete it
  (``replicas/node_invariants.py``).
- ``expired early``, ``outlived``: a get reported a value as expired too early, or returned it
  after its expiry (``replicas/expiry.py``).
- ``dropped early``, ``reaped early``: a node discarded the data of an expiring value, or removed
  the value, too early (``replicas/expiry.py``).
- ``tombstones left``: deleted or expired records remain long after they could have been reaped.
- ``due index``: a record lacks the row that would cause its expiry or removal.
- ``hints left``: hints remain long after their owners have returned.
- ``forked``: two different topologies were chosen for the same epoch.
- ``late``: a request completed after its deadline.
- ``not prompt``: a request was slow although the nodes that it needs were healthy
  (``availability/``). ``requests/liveness.py`` has tighter limits for fast clusters, and reports
  ``refused`` if a node does not wait for its connections.
- ``endless``: a request never completed.
- ``exception``: the code raised an unexpected exception, for example from a failed assertion.
- ``unbelieved``: after all faults were healed, a node keeps considering a running member
  suspect or dead (``membership/member_status.py``).
- ``unavailable``: an error has no cause that explains it (``availability/``), or puts keep failing
  after the faults (``requests/writability.py``).

``history.py`` checks each record as it is stored:

- ``dot twice``: two different values have the same dot.
- ``unseen destroyed``: a put removed a value that its writer had not seen.
- ``backwards``: a record was replaced with one that has seen fewer writes.
- ``refused appears``: a refused put was stored.
- ``executed late``: a node executed an attempt of a put that had already been acknowledged.
- ``strange value``, ``strange dot``: a value that no client wrote, or a dot that its node never
  created.
- ``misplaced``: a write was stored under another key, or with another conflict resolution mode.
- ``reaped alive``, ``reaped unproven``: a record was reaped although it had a live value, or
  before all owners had it.
- ``overtaken``: a last-write-wins put got an earlier timestamp than a reaped value.
- ``set aside``: a node treated its replica as stale without a reason.
- ``expiry``: a value's expiry time does not match its table's time to live.
- ``merge``: merging violates an algebraic law (``replicas/merge_laws.py``).

``requests/write_order.py`` reports ``reordered`` and ``not replaced`` if writes take effect out of
order, and ``deleted unseen`` if a delete removes more than its context.

Other modules check features that only some plans use:

- Regions: ``given up`` (``regions/lost_regions.py``), ``renewed`` (``regions/wiped_region.py``),
  ``lag`` and ``lag stays`` (``regions/lag.py``).
- Atomic tables: ``not atomic`` and ``split log`` (``workloads/atomic_table.py``), and ``feed``
  (``workloads/change_feed.py`` and ``readers/feeds.py``).
- Dead members: ``forgotten`` (``membership/forgetting.py``).
- Machines: ``machine lost``, ``one machine`` and ``crowded`` (``membership/machines.py``).
- Consumers: ``follow`` (``workloads/follow.py`` and ``readers/lost_deliveries.py``).
- Users: ``let in``, ``locked out``, ``impostor``, ``users differ``, ``repeated key`` and
  ``fragile revocation`` (``requests/authorization.py``).
- Reads: ``unseen`` and ``own write missed`` (``requests/read_your_writes.py``), and
  ``range differs`` (``readers/ranges.py``).

For every kind of table, ``refused visible`` (``requests/refused_writes.py``) reports a stored write
that its client saw refused, and ``miscounted`` (``requests/request_counts.py``) reports request
counters that differ from the responses that clients were sent.
"""

from typing import TYPE_CHECKING, Final

from kvorum.base.probes import probe
from kvorum.client.results import Found, Sibling, Stored
from kvorum.model.cluster.ring import Ring
from kvorum.model.quorum import Durability
from kvorum.model.records.causal_context import context_clock, context_dots
from kvorum.model.records.merge import dot_set_of, values_by_dot, without_data
from kvorum.model.records.reapable import is_reapable, reapable_at
from kvorum.model.records.record import Value, order_of, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.simulator.checks.history import History
from kvorum.simulator.checks.key_history import (
    FOREVER,
    AcknowledgedCopy,
    KeyHistory,
    Write,
    WrittenVersion,
)
from kvorum.simulator.checks.replicas.convergence import differences, record_at
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND, TablePlan
from kvorum.simulator.runtime.ledger import BUFFERED, WRITTEN
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.wire.client_frames import (
    ACK_BYTES,
    LEVEL_DISK,
    LEVEL_OS,
    PUT_OK_HEAD_BYTES,
    unpack_ack,
    unpack_put_ok,
    unpack_request_number,
)
from kvorum.wire.framing import PUT_OK, REFUSED, UNKNOWN

if TYPE_CHECKING:
    from kvorum.simulator.runtime.connections import SimulatedInboundConnection
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

FRAME_HEAD: Final = 4
LATE_MARGIN_US: Final = 1_000
# The time that a node is given to scan a partition again and complete a round of tombstone removal.
REAP_ROUND_US: Final = 10 * SECOND


class InvariantChecker:
    """Checks the responses to clients and the final state against the recorded history."""

    def __init__(self, world: "World", history: History) -> None:
        self._world = world
        self._history = history
        self.dropped_at: dict[str, int] = {}  # When all nodes had confirmed the drop of each table.
        # When the drop of each table was first requested, so that its records may disappear.
        self.drop_begun: dict[str, int] = {}
        # Tables whose settings have been lost on all nodes, through faults that are allowed to lose
        # data.
        self.lost_tables: dict[str, None] = {}

    # Checks of put responses, which run when the coordinator sends the response.

    def on_answer_leaves(
        self, process: "Process", port: "SimulatedInboundConnection", frame: bytes
    ) -> None:
        kind = frame[FRAME_HEAD]
        if kind not in (PUT_OK, REFUSED, UNKNOWN):
            return
        request = unpack_request_number(frame, FRAME_HEAD + 4)[0]
        put_id = port.puts.pop(request, None)
        if kind != PUT_OK or put_id not in self._history.writes:
            # Skip puts to atomic tables. They are not recorded in this history, because
            # ``AtomicWorkload`` checks them.
            return
        payload = frame[FRAME_HEAD:]
        _, _, ack_count, _, coordinator, _, _ = unpack_put_ok(payload, 0)
        if coordinator != process.machine.member:
            return  # A forwarded response was already checked on its coordinator.
        write = self._history.writes[put_id]
        context = payload[PUT_OK_HEAD_BYTES + ACK_BYTES * ack_count :]
        version = self._acknowledged_version(process, write, context)
        if version is None and not self._has_lost(write, context):
            self._world.fail(f"hollow ack: {write.text} was acknowledged but never stored")
            return
        acks = [
            unpack_ack(payload, PUT_OK_HEAD_BYTES + ACK_BYTES * index) for index in range(ack_count)
        ]
        self._check_ack_counts(process.machine, write, acks)
        if version is None or write.table.name in self.drop_begun:
            return
        for member, level, _ in acks:
            machine = self._world.all_machines[member]
            # A fallback node may have delivered its hint to the owners before the response is sent.
            if self._record_handed_off_copies(write, version, machine):
                continue
            self._record_copy(write, version, machine, level)

    def _has_lost(self, delete: Write, context: bytes) -> bool:
        """Return whether a delete had nothing to store, because its key has a later version.

        If so, also set the delete's key, which a write otherwise gets when it is stored.
        """
        for other in self._history.writes.values() if delete.can_lose else ():
            if other.name == delete.name and any(
                version.order[0] >= context_clock(context) for version in other.versions
            ):
                delete.key = other.key
                return True
        return False

    def _acknowledged_version(
        self, coordinator: "Process", write: Write, context: bytes
    ) -> WrittenVersion | None:
        """Return the version that a put response acknowledges.

        The version is identified by the timestamp in the response's context. The coordinator either
        created that version, or found that an earlier attempt of the same put had stored it.
        """
        clock = context_clock(context)
        matching = [version for version in write.versions if version.order[0] == clock]
        if not matching and write.table.lww:
            # An attempt that has read an earlier one follows it directly, and can lose at once.
            matching = [version for version in write.versions if version.order[0] == clock - 1]
        own = [version for version in matching if version.member == coordinator.machine.member]
        if own:
            return own[-1]
        # Two attempts can get the same timestamp. The coordinator found the one that it had first.
        positions = coordinator.dot_positions
        return min(
            reversed(matching), key=lambda one: positions.get(one.dot, FOREVER), default=None
        )

    def _record_handed_off_copies(
        self, write: Write, version: WrittenVersion, machine: "Machine"
    ) -> bool:
        """Record the owners to which a fallback node delivered a write after acknowledging it."""
        process = machine.process
        if process is not None and self._history.holds(process, version):
            return False
        taken = False
        for owner, record, at in self._history.delivered_hints.get((machine.member, write.key), ()):
            if self._history.covers(record, version):
                taken = True
                # Count the owner's copy only if the owner has not lost its disk since the delivery.
                if owner is not None and not self._world.ledger.losses(owner, write.key, at):
                    self._history.record_owner_copy(version, owner)
        return taken

    def _check_ack_counts(
        self, coordinator: "Machine", write: Write, acks: list[tuple[int, int, int]]
    ) -> None:
        if not write.sloppy and any(fallback for _, _, fallback in acks):
            self._world.fail(
                f"strict: {write.text} allows no fallback nodes, but its acks are {acks}"
            )
        everybody = self._world.all_machines
        regions = self._world.ring.topology.regions
        # Only acks from the coordinator's own region count toward the quorum. The exception is a
        # region that is leaving, whose coordinators write to the owners in another region.
        local_acks = acks
        if coordinator.region in regions:
            local_acks = [ack for ack in acks if everybody[ack[0]].region == coordinator.region]
        holders = dict.fromkeys(member for member, _, _ in local_acks)
        on_disk = sum(level == LEVEL_DISK for _, level, _ in local_acks)
        w, disks = write.w, write.disks_of(write.w)
        if len(holders) < w or on_disk < disks:
            # A newly added region may have fewer owners than the table's write quorum.
            w = min(w, coordinator.fewest_owners(write.key, write.sent_at))
            disks = write.disks_of(w)
            self._world.fail_unless(
                Exemption.TOO_FEW_OWNERS.when(len(holders) >= w and on_disk >= disks),
                write.name,
                f"hollow ack: {write.text} required {w} replicas and {disks} disks, but was "
                f"acknowledged with {acks}",
            )

    def _record_copy(
        self, write: Write, version: WrittenVersion, machine: "Machine", level: int
    ) -> None:
        """Check that an acknowledged copy exists at the claimed durability level, and record it."""
        world = self._world
        process = machine.process
        now = world.schedule.now
        if world.ledger.losses(machine, write.key, version.created_at, BUFFERED):
            self._record_copy_after_failure(write, version, machine, level)
            return
        position = -1
        if process is not None and self._history.holds(process, version):
            store = process.store
            # Use the store's current log position if the write has no position of its own. This
            # happens if the node received only a later value that replaced the write.
            position = process.dot_positions.get(version.dot, store.position)
            missing = (
                level == LEVEL_DISK
                and store.durable_position < process.dot_positions.get(version.dot, 0)
                and not machine.volatile
            ) or (
                level >= LEVEL_OS
                and store.written_position < process.dot_positions.get(version.dot, 0)
            )
            if level == LEVEL_DISK and machine.volatile:
                missing = True
        elif process is not None and self._history.is_with_owners(process, version):
            return
        else:
            missing = True
        if missing:
            world.fail(
                f"hollow ack: the response claims that {machine.name} has {write.text} at "
                f"durability level {level}, but it does not"
            )
            return
        copy = AcknowledgedCopy(machine, version, position, level == LEVEL_DISK, now)
        copy.unbroken = True
        if process is not None and (stored := process.stored(write.key)):
            copy.was_in_replica = self._history.covers(record_of(stored), version)
        machine.copies.append(copy)
        write.copies.append(copy)

    def _record_copy_after_failure(
        self, write: Write, version: WrittenVersion, machine: "Machine", level: int
    ) -> None:
        """Record a copy on a machine that failed after it had acknowledged the write.

        The copy is recorded only if it survived the failure.
        """
        process, ledger = machine.process, self._world.ledger
        if machine.volatile or ledger.losses(machine, write.key, version.created_at):
            return
        copy = AcknowledgedCopy(machine, version, -1, True, self._world.schedule.now)
        if process is not None:
            if not self._history.holds(process, version):
                if level == LEVEL_DISK:
                    self._world.fail_unless(
                        self._world.data_loss.of_leaf(machine, write.key),
                        write.name,
                        f"hollow ack: {machine.name} has lost {write.text}, which it "
                        "acknowledged as on disk",
                    )
                return
            copy.position = self._history.position_of(process, version)
            copy.durable = copy.position < 0
        elif level != LEVEL_DISK:
            if level != LEVEL_OS or ledger.losses(machine, write.key, version.created_at, WRITTEN):
                return
            copy.durable = False
        machine.copies.append(copy)
        write.copies.append(copy)

    # Checks that run when the client receives a response.

    def is_checked(self, coordinator: int, subject: str) -> bool:
        """Return False for a response from a region that was declared lost, and exempt its key."""
        world = self._world
        loss = world.data_loss.of_region(world.all_machines[coordinator])
        return not world.exemptions.use(loss, subject)

    def _is_majority(self, count: int) -> bool:
        """Return whether a quorum is at least as large as the default one."""
        return 2 * count > self._world.plan.n

    def check_put(self, write: Write, stored: Stored) -> None:
        history = self._history.keys.get(write.key)
        if history is None or not write.versions:
            if self._has_lost(write, stored.context):
                self._history.order.on_acknowledged(write, stored)
            else:
                self._world.fail(f"hollow ack: {write.text} succeeded but was never stored")
            return
        history.acked.append(write)
        is_synced = write.durability >= Durability.QUORUM and self._is_majority(write.w)
        write.is_firm = is_synced and self._is_majority(stored.primaries_acked)
        self._world.servers.check_put(write, stored)
        self._history.order.on_acknowledged(write, stored)
        if history.lww:
            return
        claimed = history.mask_of(context_dots(stored.context))
        own = 0
        for version in write.versions:
            own |= version.bit | version.past
        if claimed & ~(own | history.superseded | history.reaped):
            self._world.fail(
                f"vanished: the context of {write.text} covers writes that were never "
                "superseded: "
                f"{history.names_of(claimed & ~(own | history.superseded | history.reaped))}"
            )
        if not any(claimed & version.bit for version in write.versions):
            self._world.fail(
                f"vanished: the context of {write.text} does not cover the write itself"
            )

    def check_get(
        self, key: bytes, table: TablePlan, name: str, started_at: int, found: Found, r: int = 0
    ) -> None:
        """``r`` is the quorum of a get that may have asked further nodes for a write, or 0."""
        dropped_at = self.dropped_at.get(table.name, started_at)
        if started_at > dropped_at:
            coordinator = self._world.all_machines[found.coordinator]
            self._world.fail_unless(
                self._world.data_loss.of_metadata(coordinator, self.drop_begun[table.name]),
                name,
                f"undead: {name} was read although all nodes have dropped its table",
            )
        history = self._history.keys.get(key)
        siblings = found.siblings
        if history is None:
            if siblings:
                self._world.fail(f"strange value: a get of {name} shows {siblings}")
            return
        shown = self._shown(history, name, started_at, siblings)
        self._history.order.check_get(name, found)
        if history.lww:
            self._check_lww_get(history, name, started_at, found, siblings, r)
            return
        known = history.mask_of(context_dots(found.context))
        covered = known | history.reaped_before(started_at, self._world.read_behind(found))
        reaped = history.reaped_since(started_at)
        if table.name in self.drop_begun:
            return
        self._check_live_values(history, name, covered, shown)
        if len(siblings) > history.sibling_limit:
            self._world.fail(
                f"siblings: {name} has {len(siblings)} siblings, but its concurrent writes "
                f"explain only {history.sibling_limit}"
            )
        self._world.wiped_regions.check_get(history, name, found, started_at, known | reaped)
        self._check_get_overlap(history, name, started_at, found, known | reaped, r)
        for copy in history.held_before(started_at, found.replicas):
            if not (known | reaped) & copy.version.bit:
                self._world.fail_unless(
                    self._is_catching_up(copy, found),
                    name,
                    f"stale: a get of {name} at {found.replicas} misses {copy.version.write.text}, "
                    f"which {copy.machine.name} holds",
                )

    def _check_get_overlap(
        self, history: KeyHistory, name: str, started_at: int, found: Found, covered: int, r: int
    ) -> None:
        ring = self._world.ring_of_member(found.replicas[0])
        owners = ring.owners_of_engine_key(history.key)
        self.check_quorum_overlap(
            history,
            name,
            started_at,
            ring,
            sum(replica in owners for replica in found.replicas),
            covered,
            True,
            found.may_miss_acknowledged,
            min(len(found.replicas), r or len(found.replicas)),
        )

    def _is_catching_up(self, copy: AcknowledgedCopy, found: Found) -> Exemption | None:
        """Excuse an owner that is catching up, if the get says that it is incomplete.

        A new owner may still store its copy as a hint. A node sets its copy aside if a fault has
        struck the copy's Merkle leaf, or the node's own state.
        """
        admitted = found.may_miss_acknowledged or found.fallback_read
        machine, key = copy.machine, copy.version.write.key
        is_new_owner = machine.took_over(key, copy.taken_at)
        is_damaged = self._world.data_loss.may_set_aside(machine, key)
        return Exemption.STALE_READ.when(admitted and (is_new_owner or is_damaged))

    def check_omitted_keys(
        self,
        prefix: bytes,
        shown: dict[bytes, None],
        table: TablePlan,
        started_at: int,
        ring: Ring,
        r: int,
        may_miss: bool = False,
    ) -> None:
        """Check that a range read omitted only keys that have been deleted."""
        if table.name in self.drop_begun:
            return
        for key, history in self._history.keys.items():
            if key.startswith(prefix) and key not in shown:
                gone = history.possibly_deleted(self._world.expiry.latest_clock())
                self.check_quorum_overlap(
                    history, "an omitted key", started_at, ring, r, gone, may_miss=may_miss
                )

    def check_quorum_overlap(
        self,
        history: KeyHistory,
        name: str,
        started_at: int,
        ring: Ring,
        asked: int,
        covered: int,
        by_present_owners: bool = False,
        may_miss: bool = False,
        quorum: int = 0,
    ) -> None:
        """Check that a read returned every write whose quorum overlaps the read's quorum.

        ``asked`` is the number of owners that were read. ``may_miss`` says that the read was
        flagged as incomplete, or may have gone to former owners. ``quorum`` is the number of all
        nodes that were read, if that is known.

        A default quorum must return each firm write, whichever nodes and flags the response has.
        """
        # A response without the key does not always show which region has served it.
        knows_region = by_present_owners or not self._world.plan.regions
        is_default = knows_region and self._is_majority(quorum or asked)
        owners = ring.owners_of_engine_key(history.key)
        partition = ring.partition_of_engine_key(history.key)
        entry = ring.entries[partition]
        filled_from, turned_at = self._world.moved_at.get(partition, (0, 0))
        has_turned = by_present_owners and entry.last_owners and started_at >= turned_at
        # A partition can move without the data of an owner that is dead. That owner might have been
        # part of a write quorum, so it is counted along with the current owners.
        counted = owners
        if by_present_owners and started_at >= turned_at:
            skipped = self._world.skipped_owners.get(partition, ())
            counted += tuple(member for member in ring.holders(partition) if member in skipped)
        for write in history.acked:
            if write.acked_at > started_at:
                continue
            is_promised = is_default and write.is_firm
            read = max(asked, self._world.plan.n // 2 + 1) if is_promised else asked
            for version in write.versions:
                # A retry can store the same put twice, as two versions. One of them might have been
                # acknowledged only after the read began.
                copies = [
                    copy
                    for copy in write.copies
                    if copy.version is version and copy.unbroken and copy.taken_at <= started_at
                ]
                holders = {c.machine.member for c in copies if c.machine.member in counted}
                # The previous owners that had this write when the partition began to move. If this
                # set is not empty, every new owner has fetched the write during the move.
                fetched = {
                    copy.machine.member
                    for copy in copies
                    if copy.taken_at < filled_from and copy.machine.member in entry.last_owners
                }
                is_everywhere = bool(has_turned and asked and fetched and not entry.passed)
                if is_everywhere:
                    holders |= fetched
                if (
                    (len(holders) + read > len(owners) or is_everywhere)
                    and not covered & version.bit
                    and any(c.alive and c.machine.member in holders for c in copies)
                ):
                    self._world.fail_unless(
                        Exemption.STALE_READ.when(may_miss and not is_promised)
                        or self._world.data_loss.unnoticed(history.key, write.sent_at),
                        write.name,
                        f"missed: a read of {name} at {asked} owners misses {write.text}, which "
                        f"{sorted(holders)} acknowledged",
                    )

    def _shown(
        self, history: KeyHistory, name: str, started_at: int, siblings: tuple[Sibling, ...]
    ) -> int:
        mask = 0
        for sibling in siblings:
            version = self._history.dots.get(sibling.dot)
            if version is None or version.write.key != history.key:
                self._world.fail(
                    f"strange value: a get of {name} returned {sibling.value!r}, which no "
                    "client wrote"
                )
                continue
            mask |= version.bit
            write = version.write
            ended = sibling.value is None and sibling.expiry != 0
            self._world.expiry.check_returned_value(version, name, started_at, ended)
            if not ended and (sibling.value or b"") != write.value:
                self._world.fail(f"strange value: {name} shows {sibling.value!r} for {write.text}")
        return mask

    def _check_live_values(self, history: KeyHistory, name: str, covered: int, shown: int) -> None:
        expected = history.expected(covered)
        undead = shown & ~expected
        if undead & history.brought_back:
            probe("checker.revived_beside_successor")
        if undead:
            self._world.fail_unless(
                self._world.data_loss.of_deletes(history, undead),
                name,
                f"undead: {name} returns {history.names_of(undead)} together with a value that "
                "supersedes it",
            )
        hidden = expected & ~shown & ~history.reaped
        for version in history.versions:
            if hidden & version.bit and any(shown & twin.bit for twin in version.write.versions):
                hidden &= ~version.bit  # A put that a retry stored twice is returned only once.
        if hidden:
            self._world.fail(
                f"vanished: the context of {name} covers {history.names_of(hidden)}, which was "
                "neither returned nor superseded"
            )

    def _check_lww_get(
        self,
        history: KeyHistory,
        name: str,
        started_at: int,
        found: Found,
        siblings: tuple[Sibling, ...],
        r: int,
    ) -> None:
        if len(siblings) > 1:
            self._world.fail(f"siblings: {name} is last-write-wins but has {len(siblings)} values")
        order = (siblings[0].clock, siblings[0].dot) if siblings else (0, b"")
        covered = history.reaped_since(started_at)
        for version in history.versions:
            covered |= version.bit if version.order <= order else 0
        self._check_get_overlap(history, name, started_at, found, covered, r)
        for copy in history.held_before(started_at, found.replicas):
            if (
                copy.version.order > order
                and not history.reaped_since(started_at) & copy.version.bit
            ):
                self._world.fail_unless(
                    self._is_catching_up(copy, found),
                    name,
                    f"stale: a get of {name} at {found.replicas} returned an older value than "
                    f"{copy.version.write.text}, which {copy.machine.name} holds",
                )

    def check_deadline(self, what: str, started_at: int) -> None:
        """Check that a request completed by its deadline."""
        late = self._world.schedule.now - started_at - self._world.plan.client_timeout
        if late > LATE_MARGIN_US:
            self._world.fail(f"late: {what} completed {late} us after its deadline")

    # Checks of background repair, which run while no client is active.

    def hints(self) -> list[str]:
        """Describe the nodes that still hold hints."""
        problems: list[str] = []
        for process in self._world.running:
            if process.node.hints.count:
                backlogs = process.node.hints.backlogs
                owed = {owner: len(keys) for owner, keys in backlogs.items() if keys}
                problems.append(f"{process.machine.name} still holds hints for {owed}")
        return problems

    def unequal(self) -> list[str]:
        """Describe every difference between replicas and every repair that is still pending."""
        return differences(self._world, self._history)

    def tombstones(self) -> list[str]:
        """Describe the keys that owners still store although all values are deleted or expired."""
        problems: list[str] = []
        for key, history in self._history.keys.items():
            name, table = history.versions[0].write.name, history.versions[0].write.table.name
            holders = [
                machine.name
                for machine in self._owners(history)
                if (record := record_at(machine, key)) and self._is_reapable(record)
            ]
            if holders and table not in self.drop_begun and not self.excuse_corruption(name):
                problems.append(
                    f"the deleted or expired key {name} is still stored on {', '.join(holders)}"
                )
        return problems

    def _is_reapable(self, record: bytes) -> bool:
        """Return whether a record has been deleted or expired for long enough to be removed."""
        skew = self._world.plan.config.max_clock_skew_ms * 1_000
        waits_until = reapable_at(record, skew) + skew + self._world.plan.stretched(REAP_ROUND_US)
        wall = EPOCH + self._world.schedule.now
        return waits_until <= wall

    # Final checks.

    def check_final_state(self) -> int:
        """Check the final state of the cluster.

        Returns the number of writes that were lost to faults which are allowed to lose data.
        """
        self._history.request_counts.check()
        outside = 0
        for key in sorted(self._history.keys):
            history = self._history.keys[key]
            first = history.versions[0].write
            if first.table.doomed:
                continue
            if first.table.name in self.lost_tables or self.excuse_corruption(first.name):
                outside += len(history.acked)
                continue
            record = self._check_replicas_equal(history)
            for write in history.acked:
                outside += self._check_survival(write, record)
        return outside

    def _check_survival(self, write: Write, record: bytes) -> bool:
        """Check that an acknowledged write still exists.

        Returns True if the write was lost to a fault that is allowed to lose data.
        """
        reaped = self._history.keys[write.key].reaped
        covered = [
            version
            for version in write.versions
            if reaped & version.bit or (record and self._history.covers(record, version))
        ]
        if not covered:
            self._world.servers.check_missing_write(write)
        for copy in write.copies:
            if (
                copy.alive
                and copy.version not in covered
                and not self._world.exemptions.use(self._world.data_loss.of_copy(copy), write.name)
            ):
                self._world.fail(
                    f"lost: {write.text} is missing, although it was acknowledged and "
                    f"{copy.machine.name} held it"
                )
                return False
        loss = self._world.data_loss.of_write(write)
        return self._world.exemptions.use(loss.when(not covered), write.name)

    def excuse_corruption(self, name: str) -> bool:
        """Exempt a key and return True if its record is corrupt on some owner, and intact on none.

        A read that needs all owners fails for such a key until the key is written again.
        """
        for history in self._history.keys.values():
            if history.versions[0].write.name == name:
                exemption = self._world.data_loss.of_record(history.key)
                return self._world.exemptions.use(exemption, name)
        return False

    def _owners(self, history: KeyHistory) -> "list[Machine]":
        return [self._world.all_machines[owner] for owner in self._world.owners_of(history.key)]

    def check_table_dropped(self, name: str) -> None:
        """Check that no records of a dropped table remain."""
        for history in self._history.keys.values():
            first = history.versions[0].write
            if first.table.name != name:
                continue
            for machine in self._owners(history):
                if machine.stored(history.key) is not None:
                    self._world.fail_unless(
                        self._world.data_loss.of_table(name),
                        name,
                        f"undead: {machine.name} still holds {first.name}",
                    )

    def _check_replicas_equal(self, history: KeyHistory) -> bytes:
        """Check that all owners have the same record for a key, and return that record."""
        world = self._world
        groups: dict[tuple[bytes, ...], list[str]] = {}
        record = b""
        records = {one.name: record_at(one, history.key) for one in self._owners(history)}
        skew, wall = world.plan.config.max_clock_skew_ms * 1_000, EPOCH + world.schedule.now
        for owner, stored in records.items():
            record = record or stored
            # Each owner discards the data of an expired value on its own timer, so the others may
            # be about to follow. ``replicas/expiry.py`` checks that no owner does so too early.
            is_expired = bool(stored) and is_reapable(stored, wall, skew)
            is_discarded = is_expired and without_data(stored) in records.values()
            content = without_data(stored) if is_discarded else stored
            groups.setdefault(self._comparable_content(history, content), []).append(owner)
        name = history.versions[0].write.name
        if len(groups) > 1:
            sides = "; ".join(", ".join(names) for names in groups.values())
            world.fail(f"unequal: {name} differs between {sides} even after read repair")
        if record and history.lww:
            self._check_lww_winner(history, name, record)
        elif record:
            covered = history.mask_of(dot_set_of(record)) | history.reaped
            shown = 0
            for dot in values_by_dot(record):
                version = self._history.dots.get(dot)
                shown |= version.bit if version is not None else 0
            self._check_live_values(history, name, covered, shown)
        return record

    def _comparable_content(self, history: KeyHistory, record: bytes) -> tuple[bytes, ...]:
        """Return a record's content without the writes that some owner has already reaped.

        Owners remove (reap) tombstones one after another, and a removal may still be in progress
        when the simulation ends. Such differences must not make replicas count as unequal.
        """
        if not history.reaped or not record:
            return (record,) if record else ()
        seen = history.mask_of_record(record) & ~history.reaped
        values = split_values(record)
        if not seen and all(end.tombstone or end.expiry for end in map(Value, values)):
            return ()
        return (b"%x" % seen, *values)

    def _check_lww_winner(self, history: KeyHistory, name: str, record: bytes) -> None:
        version = self._history.dots.get(order_of(record)[1])
        if version is None or version.write.key != history.key:
            self._world.fail(
                f"strange value: the final value of {name} was not written by any client"
            )
