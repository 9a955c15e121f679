"""Deliberate mistakes in the core protocol, which the simulator's checkers must catch.

Each mistake is a small, plausible bug that is patched into the real code for the duration of a
test. ``tests/simulation/simulator/test_checkers.py`` runs the mistakes that are decorated with
``caught_by`` on random plans. The others need a specific scenario, such as those in
``tests/simulation/replication/test_histories.py``.
"""

from collections.abc import Callable
from typing import Any

import pytest

from kvorum.client.core.session import ClientSession
from kvorum.client.ops.requests import Request
from kvorum.errors import QUORUM_NOT_MET
from kvorum.features.ranges.range_read import RangeChunkCoordinator
from kvorum.features.read_your_writes import ReadYourWritesGet
from kvorum.features.rebalancing.paxos import TopologyPaxos
from kvorum.features.rebalancing.transitions import MoveTransitions
from kvorum.features.tombstones.reap_rounds import ReapRound, ReapRounds
from kvorum.model.cluster import member_status
from kvorum.model.cluster.member_status import MemberState, MemberStatus
from kvorum.model.key_hashing import POSITION_OFFSET
from kvorum.model.merkle import MerkleTrees, leaf_of
from kvorum.model.quorum import ENOUGH
from kvorum.model.records import merge as siblings
from kvorum.model.records.record import EXPIRES, Value, split_values
from kvorum.model.records.stored_record import NO_LOCAL_DOT, local_dot_of, with_local_dot
from kvorum.model.records.version_vector import make_actor
from kvorum.protocol.anti_entropy.merkle_diff import MerkleDiff, Work
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.disk.durability_queue import AwaitsDisk, DurabilityQueue
from kvorum.protocol.environment import end_request
from kvorum.protocol.hints.eviction import Eviction
from kvorum.protocol.hints.handoff import Handoff, HintDelivery
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.members.failure_detector import FailureDetector
from kvorum.protocol.replicas import merge_remote, record_store, version_writer
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.merge_remote import Merger
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.protocol.replicas.table_positions import TablePositions
from kvorum.protocol.requests import get, put_replication
from kvorum.protocol.requests.admission import Requests
from kvorum.protocol.requests.get import GetCoordinator
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.requests.quorum_read import LocalState, QuorumRead
from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.protocol.topology import diff, sync
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import SECOND, Plan
from kvorum.simulator.runtime.machine import Machine
from kvorum.storage.engine import StorageError
from kvorum.storage.store import Store
from kvorum.storage.wal import WalSyncTicket
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.wire import batch_client
from kvorum.wire.batch_client import OK, Link, ReplyHandler
from kvorum.wire.client_frames import refused_frame
from kvorum.wire.messages.anti_entropy import RecordsResponse
from tests.support.plans import draw_afters, draw_expiring, draw_ranges

Patch = pytest.MonkeyPatch
Mistake = Callable[[Patch], None]
PlanGenerator = Callable[[int], Plan]
# The registered mistakes: (mistake, checker, first seed to try, plan generator).
REGISTERED_MISTAKES: list[tuple[Mistake, str, int, PlanGenerator]] = []


def caught_by(
    checker: str, seed: int = 1, draw: PlanGenerator = draw_plan
) -> Callable[[Mistake], Mistake]:
    """Register a mistake with the checker that catches it, the first seed and the
    plan generator.
    """

    def register(mistake: Mistake) -> Mistake:
        REGISTERED_MISTAKES.append((mistake, checker, seed, draw))
        return mistake

    return register


@caught_by("hollow ack")
def responds_at_the_first_ack(patch: Patch) -> None:
    patch.setattr(put_replication, "put_verdict", lambda *masks: ENOUGH)


@caught_by("lost", seed=16)
def reports_durability_without_syncing(patch: Patch) -> None:
    patch.setattr(WalSyncTicket, "run", lambda ticket: None)


@caught_by("hollow ack")
def skips_some_wal_writes(patch: Patch) -> None:
    original = WriteBuffer.end_turn

    def end_turn(buffer: WriteBuffer) -> bool:
        if buffer.position % 3:
            return True
        return original(buffer)

    patch.setattr(WriteBuffer, "end_turn", end_turn)


@caught_by("hollow ack")
def acks_before_it_logs(patch: Patch) -> None:
    """Responses leave at the end of a loop iteration, but the WAL is written one
    iteration later.
    """
    original = WriteBuffer.end_turn
    ended: dict[WriteBuffer, int] = {}

    def end_turn(buffer: WriteBuffer) -> bool:
        before, ended[buffer] = ended.get(buffer, -1), buffer.position
        if buffer.position > buffer.written_position >= before:
            return True
        return original(buffer)

    patch.setattr(WriteBuffer, "end_turn", end_turn)


