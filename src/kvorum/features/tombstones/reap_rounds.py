"""Reap rounds: the replicas of a partition agree that tombstones can be removed safely.

A tombstone must be kept until no older version of its key is left anywhere. No timeout can
guarantee that, so all nodes that are assigned to the partition agree on it in a *round*. A round
removes the tombstones and retired actors of a few keys. It is a two-phase commit, fenced by a reap
generation (``protocol/replicas/reap_generations.py``):

1. QUERYING: each node reports its generation.
2. RESERVING: the owner that coordinates the round picks a higher generation, and syncs it to disk
   before announcing it.
3. PREPARING: each node enters that generation, and reports what it held for the keys at that
   moment. A key can be reaped if all owners report the same version on disk, and no node has a hint
   for it.
4. COMMITTING: each node records that this round removes data, so that a store that misses the round
   can detect that later. The owners then remove exactly the versions that were reported.

A round may fail at any point without harm. At worst, some owners have removed a tombstone and
others have not, and the next round repeats the work.

Once per ``reap_interval_ms``, an owner examines its partitions that have reap candidates, and runs
rounds for some of them as background work. A participant enters the round's generation and reads
its records in one step, so a record that is still in transit under an older generation can no
longer be accepted anywhere. The participant responds only when its write-ahead log is on disk, so
nothing that its report depends on can be lost.

A node that does not respond blocks the rounds of its own partitions, and no others, until it
returns or is removed from the cluster. ``blockers`` names such nodes. The nodes of all regions take
part, so tombstones are kept while a region is unreachable but still belongs to the cluster.
"""

from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from kvorum.base.backoff import doubled_pause_us
from kvorum.base.durations import REAP_RANK_DELAY, REAP_ROUND_TIMEOUT
from kvorum.base.overrides import override
from kvorum.base.thresholds import REAP_KEYS_MAX, REAP_ROUNDS_MAX
from kvorum.model.keyspace import KEY_NOTE_REAPED, SPACE_RAISED
from kvorum.model.records.reapable import reap_note, retired_actors, without_actors
from kvorum.model.records.record import record_digest
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    local_dot_of,
    record_offset,
    with_local_dot,
)
from kvorum.model.records.version_vector import ACTOR_BYTES
from kvorum.protocol.background.scheduler import BYTES_SHIFT, RECORD_READ, RECORD_RECEIVED, Task
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.due_index import REAP, RETIRE
from kvorum.protocol.replicas.reap_generations import make_generation, number_of, raised_by
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import Message
from kvorum.wire.messages.reaping import (
    GenerationQuery,
    GenerationState,
    GenerationStates,
    KeyReport,
    ReapCommit,
    ReapCommitted,
    ReapDrop,
    ReapedKey,
    ReapPrepare,
    ReapPrepareResponse,
)

# This many rows of the due index are read for each key that a round can take, because some rows are
# outdated or must wait.
ROWS_PER_KEY: Final = 4
# No more keys are added to a round of tombstone removal once this many bytes have been read for it.
BYTES_MAX: Final = 1 << 20
# The cost, in background work units, of examining a partition without reading any record.
EXAMINE_COST: Final = 2
# If tombstone removal in a partition keeps removing nothing, the pause between attempts grows to at
# most this many times ``reap_interval_ms``.
BACKOFF_INTERVALS_MAX: Final = 64
# The tombstones of atomic tables wait for log compaction, which a replica that is down delays for
# an unknown time. A partition that has only such tombstones pauses for one interval for each of
# them, up to this limit, instead of rereading them constantly.
WAITING_INTERVALS_MAX: Final = 16


# The phases of a tombstone removal round, in order.
QUERYING: Final = 0
RESERVING: Final = 1
PREPARING: Final = 2
COMMITTING: Final = 3


class ReapBackoff(NamedTuple):
    """Delays the next tombstone removal in a partition whose last round removed nothing."""

    doublings: int
    until: int


