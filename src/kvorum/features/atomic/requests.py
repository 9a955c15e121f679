"""Routes and serves client requests for atomic tables (Raft paper, section 8).

The leader of the key's partition serves each request. Another owner forwards the request to the
leader, and a node that is not an owner forwards it to an owner. An owner that has no contact with a
leader starts an election, and holds the request until it wins or learns of another leader. While a
leader's response is overdue, the owner keeps checking that leader, and turns to its successor.

If only the link to the leader is broken, another owner refuses its vote and names the leader. That
owner then serves as a *relay* for the partition's requests, until it fails or a leader is heard.

A put can safely be sent to several nodes in turn, because its log entry contains its put id. All
owners remember these ids, so any leader recognizes a put that was already written, and rebuilds the
response from its entry.

A request that this node does not forward gets its response in ``finish``, which never refuses a put
that is or was in the log.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from librt.strings import BytesWriter

from kvorum.base.durations import PEER_WAIT, PREFERRED_LEADER_WAIT
from kvorum.base.overrides import override
from kvorum.errors import (
    BAD_REQUEST,
    CONFLICT,
    INTERNAL_ERROR,
    NOT_OWNER,
    OUT_OF_ORDER,
    OUT_OF_TIME,
    OVERLOADED,
    QUORUM_NOT_MET,
    TOO_MANY_IN_FLIGHT,
    UNKNOWN_TABLE,
    WAITING_FOR_CLOCKS,
    WAITING_FOR_FLUSH,
    Conflict,
)
from kvorum.features.atomic import prefetch
from kvorum.features.atomic.change_feed import ChangeFeeds
from kvorum.features.atomic.cut_guard import BEFORE_CLEANUP, CLEAN_UNDO, CutGuard
from kvorum.features.atomic.description_fences import DescriptionFences
from kvorum.features.atomic.dynamodb_storage import (
    confirmation_time,
    dynamodb_storage_refusal,
    is_index_entry,
    is_stream_order,
    oldest_undo_cut,
    unlock_due_at,
)
from kvorum.features.atomic.failover_puts import FailoverPuts
from kvorum.features.atomic.forgotten_puts import may_be_forgotten
from kvorum.features.atomic.full_disks import is_housekeeping
from kvorum.features.atomic.key_turns import KeyTurns, Unprepared
from kvorum.features.atomic.leader_scan import CorruptRecord, scan_on_leader, scan_routing_key
from kvorum.features.atomic.mutations import (
    Function,
    call,
    check_condition,
    context_of,
    expires_by,
    function_of,
    is_alive,
    log_index_of,
    next_record_index,
    next_value,
)
from kvorum.features.atomic.pending_writes import pending_writes
from kvorum.features.atomic.put_id_transfer import PutIdTransfers
from kvorum.features.atomic.raft.elections import Elections
from kvorum.features.atomic.raft.entry import (
    EXPIRED,
    HAS_PREVIOUS,
    REFUSED,
    is_refusal,
    previous_record_of,
    put_id_of,
    records_of,
)
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.leader import PendingRequest, RaftLeader
from kvorum.features.atomic.raft.leadership_transfer import LeadershipTransfer
from kvorum.features.atomic.raft.log import NO_LEADER_ID, RaftLog
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.features.atomic.relay_flags import is_relayed, with_relay_flags
from kvorum.model.binary import write_u64_be
from kvorum.model.dynamodb_names import FUNCTION_PREFIX
from kvorum.model.key_hashing import table_id_of
from kvorum.model.keyspace import SPACE_LOG
from kvorum.model.quorum import Resolution
from kvorum.model.records.liveness import live_until
from kvorum.model.records.merge import first_live_head
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    HEAD_BYTES,
    NO_PUT_ID,
    lww_record,
    record_flags,
)
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    partition_key_of,
    record_of,
    record_offset,
)
from kvorum.model.tables import TableSettings
from kvorum.protocol.core import Core
from kvorum.protocol.disk.space import Write
from kvorum.protocol.environment import ClientChannel, begin_request, record_latency
from kvorum.protocol.feature import PendingWrites, TableKind
from kvorum.protocol.internal_errors import contain
from kvorum.protocol.outcomes import allowing_for_write, count_response, refuse
from kvorum.protocol.replicas.actions import APPEND, LEAD
from kvorum.protocol.replicas.dead_ranges import DeadRun
from kvorum.protocol.replicas.due_index import CONFIRM, EXPIRE, REAP, UNDO, DueRow
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.protocol.requests.forward import ForwardedRequest
from kvorum.protocol.requests.put_order import PREDECESSOR_MISSING
from kvorum.protocol.requests.validation import (
    FROM_THE_FUTURE,
    PUT_ID_REUSED,
    TOO_LATE,
    bad_get,
    bad_put,
)
from kvorum.protocol.tables.table_service import no_table
from kvorum.storage.engine import EngineFailed
from kvorum.storage.prefetch import Wait
from kvorum.wire.client_frames import (
    CHANGE,
    DEFAULT,
    FORWARDED,
    FOUND,
    GET_HEAD_BYTES,
    LEADER_SCAN,
    LEVEL_DISK,
    RESENT,
    RESOLUTION_SHIFT,
    WHOLE_RECORD,
    PutRequest,
    asks_only_presence,
    frame_flags,
    get_head,
    get_ok_frame,
    put_ok_frame,
    refused_frame,
    refused_frame_with_value,
    unknown_frame,
    unpack_get,
)
from kvorum.wire.framing import GET, LENGTH_BYTES, UNKNOWN
from kvorum.wire.framing import REFUSED as REFUSED_FRAME
from kvorum.wire.put_deadlines import expired_frame, lifetime_of

CONDITION_FAILED: Final = (
    "the key has changed or expired, or another condition of the write failed; nothing was written"
)
CANCELED: Final = "the put with this id can no longer be applied, unless it already has been"
ATOMIC_RESPONSE_FLAGS: Final = Resolution.ATOMIC << RESOLUTION_SHIFT
OUTCOME_FORGOTTEN: Final = (
    "this put may already have been written, but the cluster can no longer tell; read the "
    "key to find out"
)
CORRUPT_ON_LEADER: Final = "a record is damaged on the leader and is being repaired; try again"
MAJORITY_TIMED_OUT: Final = "a majority of the key's owners did not respond in time"
LEADER_TIMED_OUT: Final = "the leader of the key's partition did not accept the request in time"
# The pause before a request that the leader did not accept is routed again.
REROUTE_PAUSE_US: Final = 20_000
# The time to wait in the refusal of a put that may fit the disks in a moment. Clients take such a
# put for shed and resend it, also those that do not know the text ``WAITING_FOR_FLUSH``. No other
# node could serve it, because only the leader writes.
FLUSH_WAIT_MS: Final = 200
# A leader deletes no further expired values while this many of its writes await their commit.
UNAPPLIED_EXPIRIES_MAX: Final = 1024
# Beyond the lifetime of its put id, an entry waits for this many periodic checks of its log: two
# until its age is noted, and two until every replica has compacted it.
COMPACTION_CHECKS: Final = 4
# The wait of a tombstone is rounded up to one of this many steps. Tombstones thus share their reap
# rounds, and a key that is deleted again and again has few rows in the due index.
REAP_TIME_STEPS: Final = 32


class AtomicRequest(PendingRequest):
    """One client request for an atomic table, from its admission until its response."""

    __slots__ = (
        "client", "fetched_entry", "key", "may_be_written", "number", "partition", "payload", "put",
        "record", "refusal", "requests", "started_at", "table_id",
    )  # fmt: skip

    def __init__(
        self,
        requests: "AtomicRequests",
        client: ClientChannel,
        number: int,
        table_id: bytes,
        key: bytes,
        payload: bytes,
        put: PutRequest | None,
    ) -> None:
        super().__init__()
        self.requests = requests
        self.client = client
        self.number = number
        self.table_id = table_id
        self.key = key  # The key under which the storage engine stores the record.
        self.partition = requests.groups.ring.partition_of_engine_key(key)
        self.payload = payload
        self.put = put  # The decoded put, or None if the request is a get.
        self.started_at = requests.env.now
        self.record = b""  # The record that was read or written.
        self.refusal: Conflict | None = None  # Set if the put's condition failed.
        # Whether the put has ever been appended to this node's Raft log. The flag stays set even if
        # a new leader removes the entry from this node's log, because the entry can survive on
        # another owner and be committed later.
        self.may_be_written = False
        # The entry of a retried put, once the other owners were asked for it. Empty if none has it.
        self.fetched_entry: bytes | None = None

    @override
    def on_committed(self, leader: RaftLeader) -> None:
        self.requests.respond(self, leader)

    @override
    def on_leadership_lost(self) -> None:
        """Route the request to the next leader, which knows whether the write was committed."""
        self.requests.route(self)

    def on_leader_unavailable(self) -> None:
        """Route the request again, because it was forwarded to a leader that is unavailable."""
        self.requests.retry_later(self)


class AtomicRequests(TableKind):
    """This node's in-flight requests for atomic tables."""

    __slots__ = (
        "_core",
        "_forwarder",
        "_relayed",
        "_relays",
        "_requests",
        "_retries",
        "_table",
        "_turns",
        "_waiting",
        "config",
        "cuts",
        "elections",
        "env",
        "failover_puts",
        "feeds",
        "fences",
        "groups",
        "in_flight",
        "put_id_transfers",
        "transfer",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        self._core = core
        self.env = core.env
        self.config = core.config
        self._forwarder = core.forwarder
        # The component that admits requests for non-atomic tables. That component's limits on
        # concurrent requests also apply to atomic tables.
        self._requests = core.requests
        self._table = core.registry.live
        self.groups = groups = RaftGroups(core)
        self.elections = Elections(core, groups, self.on_leader, self.on_leader_known_to)
        self.transfer = LeadershipTransfer(core, groups, self.elections)
        self.feeds = ChangeFeeds(core, self.groups)
        self.put_id_transfers = PutIdTransfers(core, groups)
        # The requests that are waiting for a leader, by partition.
        self._waiting: dict[int, list[AtomicRequest]] = {}
        # By partition: the requests that have waited, each with the leader that it then went to.
        self._relayed: dict[int, dict[ForwardedRequest, int]] = {}
        # By partition: an owner that reaches the leader, which this node does not.
        self._relays: dict[int, int] = {}
        # Requests that the leader did not accept, each with the time of its next attempt.
        self._retries: deque[tuple[int, AtomicRequest]] = deque()
        self._turns = KeyTurns()
        self.fences = DescriptionFences(core)
        self.cuts = CutGuard(core)
        self.failover_puts = FailoverPuts(core)
        self.in_flight = 0
        core.due_work.add_handler(EXPIRE, self._on_expired)

    # Admission.

    @override
    def on_request(
        self, client: ClientChannel, payload: bytes, put: PutRequest | None = None
    ) -> None:
        """Admit a get or put that a client has sent or another node has forwarded."""
        request = self._parse_get(client, payload) if put is None else self._parse_put(client, put)
        if request is None:
            return
        if (
            client.in_flight >= self._requests.requests_in_flight_per_client_max
            or self.in_flight >= self._requests.requests_in_flight_max
        ):
            self.env.counters.overloads += 1
            refuse(self._core, client, payload, OVERLOADED, TOO_MANY_IN_FLIGHT)
            return
        begin_request(client)
        self.in_flight += 1
        self.route(request)

    def _parse_get(self, client: ClientChannel, payload: bytes) -> AtomicRequest | None:
        _, flags, key_length, number, r, _, sort_length, table_id = unpack_get(payload, 0)
        key_end = GET_HEAD_BYTES + key_length
        if flags & LEADER_SCAN:
            start = payload[GET_HEAD_BYTES:key_end]
            key = scan_routing_key(self.groups.ring, start, payload[key_end:])
            if not key:
                refuse(
                    self._core,
                    client,
                    payload,
                    BAD_REQUEST,
                    "the client sent an invalid request (the bounds of the scan are "
                    "invalid); use the same kvorum version as the nodes",
                )
            elif start[:1] == SPACE_LOG and r:
                self.feeds.on_owner_log_scan(client, payload, key, r)
            else:
                return AtomicRequest(self, client, number, table_id, key, payload, None)
            return None
        config = self.config
        if (
            not 0 < key_length <= config.partition_key_bytes_max
            or sort_length > config.sort_key_bytes_max
        ):
            code, text = bad_get(config, self.groups.ring.n, key_length, sort_length, r)
            refuse(self._core, client, payload, code, text)
            return None
        if r > 1:
            text = (
                f"r={r} is not allowed, because an atomic table always reads the latest "
                "value; omit r"
            )
            refuse(self._core, client, payload, BAD_REQUEST, text)
            return None
        locator = self._requests.locator
        key = locator.engine_key(table_id, payload[GET_HEAD_BYTES:key_end], payload[key_end:])
        return AtomicRequest(self, client, number, table_id, key, payload, None)

    def _parse_put(self, client: ClientChannel, put: PutRequest) -> AtomicRequest | None:
        limits, table_id = self._requests, put.table_id
        refusal: NotWritten | None = None
        if (
            not 0 < put.key_length <= limits.partition_key_bytes_max
            or put.sort_length > limits.sort_key_bytes_max
            or put.value_bytes > limits.value_bytes_max
            or put.context_length > limits.context_bytes_max
        ):
            refusal = NotWritten(*bad_put(self.config, self.groups.ring.n, put))
        elif put.w or put.durability != DEFAULT or put.sloppy != DEFAULT:
            refusal = NotWritten(
                BAD_REQUEST,
                "an atomic table always writes to the disks of a majority of the owners; omit "
                "w, durability and sloppy",
            )
        elif error := dynamodb_storage_refusal(self._table(table_id), put):
            refusal = NotWritten(BAD_REQUEST, str(error))
        if refusal is not None:
            refuse(self._core, client, put.payload, refusal.code, refusal.text)
            return None
        sort_key = put.sort_key if put.sort_length else b""
        key = self._requests.locator.engine_key(table_id, put.partition_key, sort_key)
        return AtomicRequest(self, client, put.number, table_id, key, put.payload, put)

    # Prefetching.

    @override
    def reads_locally(self, key: bytes) -> bool:
        return prefetch.may_lead(self.groups, key)

    @override
    def prefetch_scan(self, payload: bytes, wait: Wait) -> None:
        prefetch.prefetch_scan(self._core, self.groups, payload, wait)

    @override
    def prefetch_entries(self, partition: int, body: bytes, wait: Wait) -> None:
        prefetch.prefetch_replay(self._core, self.groups, partition, body, wait)
        prefetch.prefetch_entries(self._core, body, wait)

    # Routing.

    def route(self, request: AtomicRequest) -> None:
        """Serve a request, forward it, or hold it until there is a leader."""
        partition, groups = request.partition, self.groups
        leader = groups.leaders.get(partition)
        if leader is not None:
            if not groups.conditions.forbidden[partition] & LEAD:
                self._serve(request, leader)
                return
            groups.step_down(leader.log)
        flags = frame_flags(request.payload)
        if groups.primary_region.owns(partition):
            log = groups.open(partition)
            leader_id = groups.reachable_leader(log) or self._next_hop(partition)
            if leader_id not in (NO_LEADER_ID, groups.me) and not is_relayed(request.payload):
                self._forward(request, True, [groups.me, leader_id])
            elif groups.must_hand_over(partition):
                self.elections.appoint_successor(log)
                self._hand_over(request)
            else:
                self._wait_for_leader(request, log)
        elif flags & FORWARDED and (
            # A put from this node's log goes on to the new leader, which knows its outcome.
            not request.may_be_written
            if groups.primary_region.is_here
            else is_relayed(request.payload)
        ):
            self._fail(request, NOT_OWNER, "this node does not own the key's partition")
        elif not groups.primary_region.is_here:
            order = groups.primary_region.route(partition)
            # Forward the request to the primary region, even if another node has already forwarded
            # it once. That node may not have learned yet that the primary region has changed.
            if order:
                self._forward(request, flags & FORWARDED != 0, order)
            else:
                self._waiting.setdefault(partition, []).append(request)
        else:
            order = self._requests.replica_sets.of(request.key).route(False)
            # Any other owner would usually have to relay the request to this one.
            leader_id = groups.primary_region.preferred_leader(partition)
            if leader_id in order:
                order.remove(leader_id)
                order.append(leader_id)
            self._forward(request, False, order)

    def _next_hop(self, partition: int) -> int:
        """Return the owner that gets a partition's requests while this node reaches no leader."""
        relay = self._relays.get(partition, NO_LEADER_ID)
        if relay != NO_LEADER_ID and self.env.prefers(relay):
            return relay
        return self.groups.primary_region.preferred_leader(partition)

    def _hand_over(self, request: AtomicRequest) -> None:
        """Leave a request to the other owners, for example because this node's disk is full."""
        if frame_flags(request.payload) & FORWARDED and not request.may_be_written:
            # The sender tries the next owner, or starts an election if it is an owner itself.
            self._fail(request, NOT_OWNER, "this node cannot lead the key's partition")
            return
        groups = self.groups
        others = [owner for owner in groups.ring.owners(request.partition) if owner != groups.me]
        self._forward(request, True, others[::-1])

    def _forward(self, request: AtomicRequest, to_leader: bool, order: list[int]) -> None:
        payload = request.payload
        if self._forwarder.is_full(len(payload)):
            self._fail(request, OVERLOADED, TOO_MANY_IN_FLIGHT)
            return
        # The request is handed to the ``Forwarder``, which keeps its own count of requests in
        # flight.
        self.in_flight -= 1
        # An owner can hold the request until a leader is elected, because owners take part in the
        # election and learn its result.
        is_owner = self.groups.primary_region.owns(request.partition)
        leader_id = order[0] if to_leader and len(order) == 1 else NO_LEADER_ID
        forwarded = self._forwarder.forward(
            request.client,
            request.number,
            with_relay_flags(payload, to_leader),
            order,
            request.may_be_written,
            request.started_at,
            request.on_leader_unavailable if is_owner else None,
        )
        if leader_id != NO_LEADER_ID:
            self._relayed.setdefault(request.partition, {})[forwarded] = leader_id

    def retry_later(self, request: AtomicRequest) -> None:
        """Route a request again after a pause, in which another owner may become the leader."""
        self.in_flight += 1
        self._retries.append((self.env.now + REROUTE_PAUSE_US, request))

    def _wait_for_leader(self, request: AtomicRequest, log: RaftLog) -> None:
        if self._relays.pop(log.partition, NO_LEADER_ID) != NO_LEADER_ID:
            # The relay has failed, or has lost the leader too. The earlier elections were refused
            # only because there was a leader, so their backoff must not delay the next one.
            self.elections.reset_timeout(log.partition)
        self._waiting.setdefault(log.partition, []).append(request)
        self.elections.campaign_if_leaderless(log)

    def on_leader(self, log: RaftLog) -> None:
        """Resume the requests that were waiting for a leader, or for a former one's response."""
        self._relays.pop(log.partition, NO_LEADER_ID)
        relayed = self._relayed.get(log.partition, {})
        for forwarded, leader_id in list(relayed.items()):
            if log.leader_id not in (leader_id, NO_LEADER_ID):
                relayed[forwarded] = log.leader_id
                self._forwarder.redirect(forwarded, log.leader_id)
        for request in self._waiting.pop(log.partition, ()):
            if log.partition in self.groups.leaders:
                self.route(request)
            else:
                self._forward(request, True, [log.leader_id])

    def on_leader_known_to(self, log: RaftLog, member: int) -> None:
        """Make ``member`` the relay, and forward the requests that are waiting for a leader to it.

        ``member`` has reported that it can reach the leader. Nothing is forwarded if this node can
        reach the leader itself.
        """
        if self.groups.reachable_leader(log) == NO_LEADER_ID:
            self._relays[log.partition] = member
            for request in self._waiting.pop(log.partition, ()):
                self._forward(request, False, [member])

    # Serving requests on the leader.

    def _serve(self, request: AtomicRequest, leader: RaftLeader) -> None:
        """Run a request on the key's newest record. The response waits for the Raft commit."""
        put = request.put
        request.refusal, record = None, b""
        if put is not None and put.is_cancellation:
            self._cancel(request, put.put_id, leader)
            return
        try:
            if self._core.peer_clocks.is_waiting:
                raise NotWritten(OVERLOADED, WAITING_FOR_CLOCKS)
            if request.payload[0] == GET and frame_flags(request.payload) & LEADER_SCAN:
                request.record, check, dead_runs = self._scan(request, leader)
                leader.wait_for_commit(request, False, check, dead_runs)
                return
            record = self._newest_record(request.key, leader, put)
            if record and record_flags(record, 0) & EXPIRES:
                self._delete_expired(request.key, self._partition_key(request), leader)
                record = self._newest_record(request.key, leader)
            if put is None:
                request.record = record
                leader.wait_for_commit(request, False, leader.check_of(request.key))
            elif not self._handle_duplicate(request, put, record, leader):
                self._write(request, put, record, leader)
        except CorruptRecord:
            if self.transfer.on_corrupt_record(leader.log):
                self.route(request)
            else:
                self._fail(request, OVERLOADED, CORRUPT_ON_LEADER)
        except NotWritten as refusal:
            if refusal.code == CONFLICT:
                request.refusal = Conflict(refusal.text)
                request.record, check = record, leader.check_of(request.key)
                assert put is not None
                # The put may arrive more than once. Append its refusal to the Raft log, so that a
                # duplicate is refused too. In a series of puts, the next one looks for that entry.
                if put.retry_flags & RESENT or put.predecessor:
                    stored = encode_stored_record(NO_LOCAL_DOT, put.partition_key, record)
                    records = [(request.key, stored)] if record else []
                    leader.append(put.put_id, records, REFUSED, check)
                    leader.wait_for_commit(request, True)
                else:
                    leader.wait_for_commit(request, False, check)
            else:
                wait_ms = FLUSH_WAIT_MS if WAITING_FOR_FLUSH in refusal.text else 0
                self._fail(request, refusal.code, refusal.text, wait_ms)

    def _cancel(self, request: AtomicRequest, put_id: bytes, leader: RaftLeader) -> None:
        """Log a refusal of a put unless the log has its id, so that no later attempt is applied."""
        if not leader.log.index_of_put(put_id):
            leader.append(put_id, [], REFUSED)
        request.refusal = Conflict(CANCELED)
        leader.wait_for_commit(request, leader.log.index_of_put(put_id) > leader.commit_index)

    def _scan(
        self, request: AtomicRequest, leader: RaftLeader
    ) -> tuple[bytes, bytes, list[DeadRun]]:
        """Return the result of ``scan_on_leader``. Raises ``NotWritten`` or ``CorruptRecord``."""
        try:
            return scan_on_leader(self._core, leader, request.payload)
        except CorruptRecord:
            raise
        except EngineFailed as error:
            raise NotWritten(
                OVERLOADED, str(error) or "the storage engine is unavailable"
            ) from None
        except Exception as error:
            raise NotWritten(INTERNAL_ERROR, contain(self._core, "a scan", error)) from None

    def _call(
        self, function: Function, key: bytes, put: PutRequest, record: bytes, dot: bytes, index: int
    ) -> tuple[bytes, bytes]:
        """Run a put's function, such as a DynamoDB update expression. Raises ``NotWritten``.

        The function only computes a value, so an exception cannot have changed Raft's state.
        """
        try:
            result = call(function, put, record, dot, index)
        except Unprepared as unprepared:
            if self._turns.take(key, put.put_id, self.env.now):
                raise
            raise NotWritten(unprepared.code, unprepared.wait_text) from None
        except NotWritten:
            self._turns.end(key, put.put_id)
            raise
        except Exception as error:
            raise NotWritten(INTERNAL_ERROR, contain(self._core, "an update", error)) from None
        self._turns.end(key, put.put_id)
        return result

    def _newest_record(
        self, key: bytes, leader: RaftLeader, put: PutRequest | None = None
    ) -> bytes:
        """Return the key's newest record, committed or not, or ``b""`` if there is none.

        A damaged record counts as absent for a ``put`` that overwrites it unconditionally.
        """
        stored = leader.unapplied_records.get(key)
        if stored is None:
            stored = self._core.records.get(key)
            if self.groups.replaced_records.is_in_doubt(leader.log.partition, key):
                stored = b""
        if stored is None or (not stored and put is not None and _replaces_all(put)):
            return b""
        if not stored:
            raise CorruptRecord
        return record_of(stored)

    @override
    def may_reap(self, key: bytes, record: bytes) -> bool:
        """Return whether a tombstone or an expired record may be removed from the store.

        In the primary region, a tombstone must stay until its Raft log entry is compacted on this
        node. Until then, older entries for the key could be applied again and bring the value back.
        Other regions have no logs, so their tombstones need not wait.

        An expired value is never removed directly. The leader first deletes it through the log.
        """
        if is_alive(record):
            return False
        log = self.groups.find(self._core.ring.partition_of_engine_key(key))
        return (
            not self.groups.primary_region.is_here
            if log is None
            else log_index_of(record) <= log.compacted_index
        )

    @override
    def reap_time(self, key: bytes, record: bytes, wall: int, is_new: bool) -> int:
        """Return when a tombstone's entry will have been compacted, if no replica is down.

        A node without the log, for example in another region, assumes that a new tombstone has a
        new entry. Its rounds would fail until the primary region has compacted that entry.
        """
        log = self.groups.loaded(self._core.ring.partition_of_engine_key(key))
        if log is None:
            return self.latest_reap_time(wall) if is_new else 0
        index = log_index_of(record)
        if index <= log.compacted_index:
            return 0
        return self._compaction_time(wall, max(0, self.groups.put_id_time() - log.noted_at(index)))

    @override
    def latest_reap_time(self, wall: int) -> int:
        return self._compaction_time(wall, 0)

    def _compaction_time(self, wall: int, age_us: int) -> int:
        """Return when all replicas will have compacted an entry of this age, or 0 if by now."""
        config = self.config
        wait_us = (2 * config.retry_window_ms + COMPACTION_CHECKS * config.probe_interval_ms) * 1000
        if age_us >= wait_us:
            return 0
        at, step_us = wall + wait_us - age_us, wait_us // REAP_TIME_STEPS
        return at + -at % step_us

    @override
    def pending_writes(self, table_id: bytes, first: int, end: int) -> PendingWrites | None:
        return pending_writes(self.groups, table_id, first, end)

    @override
    def is_deleted(self, record: bytes) -> bool:
        # In an atomic table, a record's clock field holds a version number and not a timestamp. A
        # tombstone therefore counts as deleted regardless of its age.
        return not is_alive(record)

    @override
    def repair(self, key: bytes) -> None:
        """Restore a damaged record from the Raft log."""
        self.groups.repair(key)

    @override
    def due_at(self, table: TableSettings, stored: bytes, wall: int) -> tuple[int, int] | None:
        offset = record_offset(stored)
        flags = record_flags(stored, offset)
        if flags & HAS_TOMBSTONE:
            return REAP, 0
        if flags & EXPIRES:
            # The leader's clock alone decides, so no margin for clock skew applies.
            return EXPIRE, live_until(stored, offset)
        return unlock_due_at(table, stored, wall)

    @override
    def schedule_checks(self, key: bytes, held: bytes | None, stored: bytes) -> None:
        self.failover_puts.on_record(key, stored)
        table = self._table(table_id_of(key))
        if is_index_entry(table, stored):
            self._core.records.due.add(CONFIRM, confirmation_time(self.env.wall), key)
        elif self.groups.primary_region.is_here:
            # Other regions rebuild their rows when they become the primary (``cut_feature.py``).
            before = oldest_undo_cut(table, held) if held else 0
            cut = oldest_undo_cut(table, stored)
            if before and before != cut:
                self._core.records.due.remove(UNDO, before, key)
            if cut and before != cut:
                self._core.records.due.add(UNDO, cut, key)

    def _on_expired(self, partition: int, rows: list[DueRow], done: Callable[[bool], None]) -> None:
        done(all(self._expire(partition, row) for row in rows))

    def _expire(self, partition: int, row: DueRow) -> bool:
        """Delete a value if it has expired. Return False if the partition's expiries must wait.

        Every replica keeps its row until it has applied the delete, so any later leader repeats it.
        """
        stored = self._core.records.get_if_due(EXPIRE, row)
        if stored is None:
            return True
        leader = self.groups.leaders.get(partition)
        if leader is None:
            self._ask_for_leader(partition, self.env.wall - row.at)
            return False
        if len(leader.unapplied_records) >= UNAPPLIED_EXPIRIES_MAX:
            return False
        try:
            self._delete_expired(row.key, partition_key_of(stored), leader)
        except CorruptRecord:
            return False  # The record has just become unreadable.
        return True

    def _ask_for_leader(self, partition: int, overdue_us: int) -> None:
        """Start an election if necessary, because a quiet partition has no other cause for one."""
        groups = self.groups
        if groups.primary_region.owns(partition) and (
            groups.primary_region.preferred_leader(partition) == groups.me
            or overdue_us > PREFERRED_LEADER_WAIT.us
        ):
            self.elections.campaign_if_leaderless(groups.open(partition))

    def _delete_expired(self, key: bytes, partition_key: bytes, leader: RaftLeader) -> None:
        """Append a delete to the Raft log if the key's value has expired.

        Clients see the delete only after it is committed.
        """
        record = self._newest_record(key, leader)
        if record and expires_by(record, self._core.peer_clocks.wall):
            log_index = leader.log.last_index + 1
            index = self._next_index(key, partition_key, record, leader.log)
            if deleted := self.cuts.after_expiry(record, _dot(leader.term, log_index), index):
                self._append(leader, key, partition_key, deleted, NO_PUT_ID, EXPIRED, record)

    def _next_index(self, key: bytes, partition_key: bytes, record: bytes, log: RaftLog) -> int:
        """Return the record index for the next entry's change of ``record``."""
        minimum, log_index = log.next_record_index, log.last_index + 1
        if minimum > log_index and is_stream_order(self._table(table_id_of(key)), partition_key):
            minimum = log_index
        return next_record_index(record, minimum)

    def _handle_duplicate(
        self, request: AtomicRequest, put: PutRequest, record: bytes, leader: RaftLeader
    ) -> bool:
        """Handle a put that is, or might be, a retry of an earlier write.

        Return False if it is new.
        """
        log = leader.log
        log_index = log.index_of_put(put.put_id)
        if log_index:
            entry = request.fetched_entry or log.kept_entry(put.table_id, log_index)
            if put_id_of(entry) == put.put_id:
                self.env.counters.retries_known += 1
                self._rebuild_response(request, put, entry)
                # If the entry is committed, no further commit may come to trigger the response.
                leader.wait_for_commit(request, log_index > leader.commit_index)
            elif request.fetched_entry is None:
                request.may_be_written = True
                on_fetched = partial(self._on_entry_fetched, request)
                self.put_id_transfers.fetch_entry(log, put.table_id, log_index, on_fetched)
            else:
                self.finish(request, unknown_frame(request.number, OUTCOME_FORGOTTEN))
            return True
        steady = self._requests.put_id_clock_base + self.env.now
        age = steady - put.first_sent
        # The put met its deadline when it arrived, but may have waited for a leader since. That is
        # harmless for a native put, whose retries have the same put id.
        if (
            put.lifetime
            and age - put.attempt_delay > lifetime_of(put.lifetime)
            and (put.has_http_deadline or put.content_type.startswith(FUNCTION_PREFIX))
        ):
            self.finish(request, expired_frame(request.number, steady, False))
            return True
        window = self._requests.put_ids.window_us
        if -age > window:
            raise NotWritten(OUT_OF_TIME, FROM_THE_FUTURE)
        if age > window:
            self.env.counters.retries_expired += 1
            self.finish(request, unknown_frame(request.number, TOO_LATE, OUT_OF_TIME))
            return True
        if (
            put.first_sent - window <= log.put_ids_since and may_be_forgotten(self._core, log, put)
        ) or (record and self.failover_puts.may_include(put)):
            self.finish(request, unknown_frame(request.number, OUTCOME_FORGOTTEN))
            return True
        return False

    def _on_entry_fetched(self, request: AtomicRequest, entry: bytes) -> None:
        request.fetched_entry = entry
        self.route(request)

    def _rebuild_response(self, request: AtomicRequest, put: PutRequest, entry: bytes) -> None:
        """Rebuild the response to a retried put from its log entry."""
        records = records_of(entry)
        if records and records[0][0] != request.key:
            raise NotWritten(BAD_REQUEST, PUT_ID_REUSED)
        request.record = record_of(records[0][1]) if records else b""
        if is_refusal(entry):
            request.refusal = Conflict(CONDITION_FAILED)
        else:
            request.may_be_written = True
        function = function_of(put)
        if function is not None:
            stored = previous_record_of(entry)
            previous = record_of(stored) if stored else b""
            try:
                request.record = call(function, put, previous, _dot(0, 0), 0)[1]
            except NotWritten as refusal:
                request.refusal = Conflict(refusal.text)

    def _write(
        self, request: AtomicRequest, put: PutRequest, record: bytes, leader: RaftLeader
    ) -> None:
        """Compute the change that a put makes, and append it to the log."""
        table = self._table(request.table_id)
        if table is None:
            raise NotWritten(UNKNOWN_TABLE, no_table(request.table_id))
        if self._core.conditions.find(APPEND, request.partition) is not None:
            # Step down, so that another owner with free disk space and a reachable majority can
            # take over. This node starts no election until it has both again.
            self.groups.step_down(leader.log)
            self.route(request)
            return
        if put.predecessor and not leader.log.index_of_put(put.predecessor_id):
            raise NotWritten(OUT_OF_ORDER, PREDECESSOR_MISSING)
        check_condition(put, request.key, record)
        log_index = leader.log.last_index + 1
        dot, index = (
            _dot(leader.term, log_index),
            self._next_index(request.key, put.partition_key, record, leader.log),
        )
        function = function_of(put)
        if function is not None:
            self.fences.check(put, leader)
            self.cuts.check(put, record)
            value, request.record = self._call(function, request.key, put, record, dot, index)
            written = lww_record(value)
            self._check_space(request.partition, table, put, written, len(record))
            request.may_be_written = True
            previous = BEFORE_CLEANUP if put.content_type == CLEAN_UNDO else record
            self._append(leader, request.key, put.partition_key, written, put.put_id, 0, previous)
            leader.wait_for_commit(request, True)
            return
        ttl = self._requests.ttl_us(put.ttl, table.ttl_seconds)
        expiry = self.env.wall + ttl if ttl else 0
        value = next_value(put, record, dot, index, expiry, table.max_record_bytes - HEAD_BYTES)
        request.record = record
        if value:
            record = request.record = lww_record(value)
            self._check_space(request.partition, table, put, record, 0)
            request.may_be_written = True
            self._append(
                leader,
                request.key,
                put.partition_key,
                record,
                put.put_id,
                0,
                b"",
                _replaces_all(put),
            )
            leader.wait_for_commit(request, True)
        else:
            leader.wait_for_commit(request, False, leader.check_of(request.key))

    def _check_space(
        self, partition: int, table: TableSettings, put: PutRequest, record: bytes, previous: int
    ) -> None:
        """Raise ``NotWritten`` if a record is new data, and this node or a majority lacks room.

        The record is stored twice, and its log entry also has ``previous`` bytes of the old one.
        """
        space, size = self._core.space, 2 * len(record) + previous
        fits = space.admit(Write.RAFT, size)
        is_ample = fits and not space.full_members and not space.limited_peers
        if is_ample or not is_alive(record) or is_housekeeping(table, put):
            return
        owners = self.groups.ring.owners(partition)
        if space.lacks_quorum(owners, len(owners) // 2 + 1):
            refusal = space.refusal_text(owners)
        elif not fits:
            refusal = space.own_refusal_text(Write.RAFT, size)
        else:
            refusal = space.reserve_on_majority(owners, size)
        if refusal:
            raise NotWritten(OVERLOADED, f"{refusal}; nothing was written")

    def _append(
        self,
        leader: RaftLeader,
        key: bytes,
        partition_key: bytes,
        record: bytes,
        put_id: bytes,
        flags: int,
        previous: bytes = b"",
        is_blind: bool = False,
    ) -> None:
        records = [(key, encode_stored_record(NO_LOCAL_DOT, partition_key, record))]
        if is_alive(previous):
            records.append((key, encode_stored_record(NO_LOCAL_DOT, partition_key, previous)))
            flags |= HAS_PREVIOUS
        if is_blind:
            self._core.store.buffer.read_keys.pop(key, None)  # The read has decided nothing.
        leader.append(put_id, records, flags, b"" if is_blind else leader.check_of(key))

    def _partition_key(self, request: AtomicRequest) -> bytes:
        if request.put is not None:
            return request.put.partition_key
        _, _, _, _, length, _ = get_head(request.payload)
        return request.payload[GET_HEAD_BYTES : GET_HEAD_BYTES + length]

    # Responses.

    def respond(self, request: AtomicRequest, leader: RaftLeader) -> None:
        """Respond to a request after the last entry that it depends on has been committed."""
        put, number, me = request.put, request.number, self.groups.me
        holders = leader.replicas_with(request.log_index)
        counters = self.env.counters
        if request.refusal is not None:
            get_response = self._get_response(request, leader, holders)[LENGTH_BYTES:]
            self.finish(
                request,
                refused_frame_with_value(number, CONFLICT, str(request.refusal), get_response),
            )
            return
        record_latency(self.env, self.env.now - request.started_at)
        if put is None:
            counters.gets_ok += 1
        else:
            counters.puts_ok += 1
        if put is None or put.flags & CHANGE:
            self.finish(request, self._get_response(request, leader, holders))
            return
        acks = leader.replicas.acks(holders, 0, LEVEL_DISK)
        if put.is_touch and not is_alive(request.record):
            # The request is a touch, which only changes a value's expiry time, but the key has no
            # value. Nothing was written, so the response lists no replicas.
            acks = b""
        context = context_of(request.key, request.record)
        self.finish(request, put_ok_frame(number, me, leader.replicas.n // 2 + 1, acks, context))

    def _get_response(self, request: AtomicRequest, leader: RaftLeader, holders: int) -> bytes:
        """Return a get response that contains the request's record."""
        record = request.record
        flags = ATOMIC_RESPONSE_FLAGS | FOUND if record else ATOMIC_RESPONSE_FLAGS
        names = leader.replicas.encoded_ids(holders)
        context = context_of(request.key, record)
        if record and request.put is None and asks_only_presence(frame_flags(request.payload)):
            value = first_live_head(record)
            count = 1 if value else 0
        else:
            value, count = record[HEAD_BYTES:], 1 if record else 0
        return get_ok_frame(request.number, flags, self.groups.me, names, context, count, value)

    def finish(self, request: AtomicRequest, frame: bytes) -> None:
        """Send the response to an admitted request, and count it in the metrics.

        If ``frame`` is a refusal but the put may have been written, the client is told that the
        outcome is unknown.
        """
        if request.may_be_written:
            frame = allowing_for_write(frame)
        counters, kind = self.env.counters, frame[LENGTH_BYTES]
        if kind == UNKNOWN:
            counters.puts_unknown += 1
        elif kind == REFUSED_FRAME and request.put is None:
            counters.gets_refused += 1
        elif kind == REFUSED_FRAME:
            counters.puts_refused += 1
        count_response(self._core, request.client, request.payload, frame, request.started_at)
        self.in_flight -= 1
        request.client.answer(frame)

    # Timeouts and retries.

    @property
    def needs_sweep(self) -> bool:
        return self.in_flight > 0 or len(self.groups.active_leaders) > 0 or len(self._relayed) > 0

    def sweep(self) -> bool:
        """Fail overdue requests and retry the other waiting ones. Return whether work remains."""
        limit = self.env.now - self.config.request_timeout_ms * 1000
        unreachable_limit = self.env.now - PEER_WAIT.us
        for leader in list(self.groups.active_leaders.values()):
            pending = leader.pending
            while pending:
                request = pending[0]
                assert isinstance(request, AtomicRequest)
                if request.started_at > limit:
                    if (
                        request.started_at <= unreachable_limit
                        and self.groups.primary_region.missing_majority(
                            leader.log.partition, PEER_WAIT.us
                        )
                    ):
                        # Step down, so that the requests that were waiting for a commit wait for a
                        # new leader.
                        self.groups.step_down(leader.log)
                    break
                pending.popleft()
                self._give_up(request, MAJORITY_TIMED_OUT)
        while self._retries and self._retries[0][0] <= self.env.now:
            returned = self._retries.popleft()[1]
            if returned.started_at <= limit:
                self._give_up(returned, LEADER_TIMED_OUT)
            else:
                self.route(returned)
        for partition, waiting in list(self._waiting.items()):
            self._sweep_waiting(partition, waiting, limit)
        for partition in list(self._relayed):
            self._sweep_relayed(partition)
        busy = self.groups.resend()
        return busy or self.in_flight > 0

    def _sweep_relayed(self, partition: int) -> None:
        """Replace a leader that owes a response and has stopped sending heartbeats."""
        groups, relayed = self.groups, self._relayed.pop(partition)
        relayed = {one: leader_id for one, leader_id in relayed.items() if not one.is_finished}
        if relayed and groups.primary_region.owns(partition):
            self._relayed[partition] = relayed
            if partition not in groups.leaders and any(one.overdue_responses for one in relayed):
                self.elections.campaign_if_leaderless(groups.open(partition))

    def _sweep_waiting(self, partition: int, waiting: list[AtomicRequest], limit: int) -> None:
        """Fail requests that have waited too long for a leader; start an election for the rest."""
        primary_region = self.groups.primary_region
        if not primary_region.is_here:
            self._sweep_waiting_for_region(partition, waiting, primary_region)
            return
        # The waiting requests must be routed again, because the partition has moved away, this
        # region has just become the primary region, or this node's disk has failed.
        if not primary_region.owns(partition) or self.groups.must_hand_over(partition):
            for request in self._waiting.pop(partition):
                self.route(request)
            return
        missing = self.groups.primary_region.missing_majority(partition, PEER_WAIT.us)
        cutoff = self.env.now - PEER_WAIT.us if missing else limit
        while waiting and waiting[0].started_at <= cutoff:
            request = waiting.pop(0)
            text = (
                (
                    "a majority of the key's owners is required, but these owners are "
                    f"unreachable: {', '.join(missing)}"
                )
                if missing
                else ""
            )
            self._give_up(request, text or MAJORITY_TIMED_OUT)
        if waiting:
            self.elections.campaign_if_leaderless(self.groups.open(partition))
        else:
            self._waiting.pop(partition, None)

    def _sweep_waiting_for_region(
        self, partition: int, waiting: list[AtomicRequest], primary_region: PrimaryRegion
    ) -> None:
        """Forward waiting requests if the primary region is reachable, or fail overdue ones."""
        cutoff = self.env.now - PEER_WAIT.us
        while waiting and (primary_region.route(partition) or waiting[0].started_at <= cutoff):
            request = waiting.pop(0)
            if primary_region.route(partition):
                self.route(request)
            else:
                self._give_up(request, primary_region.unreachable_message)
        if not waiting:
            self._waiting.pop(partition, None)

    def _give_up(self, request: AtomicRequest, text: str) -> None:
        """Fail a request because a majority of the owners is unavailable."""
        if request.put is not None:
            # ``finish`` removes this remark if there is a chance that the put was written.
            text += "; nothing was written"
        self._fail(request, QUORUM_NOT_MET, text)

    def _fail(self, request: AtomicRequest, code: int, text: str, wait_ms: int = 0) -> None:
        """Refuse a request, or report an unknown outcome if a put might have been written."""
        self.finish(request, refused_frame(request.number, code, text, wait_ms))


def _replaces_all(put: PutRequest) -> bool:
    """Return whether a put overwrites the key regardless of its current record."""
    return not (put.flags & (CHANGE | WHOLE_RECORD) or put.is_touch or put.context_length)


def _dot(term: int, log_index: int) -> bytes:
    """Return the dot for the log entry with this term and index."""
    writer = BytesWriter()
    write_u64_be(writer, term)
    write_u64_be(writer, log_index)
    return writer.getvalue()
