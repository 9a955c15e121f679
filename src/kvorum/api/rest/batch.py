"""``POST /tables/NAME/batch``: several gets, puts and deletes in one HTTP request.

The operations are independent of each other and may run in any order. Only a limited number of them
is in flight at a time. The response lists one result per operation, in request order. A result has
the status that the operation would have had as a single request, and its headers and body as JSON
fields. Siblings always have status 300, because their field cannot be mistaken for a value. The
batch itself has status 200 even if operations fail.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from kvorum.api.http.basic_auth import check, raise_if_refused
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.headers import require_json
from kvorum.api.openapi_schemas import Ack
from kvorum.api.rest.base_request import AdmittedRequest
from kvorum.api.rest.headers import PutId, refuse_replace_with_context
from kvorum.api.rest.put_ids import SentPut
from kvorum.api.rest.query_options import parse_options
from kvorum.api.rest.request_schemas import (
    Operation,
    check_fields,
    decode_batch,
    json_bytes,
    json_key,
    operation_content_type,
    operation_context,
    operation_options,
    operation_put_id,
)
from kvorum.api.rest.response_schemas import Outcome, Result, Results, problem_document
from kvorum.api.rest.responses import (
    NOTHING_TO_TOUCH,
    NodeNames,
    answer_problem,
    etag_of,
    expiry_of,
    fill_version,
    nothing_found,
    problem_code,
    sibling_document,
    time_text,
)
from kvorum.api.rest.url_parsing import RequestHead
from kvorum.base.overrides import override
from kvorum.base.text_encoding import to_base64url
from kvorum.client.api.crdt_types import document_of
from kvorum.client.ops.requests import decode_failure, decode_found, decode_stored
from kvorum.model.quorum import Resolution
from kvorum.model.rate_limits import USER_LIMITS
from kvorum.model.users import AccessLevel
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.protocol.requests.call_limit import OVERLOADED_TEXT
from kvorum.wire.client_frames import ANY_VALUE, READ_FIRST, TOMBSTONE, TOUCH, get_frame
from kvorum.wire.framing import GET_OK, LENGTH_BYTES, PUT_OK, UNKNOWN

BODY_BYTES_MAX: Final = 4 << 20
# Once the results of the gets exceed this total size, the remaining gets fail with ``too_large``.
RESPONSE_BYTES_MAX: Final = 16 << 20
WINDOW: Final = 64
# How many gets may be in flight at the start of a batch. The limit is low because the size of the
# values is not known yet.
GET_WINDOW: Final = 8
LARGE_RESPONSE_BYTES: Final = 65_536


class BatchRequest(AdmittedRequest):
    """A batch request in progress."""

    __slots__ = (
        "_bytes",
        "_frame_makers",
        "_in_flight",
        "_next",
        "_operations",
        "_results",
        "_window",
    )  # fmt: skip

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        require_json(head.headers)
        self.body_bytes_max = BODY_BYTES_MAX
        self._timeout_ms = parse_options(head.query, ("timeout_ms",)).timeout_ms
        self._operations: list[Operation] = []
        self._results: list[Result] = []
        # Operations in flight, by request id: the result to fill in, and the put (None for a get).
        self._in_flight: dict[int, tuple[Result, SentPut | None]] = {}
        # For each put in flight, by request id, the function that encodes an attempt.
        self._frame_makers: dict[int, Callable[[int], bytes]] = {}
        self._next = 0  # Index of the first operation that has not been started.
        self._bytes = 0
        self._window = GET_WINDOW

    @override
    def _send_next(self) -> None:
        self._operations = decode_batch(self.body)
        self._results = [Result(status=0) for _ in self._operations]
        self._start_operations()

    def _start_operations(self) -> None:
        """Start operations up to the concurrency limit, and finish the batch when all are done.

        The node can respond synchronously, so this method can be reentered.
        """
        while (
            self._next < len(self._operations) and len(self._in_flight) < WINDOW and not self.done
        ):
            operation, result = self._operations[self._next], self._results[self._next]
            if operation.op == "get" and len(self._in_flight) >= self._window:
                break
            self._next += 1
            try:
                check_fields(operation)
                caller = self._head.caller
                if self.api.access is not None and caller is not None:
                    level = AccessLevel.READ if operation.op == "get" else AccessLevel.WRITE
                    need = RequiredRight(level, self._head.table.decode("latin-1"))
                    # The batch's own admission covers its first operation, so it makes progress.
                    check(self.api.access, caller, need, USER_LIMITS if self._next > 1 else ())
                    raise_if_refused(self.api.access.key_refusal(caller, need, _key(operation)))
                if operation.op == "get":
                    self._begin_get(result, operation)
                else:
                    self._begin_put(result, operation)
            except HttpProblem as problem:
                _fill_problem(result, problem.code, problem.detail)
        if self._next == len(self._operations) and not self._in_flight and not self.done:
            self._finish_batch()

    def _begin_get(self, result: Result, operation: Operation) -> None:
        if self._bytes > RESPONSE_BYTES_MAX:
            text = (
                f"the response to this batch has reached its size limit, at {self._bytes} bytes; "
                "get this key in another batch"
            )
            raise HttpProblem("too_large", text)
        key = _key(operation)
        sort_key = json_key("sort_key", operation.sort_key)
        options = operation_options(operation)
        connection = self.connection
        number = connection.number_request(self)
        self._in_flight[number] = result, None
        frame = get_frame(number, 0, self._table, key, sort_key, options.r, options.sloppy)
        connection.driver.node.submit(connection, frame[LENGTH_BYTES:])

    def _begin_put(self, result: Result, operation: Operation) -> None:
        key = _key(operation)
        sort_key = json_key("sort_key", operation.sort_key)
        context = operation_context(operation)
        options = operation_options(operation)
        content_type = operation_content_type(operation)
        value = b""
        refuse_replace_with_context(options.replace == 1, context)
        flags = self._put_flags(options, context)
        if operation.op == "delete":
            flags = TOMBSTONE if context else TOMBSTONE | READ_FIRST
        elif operation.op == "touch":
            flags, value = TOMBSTONE | READ_FIRST | TOUCH, ANY_VALUE
        elif isinstance(operation.value, msgspec.UnsetType):
            raise HttpProblem("bad_body", "a put operation requires the field 'value'")
        else:
            value = json_bytes("value", operation.value)
        node = self.connection.driver.node
        sent = self.api.put_ids.send(
            operation_put_id(operation), node.env.wall, node.handshakes.steady
        )
        fields = flags, self._table, key, sort_key, context, value, content_type, options
        self._send_put(result, sent, lambda number: sent.frame(number, *fields))

    def _send_put(self, result: Result, sent: SentPut, frame_of: Callable[[int], bytes]) -> None:
        connection = self.connection
        number = connection.number_request(self)
        self._in_flight[number] = result, sent
        self._frame_makers[number] = frame_of
        sent.set_deadline(connection.driver.node, self._table)
        connection.driver.node.submit(connection, frame_of(number)[LENGTH_BYTES:])

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        sent = self._in_flight[number][1]
        if sent is not None and sent.may_send_again(self.connection.driver.node, frame):
            refuse = partial(self._finish_operation, number, frame)
            self._send_again_if_awaited(partial(self._send_again, number), refuse)
        else:
            self._finish_operation(number, frame)

    def _send_again(self, number: int) -> None:
        result, sent = self._in_flight.pop(number)
        assert sent is not None
        self._send_put(result, sent, self._frame_makers.pop(number))

    def _finish_operation(self, number: int, frame: bytes) -> None:
        result, sent = self._in_flight.pop(number)
        self._frame_makers.pop(number, None)
        payload = frame[LENGTH_BYTES:]
        if sent is None:
            self._bytes += len(payload)
            # Allow more operations in flight while responses are small. After a large response,
            # allow only two.
            self._window = (
                min(2 * self._window, WINDOW) if len(payload) < LARGE_RESPONSE_BYTES else 2
            )
            fill_get_outcome(result, payload, self.api.names)
        else:
            fill_put_outcome(
                result, sent.conclude(frame)[LENGTH_BYTES:], sent.put_id, self.api.names
            )
        self._start_operations()

    @override
    def _overload_response(self) -> HttpResponse:
        if any(operation.put_id for operation in decode_batch(self.body)):
            # An earlier attempt with such an id may have been applied.
            return answer_problem("outcome_unknown", OVERLOADED_TEXT)
        return super()._overload_response()

    @override
    def _on_timeout(self) -> None:
        text = f"the batch did not finish within {self._timeout_ms} ms"
        for number, (result, sent) in self._in_flight.items():
            self.connection.calls.pop(number, None)
            code, put_id = "timed_out", ""
            if sent is not None:
                sent.end(False)
                code, put_id = "outcome_unknown", str(sent.put_id)
            _fill_problem(result, code, text, put_id)
        self._in_flight.clear()
        for index in range(self._next, len(self._operations)):
            # A write with a client-supplied put id may be a retry of a write that was already
            # applied. Its outcome must therefore be reported as unknown.
            supplied_id = self._operations[index].put_id or ""
            code = "outcome_unknown" if supplied_id else "overloaded"
            _fill_problem(
                self._results[index], code, f"{text}; this operation was not started", supplied_id
            )
        self._next = len(self._operations)
        self._finish_batch()

    def _finish_batch(self) -> None:
        body = msgspec.json.encode(Results(self._results)) + b"\n"
        fields = b"Content-Type: application/json\r\nCache-Control: no-store\r\n"
        self._operations = []
        self._results = []
        self._next = 0
        self.finish(HttpResponse(200, fields, body, compressible=True))

    @override
    def cancel(self) -> None:
        super().cancel()
        for _, sent in self._in_flight.values():
            if sent is not None:
                # Nodes can forget the put's deduplication id. The client disconnected without
                # learning the id, so no retry will use that id.
                sent.end(True)
        self._in_flight.clear()


def _key(operation: Operation) -> bytes:
    key = json_key("key", operation.key)
    if not key:
        raise HttpProblem("bad_body", "the key is empty")
    return key


def fill_get_outcome(outcome: Outcome, payload: bytes, names: NodeNames) -> None:
    """Fill in ``outcome`` from the node's response to a get."""
    if payload[0] != GET_OK:
        _fill_failure(outcome, payload, "timed_out", "")
        return
    found = decode_found(payload)
    siblings = found.siblings if found.resolution < Resolution.SET else ()
    if not found.values:
        _fill_problem(outcome, *nothing_found(found.known, found.fallback_read))
    elif found.resolution >= Resolution.SET:
        outcome.status = 200
        outcome.elements = document_of(found)
        if expiry := expiry_of(found):
            outcome.expires = time_text(expiry)
    elif len(found.values) == 1:
        outcome.status = 200
        live_sibling = next(sibling for sibling in siblings if sibling.value is not None)
        fill_version(outcome, live_sibling)
        if len(siblings) > 1:
            outcome.concurrent_delete = True
    else:
        outcome.status = 300
        outcome.siblings = [sibling_document(sibling) for sibling in siblings]
    outcome.context = to_base64url(found.context).decode()
    if found.resolution == Resolution.ATOMIC:
        outcome.time = msgspec.UNSET  # The clock field holds a Raft log index, not a time.
    outcome.etag = etag_of(found).decode()
    outcome.replicas = [names.of(member) for member in found.replicas]
    outcome.coordinator = names.of(found.coordinator)
    if found.may_miss_acknowledged:
        outcome.may_miss_acknowledged = True
    if found.fallback_read:
        outcome.fallback_read = True