class ReapRound:
    """One round of tombstone removal (reaping) that this node coordinates."""

    def __init__(
        self,
        partition: int,
        epoch: int,
        keys: list[bytes],
        owners: tuple[int, ...],
        others: list[int],
        started_at: int,
    ) -> None:
        self.partition = partition
        self.epoch = epoch
        self.keys = keys
        self.owners = owners
        self.others = others  # All other nodes that are assigned to the partition.
        self.started_at = started_at
        self.phase = QUERYING
        # The reap generation of this round, or 0 until one is chosen. This is a number that
        # increases before each tombstone removal. Nodes that have adopted it refuse records that
        # were read under a lower number.
        self.generation = 0
        # The highest reap generation that any participant has reported.
        self.highest = 0
        # The participants that have not responded in the current phase.
        self.awaited = dict.fromkeys(others)
        # Each participant's report on the keys, in the order of ``keys``.
        self.statements: dict[int, list[KeyReport]] = {}
        # What the round removes: tombstones, expired records, and version vector entries that are
        # no longer in use.
        self.reaped: list[ReapedKey] = []

    def record_response(self, member: int) -> bool:
        """Record a member's response. Return whether all responses of this phase have arrived."""
        self.awaited.pop(member, None)
        return not self.awaited

    def next_phase(self, phase: int, awaited: list[int]) -> None:
        """Start a phase that waits for responses from the members in ``awaited``."""
        self.phase = phase
        self.awaited = dict.fromkeys(awaited)

    def decide(self, records: list[bytes | None]) -> None:
        """Decide from the participants' reports what can be removed, and fill ``reaped``.

        ``records`` are this node's current records, which may have changed since its own report.
        """
        for index, key in enumerate(self.keys):
            version = self._agreed_version(index)
            record = records[index]
            if not version or not record:
                continue
            statements = [self.statements[owner][index] for owner in self.owners]
            if all(statement.is_reapable for statement in statements):
                self.reaped.append(ReapedKey(key, version))
                continue
            if record_digest(record) != version:
                # Skip the key, because the local record has changed since this node reported it to
                # the round. Without the reported version, it is unknown which version vector
                # entries can be removed.
                continue
            active_actors = {statement.local_actor: None for statement in statements}
            retired = retired_actors(record, active_actors)
            if retired:
                self.reaped.append(ReapedKey(key, version, retired))

    def _agreed_version(self, index: int) -> bytes:
        """Return the version of a key that all owners have reported.

        Return empty bytes if the owners disagree, or if any node has a hint for the key.
        """
        if any(statements[index].has_hint for statements in self.statements.values()):
            return b""
        versions = [self.statements[owner][index].version for owner in self.owners]
        return versions[0] if all(version == versions[0] for version in versions) else b""


