"""The logic that both clients share, without I/O: routing, pipelining, retries and failover.

A session starts with a few addresses, and learns the topology from one of those nodes. It sends
each request to the first responsive owner of the key, so that one node creates most of a key's dots
and its contexts stay small. Slow owners come last (``slow_nodes.py``).

The session moves each request through the states in ``client/ops/request_state.py``. It asks
``late_responses.py`` how long to wait for a response, and ``retry_policy.py`` what to do when an
attempt has failed.

The session never adds a context to a put. A client (``client/async_client.py`` or
``client/sync_client.py``) supplies received bytes and the time, and performs the session's I/O
through an ``IoAdapter``.
"""

from __future__ import annotations

from functools import partial
from heapq import heappop
from typing import Any, Final

from kvorum.base.durations import CLIENT_TIMEOUT
from kvorum.base.overrides import override
from kvorum.client.core.connection_pool import NEVER, STALL_THRESHOLD_US, IoAdapter
from kvorum.client.core.doubtful_writes import Cancellation
from kvorum.client.core.hinted_writes import MISSES_OWN_WRITE
from kvorum.client.core.key_order import KeyOrder, connection_to_follow, must_wait, overtake
from kvorum.client.core.late_responses import LateResponses
from kvorum.client.core.metadata_refresh import TableNames, TopologyUpdates
from kvorum.client.core.node_connection import (
    FENCED,
    IDLE_AFTER_US,
    OVERDUE_AFTER_US,
    QUORUM_FAILURE_PENALTY_US,
    NodeConnection,
)
from kvorum.client.core.partial_reads import PartialReads, is_silent
from kvorum.client.core.pending_requests import LATENCY_FLOOR_US, PendingRequests
from kvorum.client.core.retry_policy import (
    START_POLL_US,
    Action,
    RetryPolicy,
    Setback,
    attempt_lifetime,
    can_yield,
    is_ready_soon,
    lacks_quorum,
    setback_of,
)
from kvorum.client.core.routing import FAILOVER_WAIT_US
from kvorum.client.core.send_window import SendWindow
from kvorum.client.core.slow_nodes import BACKLOG_MIN, DELAY_MIN_US, HEDGE_AFTER_US
from kvorum.client.core.transfers import Transfers
from kvorum.client.core.upload_meter import SMALL_BYTES
from kvorum.client.net.addresses import Address
from kvorum.client.ops.request_state import SENT, UNROUTED, State
from kvorum.client.ops.requests import (
    FIRST_ATTEMPT_TIMEOUT_US,
    NO_FAILURES,
    RETRY_ATTEMPT_TIMEOUT_US,
    Get,
    Put,
    Request,
    decode_conflict,
    decode_failure,
)
from kvorum.errors import (
    CONFLICT,
    EXPIRED,
    INTERNAL_ERROR,
    OUT_OF_ORDER,
    OUT_OF_TIME,
    QUORUM_NOT_MET,
    TOO_LARGE,
    UNKNOWN_TABLE,
    KvorumError,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    UnknownTable,
    error_of,
)
from kvorum.model.cluster.lost_regions import is_fencing_refusal
from kvorum.model.cluster.topology import TopologyInvalid
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.client_frames import (
    FAILURE_HEAD_BYTES,
    FALLBACK_READ,
    MAY_MISS,
    REQUEST_NUMBER_OFFSET,
    coordinator_of,
    failure_code,
    frame_flags,
    lacks_owners,
    offer_of,
    replica_count,
    unpack_failure,
    unpack_request_number,
)
from kvorum.wire.codec import MessageInvalid, decode_answer, decode_reply
from kvorum.wire.framing import CONTROL, GET_OK, PUT_OK, REFUSED, REJECT, UNKNOWN, FrameInvalid
from kvorum.wire.messages import STOPPING, ControlRefused, Reject, TopologyNews, Welcome
from kvorum.wire.messages.base import ClientAnswer
from kvorum.wire.messages.listing import KeysAnswer
from kvorum.wire.messages.retries import Contention, Progress
from kvorum.wire.put_deadlines import corrected_offset

INEXACT: Final = MAY_MISS | FALLBACK_READ  # The flags of a read that has lacked owners.
# Queued and blocked requests are examined at least this often.
RECHECK_US: Final = 100_000
# A queued request with this much time left is sent, however slow the recent responses were.
TIME_NEEDED_MAX_US: Final = 500_000
OVERTAKEN: Final = (
    "the write was held up by a slow node and was not sent again, because this client has written "
    "the key since; repeat the write only if it should replace the later one"
)
NOT_SENT_IN_TIME: Final = (
    "this client makes requests faster than the cluster or the network serves them, so the request "
    "could not be sent within its timeout; nothing was written. Make fewer requests, or raise "
    "timeout_seconds"
)


def _may_use_offer(request: Request[Any]) -> bool:
    """Return whether a request is the first attempt of a write, or of the get before one."""
    if request.failures is not NO_FAILURES or request.target:
        return False
    return isinstance(request, Put) or (isinstance(request, Get) and request.flags != 0)


