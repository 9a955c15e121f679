"""Sends the requests of one DynamoDB call to the local node, and waits for their responses.

``NodeCall`` knows nothing of the state that calls share (``api_state.py``). The parts of that
state, such as the catalog, therefore take a ``NodeCall``. Operations take its subclass ``ApiCall``.
"""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

from xxhash import xxh3_128_digest

from kvorum.base.durations import PEER_WAIT, WAITING_RETRY
from kvorum.base.overrides import override
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.node_responses import context_of, failure_for_code, value_of
from kvorum.dynamodb.operations.runtime import ApiClient, ApiRuntime, Steps
from kvorum.dynamodb.operations.schema.attribute_values import QUOTES_MAX
from kvorum.errors import OVERLOADED, UNKNOWN_TABLE
from kvorum.model.key_hashing import blake2b
from kvorum.model.rate_limits import WORK
from kvorum.model.users import AccessLevel
from kvorum.protocol.connections.authorization import Caller
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.tables.rate_limiter import keys_in, table_in
from kvorum.wire.client_frames import (
    AGE_KNOWN,
    CHANGE,
    DEFAULT,
    FAILURE_HEAD_BYTES,
    LEADER_SCAN,
    REQUEST_NUMBER_OFFSET,
    RESENT,
    TOMBSTONE,
    failure_code,
    get_frame,
    put_frame,
    refused_frame,
    unpack_request_number,
)
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import CONTROL, LENGTH_BYTES, REFUSED, UNKNOWN
from kvorum.wire.messages import ControlRefused
from kvorum.wire.put_deadlines import DEADLINE_MARGIN_US, lifetime_of

T = TypeVar("T")
# A request to the local node: a function that builds the frame for a given request number.
NodeRequest: TypeAlias = Callable[[int], bytes]

PUT_ID_BYTES: Final = 16
# Processing more bytes than this without yielding would delay the event loop.
LARGE_WORK_BYTES: Final = 1 << 20
# Maximum number of requests that a call sends to the node before it yields to the event loop.
REQUESTS_PER_YIELD: Final = 32
# A stricter limit on the number of requests between two yields to the event loop. It applies at the
# start of a call, and for as long as the call's responses are large.
LARGE_REQUESTS_PER_YIELD: Final = 3
SMALL_WORK_BYTES: Final = LARGE_WORK_BYTES // LARGE_REQUESTS_PER_YIELD
# A conservative estimate of a node's throughput, used to convert elapsed time into bytes.
BYTES_PER_SECOND: Final = 300 << 20
TABLE_NOT_KNOWN_YET: Final = "A node has not received the definition of the table yet. Try again"


