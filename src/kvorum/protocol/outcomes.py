"""Determines the outcome that is reported to a client, and counts it in the metrics.

**A refusal means that nothing was written.** A node's refusal applies only to one attempt. Every
component that can make several attempts at one write therefore remembers whether an earlier attempt
may have been applied. If so, it passes the response through ``allowing_for_write``, in the single
method that sends its responses.

**Each request is counted once**, by the node that received it from the client. Only that node knows
the final outcome, because a forwarded request can be refused by one owner and served by the next,
or be served by two. Requests for tables that do not exist are not counted, so that clients cannot
create an unlimited number of metrics. Neither is a put that is refused as ``OUT_OF_ORDER``, because
the client always resends it, and its caller sees only the outcome of that attempt.
"""

from typing import Final

from kvorum.base.counters import OperationCounts
from kvorum.errors import (
    BAD_CONTEXT,
    CONFLICT,
    INTERNAL_ERROR,
    NOT_ALLOWED,
    OUT_OF_ORDER,
    THROTTLED,
    without_assurance,
)
from kvorum.model.binary import u32
from kvorum.model.key_hashing import TABLE_ID_BYTES
from kvorum.model.keyspace import SPACE_LOG
from kvorum.protocol.environment import ClientChannel, count_duration
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.client_frames import (
    CHANGE,
    CODE_OFFSET,
    FAILURE_HEAD_BYTES,
    GET_HEAD_BYTES,
    LEADER_SCAN,
    PUT_HEAD_BYTES,
    REQUEST_NUMBER_OFFSET,
    TABLE_IN_GET,
    TABLE_IN_PUT,
    TOMBSTONE,
    TOUCH,
    WHOLE_RECORD,
    PutRequest,
    frame_flags,
    get_head,
    refused_frame,
    unknown_frame,
)
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL, GET, LENGTH_BYTES, PUT, REFUSED, UNKNOWN, FrameInvalid
from kvorum.wire.messages.ranges import RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery

# Flags that mark a write as not being a delete, even though the write also has the ``TOMBSTONE``
# flag.
NOT_DELETES: Final = CHANGE | TOUCH | WHOLE_RECORD
# A put that calls a function on the Raft leader is counted as a delete if the function's name has
# this suffix.
DELETE_FUNCTION_SUFFIX: Final = b".delete"


def allowing_for_write(frame: bytes) -> bytes:
    """Return the response to send for a write that an earlier attempt may have applied.

    A refusal is converted to an unknown outcome. An unknown outcome loses its error code, because
    the code would tell the client that it can safely send the write as a new one. A conflict is
    returned unchanged, because the Raft leader makes the same decision for all attempts at one put.
    An internal error keeps its code, which tells the client not to send the write again. A request
    for preparation keeps its code and text, so that the caller can still complete the write.
    """
    kind, code = frame[LENGTH_BYTES], frame[LENGTH_BYTES + CODE_OFFSET]
    if kind not in (REFUSED, UNKNOWN) or code == CONFLICT:
        return frame
    if asks_for_preparation(frame[LENGTH_BYTES:]):
        return frame[:LENGTH_BYTES] + bytes((UNKNOWN,)) + frame[LENGTH_BYTES + 1 :]
    text = frame[LENGTH_BYTES + FAILURE_HEAD_BYTES :].partition(b"\0")[0].decode("utf-8", "replace")
    number = u32(frame, LENGTH_BYTES + REQUEST_NUMBER_OFFSET)
    return unknown_frame(number, without_assurance(text), code if code == INTERNAL_ERROR else 0)


def asks_for_preparation(failure: bytes) -> bool:
    """Return whether a Raft leader wants the put again later, for example with index entries."""
    # Text as a code: only the refusals of leader functions are JSON lists.
    return failure.startswith(b"[", FAILURE_HEAD_BYTES) and failure[CODE_OFFSET] == BAD_CONTEXT