def fill_put_outcome(outcome: Outcome, payload: bytes, put_id: PutId, names: NodeNames) -> None:
    """Fill in ``outcome`` from the node's response to a write."""
    if payload[0] != PUT_OK:
        _fill_failure(outcome, payload, "outcome_unknown", str(put_id))
        return
    stored = decode_stored(payload, b"")
    if not stored.acks:
        _fill_problem(outcome, "not_found", NOTHING_TO_TOUCH)
        return
    outcome.status = 204
    outcome.context = to_base64url(stored.context).decode()
    outcome.put_id = str(put_id)
    outcome.acks = [Ack(names.of(ack.member), ack.level, ack.fallback) for ack in stored.acks]
    outcome.w = stored.w
    outcome.coordinator = names.of(stored.coordinator)
    if stored.sibling_count:
        outcome.sibling_count = stored.sibling_count
    if stored.partial_read:
        outcome.partial_read = True


def _fill_failure(outcome: Outcome, payload: bytes, unknown: str, put_id: str) -> None:
    refusal, text = decode_failure(payload)
    code = unknown if payload[0] == UNKNOWN else problem_code(refusal)
    _fill_problem(outcome, code, text, put_id if payload[0] == UNKNOWN else "")


def _fill_problem(outcome: Outcome, code: str, text: str, put_id: str = "") -> None:
    outcome.problem = problem_document(code, text, put_id)
    outcome.status = outcome.problem.status