@caught_by("hollow ack", seed=2)
def acks_unchanged_records_as_durable(patch: Patch) -> None:
    """A batch that changed nothing is reported as durable, although its records may be unsynced."""
    original = ReplicaHandler.begin
    began: dict[ReplicaHandler, int] = {}

    def begin(self: ReplicaHandler) -> None:
        began[self] = self._buffer.position
        original(self)

    def position(self: ReplicaHandler) -> int:
        return self._buffer.position if self._buffer.position != began[self] else 0

    patch.setattr(ReplicaHandler, "begin", begin)
    patch.setattr(ReplicaHandler, "position", position)


@caught_by("backwards")
def overwrites_records_with_a_run(patch: Patch) -> None:
    """A run of records overwrites newer writes that a node with a new disk has already accepted."""
    patch.setattr(ReplicaHandler, "_holds_any", lambda replica, first, last: False)


def pops_abandoned_entries_early(patch: Patch) -> None:
    """A timed-out batch leaves the queue, so its late response is matched with the next batch."""
    original_sweep, original_answers = Link.sweep, Link.on_responses

    def sweep(self: Link, now: int) -> None:
        original_sweep(self, now)
        while self.in_flight and self.in_flight[0].abandoned:
            self._capacity += self.in_flight.popleft().size

    def on_answers(self: Link, payload: bytes, now: int) -> None:
        kind, flags, count, number = batch_client.unpack_head(payload, 0)
        if self.in_flight and count == len(self.in_flight[0].handlers):
            number = self.in_flight[0].number
        head = batch_client.pack_head(kind, flags, count, number)
        original_answers(self, head + payload[len(head) :], now)

    patch.setattr(Link, "sweep", sweep)
    patch.setattr(Link, "on_responses", on_answers)


@caught_by("backwards")
def overwrites_instead_of_merging(patch: Patch) -> None:
    def keep(self: Merger, key: bytes, copy: bytes) -> bool:
        held = self._records.get(key)
        self._records.write(
            key, held, with_local_dot(copy, local_dot_of(held) if held else NO_LOCAL_DOT)
        )
        return True

    patch.setattr(Merger, "merge_received", keep)


@caught_by("dot twice")
def reuses_one_actor_stamp(patch: Patch) -> None:
    patch.setattr(Store, "next_stamp", lambda store: 1)


@caught_by("dot twice")
def reuses_the_store_id(patch: Patch) -> None:
    def draw(machine: Machine, size: int) -> bytes:
        return bytes((machine.member,)) * size

    patch.setattr(Machine, "draw", draw)


@caught_by("reaped unproven")
def forgets_tombstones(patch: Patch) -> None:
    original = ReplicaHandler.read

    def read(self: ReplicaHandler, key: bytes, partition_key: bytes) -> bytes | None:
        record = original(self, key, partition_key)
        if record and all(
            Value(value).tombstone for value in siblings.values_by_dot(record).values()
        ):
            self._records.forget(key, self._records.get(key))
            return None
        return record

    patch.setattr(ReplicaHandler, "read", read)


@caught_by("reaped alive")
def reaps_live_values(patch: Patch) -> None:
    patch.setattr(RecordStore, "is_reapable", lambda self, key, record, expired_by: True)


@caught_by("tombstones left", draw=draw_expiring)
def never_reaps_expired_values(patch: Patch) -> None:
    original = RecordStore.is_reapable

    def is_gone(self: RecordStore, key: bytes, record: bytes, expired_by: int) -> bool:
        return not record[1] & EXPIRES and original(self, key, record, expired_by)

    patch.setattr(RecordStore, "is_reapable", is_gone)


@caught_by("expired early", seed=2)
def expires_values_too_early(patch: Patch) -> None:
    original = get.encode_visible
    patch.setattr(get, "encode_visible", lambda record, now: original(record, now + SECOND))


@caught_by("outlived", seed=2)
def returns_expired_values(patch: Patch) -> None:
    original = get.encode_visible
    patch.setattr(get, "encode_visible", lambda record, now: original(record, 0))


@caught_by("reaped early", seed=2)
def reaps_by_the_local_clock_only(patch: Patch) -> None:
    """Ignores that the clocks of other nodes may be behind."""
    patch.setattr(PeerClocks, "expired_by", PeerClocks.wall)


