"""Lets a feature send a get to its own node, which serves or forwards it like a client's get."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from kvorum.base.overrides import override
from kvorum.errors import QuorumNotMet, Refused, error_of
from kvorum.model.records.record import Value, value_end
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.wire.client_frames import (
    FAILURE_HEAD_BYTES,
    GET_OK_HEAD_BYTES,
    failure_code,
    unpack_get_ok,
)
from kvorum.wire.framing import GET_OK, LENGTH_BYTES, REFUSED


@dataclass(frozen=True, slots=True)
class GetResult:
    flags: int
    # The encoded ids of the replicas that were read.
    replica_ids: bytes
    # The values of the key, including tombstones.
    values: list[Value]


def local_get(core: Core, frame: bytes, on_result: Callable[[GetResult | Refused], None]) -> None:
    """Run the get in ``frame``. ``on_result`` is called once, after this function has returned."""

    def on_response(payload: bytes) -> None:
        core.timers.at(core.env.now, partial(on_result, _decode(payload)))

    core.requests.on_get(LocalChannel(on_response), frame[LENGTH_BYTES:])
    core.schedule_sweep()


class LocalChannel(ClientChannel):
    """Passes on the payloads of the responses to requests that a node sends to itself."""

    def __init__(self, on_response: Callable[[bytes], None]) -> None:
        super().__init__()
        # Pose as a forwarding node, so that the metrics do not count a client's request.
        self.forwards = True
        self._on_response = on_response

    @override
    def send(self, frame: bytes) -> None:
        self._on_response(frame[LENGTH_BYTES:])


def _decode(payload: bytes) -> GetResult | Refused:
    if payload[0] != GET_OK:
        text = payload[FAILURE_HEAD_BYTES:].decode(errors="replace")
        error = error_of(failure_code(payload), text)
        return error if isinstance(error, Refused) and payload[0] == REFUSED else QuorumNotMet(text)
    _, flags, count, _, _, replicas, context_length = unpack_get_ok(payload, 0)
    context_at = GET_OK_HEAD_BYTES + 2 * replicas
    values, position = [], context_at + context_length
    for _ in range(count):
        end = value_end(payload, position)
        values.append(Value(payload[position:end]))
        position = end
    return GetResult(flags, payload[GET_OK_HEAD_BYTES:context_at], values)