class ClientSession(PendingRequests):
    """One client's requests, and its knowledge of the tables and the topology."""

    def __init__(
        self,
        io: IoAdapter,
        addresses: list[Address],
        client_id: bytes,
        software: str = "",
        request_timeout: int = CLIENT_TIMEOUT.us,
    ) -> None:
        """``client_id`` is eight random bytes, which make this client's put ids unique."""
        assert len(client_id) == 8
        PendingRequests.__init__(self, io, addresses, software, request_timeout)
        self.client_id = client_id
        self._last_sequence = 0
        self._last_counter = 0
        self._transfers = Transfers(self.routes.budget)
        self._late = LateResponses(self.routes, self._transfers, self._open, self._note_silence)
        self._policy = RetryPolicy(self.routes, int.from_bytes(client_id[:3], "big"))
        self._partial_reads = PartialReads(self.routes)
        self.tables = TableNames(self)
        self.updates = TopologyUpdates(self)

    # Calls from the client.

    def submit(self, request: Request[Any]) -> None:
        """Start a request. It always finishes eventually, with a result or an error.

        A finished put with ``held`` set can be submitted again. It is then resent with the same put
        id, so that it still counts as one write.
        """
        if request.done:
            request.state = UNROUTED
            request.own_failures().unanswered += request.in_doubt
            request.error = None
            request.connection = None
        if self.closed:
            request.fail(Refused("the client is closed"))
            return
        now = self.io.now
        self._last_sequence += 1
        request.sequence = self._last_sequence
        request.submitted_at = now
        request.deadline = now + (request.timeout or self._request_timeout)
        request.check_at = NEVER
        self._open[request.sequence] = request
        if isinstance(request, Put) and not request.counter:
            self._last_counter += 1
            request.client_id = self.client_id
            request.counter = self._last_counter
            self._open_puts[request.counter] = request
        self._start(request)

    def _start(self, request: Request[Any]) -> None:
        if request.in_doubt or not (request.__class__ is Get or request.__class__ is Put):
            self._window.exempt(request)
            self.dispatch(request)
        elif self._window.admit(request):
            self.dispatch(request)
        else:
            request.state = State.QUEUED
            self.wake_by(self.io.now + RECHECK_US)
        if request.connection is None and not request.done:
            self._schedule_check(request, request.deadline)

    def close(self) -> None:
        """Close all connections, and fail all open requests.

        Writes that may have been applied fail with ``OutcomeUnknown``, and other requests with
        ``Refused``.
        """
        if self.closed:
            return
        self.closed = True
        for request in list(self._open.values()):
            if not request.done:
                self._give_up(request, "the client was closed", Refused)
        self._close_all()

    # Calls from the I/O driver.

    def reconnect_and_resend(self) -> None:
        """Close all connections and retry all open requests, as if the connections had been lost.

        This recovers from an asynchronous exception, such as Ctrl-C, that interrupted a session
        method. This method can itself be interrupted and called again. It therefore relies only on
        the set of open requests, and on where each was last sent.
        """
        now = self.io.now
        self._wake_at = now
        self.tables.forget_waiting()
        self._close_all()
        self._window, self._order = SendWindow(self._open), KeyOrder()
        for request in list(self._open.values()):
            connection = request.connection
            if isinstance(request, Put):
                request.unlink()
            if request.done:
                self._forget(request)
                continue
            if request.state is State.QUEUED:
                self._window.enqueue(request)
                continue
            is_lost = connection is None and request.sequence not in self._waiting
            # The write may have been applied, so resending it is safe only to the node that
            # received it. But the interruption (such as Ctrl-C) has erased the record of which node
            # that was.
            if is_lost and request.is_pinned:
                self.fail_request(request, OutcomeUnknown("a call was interrupted", request.put_id))
                continue
            if connection is not None:
                request.in_doubt = True
                request.own_failures().unanswered += 1
                request.own_failures().tried.append(connection)
                connection.wanted = True
            # Schedule the request's timer again, because the interrupted code may have removed the
            # timer from the heap.
            request.check_at = NEVER
            self._park(
                request, State.PAUSED, max(now, request.harmless_at) if request.repeatable else now
            )

    def advance(self) -> None:
        """Handle all timers that are due."""
        now = self.io.now
        due_at = self.next_deadline()
        if due_at < 0 or now < due_at:
            return
        if now - due_at > STALL_THRESHOLD_US:
            self._extend_deadlines(now - due_at, self._open.values())
        self._wake_at = NEVER
        for connection in list(self.routes.connections):
            self._check_connection(connection, now)
        due: list[int] = []
        while self._timers and self._timers[0][0] <= now:
            due.append(heappop(self._timers)[1])
        for sequence in due:
            request = self._open.get(sequence)
            if request is not None and request.check_at <= now:
                request.check_at = NEVER
                self._check_request(request, now)
        self._send_ready()
        while self._timers and self._timers[0][1] not in self._open:
            heappop(self._timers)  # Do not wake up for requests that have finished.
        self.updates.advance()

    # Sending.

    def dispatch(self, request: Request[Any]) -> None:
        """Send a request to the best available node, or queue it if there is none."""
        request.state = UNROUTED
        if isinstance(request, Put) and not (
            request.order_key
            or request.target
            or request.is_pinned
            or isinstance(request, Cancellation)
        ):
            self._order.append(request)
        if not request.table_id and request.table and not self.tables.resolve(request):
            return
        if isinstance(request, Put) and self._keep_order(request):
            return
        connection = self.routes.choose(request, self.io.now)
        if self.io.now < self._partial_reads.active_until and _may_use_offer(request):
            connection = self._partial_reads.choose_accepted(request, self.io.now) or connection
        if connection is None and request.failures.tried:
            # Every node has been tried, so clear the list and try the nodes again.
            request.failures.tried = []
            request.failures.timed_out = []
            connection = self.routes.choose(request, self.io.now)
        if request.failures.offered_at and connection and connection.is_overdue(self.io.now):
            connection = self._partial_reads.choose(request, self.io.now) or connection
        if self.routes.to_open:
            self._open_wanted()
        if connection is None:
            self._wait(request)
        elif isinstance(request, Put) and self._holds_upload(request, connection):
            return
        elif connection.member in self.routes.remote_members or self.routes.undecided:
            self._send_or_hold(request, connection)
        else:
            self._send(request, connection)

    def _holds_upload(self, put: Put[Any], connection: NodeConnection) -> bool:
        """Queue or fail a put for which the link has no room. Return False if it can be sent."""
        window, now = self._window, self.io.now
        if not window.counts_bytes_of(put):
            return False
        if not window.admit_upload(put, connection, self.routes.connections, now):
            put.state = State.AWAITING_LINK
            self._schedule_check(put, put.deadline)
            self.wake_by(now + RECHECK_US)
            return True
        if not window.has_uploads or self._transfers.advanced_at <= put.submitted_at:
            return False
        # The put has waited for a slow link.
        upload = connection.upload
        if put.waits_for_link:
            self._renew_timeout(put, now)
        elif put.deadline - now < min(
            2 * upload.expected_us(upload.backlog + len(put.value)), now - put.submitted_at
        ):
            self.fail_request(put, Overloaded(NOT_SENT_IN_TIME))
        return put.done

    def _renew_timeout(self, request: Request[Any], since: int) -> None:
        request.deadline = max(request.deadline, since + (request.timeout or self._request_timeout))

    def _send_uploads(self) -> None:
        """Send the large puts that have waited for the link, as far as it has room now."""
        while self._window.has_uploads:
            put = self._window.next_upload()
            self.dispatch(put)
            if put.state is State.AWAITING_LINK:
                return
            self._window.remove_upload(put)

    def _keep_order(self, put: Put[Any]) -> bool:
        """Send or block a write behind an earlier one. Return False if it can be routed freely."""
        earlier, now = put.earlier, self.io.now
        if self._doubts.by_key and self._cancel_earlier_writes(put):
            return True
        if self._order.abandoned_until:
            until = self._order.abandoned_until.get(put.order_key, 0)
            if until > now:
                self._park(put, State.BLOCKED, until)
                return True
        if earlier is None:
            return False
        connection = connection_to_follow(put, earlier, now)
        if connection is None and must_wait(put, earlier, now):
            self._park(put, State.BLOCKED, now + RECHECK_US)
            return True
        put.may_pass = connection is None or earlier.may_pass
        if put.may_pass and (until := overtake(put, connection is not None, now)):
            self._park(put, State.BLOCKED, min(until, now + RECHECK_US))
            return True
        if connection is not None:
            put.is_concurrent = False
            put.to_owner = earlier.to_owner
            self._send(put, connection)
            for write in (earlier, put):
                if write.retries_by_default and put.state is SENT:
                    write.repeatable = False
            return True
        put.is_concurrent = True
        return False

    def _cancel_earlier_writes(self, put: Put[Any]) -> bool:
        """Block or fail a write while earlier ones are in doubt. Return False if none is."""
        now = self.io.now
        doubts = self._doubts.before(put, now)
        if doubts is None:
            return False
        last = doubts.cancellation
        if (
            last is not None
            and last.requested_by == put.sequence
            and (error := last.error_for_next_write)
        ):
            doubts.cancellation = None
            if isinstance(error, UnknownTable) and self.tables.may_retry_unknown_table(put):
                self.dispatch(put)
            else:
                self.fail_request(put, error)
            return True
        self._park(put, State.BLOCKED, now + RECHECK_US)
        if put.earlier is None and (last is None or last.done):
            doubts.cancellation = cancellation = Cancellation(put, doubts.counters[0])
            cancellation.timeout = max(put.deadline - now, 1)
            cancellation.on_done = partial(self._order.unblock, put)
            self.submit(cancellation)
        return True

    def _send_ready(self) -> None:
        """Send the writes that are no longer blocked, and the queued requests that have room."""
        now = self.io.now
        if self._window.has_uploads:
            self._send_uploads()
        while self._order.has_unblocked:
            put = self._order.take_unblocked()
            if put.state is State.BLOCKED:
                self._resume(put, now)
        if not self._window.has_queue:
            return
        self._window.exempt_stalled(self.routes.connections, now)
        latencies = [one.latency.mean for one in self.routes.connections if one.in_flight]
        needed_us = min(max(latencies, default=0) * 3 // 2, TIME_NEEDED_MAX_US)
        while (request := self._window.take_next()) is not None:
            if request.deadline - now > needed_us:
                self.dispatch(request)
            else:
                # Sending it would only take capacity from requests that can still succeed.
                self.fail_request(request, Overloaded(NOT_SENT_IN_TIME))
        self.wake_by(now + RECHECK_US)

    def _send_or_hold(self, request: Request[Any], connection: NodeConnection) -> None:
        """Send a request. Delay it if it would go to another region while a local node connects."""
        until = self.routes.hold_until(request, connection)
        if until <= self.io.now:
            self._send(request, connection)
        else:
            self._park(request, UNROUTED, until)

    def _send(self, request: Request[Any], connection: NodeConnection) -> None:
        now = self.io.now
        if isinstance(request, Put) and request.is_overtaken:
            self.fail_request(request, Overloaded(OVERTAKEN))
            return
        if connection.probed_at or (
            not connection.awaiting_since and now - connection.last_received_at >= IDLE_AFTER_US
        ):
            if not connection.probed_at:
                self._probe(connection)
            if request.is_write and not request.in_doubt:
                self._wait_for_probe(request, connection, now)
                return
        request.sent_at = now
        if request.in_doubt and self._await_earlier_attempt(request, connection):
            return
        if isinstance(request, Put):
            self._prepare_attempt(request, connection)
        request.allows_partial_read = (
            request.failures is not NO_FAILURES or now < self._partial_reads.active_until
        ) and self._partial_reads.allows(request, connection, now)
        number = connection.next_number()
        lowest_open = next(iter(self._open_puts), self._last_counter + 1)
        frame = request.frame(number, connection, lowest_open)
        if not frame:
            self._waiting.pop(request.sequence, None)
            text = f"the node at {connection.address} runs an older version of kvorum"
            self._on_refused(
                request,
                connection,
                QUORUM_NOT_MET,
                f"{text}, which does not support this request; upgrade the node",
            )
            return
        if len(frame) - 4 > connection.frame_bytes_max > 0:
            self._waiting.pop(request.sequence, None)
            limit = connection.frame_bytes_max
            text = f"the request has {len(frame)} bytes; {connection.address} accepts only {limit}"
            text += " (this follows from value_bytes_max)"
            self.fail_request(request, error_of(TOO_LARGE, text))
            return
        connection.in_flight[number] = request
        request.connection = connection
        request.number = number
        request.state = SENT
        connection.on_sent(request, len(frame))
        self._transfers.budget.carried_bytes += len(frame)
        if not request.is_long_poll:
            connection.awaiting_since = connection.awaiting_since or now
        wait = RETRY_ATTEMPT_TIMEOUT_US if request.failures.tried else FIRST_ATTEMPT_TIMEOUT_US
        if connection.latency.mean > LATENCY_FLOOR_US:
            wait = max(wait, connection.adaptive_timeout_us)
        deadline = now + wait
        if deadline > request.deadline:
            deadline = request.deadline
        request.state_until = deadline
        if len(connection.in_flight) < BACKLOG_MIN and (
            request.__class__ is Get or request.__class__ is Put
        ):
            hedge_after = DELAY_MIN_US if now < connection.slow_until else HEDGE_AFTER_US
            deadline = min(deadline, now + hedge_after)
        self._schedule_check(request, deadline)
        if connection.tls is not None:
            frame = connection.tls.encrypt(frame)
        self.io.send(connection.channel, frame)

    def _await_earlier_attempt(self, request: Request[Any], connection: NodeConnection) -> bool:
        """Return to an unanswered attempt on this connection instead of sending another copy."""
        number = request.failures.numbers.get(connection, 0)
        if connection.in_flight.get(number) is not request:
            return False
        if self._transfers.may_repeat_on_same_node(request):
            return False
        request.connection, request.number, request.state = connection, number, SENT
        request.upload_bytes = request.upload_end = 0
        request.state_until = min(self.io.now + RETRY_ATTEMPT_TIMEOUT_US, request.deadline)
        self._schedule_check(request, request.state_until)
        return True

    def _prepare_attempt(self, put: Put[Any], connection: NodeConnection) -> None:
        """Decide whether a put may move after this attempt, and give the attempt its deadline."""
        if put.retries_by_default and not put.is_pinned:
            put.repeatable = True
        put.yields = can_yield(put)
        put.has_one_connection = self._policy.has_one_connection(put, connection)
        put.expire_after(attempt_lifetime(put, connection, self.io.now), connection)
        if put.later is not None:
            self._order.unblock(put.later)

    def _wait_for_probe(self, write: Request[Any], connection: NodeConnection, now: int) -> None:
        """Delay a write until the node answers the liveness probe.

        If the node is dead, a write that was never sent can go to another node, whereas the outcome
        of a sent write would be unknown.
        """
        # Choose a node again when the probe becomes overdue. If it already is, do so after a short
        # pause, because another node might have recovered by then.
        overdue_at = connection.probed_at + OVERDUE_AFTER_US + 1
        self._park(write, UNROUTED, overdue_at if overdue_at > now else now + OVERDUE_AFTER_US)

    def _wait(self, request: Request[Any]) -> None:
        """Queue a request that no node can take now, or fail it if no node can be reached."""
        self._park(request, UNROUTED, request.deadline)
        for connection in self.routes.candidates(request):
            if not connection.channel and connection.failed_at < request.submitted_at:
                self._open_channel(connection)
        if self.routes.all_unreachable(request):
            self._give_up(request, self.routes.causes(request), self.routes.error_for(request))

    # Responses.

    def on_received(self, channel: int, data: bytes) -> None:
        connection = self._channels.get(channel)
        if connection is None:
            return
        size = len(data)
        if connection.tls is not None:
            data = self._decrypt(connection, connection.tls, data)
            if not data and not connection.ready:
                return
        connection.last_received_at = self.io.now
        connection.awaiting_since = 0
        connection.silent_since = 0
        was_probed = connection.probed_at
        if was_probed:
            # Other data from the node does not prove that the connection works, so it only extends
            # the deadline of the liveness probe. The node may have sent that data before a network
            # partition began to block the client's packets.
            connection.probe_deadline = max(
                connection.probe_deadline, self.io.now + connection.probe_timeout_us
            )
            self._close_spare(connection)
        try:
            payloads = connection.reader.feed(data)
            # Without data, the bytes were a part of a TLS record.
            is_partial = connection.reader.is_partial or not data
            if is_partial or connection.download.pieces:
                self._transfers.on_read(connection, size, len(payloads), is_partial, self.io.now)
            for payload in payloads:
                if connection.ready:
                    self._on_response(connection, payload)
                else:
                    self._handle_handshake(connection, payload)
                if connection.channel != channel:
                    return
            if was_probed and connection.probe_number not in connection.in_flight:
                connection.probed_at = 0
                self._resume_all()
        except (FrameInvalid, MessageInvalid, TopologyInvalid) as error:
            self._drop(connection, f"the node sent an invalid response: {error}")
        self._send_ready()

    def on_unread(self, channel: int, size: int) -> None:
        """Called before ``on_closed`` if the node never received the last ``size`` bytes.

        The writes in those bytes can safely go to another node. For example, if a node was killed
        just before a put was sent to it, the put does not fail with an unknown outcome.
        """
        connection = self._channels.get(channel)
        if connection is not None:
            for request in connection.unreceived_writes(size):
                request.mark_unsent()
                self._park(request, UNROUTED, request.deadline)

    def _on_response(self, connection: NodeConnection, payload: bytes) -> None:
        kind = payload[0]
        if kind in (PUT_OK, GET_OK):
            if len(payload) < FAILURE_HEAD_BYTES:
                raise MessageInvalid("a response is truncated")
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            request = connection.in_flight.get(number)
            # A success shows that the node can reach a quorum, even if nobody waits for this
            # response.
            connection.quorum_failed_at = -QUORUM_FAILURE_PENALTY_US
            if (
                request is not None
                and request.number == number
                and request.connection is connection
                and not request.done
            ):
                result = request.read(payload, None)
                self._transfers.on_response(len(payload))
                coordinator = coordinator_of(payload)
                self._note_quorum(request, connection, payload)
                if connection.hedged_since:
                    self.routes.slow.on_hedged_response(connection, self.io.now)
                is_forwarded = coordinator != connection.member
                # A request that has avoided a slow node may have found a new leader directly.
                if is_forwarded or self.io.now < self.routes.slow.active_until:
                    self.tables.note_coordinator(request, coordinator)
                if not is_forwarded and self.io.now - request.sent_at > DELAY_MIN_US:
                    self.routes.slow.on_delay(connection, request.sent_at, self.io.now)
                # Mark the request as done before unregistering it. If Ctrl-C struck between the two
                # steps in the opposite order, the caller would wait forever.
                if self.routes.hinted_writes.timestamps:
                    self._check_own_write(request, connection, payload)
                request.finish(result)
                self._unregister_answered(request, connection)
                return
        self._on_other_response(connection, payload)

    def _note_quorum(
        self, request: Request[Any], connection: NodeConnection, payload: bytes
    ) -> None:
        """Tell ``own_writes.py`` and ``hinted_writes.py`` which nodes a get or put has reached."""
        routes = self.routes
        replicas = replica_count(payload)
        if request.is_write:
            holder = None
            if payload[0] == PUT_OK and lacks_owners(payload):
                holder = routes.ready_connection(coordinator_of(payload)) or connection
                routes.hinted_writes.on_written(request, holder, self.io.now)
            if holder is not None or routes.hinted_writes.timestamps:
                routes.hinted_writes.note_timestamp(request, payload, holder)
            lacking = routes.n - replicas
            if lacking >= routes.own_writes.lowest_r:
                routes.own_writes.on_written(request, connection, lacking, self.io.now)
            return
        if 0 < 2 * replicas <= routes.n and request.table_id not in routes.atomic:
            routes.own_writes.note_read_quorum(request.table_id, replicas)
        if routes.hinted_writes.is_active(self.io.now) and not frame_flags(payload) & INEXACT:
            routes.hinted_writes.on_read(request, connection, self.io.now)

    def _check_own_write(
        self, request: Request[Any], connection: NodeConnection, payload: bytes
    ) -> None:
        """Turn the result of an update's get into an error if it lacks the client's own write."""
        exact_at = None if frame_flags(payload) & INEXACT else connection
        member = self.routes.hinted_writes.holder_of_missed(request, payload, exact_at)
        if member and (holder := self.routes.member_named(member)) is not None:
            request.error = QuorumNotMet(MISSES_OWN_WRITE.format(holder.name))

    def _on_other_response(self, connection: NodeConnection, payload: bytes) -> None:
        """Handle a response that is late, reports a failure, or is a control message."""
        kind = payload[0]
        message: ClientAnswer | None = None
        if kind == REJECT:
            self._on_reject(connection, payload)
            return
        if kind == CONTROL:
            message = decode_answer(payload)
            if isinstance(message, TopologyNews | Progress | Contention):
                self._on_notice(connection, message)
                return
            number = getattr(message, "request", 0)
        elif len(payload) < FAILURE_HEAD_BYTES:
            raise MessageInvalid("a response is truncated")
        else:
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
        if number not in connection.in_flight:
            raise MessageInvalid(f"a response refers to request {number}, which was never sent")
        request = connection.in_flight[number]
        if len(connection.in_flight) == 1:
            connection.upload.on_arrived(connection.upload.sent)
        if connection.hedged_since:
            self.routes.slow.on_hedged_response(connection, self.io.now)
        if kind == REFUSED and failure_code(payload) == QUORUM_NOT_MET:
            self._note_missing_quorum(connection, offer_of(payload))
        elif kind == REFUSED and failure_code(payload) == EXPIRED:
            connection.clock_offset = corrected_offset(
                connection.clock_offset, payload, self.io.now
            )
        self._transfers.on_response(len(payload))
        if request is None or request.done:
            wasted = len(payload) + (0 if request is None else request.frame_bytes)
            if wasted > SMALL_BYTES:
                self._transfers.budget.on_wasted(wasted, self.io.now)
            del connection.in_flight[number]
            return
        is_late = request.connection is not connection or request.number != number
        if kind in (REFUSED, UNKNOWN) or isinstance(message, ControlRefused):
            del connection.in_flight[number]
            self._on_failed_attempt(request, connection, payload, message, is_late)
            return
        result = request.read(payload, message)
        if is_late and request.frame_bytes > SMALL_BYTES:
            self._transfers.budget.on_wasted(request.frame_bytes, self.io.now)
        if is_late and isinstance(request, Put):
            del connection.in_flight[number]
            request.result = result
            self._on_late_success(request, connection, payload)
            return
        if is_late:
            del connection.in_flight[number]
            self._forget(request)
        else:
            self._unregister_answered(request, connection)
        if message is not None:
            self._learn_from(request, connection, message)
        else:
            self._check_own_write(request, connection, payload)
        request.finish(result)

    def _learn_from(
        self, request: Request[Any], connection: NodeConnection, message: ClientAnswer
    ) -> None:
        """Take what a successful control response says about tables, nodes and the topology."""
        if isinstance(message, KeysAnswer) and not (message.start or message.flags & INEXACT):
            self.routes.hinted_writes.on_read(request, connection, self.io.now)
        self.tables.learn_from(message)
        # A topology update may cause this connection to be closed.
        self.updates.learn_from(message)

    def _note_missing_quorum(self, connection: NodeConnection, offer: int) -> None:
        if offer:
            connection.offered_at = self.io.now
        # A late offer must not move keys away from a node whose offer is already in use.
        if not (offer and self._partial_reads.is_in_use(connection, self.io.now)):
            connection.quorum_failed_at = self.io.now

    def _on_notice(self, connection: NodeConnection, notice: ClientAnswer) -> None:
        """Handle a message that is not a response."""
        if isinstance(notice, TopologyNews):
            self.updates.note_epoch(notice.epoch)
        elif isinstance(notice, Progress):
            self._transfers.on_progress(connection, notice.bytes_per_second, self.io.now)
            self.routes.slow.on_slow_upload(connection)
        else:
            for sent in connection.in_flight.values():
                if sent is not None:
                    sent.met_congestion = True

    def _on_reject(self, connection: NodeConnection, payload: bytes) -> None:
        reply = decode_reply(payload)
        if not isinstance(reply, Reject):
            raise MessageInvalid("the message both rejects and accepts the connection")
        if reply.code == STOPPING:
            for write in connection.unstarted_writes():
                write.mark_unsent()
                self._park(write, UNROUTED, write.deadline)
        self._drop(connection, f"rejected: {reply.text}")

    def _on_failed_attempt(
        self,
        request: Request[Any],
        connection: NodeConnection,
        payload: bytes,
        message: ClientAnswer | None,
        is_late: bool,
    ) -> None:
        """Handle the failure of the current attempt or, if ``is_late``, of an earlier one."""
        if isinstance(message, ControlRefused):
            code, text = message.code, message.text
        else:
            code, text = decode_failure(payload)
        if code == EXPIRED and isinstance(request, Put):
            sent_at = request.first_sent_at if is_late else request.sent_at
            connection.latency.observe(self.io.now - max(sent_at, request.submitted_at))
            if request.upload_bytes > SMALL_BYTES:
                connection.upload.forget_rate()
        elif code == QUORUM_NOT_MET and message is None:
            self._partial_reads.on_refusal(request, connection, offer_of(payload), self.io.now)
            self._open_wanted()
            if request.is_write and lacks_quorum(code, text):
                request.own_failures().without_quorum.add(connection)
        if not is_late:
            connection.on_answered(request, self.io.now)
        if request.state is State.SETTLING:
            if payload[0] == REFUSED and not is_late:
                self._settle(request, 0)
        elif code == INTERNAL_ERROR:
            request.in_doubt |= is_late  # Another node may still apply the request.
            self._on_internal_error(request, payload, message)
        elif not request.is_write and self._ends_read(request, connection, code, text):
            if not self.routes.is_bound_to(request, connection, self.io.now):
                self.routes.note_outage(request, self.io.now)
            self.fail_request(request, error_of(code, text))
        elif not is_late or request.is_only_with(connection):
            self._on_failure(request, connection, payload, message)
        elif isinstance(message, ControlRefused):
            self._on_late_refusal(request, message)
        elif payload[0] == REFUSED:
            request.own_failures().late_refusal = text
            request.own_failures().shed += code == EXPIRED
            if isinstance(request, Put) and request.may_be_duplicated:
                self._on_abandoned_attempt_refused(request, connection, code)

    def _ends_read(
        self, read: Request[Any], connection: NodeConnection, code: int, text: str
    ) -> bool:
        """Record a refusal, and return whether further attempts of the read cannot help.

        A node waits for its peers for longer than the client waits for the node. Without this
        check, a read would therefore move from node to node until its timeout.
        """
        failures, now = read.own_failures(), self.io.now
        if code == QUORUM_NOT_MET:
            failures.refusal = error_of(code, text)
        if not lacks_quorum(code, text):
            failures.without_quorum.discard(connection)
            return False
        failures.without_quorum.add(connection)
        is_bound = self.routes.is_bound_to(read, connection, now)
        if (is_bound and not is_fencing_refusal(text)) or self._partial_reads.is_hopeless(
            read, now
        ):
            return True
        if not self._policy.is_refused_by_all(read) or self._partial_reads.best_offers(read, now):
            return False
        if not failures.give_up_at:
            # A node to which this client has no connection yet may have a quorum.
            failures.give_up_at = now + FAILOVER_WAIT_US
            self.routes.want_untried(read, now)
            self._open_wanted()
        return now >= failures.give_up_at

    def _on_abandoned_attempt_refused(
        self, put: Put[Any], connection: NodeConnection, code: int
    ) -> None:
        """Let a put fail with a plain refusal if nodes take longer to refuse than it waits."""
        failures = put.own_failures()
        failures.unanswered -= 1
        put.in_doubt = failures.unanswered > 0
        if code != EXPIRED:
            failures.refusal = error_of(code, failures.late_refusal)
            if connection in failures.timed_out:
                failures.timed_out.remove(connection)

    def _on_late_success(self, put: Put[Any], connection: NodeConnection, payload: bytes) -> None:
        self._note_quorum(put, connection, payload)
        # If every node is this slow, the next put should wait longer before it moves.
        connection.latency.observe(
            min(self.io.now - put.first_sent_at, 2 * FIRST_ATTEMPT_TIMEOUT_US)
        )
        self._settle(put, put.harmless_at)

    def _settle(self, put: Request[Any], at: int) -> None:
        """Report the success of an earlier attempt, but not before the time ``at``."""
        if at <= self.io.now:
            put.finish(put.result)
            self._forget(put)
        else:
            put.state = State.SETTLING
            self._waiting.pop(put.sequence, None)
            self._schedule_check(put, min(at, put.deadline))

    def _on_internal_error(
        self, request: Request[Any], payload: bytes, message: ClientAnswer | None
    ) -> None:
        """Fail a request without sending it again, because the other nodes have the same bug."""
        text = message.text if isinstance(message, ControlRefused) else decode_failure(payload)[1]
        if payload[0] == UNKNOWN:
            self.fail_request(request, OutcomeUnknown(text, request.put_id))
        else:
            self.fail_request(request, error_of(INTERNAL_ERROR, text))

    def _on_late_refusal(self, request: Request[Any], refused: ControlRefused) -> None:
        """Record a refusal that arrived after the request was also sent to another node.

        The refusal is reported if no better response arrives. A second "unknown table" refusal
        fails the request immediately, because for a distant client every response can be this late.
        """
        request.own_failures().refusal = error = error_of(refused.code, refused.text)
        if refused.code == UNKNOWN_TABLE and not request.is_write:
            if doubt := self.tables.doubt_id(request, refused.text):
                request.own_failures().refusal = error = doubt
            if request.table_retried:
                self.fail_request(request, error)
            request.table_retried = True

    def _on_failure(
        self,
        request: Request[Any],
        connection: NodeConnection,
        payload: bytes,
        message: ClientAnswer | None,
    ) -> None:
        """Handle a response that reports a refusal or an unknown outcome."""
        is_unknown = payload[0] == UNKNOWN
        if isinstance(message, ControlRefused):
            code, text, wait_ms = message.code, message.text, 0
        else:
            code, text = decode_failure(payload)
            wait_ms = unpack_failure(payload, 0)[2]
        # The code OUT_OF_TIME means that the node considers the put too old. It is excluded here,
        # because ``_handle_clock_jump`` decides whether such a put may have been applied.
        request.in_doubt |= is_unknown and code != OUT_OF_TIME
        request.connection = None
        connection.failures = 0
        if code == OUT_OF_TIME and self._handle_clock_jump(request, connection):
            return
        if is_unknown:
            request.in_doubt, request.own_failures().doubt_reason = True, text
            self._retry(request, connection, Setback.UNKNOWN, OutcomeUnknown(text, request.put_id))
        elif code == CONFLICT and request.is_checked_by_timestamp and self._awaits_attempt(request):
            # That attempt has probably been refused too, and then the conflict is certain.
            request.mark_unsent()
            self._retry(request, connection, Setback.SHED, error_of(code, text))
        elif code == CONFLICT and isinstance(request, Put):
            # A conflict is final for all attempts of the put, including those still in flight.
            request.fail(decode_conflict(payload, request.codec, request.partition_key))
            self._forget(request)
        else:
            self._on_refused(request, connection, code, text, wait_ms)

    def _awaits_attempt(self, request: Request[Any]) -> bool:
        """Return whether a responsive node has yet to answer an abandoned attempt."""
        return any(
            other.in_flight.get(number) is request and not is_silent(other, self.io.now)
            for other, number in request.failures.numbers.items()
        )

    def _on_refused(
        self,
        request: Request[Any],
        connection: NodeConnection,
        code: int,
        text: str,
        wait_ms: int = 0,
    ) -> None:
        failures = request.own_failures()
        failures.refusal = error = error_of(code, text, wait_ms)
        failures.refused_at = self.io.now
        failures.may_succeed_soon |= is_ready_soon(code, text)
        if code == QUORUM_NOT_MET and is_fencing_refusal(text):
            connection.quorum_failed_at = FENCED
        request.mark_unsent()
        if connection in failures.timed_out:
            failures.timed_out.remove(connection)
        if code == UNKNOWN_TABLE:
            failures.tried.append(connection)
            if self.tables.may_retry_unknown_table(request):
                self.dispatch(request)
                return
            if doubt := self.tables.doubt_id(request, text):
                code, failures.refusal, error = QUORUM_NOT_MET, doubt, doubt
        if code == OUT_OF_ORDER and isinstance(request, Put) and not request.is_pinned:
            failures.out_of_order += 1
            self._park(request, State.BLOCKED, self.io.now + RECHECK_US)
            earlier = request.earlier
            # Otherwise the earlier write unblocks this one when it is resent or finishes.
            if earlier is None or earlier.sent_at > request.sent_at:
                self._order.unblock(request)
            return
        self._retry(request, connection, setback_of(code, text, wait_ms), error)

    # Retries.

    def _retry(
        self,
        request: Request[Any],
        connection: NodeConnection,
        setback: Setback,
        error: KvorumError | None = None,
    ) -> None:
        """Carry out the retry policy's decision. ``error`` is reported if the request must fail."""
        now = self.io.now
        action, at = self._policy.decide(request, connection, setback, now)
        if action is Action.FAIL:
            assert error is not None
            self.fail_request(request, error)
            return
        failures, is_refusal = request.own_failures(), isinstance(error, Refused)
        if action is Action.MOVE or request.is_pinned:
            failures.tried.append(connection)
        if action is Action.MOVE and is_refusal:
            wait = OVERDUE_AFTER_US if self.routes.is_in_outage(request, now) else FAILOVER_WAIT_US
            self._park(request, State.FAILING_OVER, now + wait)
            self._resume(request, now)
            return
        self.observer.on_retry(request, connection, setback.value)
        failures.unanswered += not is_refusal
        if is_refusal:
            failures.shed += 1
            request.met_congestion = True
        elif setback is Setback.LATE:
            # The late response is still accepted if no other node responds first.
            request.in_doubt = True
            failures.timed_out.append(connection)
            failures.numbers[connection] = request.number
        self._park(request, State.PAUSED, at)
        if request.is_pinned:
            connection.wanted = True
            self._open_channel(connection)
        elif action is Action.MOVE:
            self._resume(request, now)

    def _try_elsewhere(self, request: Request[Any]) -> None:
        """Send a refused request to another node, waiting briefly if a node is still connecting.

        Without the wait, a client that has just started would fail the request after a refusal by
        the one node that happened to connect first. If no node is left, the request returns to one
        that has offered a partial read.
        """
        if isinstance(request, Put) and self._keep_order(request):
            return
        now = self.io.now
        other = self.routes.choose(request, now)
        if other in request.failures.tried and other not in request.failures.timed_out:
            other = None
        if request.failures.without_quorum and self._partial_reads.is_hopeless(request, now):
            other = None
        offers = self._partial_reads.best_offers(request, now)
        is_last_resort = bool(offers) and not self._partial_reads.has_alternative(request, now)
        if is_last_resort or (offers and other is not None and other.is_overdue(now)):
            other = None
        if other is None:
            self.routes.want_untried(request, now)
        self._open_wanted()
        if other is None and offers:
            if self._partial_reads.has_alternative(request, now):  # A node may be connecting now.
                self._park(request, State.FAILING_OVER, now + RECHECK_US)
                return
            self._partial_reads.accept(request, now)
            other = self._partial_reads.choose(request, now)
        if other is not None:
            if request.failures.tried:
                self.observer.on_retry(
                    request, request.failures.tried[-1], type(request.failures.refusal).__name__
                )
            self._send(request, other)
        elif now < request.state_until and self.routes.may_be_reached(request, now):
            self._park(request, State.FAILING_OVER, request.state_until)
        elif request.failures.may_succeed_soon and request.deadline - now > 2 * START_POLL_US:
            request.failures.may_succeed_soon = False
            request.failures.tried = list(request.failures.timed_out)
            self._park(request, State.PAUSED, now + START_POLL_US)
        else:
            assert request.failures.refusal is not None
            if request.failures.without_quorum:
                self.routes.note_outage(request, now)
            self.fail_request(request, request.failures.refusal)

    def _handle_clock_jump(self, request: Request[Any], connection: NodeConnection) -> bool:
        """Handle a node that rejects a recent put as too old, which means that a clock has jumped.

        This happens when the client's or the node's machine was suspended. The connection is
        reopened, so that the handshake measures the clock offset again. Returns True if the put
        will be resent after the handshake, which is safe only if no node can have applied it.
        """
        if not isinstance(request, Put) or not request.is_in_retry_window(
            self.io.now, connection.retry_window
        ):
            return False
        can_retry = not request.in_doubt
        if can_retry:
            request.mark_unsent()
            self._park(request, UNROUTED, request.deadline)
        self._drop(connection, "the node's clock has jumped relative to the client's")
        return can_retry

    # Connection events.

    @override
    def _on_ready(self, connection: NodeConnection, welcome: Welcome) -> None:
        if welcome.default_r:
            self.routes.own_writes.note_read_quorum(DEFAULT_TABLE_ID, welcome.default_r)
        self.updates.on_welcome(welcome.topology_epoch)
        self._resume_all()

    @override
    def _on_replaced(self, connection: NodeConnection, orphaned: list[Request[Any]]) -> None:
        self._retry_orphans(connection, orphaned, Setback.RECONNECTED, "stopped responding")

    @override
    def _on_lost(
        self, connection: NodeConnection, orphaned: list[Request[Any]], refused: bool
    ) -> None:
        self._retry_orphans(connection, orphaned, Setback.DISCONNECTED, "was lost")
        # If nothing listens at the address, the node process that received a put has exited.
        for request in list(self._waiting.values()) if refused else []:
            if request.is_pinned and request.failures.tried[-1:] == [connection]:
                text = f"the node at {connection.address} has stopped: {connection.cause}"
                self.fail_request(request, OutcomeUnknown(text, request.put_id))
        self._resume_all()
        self._send_ready()

    def _retry_orphans(
        self, connection: NodeConnection, orphaned: list[Request[Any]], setback: Setback, what: str
    ) -> None:
        text = f"the connection to {connection.address} {what}"
        for request in orphaned:
            request.connection = None
            request.in_doubt = True
            if request.state is SENT:
                self._retry(request, connection, setback, OutcomeUnknown(text, request.put_id))

    def _resume_all(self) -> None:
        for request in list(self._waiting.values()):
            if not request.done and request.sequence in self._waiting:
                self._resume(request, self.io.now)

    def _resume(self, request: Request[Any], now: int) -> None:
        """Send a waiting request if that is possible now."""
        if request.state is State.PAUSED:
            if now < request.state_until:
                self._schedule_check(request, request.state_until)
                return
            if request.is_pinned and request.failures.tried:
                request.state = State.RECONNECTING
        if request.state is State.RECONNECTING:
            self._resend_to_same_node(request, now)
            return
        del self._waiting[request.sequence]
        if request.state is State.FAILING_OVER:
            self._try_elsewhere(request)
        else:
            self.dispatch(request)

    def _resend_to_same_node(self, request: Request[Any], now: int) -> None:
        connection = request.failures.tried[-1]
        if not connection.ready:
            return
        del self._waiting[request.sequence]
        if not isinstance(request, Put):
            self.fail_request(request, OutcomeUnknown("a call was interrupted", None))
        elif connection.start_id != request.first_sent_to:
            text = (
                f"the node at {connection.address} has restarted since the put was sent, so "
                "the put cannot be resent safely"
            )
            self.fail_request(request, OutcomeUnknown(text, request.put_id))
        elif not request.may_resend(now, connection.retry_window):
            text = f"the put is too old to be resent safely to {connection.address}"
            self.fail_request(request, OutcomeUnknown(text, request.put_id))
        else:
            request.failures.tried.pop()
            self._send(request, connection)

    # Timers.

    def _check_request(self, request: Request[Any], now: int) -> None:
        if request.waits_for_link and request.deadline <= now:
            self._extend_for_link(request, now)
        if request.done:
            self._forget(request)
        elif request.state is State.SETTLING and (
            request.harmless_at <= now or now < request.deadline
        ):
            self._settle(request, request.harmless_at)
        elif request.deadline <= now:
            self._on_deadline(request)
        elif request.connection is None:
            self._schedule_check(request, request.deadline)
            if request.sequence in self._waiting:
                self._resume(request, now)
        else:
            connection = request.connection
            until = self._late.repeat_time(request, connection, now)
            if now >= until and self.routes.is_bound_to(request, connection, now):
                until = now + RECHECK_US
            if now < until:
                self._schedule_check(request, min(until, request.deadline))
            else:
                self._retry(request, connection, Setback.LATE)

    def _extend_for_link(self, request: Request[Any], now: int) -> None:
        """Count a request's timeout from the last progress of the transfer that it waits for."""
        connection = request.connection
        if request.state is State.AWAITING_LINK or request.state is State.BLOCKED:
            self._renew_timeout(request, self._transfers.advanced_at)
        elif connection is not None and self._transfers.is_advancing(request, connection, now):
            self._renew_timeout(request, connection.last_received_at)

    def _on_deadline(self, request: Request[Any]) -> None:
        if request.state is State.QUEUED or request.state is State.AWAITING_LINK:
            self.fail_request(request, Overloaded(NOT_SENT_IN_TIME))
            return
        if (lookup_refusal := self.tables.refusal_for(request)) is not None:
            self.fail_request(request, lookup_refusal)
            return
        connection = request.connection
        seconds = (request.deadline - request.submitted_at) // 1000 / 1000
        if connection is not None and self._transfers.is_advancing(
            request, connection, self.io.now
        ):
            text = (
                f"the link to {connection.address} was still transferring data after "
                f"{seconds:g} s; raise timeout_seconds, or transfer less data at once"
            )
        elif connection is not None:
            self._note_timeout(request, connection, self.io.now)
            text = f"no answer from {connection.address} within {seconds:g} s"
            failures = request.failures
            reason = failures.doubt_reason or failures.late_refusal or str(failures.refusal or "")
            has_responded = connection.last_received_at > request.submitted_at
            if reason and (has_responded or not request.is_write):
                # Report what a node has said, and do not blame the last node that was tried, which
                # may have had only a moment to respond.
                text = f"not served within {seconds:g} s: {reason}"
            elif has_responded and failures.timed_out:
                text = (
                    f"not served within {seconds:g} s, although {connection.address} has responded "
                    "meanwhile; check kvorum status"
                )
        elif request.state is State.BLOCKED:
            text = f"an earlier write of the same key was not answered within {seconds:g} s"
        else:
            text = f"not answered within {seconds:g} s; {self.routes.causes(request)}"
        self._give_up(request, text, self.routes.error_for(request))