@caught_by("expiry", seed=2)
def forgets_the_time_to_live(patch: Patch) -> None:
    original = version_writer.pack_value

    def pack_value(*parts: Any) -> bytes:
        return original(*parts[:2], 0, *parts[3:])

    patch.setattr(version_writer, "pack_value", pack_value)


@caught_by("merge")
def prefers_the_left_side(patch: Patch) -> None:
    """The merge marks the right side's values as seen, but keeps only the left side's values."""

    def union(left: bytes, right: bytes) -> bytes:
        seen = siblings.dot_set_of(left)
        seen.merge(siblings.dot_set_of(right))
        return siblings.encode(seen, siblings.values_by_dot(left) or siblings.values_by_dot(right))

    patch.setattr(merge_remote, "merge", union)
    patch.setattr(siblings, "merge", union)


def waits_for_a_sync_that_never_comes(patch: Patch) -> None:
    """A put waits for a sync even if it was a duplicate and everything is already on disk."""

    def wait(self: DurabilityQueue, waiting: AwaitsDisk) -> bool:
        self._waiting.append((self._buffer.position, waiting))
        return True

    patch.setattr(DurabilityQueue, "wait", wait)


def reaps_lww_tombstones_too_early(patch: Patch) -> None:
    """Last-write-wins tombstones are reaped regardless of their timestamps."""

    def is_gone(self: RecordStore, key: bytes, record: bytes, expired_by: int) -> bool:
        return all(Value(value).tombstone for value in split_values(record))

    patch.setattr(RecordStore, "is_reapable", is_gone)
    patch.setattr(record_store, "reapable_at", lambda record, skew: 0)


@caught_by("undead", seed=29)
def reaps_without_agreement(patch: Patch) -> None:
    def agreed(self: ReapRound, index: int) -> bytes:
        return next(statement[index].version for statement in self.statements.values())

    patch.setattr(ReapRound, "_agreed_version", agreed)


@caught_by("set aside", seed=5)
def sets_records_aside_at_every_new_generation(patch: Patch) -> None:
    original = ReapGenerations.learn

    def learn(self: ReapGenerations, partition: int, generation: int, dropped: int) -> bool:
        return original(self, partition, generation, generation)

    patch.setattr(ReapGenerations, "learn", learn)


@caught_by("undead")
def keeps_superseded_versions(patch: Patch) -> None:
    def union(left: bytes, right: bytes) -> bytes:
        seen = siblings.dot_set_of(left)
        seen.merge(siblings.dot_set_of(right))
        return siblings.encode(seen, siblings.values_by_dot(left) | siblings.values_by_dot(right))

    patch.setattr(merge_remote, "merge", union)


@caught_by("siblings", seed=12)
def ignores_contexts(patch: Patch) -> None:
    original = version_writer.update

    def update(record: bytes | None, context: Any, value: bytes) -> bytes:
        return original(record, None, value)

    patch.setattr(version_writer, "update", update)


@caught_by("vanished")
def returns_a_context_with_unseen_siblings(patch: Patch) -> None:
    patch.setattr(
        version_writer, "context_after_put", lambda record, dot: siblings.dot_set_of(record)
    )


@caught_by("unseen destroyed")
def supersedes_versions_outside_the_context(patch: Patch) -> None:
    original = version_writer.update

    def update(record: bytes | None, context: Any, value: bytes) -> bytes:
        seen = siblings.dot_set_of(record) if record else None
        return original(record, seen, value)

    patch.setattr(version_writer, "update", update)


@caught_by("refused appears", seed=5)
def refuses_a_put_whose_outcome_is_unknown(patch: Patch) -> None:
    def answer(self: PutCoordinator, why: str) -> None:
        self.answered = True
        end_request(self.client)
        if not self.client.closed:
            self.client.send(refused_frame(self.request, QUORUM_NOT_MET, why))

    patch.setattr(PutCoordinator, "_respond_unknown", answer)


@caught_by("strange value")
def alters_values(patch: Patch) -> None:
    original = version_writer.pack_value

    def pack_value(*fields: Any) -> bytes:
        return original(*fields[:-1], fields[-1] + b"!")

    patch.setattr(version_writer, "pack_value", pack_value)


@caught_by("stale")
def ignores_remote_replicas_in_a_get(patch: Patch) -> None:
    patch.setattr(GetCoordinator, "_merge", lambda get, peer, record: True)


