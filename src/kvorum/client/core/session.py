"""The logic that both clients share, without I/O: routing, pipelining, retries and failover.

A session starts with a few addresses, and learns the topology from one of those nodes. It sends
each request to the first responsive owner of the key, so that one node creates most of a key's dots
and its contexts stay small. What happens after a failure depends on the request:

- A request that was never sent, or was definitely refused, may go to any node.
- A get, or a put with ``retry``, goes to another node if its connection is lost or its response is
  overdue.
- Any other put is in doubt. It is resent only to the same process of the same node, which
  recognizes the put id and applies the put once. If that is not possible before the deadline, the
  caller gets ``OutcomeUnknown`` with the put id.

The session never adds a context to a put. A client (``client/async_client.py`` or
``client/sync_client.py``) supplies received bytes and the time, and performs the session's I/O
through an ``IoAdapter``.
"""

from __future__ import annotations

from heapq import heappop
from typing import Any, Final

from kvorum.client.core.connection_pool import LATE_AFTER, NEVER, Shell
from kvorum.client.core.metadata_refresh import TableNames, TopologyUpdates
from kvorum.client.core.node_connection import (
    DOUBT_AFTER,
    IDLE_AFTER,
    SHORT_FOR,
    STANDS_STILL,
    Contact,
)
from kvorum.client.core.pending_requests import FAST, OpenRequests
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import (
    MUTE_AGAIN_TIMEOUT,
    MUTE_TIMEOUT,
    Put,
    Request,
    decode_conflict,
    decode_failure,
)
from kvorum.errors import (
    CONFLICT,
    NOT_OWNER,
    OUT_OF_TIME,
    OVERLOADED,
    QUORUM_NOT_MET,
    TOO_LARGE,
    UNKNOWN_TABLE,
    OutcomeUnknown,
    Refused,
    error_of,
)
from kvorum.model.cluster.lost_regions import GIVEN_UP
from kvorum.model.cluster.topology import TopologyInvalid
from kvorum.wire.client_frames import (
    FAILURE_HEAD_BYTES,
    REQUEST_NUMBER_OFFSET,
    coordinator_of,
    failure_code,
    unpack_failure,
    unpack_request_number,
)
from kvorum.wire.codec import ClientAnswer, MessageInvalid, decode_answer, decode_reply
from kvorum.wire.framing import (
    CONTROL,
    GET_OK,
    PUT_OK,
    REFUSED,
    REJECT,
    UNKNOWN,
    FrameInvalid,
)
from kvorum.wire.messages import STOPPING, ControlRefused, Reject, TopologyNews, Welcome

REQUEST_TIMEOUT: Final = 10_000_000
ASK_AGAIN: Final = 50_000  # Pause before resending a put whose outcome is unknown.
# Refusals that another node may not give.
RETRYABLE: Final = (OVERLOADED, QUORUM_NOT_MET, NOT_OWNER)
# How long a refused request waits for connections to other nodes to open.
ELSEWHERE_LIMIT: Final = 500_000


