"""The ``kvorum trace`` commands, which show each step that a request's coordinator took."""

from typing import Annotated

from msgspec import UNSET
from msgspec.structs import asdict

from kvorum.base.quantities import counted
from kvorum.cli.data.key_commands import (
    WRITE_BLINDLY,
    Blind,
    Context,
    WriteOptions,
    check_exclusive_write_options,
    read_before_write,
)
from kvorum.cli.data.missing_values import no_value_error, with_sort_keys_note
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_SECONDS,
    Nodes,
    R,
    RecordName,
    Timeout,
    Via,
    W,
    connect_to,
)
from kvorum.cli.framework.error_handling import NotFound
from kvorum.cli.framework.output import PARTIAL_READ_NOTE, YELLOW, Styled, out, typed_bytes
from kvorum.cli.framework.stdio import OutputLost
from kvorum.client.ops.requests import decode_failure, decode_found, decode_stored
from kvorum.errors import KvorumError, OutcomeUnknown, error_of
from kvorum.model.cluster.topology import Topology
from kvorum.status.json_views import context_from_text, found_document, member_name, stored_document
from kvorum.wire.framing import GET_OK, PUT_OK, UNKNOWN
from kvorum.wire.messages.tracing import TraceAnswer, TraceEvent

BAR_CELLS = 24
HIGHLIGHTED_EVENTS = ("refused", "later", "slow", "silent", "lost", "late", "hedged", "asked again")


def trace_get(
    record: RecordName,
    r: R = None,
    via: Via = False,
    timeout: Timeout = DEFAULT_TIMEOUT_SECONDS,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Read a key, and show when each replica was contacted and when it responded.

    Exits with 3 if the key has no value.
    """
    key, sort_key = record.keys
    with connect_to(nodes, only_given=via, timeout_seconds=timeout) as client:
        trace = client.trace(record.table, key, sort_key=sort_key, needed=r)
        try:
            _show(record, trace, client.topology)
        except NotFound as error:
            raise with_sort_keys_note(error, client, record) from None


def trace_put(
    record: RecordName,
    value: Annotated[str, "VALUE", "The value to write."],
    context: Context = None,
    blind: Blind = False,
    r: R = None,
    w: W = None,
    via: Via = False,
    timeout: Timeout = DEFAULT_TIMEOUT_SECONDS,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Write a value, and show each step until all owners have stored it.

    The read that precedes the write, unless you pass --context or --blind, is not traced.
    """
    check_exclusive_write_options(context, blind)
    key, sort_key = record.keys
    with connect_to(nodes, only_given=via, timeout_seconds=timeout) as client:
        causal_context = context_from_text(context) if context is not None else None
        if context is None and not blind:
            found = read_before_write(client, record, r, WriteOptions(w), WRITE_BLINDLY)
            if found.may_miss_acknowledged or found.fallback_read:
                out.note(PARTIAL_READ_NOTE)
            causal_context = found.context
        trace = client.trace(
            record.table,
            key,
            typed_bytes(value),
            context=causal_context,
            sort_key=sort_key,
            needed=w,
        )
        _show(record, trace, client.topology)


def _show(record: RecordName, trace: TraceAnswer, topology: Topology) -> None:
    """Print a trace. If the request failed, raise its error, even if printing also fails."""
    failure = _failure_of(record, trace.answer)
    try:
        _print_trace(record.key, trace, topology)
    except OutputLost:
        if failure is None:
            raise
    if failure is not None:
        raise failure


def _print_trace(key: str, trace: TraceAnswer, topology: Topology) -> None:
    payload = trace.answer
    out.json(
        {
            "coordinator": member_name(topology, trace.coordinator),
            "outcome": _outcome_document(key, payload, topology),
            "events": [
                {
                    "at_us": event.at,
                    "node": member_name(topology, event.member),
                    "what": event.what,
                    "detail": event.detail,
                }
                for event in trace.events
            ],
        }
    )
    last = max((event.at for event in trace.events), default=0)
    out.table(
        [">ms", "", "node", "what", ""],
        [
            [
                f"{event.at / 1000:.1f}",
                _bar(event.at, last),
                member_name(topology, event.member),
                Styled(event.what, YELLOW) if event.what in HIGHLIGHTED_EVENTS else event.what,
                event.detail,
            ]
            for event in trace.events
        ],
    )
    out.line(summary(trace.events, topology))


def _failure_of(record: RecordName, payload: bytes) -> KvorumError | None:
    if payload[0] == UNKNOWN:
        return OutcomeUnknown(decode_failure(payload)[1])
    if payload[0] not in (PUT_OK, GET_OK):
        return error_of(*decode_failure(payload))
    if payload[0] == GET_OK and not (found := decode_found(payload)).values:
        return no_value_error(record, found)
    return None


def _bar(at: int, last: int) -> str:
    """Return a timeline with a marker at the time of one event, relative to the last event."""
    cell = BAR_CELLS * at // (last + 1)
    return "." * cell + "*" + "." * (BAR_CELLS - 1 - cell)


def summary(events: list[TraceEvent], topology: Topology) -> str:
    """Summarize when the coordinator responded, and which replicas responded only afterwards."""
    responded_at_us = next((event.at for event in events if event.what == "answered"), None)
    if responded_at_us is None:
        return "the coordinator did not respond"
    late_nodes = dict.fromkeys(
        member_name(topology, event.member)
        for event in events
        if event.at > responded_at_us and event.what in ("ok", "record", "late", "refused", "lost")
    )
    hedged = sum(event.what == "hedged" for event in events)
    parts = [f"responded after {responded_at_us / 1000:.1f} ms"]
    if hedged:
        parts.append(f"{counted(hedged, 'hedged request')} sent because a replica was slow")
    if late_nodes:
        parts.append(f"{', '.join(late_nodes)} finished after the response was sent")
    return "; ".join(parts)


def _outcome_document(key: str, payload: bytes, topology: Topology) -> object:
    if payload[0] == PUT_OK:
        return stored_document(key, decode_stored(payload, b""), topology)
    if payload[0] == GET_OK:
        found = asdict(found_document(key, decode_found(payload), topology))
        return {"outcome": "ok"} | {name: part for name, part in found.items() if part is not UNSET}
    outcome = "unknown" if payload[0] == UNKNOWN else "refused"
    return {"outcome": outcome, "message": decode_failure(payload)[1]}
