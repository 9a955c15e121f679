"""Checks a world against its promises, while it runs and again when it has been healed.

An answer says which replicas hold a write, and how durably. From that and from the faults that
happened follows whether a copy must still exist. Only losing such a write is a failure. Others, say
if the one synced disk was wiped and the rest crashed, are counted as outside the promise.

Each failure begins with the name of its checker:

- ``hollow ack``: a put was answered ok without as many holders, or disks, as the answer says;
- ``stale``: a get missed a write that one of the replicas it names held for certain;
- ``undead``: a get showed a value that another one it knows of had superseded, a store took again
  what had been reaped, or a record of a dropped table is still there;
- ``vanished``: a context covers a write that is not shown and that nothing known superseded;
- ``siblings``: more values stand side by side than writers left there;
- ``lost``: a promised write is gone at the end;
- ``unhealed``: some time after everything is healed, without a read, replicas still differ, or
  what a node knows of its records is not what can be counted in them;
- ``missed``: a get that admits no doubt misses a write that more owners have acknowledged than it
  left out, and that one of them still holds;
- ``unequal``: replicas differ after every key has been read and repaired;
- ``strict``: a fallback was counted for a put that allows none;
- ``hint dropped``: a hint was removed before its owner had it on disk;
- ``hint shed``: a hint was evicted, and too few owners have it;
- ``hint bounds``: a node holds more hints than its bounds allow;
- ``link bounds``, ``overlay bounds``, ``request bounds``: a node keeps more of other things in
  memory than it may (``node_invariants.py``);
- ``stuck``: a request is open that nobody owes anything (``node_invariants.py``);
- ``expired early``, ``outlived``, ``dropped early``, ``reaped early``: a value that ends by itself
  is shown as ended before its time, is shown after it, loses its data where it has not ended, or
  goes before all clocks must have passed it (``expiry.py``);
- ``tombstones left``: what was deleted or has expired is still held, long after nothing is in its
  way any more;
- ``hints left``: hints are still held though their owners have been back for long;
- ``forked``: two topologies were decided under one epoch;
- ``late``: a request ended after its deadline;
- ``not prompt``, ``refused``: in a plan of cuts, a request that enough nodes in reach could serve
  took long, or was refused (``liveness.py``);
- ``endless``: a request never ended;
- ``exception``: the code has raised one that nobody expects, as where an invariant is broken;
- ``unbelieved``: a member that runs is not believed alive by all, half a minute after the heal;
- ``unavailable``: a cluster in which nothing is wrong, not yet or not any more, does not answer, or
  one of which a quorum is healed does not take a put (``writability.py``);

and from the history, as the records are written: ``dot twice``, ``unseen destroyed``,
``backwards``, ``refused appears``, ``strange value``, ``strange dot``, ``reaped alive``,
``reaped unproven``, ``overtaken``, ``set aside``, ``expiry`` (a value gets another end than its
table says), ``merge`` (a law of merging is broken: ``merge_laws.py``).

Other modules judge what only some plans have: ``given up`` (``lost_regions.py``) and ``renewed``
(``wiped_region.py``) with several regions; ``not atomic``, ``split log`` (``simulator/workloads/atomic_table.py``) and
``feed`` (``simulator/workloads/change_feed.py``) in atomic tables; ``let in`` (``users.py``) and ``impostor`` with users;
``unseen`` (``read_your_writes.py``) in gets that must have seen a write.

For every kind of table, ``refused visible`` (``refused_writes.py``) reports a stored write that its
client saw refused, and ``miscounted`` (``request_counts.py``) reports request counters that differ
from the responses that clients were sent.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from kvorum.client.results import Found, Sibling, Stored
from kvorum.errors import KvorumError, OutcomeUnknown, Overloaded, Throttled, TooManySiblings
from kvorum.model.cluster.ring import Ring
from kvorum.model.records.causal_context import context_clock, context_seen
from kvorum.model.records.merge import alive, seen_of
from kvorum.model.records.reapable import gone_at
from kvorum.model.records.record import Value, order_of, split_values
from kvorum.protocol.requests.forward import NO_OWNER_REACHABLE
from kvorum.protocol.requests.quorum_read import NO_COMPLETE_REPLICA
from kvorum.simulator.checks.convergence import differences, record_at
from kvorum.simulator.checks.history import History
from kvorum.simulator.checks.key_history import Copy, KeyHistory, Mint, Write
from kvorum.simulator.plans.plan import SECOND, TablePlan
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
    from kvorum.simulator.runtime.connections import Accepted
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

FRAME_HEAD: Final = 4
FIRST_SYNC_US: Final = 6_000_000  # within which the regions of a new cluster must become readable
LATE_MARGIN: Final = 1_000
WALK: Final = 10 * SECOND  # until a partition is walked through again, and a round is over


class Checks:
    """The checkers of one world."""

    def __init__(self, world: "World", history: History) -> None:
        self._world = world
        self._history = history
        self.dropped_at: dict[str, int] = {}  # tables, since when every node knows
        self.drop_begun: dict[str, None] = {}  # tables whose records may vanish now
        self.lost_tables: dict[str, None] = {}  # no node knows them any more, outside the promise
        # By member and partition: when the member first adopted a reap generation for its replica.
        self._initialized_at: dict[tuple[int, int], int] = {}

    def on_generations_adopted(self, process: "Process") -> None:
        """Record which replicas of a node have finished initializing."""
        member, now = process.machine.member, self._world.schedule.now
        for partition, generation in enumerate(process.node.partitions.writable):
            if generation >= 0:
                self._initialized_at.setdefault((member, partition), now)

    # Answers to puts, as they leave the coordinator.

    def on_answer_leaves(self, process: "Process", port: "Accepted", frame: bytes) -> None:
        kind = frame[FRAME_HEAD]
        if kind not in (PUT_OK, REFUSED, UNKNOWN):
            return
        request = unpack_request_number(frame, FRAME_HEAD + 4)[0]
        put_id = port.puts.pop(request, None)
        if kind != PUT_OK or put_id not in self._history.writes:
            return  # Those of atomic tables are judged elsewhere.
        payload = frame[FRAME_HEAD:]
        _, _, ack_count, _, coordinator, _, _ = unpack_put_ok(payload, 0)
        if coordinator != process.machine.member:
            return  # Forwarded; it was checked where it was made.
        write = self._history.writes[put_id]
        context = payload[PUT_OK_HEAD_BYTES + ACK_BYTES * ack_count :]
        mint = self._answered_for(coordinator, write, context)
        if mint is None:
            self._world.fail(f"hollow ack: {write.text} is answered ok and was never written")
            return
        acks = [
            unpack_ack(payload, PUT_OK_HEAD_BYTES + ACK_BYTES * index) for index in range(ack_count)
        ]
        self._count_acks(process.machine, write, acks)
        if write.table.name in self.drop_begun:
            return
        for member, level, _ in acks:
            machine = self._world.everybody[member]
            # Who was a fallback when it took the write may own the key when a late answer is given.
            if self._take_copies_of_owners(write, mint, machine):
                continue
            self._take_copy(write, mint, machine, level)

    def _answered_for(self, member: int, write: Write, context: bytes) -> Mint | None:
        """Return the version that a coordinator's answer is about: its own, or one that it has
        found.

        The context in the answer has that version's clock.
        """
        clock = context_clock(context)
        told = [mint for mint in write.mints if mint.order[0] == clock]
        own = [mint for mint in told if mint.member == member]
        found = own or told
        return found[-1] if found else None

    def _take_copies_of_owners(self, write: Write, mint: Mint, machine: "Machine") -> bool:
        """Note the owners that have received the write from a fallback after its ack."""
        process = machine.process
        if process is not None and self._history.holds(process, mint):
            return False
        taken = False
        for owner, record, at in self._history.went_home.get((machine.member, write.key), ()):
            if self._history.covers(record, mint):
                taken = True
                if owner is not None and owner.destroyed_at < at:  # It may be lost again.
                    self._history.take_home(mint, owner)
        return taken

    def _count_acks(
        self, coordinator: "Machine", write: Write, acks: list[tuple[int, int, int]]
    ) -> None:
        if not write.sloppy and any(fallback for _, _, fallback in acks):
            self._world.fail(f"strict: {write.text} allows no fallbacks, and counts {acks}")
        everybody = self._world.everybody
        regions = self._world.ring.topology.regions
        near = acks  # Whoever is in a region that leaves writes to the owners of another one.
        if coordinator.region in regions:
            near = [ack for ack in acks if everybody[ack[0]].region == coordinator.region]
        holders = dict.fromkeys(member for member, _, _ in near)
        on_disk = sum(level == LEVEL_DISK for _, level, _ in near)
        w, disks = write.w, write.disks_of(write.w)
        if len(holders) < w or on_disk < disks:
            # A region that has just come has fewer owners than its tables want.
            w = min(w, coordinator.fewest_owners(write.key, write.sent_at))
            disks = write.disks_of(w)
        if len(holders) < w or on_disk < disks:
            self._world.fail(
                f"hollow ack: {write.text} needed {w} holders and {disks} disks, and was answered "
                f"ok with {acks}"
            )

    def _take_copy(self, write: Write, mint: Mint, machine: "Machine", level: int) -> None:
        """Note an acknowledged copy, after checking that it exists."""
        world = self._world
        process = machine.process
        now = world.schedule.now
        if machine.touched_at >= mint.minted_at or machine.destroyed_at >= mint.minted_at:
            self._take_touched_copy(write, mint, machine, level)
            return
        position = -1
        if process is not None and self._history.holds(process, mint):
            store = process.store
            # It was never alive here: a later value came instead.
            position = process.held.get(mint.dot, store.position)
            missing = (
                level == LEVEL_DISK
                and store.durable_position < process.held.get(mint.dot, 0)
                and not machine.volatile
            ) or (level >= LEVEL_OS and store.written_position < process.held.get(mint.dot, 0))
            if level == LEVEL_DISK and machine.volatile:
                missing = True
        elif process is not None and self._history.is_with_owners(process, mint):
            return
        else:
            missing = True
        if missing:
            world.fail(
                f"hollow ack: {machine.name} is said to hold {write.text} at level {level}, "
                "which it does not"
            )
            return
        copy = Copy(machine, mint, position, level == LEVEL_DISK, now)
        copy.unbroken = True
        machine.copies.append(copy)
        write.copies.append(copy)

    def _take_touched_copy(self, write: Write, mint: Mint, machine: "Machine", level: int) -> None:
        """Note what is left of a copy whose holder has been down since the put began."""
        process = machine.process
        if machine.volatile or machine.destroyed_at >= mint.minted_at:
            return
        copy = Copy(machine, mint, -1, True, self._world.schedule.now)
        if process is not None:
            if not self._history.holds(process, mint):
                if level == LEVEL_DISK:
                    self._world.fail(
                        f"hollow ack: {machine.name} has lost {write.text}, which was on its disk"
                    )
                return
            copy.position = self._history.position_of(process, mint)
            copy.durable = copy.position < 0
        elif level != LEVEL_DISK:
            if level != LEVEL_OS or machine.power_lost_at >= mint.minted_at:
                return
            copy.durable = False
        machine.copies.append(copy)
        write.copies.append(copy)

    # Answers to clients.

    def judge_put(self, write: Write, stored: Stored) -> None:
        history = self._history.keys.get(write.key)
        if history is None or not write.mints:
            self._world.fail(f"hollow ack: {write.text} is ok and was never written")
            return
        history.acked.append(write)
        if history.lww:
            return
        claimed = history.mask_of(context_seen(stored.context))
        own = 0
        for each in write.mints:
            own |= each.bit | each.past
        if claimed & ~(own | history.superseded | history.reaped):
            self._world.fail(
                f"vanished: the context of {write.text} claims what nobody has superseded: "
                f"{history.names_of(claimed & ~(own | history.superseded | history.reaped))}"
            )
        if not any(claimed & mint.bit for mint in write.mints):
            self._world.fail(f"vanished: the context of {write.text} lacks its own write")

    def judge_get(
        self, key: bytes, table: TablePlan, name: str, started_at: int, found: Found
    ) -> None:
        dropped_at = self.dropped_at.get(table.name, started_at)
        if started_at > dropped_at and not self._world.may_forget_tables:
            self._world.fail(f"undead: {name} is read though its table has been dropped everywhere")
        history = self._history.keys.get(key)
        siblings = found.siblings
        if history is None:
            if siblings:
                self._world.fail(f"strange value: a get of {name} shows {siblings}")
            return
        shown = self._shown(history, name, started_at, siblings)
        if history.lww:
            self._judge_lww(history, name, started_at, found, siblings)
            return
        known = history.mask_of(context_seen(found.context))
        covered = known | history.reaped_before(started_at, self._world.read_behind(found))
        reaped = history.reaped_since(started_at)
        if table.name in self.drop_begun:
            return
        self._judge_shown(history, name, covered, shown)
        if len(siblings) > history.loose:
            self._world.fail(
                f"siblings: {name} shows {len(siblings)} values; its writers left {history.loose}"
            )
        if not found.fallback_read:  # A fallback may not know that it lacks anything.
            self._world.renewal.judge_get(
                history, name, found.coordinator, started_at, known | reaped
            )
        if not found.may_miss_acknowledged:
            ring = self._world.ring_near(found.replicas[0])
            asked = len([each for each in found.replicas if each in ring.owners_of_engine_key(key)])
            self._judge_missed(history, name, started_at, ring, asked, known | reaped, True)
        for copy in self._seen_by(history, started_at, found):
            if not (known | reaped) & copy.mint.bit:
                self._world.fail(
                    f"stale: a get of {name} at {found.replicas} misses {copy.mint.write.text}, "
                    f"which {copy.machine.name} holds"
                )

    def _seen_by(self, history: KeyHistory, started_at: int, found: Found) -> Iterator[Copy]:
        """Return the copies that a get must have seen: new owners may have some as hints alone."""
        admitted = found.may_miss_acknowledged or found.fallback_read
        for copy in history.held_before(started_at, found.replicas):
            if not (admitted and copy.machine.took_over(history.key, copy.taken_at)):
                yield copy

    def judge_left_out(
        self,
        prefix: bytes,
        shown: dict[bytes, None],
        table: TablePlan,
        started_at: int,
        ring: Ring,
        r: int,
    ) -> None:
        """Check the keys that a range over ``r`` owners has not shown: they must be deleted."""
        if table.ttl_seconds or table.name in self.drop_begun:
            return
        for key, history in self._history.keys.items():
            if not key.startswith(prefix) or key in shown or history.lww:
                continue
            gone = history.superseded | history.reaped
            for mint in history.mints:
                if mint.write.tombstone:
                    gone |= mint.bit
            self._judge_missed(history, "a key left out", started_at, ring, r, gone)

    def _judge_missed(
        self,
        history: KeyHistory,
        name: str,
        started_at: int,
        ring: Ring,
        asked: int,
        covered: int,
        by_present_owners: bool = False,
    ) -> None:
        """Check a read of ``asked`` owners that lacks an acknowledged write of one of them."""
        if self._world.may_lie_about_disks:
            return
        owners = ring.owners_of_engine_key(history.key)
        partition = ring.partition_of_engine_key(history.key)
        entry = ring.entries[partition]
        filled_from, turned_at = self._world.moved_at.get(partition, (0, 0))
        has_turned = by_present_owners and entry.last_owners and started_at >= turned_at
        # An owner that was passed over may have been one of those that a read has to overlap.
        counted = owners
        if by_present_owners and started_at >= turned_at:
            counted += (entry.passed,)
        for write in history.acked:
            if write.acked_at > started_at:
                continue
            for mint in write.mints:
                # The same put, written twice, may have been acknowledged later.
                copies = [
                    copy
                    for copy in write.copies
                    if copy.mint is mint and copy.unbroken and copy.taken_at <= started_at
                ]
                holders = {c.machine.member for c in copies if c.machine.member in counted}
                # Each owner has fetched all that any of the last ones had when the move began.
                fetched = {
                    copy.machine.member
                    for copy in copies
                    if copy.taken_at < filled_from and copy.machine.member in entry.last_owners
                }
                is_everywhere = bool(has_turned and asked and fetched and not entry.passed)
                if is_everywhere:
                    holders |= fetched
                if (
                    (len(holders) + asked > len(owners) or is_everywhere)
                    and not covered & mint.bit
                    and any(c.alive and c.machine.member in holders for c in copies)
                ):
                    self._world.fail(
                        f"missed: a read of {name} at {asked} owners misses {write.text}, which "
                        f"{sorted(holders)} acknowledged"
                    )

    def _shown(
        self, history: KeyHistory, name: str, started_at: int, siblings: tuple[Sibling, ...]
    ) -> int:
        mask = 0
        for sibling in siblings:
            mint = self._history.dots.get(sibling.dot)
            if mint is None or mint.write.key != history.key:
                self._world.fail(f"strange value: {name} shows {sibling.value!r}, nobody's put")
                continue
            mask |= mint.bit
            write = mint.write
            ended = sibling.value is None and sibling.expiry != 0
            self._world.expiry.judge_shown(mint, name, started_at, ended)
            if not ended and (sibling.value or b"") != write.value:
                self._world.fail(f"strange value: {name} shows {sibling.value!r} for {write.text}")
        return mask

    def _judge_shown(self, history: KeyHistory, name: str, covered: int, shown: int) -> None:
        expected = history.expected(covered)
        undead = shown & ~expected & ~history.brought_back
        if undead:
            self._world.fail(
                f"undead: {name} shows {history.names_of(undead)} beside what superseded it"
            )
        hidden = expected & ~shown & ~history.reaped
        for mint in history.mints:
            if hidden & mint.bit and any(shown & twin.bit for twin in mint.write.mints):
                hidden &= ~mint.bit  # A put that was written twice is shown once.
        if hidden:
            self._world.fail(
                f"vanished: the context of {name} covers {history.names_of(hidden)}, which is not "
                "shown and which nothing known superseded"
            )

    def _judge_lww(
        self,
        history: KeyHistory,
        name: str,
        started_at: int,
        found: Found,
        siblings: tuple[Sibling, ...],
    ) -> None:
        if len(siblings) > 1:
            self._world.fail(f"siblings: {name} keeps one winner and shows {len(siblings)} values")
        order = (siblings[0].clock, siblings[0].dot) if siblings else (0, b"")
        for copy in self._seen_by(history, started_at, found):
            if copy.mint.order > order and not history.reaped_since(started_at) & copy.mint.bit:
                self._world.fail(
                    f"stale: a get of {name} at {found.replicas} shows less than "
                    f"{copy.mint.write.text}, which {copy.machine.name} holds"
                )

    def judge_error(self, what: str, error: KvorumError, key: bytes, started_at: int) -> None:
        """Check an error: before the first fault only limits and missing disks may cause one."""
        world = self._world
        # The drop of a table fails its open requests in several ways.
        # A limit that is reached makes the outcome of open puts unknown, too.
        meant = isinstance(error, Overloaded | Throttled | TooManySiblings) or bool(self.drop_begun)
        meant = meant or (isinstance(error, OutcomeUnknown) and world.is_crowded)
        meant = meant or self._is_refused_before_first_sync(error)
        meant = meant or self._is_refused_while_initializing(error, key, started_at)
        if world.plan.patient and not (world.struck or meant or world.plan.volatile):
            world.fail(f"unavailable: {what} failed though nothing is wrong: {error}")

    def _is_refused_before_first_sync(self, error: KvorumError) -> bool:
        """Return whether a read was refused because new regions had not compared their replicas.

        Nodes that are started by hand cannot tell a new cluster from a region that has lost its
        disks. They are right to refuse reads until the first round of anti-entropy has ended.
        """
        return (
            self._world.plan.started_by_hand
            and self._world.schedule.now < FIRST_SYNC_US
            and NO_COMPLETE_REPLICA in str(error)
        )

    def _is_refused_while_initializing(
        self, error: KvorumError, key: bytes, started_at: int
    ) -> bool:
        """Return whether a request began while all of its owners in a region were initializing.

        A node that is started by hand serves an empty replica only after the other regions have
        reported their reap generations, because only they may know of earlier deletes. The nodes
        that started first reach the others only with their next connection attempt.
        """
        world = self._world
        if not (world.plan.started_by_hand and world.far_rings and key):
            return False
        if world.schedule.now >= FIRST_SYNC_US or NO_OWNER_REACHABLE not in str(error):
            return False
        partition = world.ring.partition_of_engine_key(key)
        return any(
            all(
                self._initialized_at.get((owner, partition), started_at) >= started_at
                for owner in ring.owners(partition)
            )
            for ring in (world.ring, *world.far_rings)
        )

    def judge_moment(self, what: str, started_at: int) -> None:
        """Check that a request has ended by its deadline."""
        late = self._world.schedule.now - started_at - self._world.plan.client_timeout
        if late > LATE_MARGIN:
            self._world.fail(f"late: {what} ended {late} us after its deadline")

    # Repair without clients.

    def hints(self) -> list[str]:
        """Return which nodes still hold hints."""
        found: list[str] = []
        for process in self._world.running:
            if process.node.hints.count:
                backlogs = process.node.hints.backlogs
                owed = {owner: len(keys) for owner, keys in backlogs.items() if keys}
                found.append(f"{process.machine.name} still holds hints for {owed}")
        return found

    def unequal(self) -> list[str]:
        """Return what differs between owners or still waits for repair."""
        return differences(self._world, self._history)

    def tombstones(self) -> list[str]:
        """Return what owners hold of keys with nothing but deleted or expired values."""
        found: list[str] = []
        for key, history in self._history.keys.items():
            name, table = history.mints[0].write.name, history.mints[0].write.table.name
            holders = [
                machine.name
                for machine in self._owners(history)
                if (record := record_at(machine, key)) and self._goes(record)
            ]
            if holders and table not in self.drop_begun and not self.is_rotten(name):
                found.append(f"what has ended of {name} at {', '.join(holders)}")
        return found

    def _goes(self, record: bytes) -> bool:
        """Return whether all values have ended, and no clock delays their removal."""
        skew = self._world.plan.config.max_clock_skew_ms * 1_000
        waits_until = gone_at(record, skew) + skew + WALK
        wall = EPOCH + self._world.schedule.now
        return waits_until <= wall

    # The end.

    def judge_end(self) -> int:
        """Check the healed world; return how many writes were lost outside the promise."""
        self._history.request_counts.check()
        outside = 0
        for key in sorted(self._history.keys):
            history = self._history.keys[key]
            first = history.mints[0].write
            if first.table.doomed:
                continue
            if first.table.name in self.lost_tables or self.is_rotten(first.name):
                outside += len(history.acked)
                continue
            record = self._judge_equality(history)
            for write in history.acked:
                outside += self._judge_survival(write, record)
        return outside

    def _judge_survival(self, write: Write, record: bytes) -> bool:
        """Look for an acknowledged write in the final record; return whether it may be lost."""
        reaped = self._history.keys[write.key].reaped
        covered = [
            mint
            for mint in write.mints
            if reaped & mint.bit or (record and self._history.covers(record, mint))
        ]
        for copy in write.copies:
            if copy.alive and copy.mint not in covered and not self._went_with_memory(copy):
                self._world.fail(
                    f"lost: {write.text} was acknowledged, and {copy.machine.name} held it"
                )
                return False
        return not covered

    def _went_with_memory(self, copy: Copy) -> bool:
        """Return whether it went to owners without disks, as others left, and they restarted."""
        world = self._world
        partition = world.ring.partition_of_engine_key(copy.mint.write.key)
        handed_at, owners = world.without_disk.get(partition, (-1, ()))
        return copy.taken_at <= handed_at and all(
            world.everybody[owner].touched_at >= handed_at for owner in owners
        )

    def is_rotten(self, name: str) -> bool:
        """Return whether no owner has a good copy of a key, and at least one has a damaged one.

        Such a key cannot be read from all owners until it is written again.
        """
        for history in self._history.keys.values():
            if history.mints[0].write.name == name:
                held = [machine.stored(history.key) for machine in self._owners(history)]
                return b"" in held and not any(held)
        return False

    def _owners(self, history: KeyHistory) -> "list[Machine]":
        return [self._world.everybody[owner] for owner in self._world.owners_of(history.key)]

    def judge_drop(self, name: str) -> None:
        """Check that nothing is left of a dropped table, if any node still knows of it."""
        if self._world.may_forget_tables:
            return
        for history in self._history.keys.values():
            first = history.mints[0].write
            if first.table.name != name:
                continue
            for machine in self._owners(history):
                if machine.stored(history.key) is not None:
                    self._world.fail(f"undead: {machine.name} still holds {first.name}")

    def _judge_equality(self, history: KeyHistory) -> bytes:
        """Compare all owners' records of one key; return the record."""
        world = self._world
        groups: dict[tuple[bytes, ...], list[str]] = {}
        record = b""
        for machine in self._owners(history):
            held = record_at(machine, history.key)
            record = record or held
            groups.setdefault(self._worth(history, held), []).append(machine.name)
        name = history.mints[0].write.name
        if len(groups) > 1:
            sides = "; ".join(", ".join(names) for names in groups.values())
            world.fail(f"unequal: after all was read and mended {name} differs between {sides}")
        if record and history.lww:
            self._judge_winner(history, name, record)
        elif record:
            covered = history.mask_of(seen_of(record)) | history.reaped
            shown = 0
            for dot in alive(record):
                mint = self._history.dots.get(dot)
                shown |= mint.bit if mint is not None else 0
            self._judge_shown(history, name, covered, shown)
        return record

    def _worth(self, history: KeyHistory, record: bytes) -> tuple[bytes, ...]:
        """Return what a record has beyond what an owner has reaped, which is usually all of it.

        Rounds go from owner to owner, and one may be under way at the end.
        """
        if not history.reaped or not record:
            return (record,) if record else ()
        seen = history.mask_of_record(record) & ~history.reaped
        values = split_values(record)
        if not seen and all(end.tombstone or end.expiry for end in map(Value, values)):
            return ()
        return (b"%x" % seen, *values)

    def _judge_winner(self, history: KeyHistory, name: str, record: bytes) -> None:
        mint = self._history.dots.get(order_of(record)[1])
        if mint is None or mint.write.key != history.key:
            self._world.fail(f"strange value: {name} ends as a value that nobody wrote")