def refuse(
    shared: SharedState, client: ClientChannel, payload: bytes, code: int, text: str, offer: int = 0
) -> None:
    """Refuse and count a get or put that has not been admitted. Raises ``FrameInvalid``."""
    if len(payload) < GET_HEAD_BYTES:
        raise FrameInvalid("the request is truncated")
    count_refusal(shared, client, payload, code)
    client.send(refused_frame(u32(payload, REQUEST_NUMBER_OFFSET), code, text, offer))


def count_response(
    shared: SharedState, client: ClientChannel, payload: bytes, frame: bytes, received_at: int
) -> None:
    """Count the get or put in ``payload``, whose response is ``frame``."""
    counts = None if client.forwards else _counts_of(shared, payload)
    if counts is None:
        return
    kind = frame[LENGTH_BYTES]
    if kind == REFUSED:
        code = frame[LENGTH_BYTES + CODE_OFFSET]
        # For a put with the ``CHANGE`` flag, count ``BAD_CONTEXT`` as a conflict. Such a put has no
        # causal context, so the code has another meaning: a function on the Raft leader is asking
        # the caller to prepare the write and send it again. This happens, for example, for each new
        # entry of a DynamoDB index.
        is_retry = code == BAD_CONTEXT and payload[0] == PUT and frame_flags(payload) & CHANGE != 0
        _add_refusal(counts, CONFLICT if is_retry else code)
    elif kind == UNKNOWN:
        counts.unknown += 1
    else:
        count_duration(counts, shared.env.now - received_at)


def count_refusal(shared: SharedState, client: ClientChannel, payload: bytes, code: int) -> None:
    """Count a refused request. Requests that neither read nor write records are ignored."""
    counts = None if client.forwards else _counts_of(shared, payload)
    if counts is not None:
        _add_refusal(counts, code)


def count_refused_query(shared: SharedState, query: object) -> None:
    """Count a refused control message, if it is a request to read records."""
    counts = _counts_of_query(shared, query)
    if counts is not None:
        counts.refused += 1


def _add_refusal(counts: OperationCounts, code: int) -> None:
    if code == CONFLICT:
        counts.conflicts += 1
    elif code in (NOT_ALLOWED, THROTTLED):
        counts.denied += 1
    elif code != OUT_OF_ORDER:
        counts.refused += 1


def _counts_of(shared: SharedState, payload: bytes) -> OperationCounts | None:
    """Return the counters for a request's table and operation, or None if it is not counted."""
    kind = payload[0]
    if kind == CONTROL:
        return _counts_of_query(shared, decode_control(payload))
    if kind == GET and len(payload) >= GET_HEAD_BYTES and not probes_log(payload):
        at = TABLE_IN_GET
    elif kind == PUT and len(payload) >= PUT_HEAD_BYTES:
        at = TABLE_IN_PUT
    else:
        return None
    table_id = payload[at : at + TABLE_ID_BYTES]
    if shared.registry.live(table_id) is None:
        return None
    counts = shared.env.counters.tables[table_id]
    if kind == GET:
        return counts.get
    return counts.delete if _is_delete(payload) else counts.put


def _counts_of_query(shared: SharedState, query: object) -> OperationCounts | None:
    tables = shared.env.counters.tables
    if isinstance(query, AfterQuery) and shared.registry.live(query.table_id) is not None:
        return tables[query.table_id].get
    if isinstance(query, RangeQuery) and shared.registry.live(query.table_id) is not None:
        return tables[query.table_id].range
    return None


def probes_log(payload: bytes) -> bool:
    """Return whether a get asks one particular owner for old entries of a Raft log.

    The client tries the owners one after another until one has the entries, so a refusal does not
    count as a failed request.
    """
    reads_log = payload[GET_HEAD_BYTES : GET_HEAD_BYTES + 1] == SPACE_LOG
    flags, _, r, _, _, _ = get_head(payload)
    return flags & LEADER_SCAN != 0 and reads_log and r != 0


def _is_delete(payload: bytes) -> bool:
    flags = frame_flags(payload)
    if flags & CHANGE:
        return PutRequest(payload).content_type.endswith(DELETE_FUNCTION_SUFFIX)
    return flags & TOMBSTONE != 0 and flags & NOT_DELETES == 0