class ReapRounds(Task):
    """Coordinates this node's tombstone removal rounds, and joins those of other owners."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.me = core.me
        self._random = core.env.random_of("deletes")
        self._interval_us = core.config.reap_interval_ms * 1000
        # The rounds that this node coordinates, by partition.
        self._rounds: dict[int, ReapRound] = {}
        # The partitions that may have removable records and have not been examined yet.
        self._to_examine: dict[int, None] = {}
        # By queue and partition, the position of the last row that was considered for a round.
        self._read_to: dict[tuple[int, int], bytes] = {}
        # For each partition, the time since which the partition has had candidates for removal.
        self._noticed_at: dict[int, int] = {}
        # For each partition, the latest delay that was imposed after a round removed nothing. An
        # entry is kept after the delay has passed, because the next delay is computed from it.
        self._backoffs: dict[int, ReapBackoff] = {}
        # For each partition, the unresponsive members that blocked its last tombstone removal
        # round.
        self._blocked: dict[int, list[int]] = {}
        core.timers.every(self._interval_us, self.on_timer)

    # The coordinator's first two phases: collect the nodes' reap generations, and reserve a higher
    # one.

    def on_timer(self) -> None:
        """Abort overdue tombstone removals, and queue the partitions that need one."""
        core = self._core
        for round_ in list(self._rounds.values()):
            if core.env.now - round_.started_at > REAP_ROUND_TIMEOUT.us:
                self._blocked[round_.partition] = list(round_.awaited)
                self._end(round_, proven=False)
        if not core.store.writable:
            return
        for queue in (REAP, RETIRE):
            self._to_examine |= dict.fromkeys(core.records.due.due_partitions(queue, 0))
        if self._to_examine:
            core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        """Examine one partition, and start a tombstone removal round for it if one is due."""
        if (
            not self._to_examine
            or REAP_ROUNDS_MAX.is_reached_by(len(self._rounds))
            or not self._core.store.writable
        ):
            return 0
        partition = next(iter(self._to_examine))
        del self._to_examine[partition]
        if partition in self._rounds or not self._is_due(partition):
            return EXAMINE_COST
        try:
            return EXAMINE_COST + RECORD_READ * self._begin(partition)
        except EngineFailed:
            return 0  # The rows remain, and the next timer resumes the work.

    def _is_due(self, partition: int) -> bool:
        """Return whether this node should start removing the partition's tombstones now.

        The first owner in the preference list starts at once. The others start only if no earlier
        owner does.
        """
        core = self._core
        now = core.env.now
        if core.partitions.owned[partition] < 0 or not core.ring.is_settled_everywhere(partition):
            # Either this node does not serve the partition as an owner, or the partition is moving,
            # so that the nodes that must agree to a removal could change.
            return False
        since = self._noticed_at.setdefault(partition, now)
        if partition in self._backoffs and now < self._end_of_backoff(partition):
            return False
        before_us = takewhile(lambda owner: owner != self.me, core.ring.all_owners(partition))
        earlier_owners = sum(core.env.links[owner].connected for owner in before_us)
        return now - since >= earlier_owners * REAP_RANK_DELAY.us

    def _end_of_backoff(self, partition: int) -> int:
        """Return when a round may follow one that removed nothing.

        The owners may differ because a repair is still crossing a slow link. Another round would
        make its receiver refuse the repair, and would then fail for the same reason.
        """
        until, progress = self._backoffs[partition].until, self._core.env.progress
        others = [owner for owner in self._core.ring.all_owners(partition) if owner != self.me]
        return max([progress[owner].deadline(until, 0) for owner in others], default=until)

    def _begin(self, partition: int) -> int:
        """Start a tombstone removal if all participants are reachable.

        Return the number of records that were read.
        """
        core = self._core
        others = [each for each in core.ring.all_holders(partition) if each != self.me]
        missing = [each for each in others if not core.env.links[each].connected]
        most = 1 if missing else REAP_KEYS_MAX.value
        keys, read = self._candidates(REAP, partition, most)
        REAP_KEYS_MAX.note(len(keys) == REAP_KEYS_MAX.value)
        if len(keys) < most:
            more, also_read = self._candidates(RETIRE, partition, most - len(keys))
            keys, read = list(dict.fromkeys(keys + more)), read + also_read
        if not keys:
            if (REAP, partition) not in self._read_to:
                self._noticed_at.pop(partition, None)
                self._blocked.pop(partition, None)
            return read
        if missing:
            self._blocked[partition] = missing
            return read
        round_ = ReapRound(
            partition,
            core.ring.last_epoch(partition),
            keys,
            core.ring.all_owners(partition),
            others,
            core.env.now,
        )
        self._rounds[partition] = round_
        core.env.counters.reap_rounds += 1
        for member in others:
            core.env.send(member, GenerationQuery(partition))
        if not others:
            self._reserve(round_)
        return read

    def _candidates(self, queue: int, partition: int, most: int) -> tuple[list[bytes], int]:
        """Return some keys whose records can be removed now, and the number of records read.

        The next call continues after these keys. Otherwise keys on which the owners never agree
        would block all the rest. Raises ``EngineFailed``.
        """
        records, limit = self._core.records, most * ROWS_PER_KEY
        after = self._read_to.pop((queue, partition), b"")
        rows = records.due.read(queue, partition, limit, after)
        keys: list[bytes] = []
        read = size = waiting = 0
        for row in rows:
            read += 1
            stored = records.get(row.key)
            size += len(stored or b"")
            if queue == REAP:
                stored = records.get_if_due(REAP, row)
            elif stored is None:
                records.due.remove(RETIRE, 0, row.key)
            if stored and self._kind_allows_reaping(row.key, stored[record_offset(stored) :]):
                keys.append(row.key)
            elif stored and not (queue == REAP and records.postpone_reaping(row.key, stored)):
                waiting += 1
            if len(keys) >= most or size >= BYTES_MAX:
                break
        if waiting and not keys:
            pause_us = min(waiting, WAITING_INTERVALS_MAX) * self._interval_us
            self._backoffs[partition] = ReapBackoff(0, self._core.env.now + pause_us)
        if read < len(rows) or read == limit:
            self._read_to[queue, partition] = rows[read - 1].position
        elif after and not keys:
            return self._candidates(queue, partition, most)
        return keys, read

    @property
    def blockers(self) -> dict[int, int]:
        """For each member, the number of partitions whose last tombstone removal it blocked."""
        counts: dict[int, int] = {}
        for members in self._blocked.values():
            for member in members:
                counts[member] = counts.get(member, 0) + 1
        return counts

    def _kind_allows_reaping(self, key: bytes, record: bytes) -> bool:
        """Return whether the record's table allows removing it now. Atomic tables can refuse."""
        kind = self._core.kind_of(key)
        return kind is None or kind.may_reap(key, record)

    def _record(self, key: bytes) -> bytes | None:
        """Return this node's record, or None if it is missing or damaged."""
        held = self._core.records.get(key)
        return held[record_offset(held) :] if held else None

    def on_state(self, member: int, state: GenerationState) -> None:
        """Record the reap generation that a participant has reported.

        Once all participants have reported, reserve a higher generation for this round.
        """
        round_ = self._rounds.get(state.partition)
        if round_ is None:
            return
        if not state.adopted:
            self._blocked[state.partition] = [member]
            self._end(round_, proven=False)
        elif round_.phase == QUERYING:
            round_.highest = max(round_.highest, state.generation)
            if round_.record_response(member):
                self._reserve(round_)
        elif state.generation > round_.generation:
            # Another owner has started a round with a higher generation.
            self._end(round_, proven=False)

    def _reserve(self, round_: ReapRound) -> None:
        """Pick the round's reap generation, and store it so that it is never used again."""
        core = self._core
        partition = round_.partition
        if core.partitions.current[partition] < 0 or not core.store.writable:
            self._end(round_, proven=False)
            return
        key = SPACE_RAISED + partition.to_bytes(2, "big")
        last = int.from_bytes(core.store.get(key) or b"", "big")
        highest = max(round_.highest, core.reap_generations.known(partition), last)
        round_.generation = make_generation(number_of(highest) + 1, self.me)
        core.store.put(key, round_.generation.to_bytes(8, "big"))
        round_.next_phase(RESERVING, [])
        core.when_durable.then(partial(self._on_reserved, round_))

    def _on_reserved(self, round_: ReapRound) -> None:
        """Adopt the round's reap generation, now on disk, and ask the other nodes to prepare."""
        core = self._core
        partition, generation = round_.partition, round_.generation
        if self._rounds.get(partition) is not round_:
            return
        if (
            core.reap_generations.known(partition) >= generation
            or core.partitions.current[partition] < 0
            or not core.store.writable
        ):
            self._end(round_, proven=False)
            return
        round_.next_phase(PREPARING, [*round_.others, self.me])
        dropped = core.reap_generations.dropped(partition)
        prepare = ReapPrepare(partition, generation, dropped, round_.epoch, round_.keys)
        for member in round_.others:
            core.env.send(member, prepare)
        self._prepare(self.me, prepare)

    def on_reconnected(self, member: int, _: GenerationStates) -> None:
        """Abort the rounds that involve a reconnected member, which may have lost its disk.

        The backoff of that member's partitions is reset, so that blocked rounds are retried soon.
        """
        for round_ in list(self._rounds.values()):
            if member in round_.others:
                self._end(round_, proven=False)
        waiting = [
            number for number in self._backoffs if member in self._core.ring.all_holders(number)
        ]
        for partition in waiting:
            del self._backoffs[partition]

    # The prepare phase, both for this node's rounds and for those of other owners.
    def on_prepare(self, member: int, prepare: ReapPrepare) -> Message | None:
        """Join a tombstone removal round, and report this node's versions of the round's keys.

        Joining means entering the round's reap generation. If that generation is not higher than
        this node's own, the response contains the local generation and no report. A node that
        cannot take part does not respond, which blocks the round.
        """
        core = self._core
        partition = prepare.partition
        generations = core.reap_generations
        if (
            not 0 <= partition < core.ring.partitions
            or core.partitions.current[partition] < 0
            or not core.store.writable
            or prepare.epoch != core.ring.last_epoch(partition)
            or not core.ring.is_settled_everywhere(partition)
            or REAP_KEYS_MAX.is_exceeded_by(len(prepare.keys))
            or prepare.dropped >= prepare.generation
        ):
            return None
        if prepare.generation <= generations.known(partition):
            return generations.state_of(partition)
        if generations.known(partition) < prepare.dropped:
            # This replica has missed an earlier tombstone removal, so it might contain deleted
            # values. ``learn`` marks the replica as stale and sets aside its records.
            generations.learn(partition, prepare.generation, prepare.dropped)
            return None
        own = self._rounds.get(partition)
        if own is not None:
            self._end(own, proven=False)
        self._yield_to(partition, member)
        self._prepare(member, prepare)
        return None

    def _yield_to(self, partition: int, member: int) -> None:
        """Postpone this node's rounds while an owner earlier in the preference list runs its own.

        A new round raises the reap generation. Owners that had not yet received the previous
        round's order to remove records would then ignore that order.
        """
        before_us = takewhile(lambda owner: owner != self.me, self._core.ring.all_owners(partition))
        if partition in self._noticed_at and member in before_us:
            self._noticed_at[partition] = self._core.env.now

    def _prepare(self, coordinator: int, prepare: ReapPrepare) -> None:
        """Enter the round's reap generation, and read the records to report in the same step."""
        core = self._core
        core.reap_generations.enter(prepare.partition, prepare.generation, prepare.dropped)
        core.env.faults.crash("reap.before_state")
        expired_by = core.peer_clocks.expired_by
        is_owner = core.partitions.owned[prepare.partition] >= 0
        keys = [self._statement_of(key, is_owner, expired_by) for key in prepare.keys]
        statement = ReapPrepareResponse(prepare.partition, prepare.generation, prepare.epoch, keys)
        self._respond(coordinator, statement)

    def _statement_of(self, key: bytes, is_owner: bool, expired_by: int) -> KeyReport:
        """Return this node's report on one key for a round of tombstone removal."""
        core = self._core
        stray = core.hints.holds(key)
        stored = core.records.get(key) if is_owner else None
        core.background.charge(RECORD_READ + (len(stored or b"") >> BYTES_SHIFT))
        if not stored:
            return KeyReport(b"", has_hint=stray)
        record = stored[record_offset(stored) :]
        own = local_dot_of(stored)
        own_actor = own[:ACTOR_BYTES] if own[:8] == core.store.store_id else b""
        is_reapable = core.records.is_reapable(
            key, record, expired_by
        ) and self._kind_allows_reaping(key, record)
        return KeyReport(record_digest(record), is_reapable, own_actor, stray)

    def on_statement(self, member: int, statement: ReapPrepareResponse) -> None:
        """Handle a participant's report. Once all have reported, commit the possible removals."""
        round_ = self._rounds.get(statement.partition)
        if (
            round_ is None
            or round_.phase != PREPARING
            or statement.generation != round_.generation
            or statement.epoch != round_.epoch
            or len(statement.keys) != len(round_.keys)
        ):
            return
        round_.statements[member] = statement.keys
        if not round_.record_response(member):
            return
        round_.decide([self._record(key) for key in round_.keys])
        if not round_.reaped:
            self._end(round_, proven=False)
            return
        self._core.env.faults.crash("reap.before_commit")
        round_.next_phase(COMMITTING, [*round_.others, self.me])
        commit = ReapCommit(round_.partition, round_.generation)
        for other in round_.others:
            self._core.env.send(other, commit)
        self.on_commit(self.me, commit)

    # The commit phase and the removal.
    def on_commit(self, member: int, commit: ReapCommit) -> None:
        """Record that the current round will remove records, so that a missed round is detectable.

        Only the member that started the round may request this.
        """
        core = self._core
        if (
            raised_by(commit.generation) == member
            and 0 <= commit.partition < core.ring.partitions
            and core.partitions.current[commit.partition] == commit.generation
            and core.store.writable
        ):
            core.reap_generations.record_drop(commit.partition, commit.generation)
            answer = ReapCommitted(commit.partition, commit.generation)
            self._respond(member, answer)

    def on_committed(self, member: int, committed: ReapCommitted) -> None:
        """Handle a participant's acknowledgment of the commit.

        Once all participants have acknowledged, tell all owners to remove the data.
        """
        round_ = self._rounds.get(committed.partition)
        if (
            round_ is None
            or round_.phase != COMMITTING
            or round_.generation != committed.generation
            or not round_.record_response(member)
        ):
            return
        drop = ReapDrop(round_.partition, round_.generation, round_.epoch, round_.reaped)
        for owner in round_.owners:
            if owner != self.me and not self._core.env.faults.hit("reap.drop_lost"):
                self._core.env.send(owner, drop)
        self.on_drop(self.me, drop)
        self._end(round_, proven=True)

    def on_drop(self, member: int, drop: ReapDrop) -> None:
        """Remove exactly the listed versions, unless a newer round has started on this node."""
        core = self._core
        partition = drop.partition
        generations = core.reap_generations
        if (
            raised_by(drop.generation) != member
            or not 0 <= partition < core.ring.partitions
            or core.partitions.owned[partition] != drop.generation
            or generations.dropped(partition) != drop.generation
            or drop.epoch != core.ring.last_epoch(partition)
            or not core.store.writable
        ):
            return
        core.background.charge(len(drop.reaped) * RECORD_RECEIVED)
        for reaped in drop.reaped:
            if core.ring.partition_of_engine_key(reaped.key) == partition:
                self._apply(reaped)

    def _apply(self, reaped: ReapedKey) -> None:
        """Remove a record, or only its obsolete version vector entries.

        Nothing is removed if the record has changed since this node reported it.
        """
        core = self._core
        key = reaped.key
        stored = core.records.get(key)
        if not stored:
            return
        offset = record_offset(stored)
        if record_digest(stored[offset:]) != reaped.version:
            return
        if core.store.has_log_readers:
            note = reap_note(stored[offset:], reaped.retired)
            core.store.log_note(KEY_NOTE_REAPED, key, stored[:offset] + note)
        counters = core.env.counters
        if reaped.retired:
            remaining = without_actors(stored[offset:], reaped.retired)
            if local_dot_of(stored)[:ACTOR_BYTES] in reaped.retired:
                head = with_local_dot(stored[:offset], NO_LOCAL_DOT)
            else:
                head = stored[:offset]
            core.records.write(key, stored, head + remaining)
            core.records.due.remove(RETIRE, 0, key)
            counters.retired_actors += len(reaped.retired)
        else:
            core.records.forget(key, stored)
            counters.reaped_records += 1
        core.reap_generations.remember_reaped(key, reaped.version)

    def _respond(self, coordinator: int, message: ReapPrepareResponse | ReapCommitted) -> None:
        """Respond to the round's coordinator once the write-ahead log is synced to disk.

        The coordinator may be this node.
        """
        core = self._core
        if coordinator != self.me:
            core.when_durable.then(partial(core.env.send, coordinator, message))
        elif isinstance(message, ReapPrepareResponse):
            core.when_durable.then(partial(self.on_statement, coordinator, message))
        else:
            core.when_durable.then(partial(self.on_committed, coordinator, message))

    # Finishing a round.

    def _end(self, round_: ReapRound, proven: bool) -> None:
        """Finish a round. If it removed nothing (``proven`` is false), delay the next one."""
        core = self._core
        partition = round_.partition
        self._rounds.pop(partition, None)
        if self._to_examine:
            # Wake the background task, because another round of tombstone removal can start now.
            core.background.wake(self)
        if proven or (len(round_.statements) > len(round_.others) and not round_.reaped):
            self._blocked.pop(partition, None)
            for key in round_.keys if core.store.writable else ():
                # Stop tracking the key, because none of its version vector entries can be removed
                # now. The next write makes the key a candidate for removal again.
                core.records.due.remove(RETIRE, 0, key)
        if proven:
            self._backoffs.pop(partition, None)
            # Examine the partition again, because it may have more records to remove.
            self._to_examine[partition] = None
            core.background.wake(self)
            return
        core.env.counters.reap_rounds_void += 1
        last = self._backoffs.get(partition)
        doublings, interval_us = 0 if last is None else last.doublings + 1, self._interval_us
        pause_us = doubled_pause_us(interval_us, BACKOFF_INTERVALS_MAX * interval_us, doublings)
        until = core.env.now + pause_us + self._random.randrange(interval_us)
        self._backoffs[partition] = ReapBackoff(doublings, until)