@caught_by("missed", draw=draw_ranges)
def ignores_remote_replicas_in_a_range_read(patch: Patch) -> None:
    def start(read: RangeChunkCoordinator, local_state: LocalState) -> None:
        read.local_state = local_state
        read.counted = read.replicas.owner_mask
        read.on_quorum()

    patch.setattr(RangeChunkCoordinator, "start", start)


@caught_by("unseen", draw=draw_afters)
def stops_waiting_for_a_write_on_an_unavailable_owner(patch: Patch) -> None:
    patch.setattr(ReadYourWritesGet, "_is_complete", property(lambda read: True))


@caught_by("unequal", seed=4)
def never_repairs(patch: Patch) -> None:
    patch.setattr(GetCoordinator, "repair_replicas", lambda get: None)
    never_runs_anti_entropy(patch)


@caught_by("unhealed")
def never_runs_anti_entropy(patch: Patch) -> None:
    patch.setattr(AntiEntropy, "on_due", lambda exchange, session: None)


@caught_by("reaped unproven")
def deletes_records_that_a_peer_lacks(patch: Patch) -> None:
    """Anti-entropy assumes that a record that the peer lacks was deleted there."""

    def send(self: MerkleDiff, answer: RecordsResponse, *_: Any, **__: Any) -> Work[None]:
        for key in answer.wanted:
            self._reader.records.forget(key, self._reader.get(key))
        yield 1

    patch.setattr(MerkleDiff, "_send", send)


@caught_by("false damage", 5)
def skips_the_merkle_update_in_a_merge(patch: Patch) -> None:
    original = Merger._merge

    def merge(self: Merger, key: bytes, held: bytes, copy: bytes, offset: int) -> None:
        leaf = leaf_of(key)
        value = self._records.trees.signed[leaf]
        original(self, key, held, copy, offset)
        self._records.trees.signed[leaf] = value

    patch.setattr(Merger, "_merge", merge)


@caught_by("false damage", 3)
def trusts_merkle_leaves_after_a_crash(patch: Patch) -> None:
    """A node that finds no stored leaves does not recompute them."""
    patch.setattr(MerkleTrees, "mark_all_stale", lambda trees: None)


@caught_by("false damage", 5)
def recovers_merkle_leaves_without_the_latest_writes(patch: Patch) -> None:
    """The leaves from the last flush are used as they are, although the log has later writes."""
    patch.setattr(
        "kvorum.simulator.runtime.machine.update_summary",
        lambda summary, changes: update_summary(summary, iter(())),
    )


@caught_by("unhealed", 2)
def omits_record_positions(patch: Patch) -> None:
    """Some records are missing from the position index, so a scan of their table skips them."""
    original = TablePositions.add

    def add(self: TablePositions, key: bytes) -> None:
        if key[POSITION_OFFSET] % 8:
            original(self, key)

    patch.setattr(TablePositions, "add", add)


def never_catches_up(patch: Patch) -> None:
    patch.setattr(CatchUp, "await_all", lambda catch_up: None)


def misses_a_disk_rollback(patch: Patch) -> None:
    """A rolled-back store accepts any start that its peers remember as one of its own."""
    patch.setattr(Store, "has_started_as", lambda store, nonce: True)
    patch.setattr(Store, "has_lost", lambda store, start_count, nonce, position: False)


def founds_its_cluster_at_every_start(patch: Patch) -> None:
    """A node with a new disk also behaves as a founder, and assumes that it lacks no data."""
    always = property(lambda machine: True, lambda machine, value: None)
    patch.setattr(Machine, "founding", always, raising=False)


@caught_by("endless", seed=142)
def never_times_out(patch: Patch) -> None:
    def wait_longer(self: ClientSession, request: Request[Any]) -> None:
        request.deadline += 3_600_000_000

    patch.setattr(ClientSession, "_on_deadline", wait_longer)


@caught_by("late", seed=2)
def postpones_its_deadlines(patch: Patch) -> None:
    original = ClientSession._on_deadline

    def on_deadline(self: ClientSession, request: Request[Any]) -> None:
        if self.io.now < request.submitted_at + self._request_timeout + 3_000_000:
            request.deadline += 3_000_000
            self.wake_by(request.deadline)
        else:
            original(self, request)

    patch.setattr(ClientSession, "_on_deadline", on_deadline)


@caught_by("unavailable")
def refuses_every_get(patch: Patch) -> None:
    def start(self: QuorumRead, local_state: LocalState) -> None:
        self.refuse("out of spite")

    patch.setattr(QuorumRead, "start", start)


