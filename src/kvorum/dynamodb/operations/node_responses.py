"""Translates the responses of the local node into values and DynamoDB errors."""

from typing import Final

import msgspec

from kvorum.dynamodb.operations.errors import (
    RESOURCE_NOT_FOUND,
    DeadlineMissed,
    Failure,
    RateLimited,
)
from kvorum.errors import CONFLICT, EXPIRED, OVERLOADED, THROTTLED, UNKNOWN_TABLE
from kvorum.model.records.record import Value
from kvorum.protocol.outcomes import asks_for_preparation
from kvorum.wire.client_frames import (
    FAILURE_HEAD_BYTES,
    GET_OK_HEAD_BYTES,
    failure_code,
    unpack_get_ok,
)
from kvorum.wire.framing import GET_OK, REFUSED

MISSED_DEADLINE: Final = (
    "The write was delayed for so long that it could overwrite a later write, and was not applied. "
    "Try again"
)


def value_of(payload: bytes) -> bytes | None:
    """Return the value in a response from the node. Raises ``Failure`` for an error response."""
    if payload[0] == GET_OK:
        _, _, count, _, _, replicas, context = unpack_get_ok(payload, 0)
        if not count:
            return None
        value = Value(payload[GET_OK_HEAD_BYTES + 2 * replicas + context :])
        return None if value.tombstone else value.data
    text = payload[FAILURE_HEAD_BYTES:].partition(b"\0")[0]
    if failure_code(payload) == CONFLICT or asks_for_preparation(payload):
        # The function that the Raft leader ran on the item has rejected the request.
        name, message, fields = msgspec.json.decode(text)
        failure = Failure(name, message, **fields)
        failure.is_final = failure_code(payload) == CONFLICT
        failure.is_in_doubt = payload[0] != REFUSED
        raise failure
    if payload[0] == REFUSED:
        raise failure_for_code(failure_code(payload), text.decode("utf-8", "replace"))
    raise Failure("InternalServerError", text.decode("utf-8", "replace"))


def context_of(payload: bytes) -> bytes:
    """Return the context in the response to a get."""
    _, _, _, _, _, replicas, context = unpack_get_ok(payload, 0)
    start = GET_OK_HEAD_BYTES + 2 * replicas
    return payload[start : start + context]


def failure_for_code(code: int, text: str) -> Failure:
    """Translate an error code of the node into the corresponding DynamoDB error."""
    if code == UNKNOWN_TABLE:
        return Failure(RESOURCE_NOT_FOUND, "Requested resource not found")
    if code == THROTTLED:
        return RateLimited(
            "ThrottlingException", "Rate of requests exceeds the allowed throughput."
        )
    if code == EXPIRED:
        return DeadlineMissed("InternalServerError", MISSED_DEADLINE)
    if code == OVERLOADED:
        return Failure("ServiceUnavailable", text)
    return Failure("InternalServerError", text)
