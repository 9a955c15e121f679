"""Checks that the counters behind ``kvorum_requests_total`` match what clients saw.

The checker reads the frames on every connection between a client and a node, and counts the
responses by table, operation and outcome. Each process must have counted exactly these. It may
have counted more only for requests whose response was never sent, because the connection or the
process had ended.
"""

from collections import Counter
from typing import TYPE_CHECKING, Final

from kvorum.errors import CONFLICT, NOT_ALLOWED, OUT_OF_ORDER, THROTTLED, UNKNOWN_TABLE
from kvorum.protocol.outcomes import probes_log
from kvorum.wire.client_frames import (
    REQUEST_NUMBER_OFFSET,
    TOMBSTONE,
    PutRequest,
    failure_code,
    unpack_get,
    unpack_request_number,
)
from kvorum.wire.codec import decode_answer, decode_control
from kvorum.wire.framing import CONTROL, GET, GET_OK, LENGTH_BYTES, PUT, PUT_OK, REFUSED, UNKNOWN
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.ranges import RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery

if TYPE_CHECKING:
    from kvorum.simulator.runtime.connections import SimulatedInboundConnection
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

Series = tuple[bytes, str]  # A metric series is identified by a table id and an operation.

# Maps error codes to the ``outcome`` label of the metric. Any other code counts as "refused". A
# request for an unknown table has no fixed outcome, because it is counted only if the node that
# received it knows the table. A put that is out of order is counted when the client resends it.
OUTCOME_OF_CODE: Final = {
    CONFLICT: "conflict",
    NOT_ALLOWED: "denied",
    OUT_OF_ORDER: "",
    THROTTLED: "denied",
    UNKNOWN_TABLE: "",
}


class Traffic:
    """The requests that clients have sent to one process, and the responses that they were sent."""

    def __init__(self) -> None:
        self.requests: Counter[Series] = Counter()
        self.responses: Counter[tuple[Series, str]] = Counter()


class RequestCounts:
    """The client traffic of all processes of one simulated cluster."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._traffic: dict[Process, Traffic] = {}
        # The requests that await a response, by connection and request number. The flag says
        # whether the node knew the table when the request arrived.
        self._open: dict[SimulatedInboundConnection, dict[int, tuple[Series, bool]]] = {}

    def watch(self, process: "Process") -> None:
        """Track a new process, so that its counters are checked even if no request reaches it."""
        self._traffic[process] = Traffic()

    def on_request(self, port: "SimulatedInboundConnection", payload: bytes) -> None:
        """Note a frame that a client has sent."""
        request = _parse_request(payload)
        if request is not None:
            number, series = request
            self._open.setdefault(port, {})[number] = series, _knows_table(port.process, series)
            self._traffic[port.process].requests[series] += 1

    def on_responses(self, port: "SimulatedInboundConnection", frames: list[bytes]) -> None:
        """Note the frames that are sent to a client."""
        waiting = self._open.get(port)
        if not waiting:
            return
        for frame in frames:
            number, outcome = _parse_response(frame[LENGTH_BYTES:])
            if number not in waiting:
                continue
            series, knew_table = waiting.pop(number)
            if _is_table_in_doubt(frame, series):
                continue
            if outcome == "refused" and not (knew_table and _knows_table(port.process, series)):
                continue  # A node that has just started can refuse before it knows the table.
            if outcome:
                self._traffic[port.process].responses[series, outcome] += 1

    def check(self) -> None:
        """Compare the counters of every process, past or present, with its traffic."""
        for process, traffic in self._traffic.items():
            if not hasattr(process, "node"):
                continue  # The process failed to start.
            for table in process.node.registry.tables():
                by_operation = process.env.counters.tables[table.id].by_operation()
                for operation, counts in by_operation.items():
                    series = table.id, operation
                    counted = counts.by_outcome()
                    seen = {outcome: traffic.responses[series, outcome] for outcome in counted}
                    self._world.counts["responses compared with counters"] += sum(seen.values())
                    is_missing = any(counted[outcome] < seen[outcome] for outcome in counted)
                    if is_missing or sum(counted.values()) > traffic.requests[series]:
                        self._world.fail(
                            f"miscounted: {process.machine.name} counts {counted} for {operation} "
                            f"on {table.name}, but clients sent {traffic.requests[series]} "
                            f"requests and saw {seen}"
                        )


def _knows_table(process: "Process", series: Series) -> bool:
    return process.node.registry.live(series[0]) is not None


def _is_table_in_doubt(frame: bytes, series: Series) -> bool:
    """Return whether a node refused because it has not heard of the table, and so cannot count."""
    # Text as a code: the refusal has the code of any missing quorum, but names the table's id.
    return frame[LENGTH_BYTES] == REFUSED and series[0].hex().encode() in frame


def _parse_request(payload: bytes) -> tuple[int, Series] | None:
    """Return a request's number and its metric series (table id and operation).

    Returns None for requests that the metrics do not count.
    """
    if payload[0] == GET:
        head = unpack_get(payload, 0)
        return None if probes_log(payload) else (head[3], (head[7], "get"))
    if payload[0] == PUT:
        put = PutRequest(payload)
        is_delete = put.flags & TOMBSTONE and not put.value_bytes
        return put.number, (put.table_id, "delete" if is_delete else "put")
    query = decode_control(payload) if payload[0] == CONTROL else None
    if isinstance(query, AfterQuery):
        return query.request, (query.table_id, "get")
    if isinstance(query, RangeQuery):
        return query.request, (query.table_id, "range")
    return None


def _parse_response(payload: bytes) -> tuple[int, str]:
    """Return the request number and outcome of a response; -1 for any other frame."""
    kind = payload[0]
    if kind == CONTROL:
        message = decode_answer(payload)
        if isinstance(message, ControlRefused):
            return message.request, OUTCOME_OF_CODE.get(message.code, "refused")
        return getattr(message, "request", -1), "ok"
    if kind not in (GET_OK, PUT_OK, REFUSED, UNKNOWN):
        return -1, ""
    number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
    if kind == REFUSED:
        return number, OUTCOME_OF_CODE.get(failure_code(payload), "refused")
    return number, "unknown" if kind == UNKNOWN else "ok"