@caught_by("unavailable", seed=4)
def waits_for_every_owner(patch: Patch) -> None:
    """A put waits for all owners instead of a quorum, which shows only during a long outage."""
    original = PutCoordinator.replicate

    def replicate(self: PutCoordinator) -> None:
        self.w = self.replicas.n
        original(self)

    patch.setattr(PutCoordinator, "replicate", replicate)


@caught_by("strange dot")
def issues_dots_under_an_unknown_store_id(patch: Patch) -> None:
    patch.setattr(version_writer, "make_actor", lambda store_id, stamp: make_actor(bytes(8), stamp))


@caught_by("unbelieved")
def does_not_refute(patch: Patch) -> None:
    patch.setattr(FailureDetector, "on_own_status", lambda detector, heard: None)


@caught_by("unbelieved")
def ignores_refutations(patch: Patch) -> None:
    original = member_status.is_newer_status

    def is_news(held: MemberStatus, heard: MemberStatus) -> bool:
        return original(held, heard) and (
            held.state is heard.state or heard.state > MemberState.ALIVE
        )

    patch.setattr(member_status, "is_newer_status", is_news)


@caught_by("hint dropped", seed=2)
def drops_hints_at_the_ack(patch: Patch) -> None:
    patch.setattr(HintDelivery, "on_ok", lambda self, peer: self.end(OK))


@caught_by("strict", seed=2)
def counts_fallbacks_of_strict_puts(patch: Patch) -> None:
    original = PutCoordinator.replicate

    def replicate(self: PutCoordinator) -> None:
        self.sloppy = True
        original(self)

    patch.setattr(PutCoordinator, "replicate", replicate)


@caught_by("hollow ack")
def acks_hints_without_storing_them(patch: Patch) -> None:
    patch.setattr(Hints, "_write", lambda self, key, owners, created, encoded: None)


@caught_by("hint bounds", seed=4)
def ignores_the_hint_limit(patch: Patch) -> None:
    patch.setattr(Hints, "has_room", lambda self, key, owners, size: True)


@caught_by("request bounds", seed=5)
def ignores_the_request_limit(patch: Patch) -> None:
    patch.setattr(Requests, "is_full", lambda self, client: False)


@caught_by("write buffer bounds", seed=117)
def ignores_the_write_buffer_limit(patch: Patch) -> None:
    def refusal(self: WriteBuffer) -> StorageError | None:
        log = self.log
        return self.failed or (log.failed or log.refused if log is not None else None)

    patch.setattr(WriteBuffer, "refusal", property(refusal))


def ignores_the_link_queue_limit(patch: Patch) -> None:
    original = Link.send_put_op

    def put_entry(self: Link, entry: bytes, asker: ReplyHandler) -> bool:
        if not self.connected:
            return original(self, entry, asker)
        room, self._capacity = self._capacity, 1 << 40
        taken = original(self, entry, asker)
        self._capacity -= (1 << 40) - room
        return taken

    patch.setattr(Link, "send_put_op", put_entry)


@caught_by("tombstones left", seed=4)
def never_reaps(patch: Patch) -> None:
    patch.setattr(ReapRounds, "work_for", lambda self, allowance: 0)


@caught_by("hint shed")
def evicts_hints_that_no_owner_has(patch: Patch) -> None:
    patch.setattr(Eviction, "_covers", lambda self, key, claim: True)


@caught_by("hints left")
def never_hands_off(patch: Patch) -> None:
    patch.setattr(Handoff, "_step", lambda self, owner, keys, allowance: 0)


@caught_by("unavailable", seed=5)
def never_uses_fallback_nodes(patch: Patch) -> None:
    """Fallback nodes are used neither for hints nor as coordinators."""
    original = ReplicaSet.route
    patch.setattr(ReplicaSet, "accepts_hints", lambda self, fallback, owner: False)
    patch.setattr(ReplicaSet, "route", lambda self, sloppy: original(self, False))


def decides_with_one_vote(patch: Patch) -> None:
    """Paxos treats the first promise or acceptance as a majority."""
    patch.setattr(TopologyPaxos, "is_quorum", lambda self, votes: True)


def applies_changes_to_any_topology(patch: Patch) -> None:
    """A topology change is applied without checking that it is based on the current topology."""
    patch.setattr(sync, "apply_change", diff._changed)


def moves_without_progress_reports(patch: Patch) -> None:
    """Partitions change owners without waiting for reports that their data has been transferred."""
    patch.setattr(MoveTransitions, "_has_entered", lambda self, entry, member: True)
    patch.setattr(MoveTransitions, "_is_ready", lambda self, number, entry, member: True)