class Session(OpenRequests):
    """One client's requests, and its knowledge of the tables and the topology."""

    def __init__(
        self,
        shell: Shell,
        addresses: list[Address],
        client_id: bytes,
        software: str = "",
        request_timeout: int = REQUEST_TIMEOUT,
    ) -> None:
        """``client_id`` is eight random bytes, which make this client's put ids unique."""
        assert len(client_id) == 8
        OpenRequests.__init__(self, shell, addresses, software)
        self.client_id = client_id
        self._request_timeout = request_timeout
        self._last_sequence = 0
        self._last_counter = 0
        self.tables = TableNames(self)
        self.updates = TopologyUpdates(self)

    # Calls from the client.

    def submit(self, request: Request[Any]) -> None:
        """Start a request. It always finishes eventually, with a result or an error.

        Submitting a held put that has already finished sends it again with the same put id.
        """
        if request.done:
            request.done = False
            request.error = None
            request.contact = None
        if self.closed:
            request.fail(Refused("the client is closed"))
            return
        now = self.shell.now
        self._last_sequence += 1
        request.sequence = self._last_sequence
        request.submitted_at = now
        request.deadline = now + (request.timeout or self._request_timeout)
        request.look_at = NEVER
        self._open[request.sequence] = request
        if isinstance(request, Put) and not request.counter:
            self._last_counter += 1
            request.client_id = self.client_id
            request.counter = self._last_counter
            self._open_puts[request.counter] = request
        self.dispatch(request)
        if request.contact is None and not request.done:
            self._look_by(request, request.deadline)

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

    def start_anew(self) -> None:
        """Close all connections and retry all open requests, as if the connections had been lost.

        This recovers from an asynchronous exception, such as Ctrl-C, that interrupted a session
        method. This method can itself be interrupted and called again. It therefore relies only on
        the set of open requests, and on where each was last sent.
        """
        now = self.shell.now
        self._wake_at = now
        self.tables.forget_waiting()
        self._close_all()
        for request in list(self._open.values()):
            contact = request.contact
            if request.done:
                self._forget(request)
                continue
            is_lost = contact is None and request.sequence not in self._waiting
            # The interruption lost track of the only node to which the write could safely be
            # resent.
            if is_lost and request.in_doubt_at_one:
                self.conclude(request, OutcomeUnknown("a call was interrupted", request.put_id))
                continue
            self._waiting[request.sequence] = request
            if contact is not None:
                request.doubtful = True
                request.tried.append(contact)
                request.contact = None
                contact.wanted = True
            request.look_at = NEVER  # Its timer may already have been removed from the heap.
            self._look_by(request, now)

    def advance(self) -> None:
        """Handle all timers that are due."""
        now = self.shell.now
        due_at = self.next_deadline()
        if due_at < 0 or now < due_at:
            return
        if now - due_at > LATE_AFTER:
            self._excuse(now - due_at, self._open.values())
        self._wake_at = NEVER
        for contact in list(self.routes.contacts):
            self._attend_contact(contact, now)
        due: list[int] = []
        while self._looks and self._looks[0][0] <= now:
            due.append(heappop(self._looks)[1])
        for sequence in due:
            request = self._open.get(sequence)
            if request is not None and request.look_at <= now:
                request.look_at = NEVER
                self._attend_request(request, now)
        while self._looks and self._looks[0][1] not in self._open:
            heappop(self._looks)  # Do not wake up for requests that have finished.
        self.updates.advance()

    # Sending.

    def dispatch(self, request: Request[Any]) -> None:
        """Send a request to the best available node, or queue it if there is none."""
        if not request.table_id and request.table and not self.tables.resolve(request):
            return
        contact = self.routes.choose(request, self.shell.now)
        if contact is None and request.tried:
            request.tried = []  # Every node has been tried, so start another round.
            request.left = []
            contact = self.routes.choose(request, self.shell.now)
        if self.routes.to_open:
            self._open_wanted()
        if contact is None:
            self._wait(request)
        elif contact.member in self.routes.far or self.routes.undecided:
            self._send_or_hold(request, contact)
        else:
            self._send(request, contact)

    def _send_or_hold(self, request: Request[Any], contact: Contact) -> None:
        """Send a request that may leave the client's region, unless a local node is connecting."""
        until = self.routes.hold_until(request, contact)
        if until <= self.shell.now:
            self._send(request, contact)
        else:
            self._waiting[request.sequence] = request
            self._look_by(request, until)

    def _send(self, request: Request[Any], contact: Contact) -> None:
        now = self.shell.now
        if contact.probed_at or (not contact.owing_since and now - contact.heard_at >= IDLE_AFTER):
            if not contact.probed_at:
                self._probe(contact)
            if request.changes and not request.doubtful:
                # Hold the write until the probe is answered. If the node is dead, an unsent write
                # can go elsewhere, whereas a sent one would be in doubt.
                self._waiting[request.sequence] = request
                # Choose again when this node becomes overdue, or when another node may have
                # recovered.
                doubted_at = contact.probed_at + DOUBT_AFTER + 1
                self._look_by(request, doubted_at if doubted_at > now else now + DOUBT_AFTER)
                return
        request.sent_at = now
        number = contact.next_number()
        lowest_open = next(iter(self._open_puts), self._last_counter + 1)
        frame = request.frame(number, contact, lowest_open)
        if not frame:
            self._waiting.pop(request.sequence, None)
            text = f"the node at {contact.address} runs an older version of kvorum"
            self._on_refused(
                request,
                contact,
                QUORUM_NOT_MET,
                f"{text}, which does not support this request; upgrade the node",
            )
            return
        if len(frame) - 4 > contact.frame_bytes_max > 0:
            self._waiting.pop(request.sequence, None)
            most = contact.frame_bytes_max
            text = (
                f"the request has {len(frame)} bytes, but {contact.address} accepts at most {most}"
            )
            self.conclude(request, error_of(TOO_LARGE, text))
            return
        contact.in_flight[number] = request
        request.contact = contact
        request.number = number
        request.frame_bytes = len(frame)
        contact.owing_since = contact.owing_since or now
        wait = MUTE_AGAIN_TIMEOUT if request.tried else MUTE_TIMEOUT
        if contact.latency.mean > FAST:
            wait = max(wait, contact.usual_wait)
        deadline = now + wait
        if deadline > request.deadline:
            deadline = request.deadline
        request.attempt_deadline = deadline
        self._look_by(request, deadline)
        if contact.tls is not None:
            frame = contact.tls.encrypt(frame)
        self.shell.send(contact.channel, frame)

    def _wait(self, request: Request[Any]) -> None:
        """Queue a request that no node can take now, or fail it if no node can be reached."""
        self._waiting[request.sequence] = request
        for contact in self.routes.candidates(request):
            if not contact.channel and contact.failed_at < request.submitted_at:
                self._open_channel(contact)
        if self.routes.is_hopeless(request):
            self._give_up(request, self.routes.causes(request), self.routes.error_for(request))

    # Responses.

    def on_received(self, channel: int, data: bytes) -> None:
        contact = self._channels.get(channel)
        if contact is None:
            return
        if contact.tls is not None:
            data = self._decrypt(contact, contact.tls, data)
            if not data:
                return
        contact.heard_at = self.shell.now
        contact.owing_since = 0
        contact.silent_since = 0
        was_probed = contact.probed_at
        if was_probed:
            # Keep the probe pending. This data may predate a network partition that still blocks
            # outgoing packets.
            contact.given_up_at = max(contact.given_up_at, self.shell.now + contact.patience)
            self._close_spare(contact)
        try:
            for payload in contact.reader.feed(data):
                if contact.ready:
                    self._on_answer(contact, payload)
                else:
                    self._greet(contact, payload)
                if contact.channel != channel:
                    return
            if was_probed and contact.probe not in contact.in_flight:
                contact.probed_at = 0
                self._resume_all()
        except (FrameInvalid, MessageInvalid, TopologyInvalid) as error:
            self._drop(contact, f"the node sent an invalid response: {error}")

    def on_unread(self, channel: int, size: int) -> None:
        """Called before ``on_closed`` if the node never received the last ``size`` bytes.

        The writes in those bytes can safely go to another node. So a put is not in doubt if its
        node was killed before the put was sent.
        """
        contact = self._channels.get(channel)
        if contact is not None:
            for request in contact.unread(size):
                request.take_back()
                request.contact = None
                self._waiting[request.sequence] = request

    def _on_answer(self, contact: Contact, payload: bytes) -> None:
        kind = payload[0]
        if kind in (PUT_OK, GET_OK):
            if len(payload) < FAILURE_HEAD_BYTES:
                raise MessageInvalid("a response is truncated")
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            request = contact.in_flight.get(number)
            # A success shows that the node can reach a quorum, even if nobody waits for this
            # response.
            contact.short_at = -SHORT_FOR
            if (
                request is not None
                and request.number == number
                and request.contact is contact
                and not request.done
            ):
                result = request.read(payload, None)
                coordinator = coordinator_of(payload)
                if coordinator != contact.member:
                    self.tables.on_passed_on(request, coordinator)
                request.finish(result)  # Finish before unregistering; ``_forget`` explains why.
                self._strike_off(request, contact)
                return
        self._on_other_answer(contact, payload)

    def _on_other_answer(self, contact: Contact, payload: bytes) -> None:
        """Handle a response that is late, reports a failure, or is a control message."""
        kind = payload[0]
        message: ClientAnswer | None = None
        if kind == REJECT:
            reply = decode_reply(payload)
            if not isinstance(reply, Reject):
                raise MessageInvalid("a Reject frame contains a Welcome")
            if reply.code == STOPPING:
                self._waiting.update((each.sequence, each) for each in contact.take_back())
            self._drop(contact, f"rejected: {reply.text}")
            return
        if kind == CONTROL:
            message = decode_answer(payload)
            if isinstance(message, TopologyNews):
                self.updates.hear_of(message.epoch)
                return
            number = getattr(message, "request", 0)
        elif len(payload) < FAILURE_HEAD_BYTES:
            raise MessageInvalid("a response is truncated")
        else:
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
        if number not in contact.in_flight:
            raise MessageInvalid(f"a response refers to request {number}, which was never sent")
        request = contact.in_flight[number]
        if kind == REFUSED and failure_code(payload) == QUORUM_NOT_MET:
            contact.short_at = self.shell.now
        if request is None or request.done:
            del contact.in_flight[number]
            return
        is_late = request.contact is not contact or request.number != number
        if kind in (REFUSED, UNKNOWN) or isinstance(message, ControlRefused):
            del contact.in_flight[number]
            if not is_late or request.is_only_with(contact):
                self._on_failure(request, contact, payload, message)
            elif isinstance(message, ControlRefused):
                self._on_late_refusal(request, message)
            return
        result = request.read(payload, message)
        if is_late:
            del contact.in_flight[number]
            self._forget(request)
        else:
            self._strike_off(request, contact)
        if message is not None:
            self.tables.learn_from(message)
            # A topology update may cause this connection to be closed.
            self.updates.learn_from(message)
        request.finish(result)

    def _on_late_refusal(self, request: Request[Any], refused: ControlRefused) -> None:
        """Record a refusal that arrived after the request was also sent to another node.

        The refusal is reported if no better response arrives. For a distant client every response
        can be this late, so the second "unknown table" refusal is final.
        """
        request.refusal = error = error_of(refused.code, refused.text)
        if refused.code == UNKNOWN_TABLE and not request.changes:
            if request.table_asked:
                self.conclude(request, error)
            request.table_asked = True

    def _on_failure(
        self,
        request: Request[Any],
        contact: Contact,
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
        # OUT_OF_TIME is handled by ``_handle_clock_jump``.
        request.doubtful |= is_unknown and code != OUT_OF_TIME
        request.contact = None
        contact.failures = 0
        if code == OUT_OF_TIME and self._clocks_parted(request, contact):
            return
        if is_unknown:
            self._on_unknown(request, contact, text)
        elif code == CONFLICT and isinstance(request, Put):
            # A conflict is final for all attempts of the put, including those still in flight.
            request.fail(decode_conflict(payload, request.codec, request.partition_key))
            self._forget(request)
        else:
            self._on_refused(request, contact, code, text, wait_ms)

    def _on_refused(
        self, request: Request[Any], contact: Contact, code: int, text: str, wait_ms: int = 0
    ) -> None:
        request.refusal = error = error_of(code, text, wait_ms)
        if code == QUORUM_NOT_MET and text.startswith(GIVEN_UP):
            contact.short_at = STANDS_STILL
        request.take_back()
        request.refused_at = self.shell.now
        request.tried.append(contact)
        if contact in request.left:
            request.left.remove(contact)
        if code == UNKNOWN_TABLE:
            if self.tables.may_ask_again(request):
                self.dispatch(request)
                return
        elif code in RETRYABLE and not request.in_doubt_at_one:
            request.elsewhere_until = self.shell.now + ELSEWHERE_LIMIT
            self._try_elsewhere(request)
            return
        self.conclude(request, error)

    def _try_elsewhere(self, request: Request[Any]) -> None:
        """Send a refused request to another node, waiting briefly for one that is connecting.

        Otherwise a client that has just started would fail because of the one node that happened to
        connect first.
        """
        now = self.shell.now
        other = self.routes.choose(request, now)
        self._open_wanted()
        if other is not None and (other in request.left or other not in request.tried):
            request.elsewhere_until = 0
            self._send(request, other)
        elif now < request.elsewhere_until and self.routes.may_be_reached(request):
            self._waiting[request.sequence] = request
            self._look_by(request, request.elsewhere_until)
        else:
            assert request.refusal is not None
            self.conclude(request, request.refusal)

    def _on_unknown(self, request: Request[Any], contact: Contact, text: str) -> None:
        request.doubtful, request.doubt = True, text
        request.tried.append(contact)
        now = self.shell.now
        if not request.repeatable and not request.may_return(now, contact.retry_window):
            self.conclude(request, OutcomeUnknown(text, request.put_id))
            return
        request.resume_at = now + ASK_AGAIN
        self._waiting[request.sequence] = request
        self._look_by(request, request.resume_at)

    def _clocks_parted(self, request: Request[Any], contact: Contact) -> bool:
        """Handle a node's claim that a recent put is too old, which means that a clock has jumped.

        This happens when one of the two machines was suspended. The connection is reopened, so that
        the handshake measures the clock offset again. Returns True if the put waits for that, which
        is safe only if no node can have applied it.
        """
        if not isinstance(request, Put) or not request.is_young(
            self.shell.now, contact.retry_window
        ):
            return False
        goes_on = not request.doubtful
        if goes_on:
            request.take_back()
            self._waiting[request.sequence] = request
        self._drop(contact, "the node's clock has jumped relative to the client's")
        return goes_on

    # Connection events.

    def _on_ready(self, contact: Contact, welcome: Welcome) -> None:
        self.updates.on_welcome(welcome.topology_epoch)
        self._resume_all()

    def _on_replaced(self, contact: Contact, orphaned: list[Request[Any]]) -> None:
        for request in orphaned:
            request.contact = None
            request.doubtful = True
            if request.repeatable:
                self._waiting[request.sequence] = request
            else:
                self._wait_for_return(request, contact, "stopped responding")

    def _on_lost(self, contact: Contact, orphaned: list[Request[Any]], refused: bool) -> None:
        for request in orphaned:
            request.contact = None
            request.doubtful = True
            if request.repeatable:
                request.tried.append(contact)
                self.dispatch(request)
            else:
                self._wait_for_return(request, contact, "was lost")
        for request in list(self._waiting.values()):
            if request.done or request.contact is not None:
                continue
            if request.in_doubt_at_one:
                # If nothing listens at the address, the process that had the put has ended.
                if refused and contact is request.tried[-1]:
                    text = f"the node at {contact.address} has stopped: {contact.cause}"
                    self.conclude(request, OutcomeUnknown(text, request.put_id))
            elif request.resume_at <= self.shell.now:
                self._resume(request, self.shell.now)

    def _wait_for_return(self, request: Request[Any], contact: Contact, what: str) -> None:
        """Queue a put that is in doubt until its node reconnects, or fail it if resending is
        unsafe.
        """
        request.tried.append(contact)
        if request.may_return(self.shell.now, contact.retry_window):
            self._waiting[request.sequence] = request
            contact.wanted = True
            self._open_channel(contact)
        else:
            text = f"the connection to {contact.address} {what}"
            self.conclude(request, OutcomeUnknown(text, request.put_id))

    def _resume_all(self) -> None:
        for request in list(self._waiting.values()):
            if not request.done:
                self._resume(request, self.shell.now)

    def _resume(self, request: Request[Any], now: int) -> None:
        """Send a queued request if that is possible now."""
        if request.resume_at > now:
            self._look_by(request, request.resume_at)
            return
        if not request.in_doubt_at_one:
            del self._waiting[request.sequence]
            if request.elsewhere_until:
                self._try_elsewhere(request)
            else:
                self.dispatch(request)
            return
        assert isinstance(request, Put)
        contact = request.tried[-1]
        if not contact.ready:
            return
        del self._waiting[request.sequence]
        if contact.incarnation != request.first_sent_to:
            text = f"the node at {contact.address} has restarted since the put was sent"
            self.conclude(request, OutcomeUnknown(text, request.put_id))
        elif not request.may_return(now, contact.retry_window):
            text = f"the put is too old to be resent safely to {contact.address}"
            self.conclude(request, OutcomeUnknown(text, request.put_id))
        else:
            request.tried.pop()
            self._send(request, contact)

    # Timers.

    def _attend_request(self, request: Request[Any], now: int) -> None:
        if request.done:
            self._forget(request)
        elif request.deadline <= now:
            self._on_deadline(request)
        elif request.contact is None:
            self._look_by(request, request.deadline)
            if request.sequence in self._waiting:
                self._resume(request, now)
        elif request.attempt_deadline <= now:
            self._on_attempt_over(request, request.contact, now)
        else:
            self._look_by(request, request.attempt_deadline)

    def _on_attempt_over(self, request: Request[Any], contact: Contact, now: int) -> None:
        self._note_silence(request, contact, now)
        # A request that cannot be repeated keeps waiting for the same node.
        stays_until = request.deadline
        if request.repeatable:
            is_heard = contact.heard_at > request.sent_at
            stays_until = request.sent_at + (request.patience >> (0 if is_heard else 3))
            if stays_until <= now:
                stays_until = now + self.routes.wait_to_repeat(request, now, len(self._open))
        if now < stays_until:
            request.attempt_deadline = min(stays_until, request.deadline)
            self._look_by(request, request.attempt_deadline)
            return
        # A late response from this node is still accepted if it arrives first.
        request.contact = None
        request.doubtful = True
        self._look_by(request, request.deadline)
        request.tried.append(contact)
        request.left.append(contact)
        self.dispatch(request)

    def _on_deadline(self, request: Request[Any]) -> None:
        contact = request.contact
        seconds = (request.deadline - request.submitted_at) // 1000 / 1000
        if contact is not None:
            self._note_silence(request, contact, self.shell.now)
            text = f"no answer from {contact.address} within {seconds:g} s"
        else:
            text = f"not answered within {seconds:g} s; {self.routes.causes(request)}"
        self._give_up(request, text, self.routes.error_for(request))