class NodeCall(ClientChannel):
    """An API call in its role as a client of the local node.

    The call's operation builds requests with ``get_request``, ``scan_request`` and
    ``change_request``, and sends them to the local node with ``send_all`` or one of its variants.
    """

    __slots__ = (
        "_admitted",
        "_arrived_wall",
        "_call_id",
        "_counted_at",
        "_denied",
        "_has_work_limit",
        "_is_client_retry",
        "_number",
        "_requests_per_yield",
        "_requests_sent",
        "_responses",
        "_responses_pending",
        "_runtime",
        "_table_wait_us",
        "_work_bytes",
        "_writes",
        "arrived",
        "body",
        "client",
        "env",
        "in_doubt_until_age",
        "is_batch",
        "is_retry",
        "node",
        "write_lifetime",
    )

    def __init__(self, runtime: ApiRuntime, client: ApiClient, body: bytes, waited_us: int) -> None:
        super().__init__()
        self.client = client
        self.body = body
        self._runtime = runtime
        self.node = runtime.node
        self.env = env = runtime.node.env
        self._is_client_retry = client.is_retry()
        # Also becomes true if this node repeats a write whose outcome it does not know.
        self.is_retry = self._is_client_retry
        # The earliest time at which the request may have arrived, by the monotonic clock.
        # ``_arrived_wall`` is the same moment by the wall clock.
        self.arrived = env.now - waited_us
        self._arrived_wall = env.system_wall - waited_us
        # The deadline of item writes, as a lifetime byte that counts from the call's arrival, or 0
        # if they have none (``store/late_writes.py``).
        self.write_lifetime = 0
        # The age of the call until which a write with a deadline and an unknown outcome may still
        # be applied, or 0 if there is no such write.
        self.in_doubt_until_age = 0
        self._number = 0  # The number of the last request to the node.
        # A batch can leave items unprocessed, so a table's rate limit admits each item separately.
        self.is_batch = False
        # The tables, or the items of a batch, for which a rate limit has admitted this call.
        self._admitted: dict[object, None] = {}
        self._has_work_limit = False
        self._call_id = b""
        self._writes = 0
        self._responses: dict[int, Any] = {}
        self._responses_pending = 0
        # The numbers of the requests that another node has refused because it lacks their table.
        self._denied: tuple[int, ...] = ()
        self._table_wait_us = 0  # How long this call has waited for such nodes.
        self._requests_per_yield = LARGE_REQUESTS_PER_YIELD
        # Number of requests sent since the call last yielded to the event loop.
        self._requests_sent = 0
        self._counted_at = env.now  # The event loop iteration in which the last of them was sent.
        # Bytes processed since the call last yielded to the event loop. Time spent on slow work is
        # converted to bytes and added.
        self._work_bytes = 0

    @property
    def age(self) -> int:
        """Microseconds since the request arrived, including time when the machine was suspended."""
        env = self.env
        return max(env.now - self.arrived, env.system_wall - self._arrived_wall)

    # Hooks for the subclass that runs the operation.

    @abstractmethod
    def _run_next_step(self) -> None:
        """Run the operation until it waits again or ends."""

    @abstractmethod
    def check(self, level: AccessLevel, table: str) -> None:
        """Raise ``Failure`` unless the caller has the access ``level`` on a table.

        ``table`` can also be ``MONITOR``, for the right to monitor the cluster.
        """

    @abstractmethod
    def may_list(self, table: str) -> bool:
        """Return whether the caller may learn that a table exists."""

    @abstractmethod
    def outlive_connection(self) -> None:
        """Run the operation to completion even if the client disconnects.

        An operation calls this before a change of several steps, which would otherwise leave locks
        or index entries behind.
        """

    @abstractmethod
    def run_in_background(self, operation: Callable[["NodeCall"], Steps[bytes]]) -> None:
        """Start ``operation`` as a separate call, which has no client."""

    # Rate limits.

    def set_caller(self, caller: Caller) -> None:
        """Apply a user's rights and limit on work to the call."""
        self.caller = caller
        self._has_work_limit = self.node.tables.users.limit(caller.user, WORK) > 0

    def charge(self, records: int, size: int = 0) -> None:
        """Count records and bytes that were read or written against the caller's limit on work."""
        if self._has_work_limit and self.is_rate_limited and self.caller is not None:
            self.node.rate_limiter.count_work(self.caller.user, records, size)

    @property
    def is_in_debt(self) -> bool:
        """Whether the caller has exceeded its limit on work, so that a page should end."""
        if not self._has_work_limit or self.caller is None:
            return False
        return self.node.rate_limiter.wait_us(self.caller.user, WORK) > 0

    @override
    def continues_call(self, payload: bytes) -> bool:
        return self._admission_of(payload) in self._admitted

    @override
    def on_admitted(self, payload: bytes) -> None:
        self._admitted[self._admission_of(payload)] = None

    def _admission_of(self, payload: bytes) -> object:
        table = table_in(payload)
        return (table, keys_in(payload)) if self.is_batch and table else table

    def unthrottled(self, work: Steps[T]) -> Steps[T]:
        """Run maintenance, or the cleanup after an admitted call, regardless of rate limits."""
        was_limited, self.is_rate_limited = self.is_rate_limited, False
        try:
            return (yield from work)
        finally:
            self.is_rate_limited = was_limited

    # Waiting without blocking the event loop.

    def count_work(self, size: int) -> Steps[None]:
        """Count processed bytes, and yield to the event loop if there have been many."""
        self._work_bytes += size
        if self._work_bytes > LARGE_WORK_BYTES:
            yield from self.pause(0)

    def pause(self, seconds: float) -> Steps[None]:
        """Yield to the event loop for ``seconds``, so that other requests can run."""
        self._runtime.call_later(seconds, self._continue)
        yield
        self._requests_per_yield = (
            LARGE_REQUESTS_PER_YIELD if self._work_bytes > SMALL_WORK_BYTES else REQUESTS_PER_YIELD
        )
        self._requests_sent = self._work_bytes = 0

    def resume(self) -> None:
        """Continue the operation after the node's current work, which must not be re-entered."""
        self._runtime.defer(self._continue)

    def _continue(self) -> None:
        self._run_next_step()

    def wait_for(self, start: Callable[[Callable[[T], None]], None]) -> Steps[T]:
        """Call ``start`` with a callback, and return the value that the callback receives."""
        results: list[T] = []

        def on_done(result: T) -> None:
            results.append(result)
            self.resume()

        start(on_done)
        yield
        return results[0]

    def compute(self, content: bytes, work: Callable[[], T], times: int = 1) -> Steps[T]:
        """Return the result of the pure function ``work``, using a thread if ``content`` is large.

        ``times`` is the number of passes that ``work`` makes over ``content``. A ``Failure`` that
        ``work`` raises is passed on.
        """
        size = times * len(content)
        if size <= LARGE_WORK_BYTES:
            size = max(size, times * content.count(b'"') * (LARGE_WORK_BYTES // QUOTES_MAX))
        return self.compute_bytes(size, work)

    def compute_bytes(self, size: int, work: Callable[[], T]) -> Steps[T]:
        """Like ``compute``, for work that depends on the bytes of JSON, and not on its values."""
        if size > LARGE_WORK_BYTES:
            return (yield from self.in_thread(work))
        yield from self.count_work(size)
        return work()

    def in_thread(self, work: Callable[[], T]) -> Steps[T]:
        """Run the pure function ``work`` in a thread, and return its result.

        A ``Failure`` that ``work`` raises is passed on.
        """
        outcome: tuple[T, Exception | None] = yield from self.wait_for(
            partial(self._runtime.in_thread, partial(_result_or_error, work))
        )
        result, error = outcome
        if error is None:
            return result
        if isinstance(error, Failure):
            raise error
        # Wrap the error in a RuntimeError, because an AssertionError would stop the node. Stopping
        # is unnecessary, since a pure function cannot have corrupted the node's state.
        raise RuntimeError("a computation in a worker thread failed") from error

    # Exchanging frames with the node.

    @override
    def reports_own_keys(self) -> bool:
        return True

    @override
    def send(self, frame: bytes) -> None:
        """Receive a response from the node."""
        payload = frame[LENGTH_BYTES:]
        if payload[0] == CONTROL:
            message = decode_control(payload)
            self._on_response(getattr(message, "request", 0), message)
        else:
            self._work_bytes += len(frame)
            self.charge(0, len(frame))
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            if payload[0] == REFUSED and self._denies_existing_table(payload):
                payload = refused_frame(number, OVERLOADED, TABLE_NOT_KNOWN_YET)[LENGTH_BYTES:]
                self._denied += (number,)
            elif payload[0] == UNKNOWN and self.write_lifetime:
                self.in_doubt_until_age = lifetime_of(self.write_lifetime) + DEADLINE_MARGIN_US
            self._on_response(number, payload)

    def _denies_existing_table(self, refusal: bytes) -> bool:
        """Return whether another node does not know a table that exists according to this node.

        The table may be new, or that node may have lost its disk. "Not found" would tell a write
        that an index was deleted and needs no entry.
        """
        # Text as a code: only the refusal's text names the table.
        return failure_code(refusal) == UNKNOWN_TABLE and any(
            table.id.hex().encode() in refusal for table in self.node.registry.tables()
        )

    def _on_response(self, number: int, response: Any) -> None:
        self._responses[number] = response
        self._responses_pending -= 1
        if not self._responses_pending:
            self.resume()

    def _send_and_wait(self, requests: Sequence[NodeRequest]) -> Steps[list[Any]]:
        """Send requests to the node, wait for all responses, and return them in request order."""
        if self.env.now != self._counted_at and self._work_bytes <= SMALL_WORK_BYTES:
            # Waiting for the previous responses has let other work run, just as a pause does.
            self._requests_sent = 0
        if len(requests) == 1:  # Fast path for the common case.
            if self._should_yield:
                yield from self.pause(0)
            self._responses_pending = 1
            self._number = number = self._number + 1
            self._send(requests[0](number))
            yield
            responses = [self._responses.pop(number)]
            if self._denied:
                yield from self._repeat_denied(requests, number, responses)
            return responses
        if not requests:
            return []
        numbers = range(self._number + 1, self._number + 1 + len(requests))
        self._number += len(requests)
        self._responses_pending = len(requests)
        for number, request in zip(numbers, requests, strict=True):
            if self._should_yield:
                # Let other work run. The responses to the requests that were already sent can also
                # arrive during this pause.
                yield from self.pause(0)
            self._send(request(number))
            # Count a share of the call's body as work, because even a small request to the node may
            # involve a large item from that body.
            self._work_bytes += len(self.body) // len(requests)
        yield
        answers, self._responses = self._responses, {}
        responses = [answers[number] for number in numbers]
        if self._denied:
            yield from self._repeat_denied(requests, numbers[0], responses)
        return responses

    def _repeat_denied(
        self, requests: Sequence[NodeRequest], first_number: int, responses: list[Any]
    ) -> Steps[None]:
        """Repeat the requests whose table another node did not know, and replace their responses.

        Clients can see a new table before all nodes have it, which takes about one round trip. A
        refused request has had no effect, so it is safe to repeat.
        """
        indexes = sorted([number - first_number for number in self._denied])
        self._denied = ()
        if self._table_wait_us >= PEER_WAIT.us:
            return
        self._table_wait_us += WAITING_RETRY.us
        yield from self.pause(WAITING_RETRY.us / 1_000_000)
        repeated = yield from self._send_and_wait([requests[index] for index in indexes])
        for index, response in zip(indexes, repeated, strict=True):
            responses[index] = response

    @property
    def _should_yield(self) -> bool:
        """Whether this call has caused so much work that it should yield to the event loop."""
        return (
            self._work_bytes > SMALL_WORK_BYTES or self._requests_sent >= self._requests_per_yield
        )

    def _send(self, frame: bytes) -> None:
        self._requests_sent += 1
        self.charge(1)
        self._counted_at = self.env.now
        begun = self._runtime.stopwatch()
        self.node.submit(self, frame[LENGTH_BYTES:])
        # A small request can take long if it touches a large item, so the elapsed time also counts
        # as work.
        self._work_bytes += len(frame) + int((self._runtime.stopwatch() - begun) * BYTES_PER_SECOND)

    # Requests that an operation can send to the node.

    def send_all(self, requests: Sequence[NodeRequest]) -> Steps[list[bytes | None]]:
        """Send requests to the node and return the resulting values, with None for a missing value.

        Raises ``Failure`` if any request is refused.
        """
        payloads = yield from self._send_and_wait(requests)
        return [value_of(payload) for payload in payloads]

    def send_all_with_contexts(
        self, requests: Sequence[NodeRequest]
    ) -> Steps[tuple[list[bytes], list[bytes | None]]]:
        """Like ``send_all``, but return each value with the context that identifies its version."""
        payloads = yield from self._send_and_wait(requests)
        values = [value_of(payload) for payload in payloads]
        return [context_of(payload) for payload in payloads], values

    def try_send_all(self, requests: Sequence[NodeRequest]) -> Steps[list[bytes | Failure | None]]:
        """Like ``send_all``, but return each ``Failure`` instead of raising it."""
        payloads = yield from self._send_and_wait(requests)
        results: list[bytes | Failure | None] = []
        for payload in payloads:
            if self._work_bytes > LARGE_WORK_BYTES:
                yield from self.pause(0)
            self._work_bytes += len(payload)
            try:
                results.append(value_of(payload))
            except Failure as failure:
                results.append(failure)
        return results

    def get_request(self, table: bytes, key: tuple[bytes, bytes]) -> NodeRequest:
        """Build a request that reads one value."""
        partition_key, sort_key = key
        return lambda number: get_frame(number, 0, table, partition_key, sort_key, 0, DEFAULT)

    def scan_request(
        self, table: bytes, start: bytes, end: bytes, reverse: bool, wanted: int = DEFAULT
    ) -> NodeRequest:
        """Build a request that reads the next records of one partition, in a storage key range."""
        return lambda number: get_frame(number, LEADER_SCAN, table, start, end, reverse, wanted)

    def change_request(
        self,
        table: bytes,
        key: tuple[bytes, bytes],
        function: bytes,
        argument: bytes,
        put_id: bytes = b"",
        age: int = 0,
        description_version: int = 0,
        lifetime: int = 0,
    ) -> NodeRequest:
        """Build a request that makes the key's Raft leader apply a registered function to a value.

        With a ``put_id`` from ``next_put_id``, the change is applied once, no matter how often the
        client retries its call. Without such an id, the change must be idempotent.

        Leaders remember put ids for a limited time, and reject puts that are too old to be
        recognized. A change that must happen only once therefore has to pass the ``age`` of its
        call. The ``lifetime`` byte, if not 0, limits that age further.
        """
        age_flag = 0 if put_id and self._is_client_retry else AGE_KNOWN
        put_id = put_id or self.new_put_id()
        sent = self.node.handshakes.steady - age
        partition_key, sort_key = key
        return lambda number: put_frame(
            number,
            TOMBSTONE | CHANGE,
            table,
            partition_key,
            sort_key,
            b"",
            argument,
            function,
            put_id[:8],
            int.from_bytes(put_id[8:], "little"),
            sent,
            description_version,
            0,
            DEFAULT,
            DEFAULT,
            0,
            RESENT | age_flag if self.is_retry else 0,
            lifetime,
        )

    def new_put_id(self) -> bytes:
        """Return a random deduplication id (put id), for a write that is safe to repeat."""
        return self.env.entropy(PUT_ID_BYTES)

    def next_put_id(self) -> bytes:
        """Return a deduplication id (put id) that stays the same if the client retries this call.

        The id depends on how many ids the call has requested before. Use it only for writes that
        every attempt makes. Do not use it for writes that depend on other clients, such as removing
        their locks.
        """
        call_id = self.client.invocation_id()
        if not call_id:
            return self.new_put_id()
        self._writes += 1
        if self._writes == 1:
            hashing = blake2b(call_id, digest_size=PUT_ID_BYTES)
            # Hash the body too, so that two different requests get different ids even if the SDK
            # sent the same invocation id for both.
            hashing.update(xxh3_128_digest(self.body))
            self._call_id = hashing.digest()
            return self._call_id
        return blake2b(self._call_id, digest_size=PUT_ID_BYTES, key=b"%d" % self._writes).digest()

    def send_control(self, message: Any) -> Steps[Any]:
        """Send a control message to the node and return the response.

        Raises ``Failure`` if refused.
        """

        def build_frame(number: int) -> bytes:
            message.request = number
            return encode(message)

        (response,) = yield from self._send_and_wait([build_frame])
        if isinstance(response, ControlRefused):
            raise failure_for_code(response.code, response.text)
        if isinstance(response, bytes):  # The request was throttled, or its outcome is unknown.
            text = response[FAILURE_HEAD_BYTES:].decode("utf-8", "replace")
            raise failure_for_code(failure_code(response), text)
        return response


def _result_or_error(work: Callable[[], Any]) -> tuple[Any, Exception | None]:
    try:
        return work(), None
    except Exception as error:
        return None, error
