"""Delays requests and batches, in order, until their records have been prefetched.

Nothing of a delayed frame has been executed, so the delay is equivalent to a delay in the network.
These classes are used only while the store is cold (see ``storage/prefetch.py``).
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.internal_errors import contain
from kvorum.protocol.prefetch.plans import prefetch_batch, prefetch_request
from kvorum.protocol.requests.replica_handler import POSTPONED_READ_US
from kvorum.protocol.timers import Timer
from kvorum.storage.prefetch import Wait
from kvorum.wire.batch_client import unpack_head

# The records for this many frames of one connection are read at the same time.
FRAMES_AHEAD: Final = 64
HELD_BYTES_MAX: Final = 1 << 20  # A connection is not read while more than this is waiting.
# The gets of all of a peer's clients share one connection. If some take longer than this, the peer
# is told to repeat those, so that the others can be served.
GET_WAIT_US: Final = 1_000


class _Frame(NamedTuple):
    payload: bytes
    wait: Wait
    # The engine keys of the gets in a batch that are waiting for the disk.
    waiting_gets: list[bytes]
    planned_at: int


class FrameGate:
    """Tells a native connection's session when its next frame can be handled."""

    def __init__(self, core: Core, has_batches: bool, resume: Callable[[], None]) -> None:
        self._core = core
        # Whether the frames are batches from a peer, as opposed to client requests.
        self._has_batches = has_batches
        self._resume = resume
        self._frames: deque[_Frame] = deque()
        self._timer = Timer(core.timers, resume)

    @property
    def is_empty(self) -> bool:
        return not self._frames

    def admits(self, payloads: list[bytes], index: int) -> bool:
        """Return whether the frame at ``index`` is ready. If not, ``resume`` is called later."""
        core, frames = self._core, self._frames
        if frames and frames[0].payload is not payloads[index]:
            frames.clear()  # These frames were refused without being handled.
        ahead = FRAMES_AHEAD if core.store.buffer.is_cold else 1
        for payload in payloads[index + len(frames) : index + ahead]:
            wait, gets = Wait(self._resume), []
            if self._has_batches:
                gets = prefetch_batch(core, payload, wait)
            else:
                prefetch_request(core, payload, wait)
            frames.append(_Frame(payload, wait, gets, core.env.now))
        if frames[0].wait.pending and not self._can_postpone_gets(frames[0]):
            return False
        frames.popleft()
        if not frames:
            self._timer.stop()
        return True

    def _can_postpone_gets(self, frame: _Frame) -> bool:
        """Return whether a batch waits only for gets that ``ReplicaHandler`` will postpone."""
        core = self._core
        now, buffer = core.env.now, core.store.buffer
        if not frame.waiting_gets or not buffer.is_cold:
            return False
        if now < frame.planned_at + GET_WAIT_US:
            self._timer.start_by(frame.planned_at + GET_WAIT_US)
            return False
        since = now - POSTPONED_READ_US
        postponed = sum(buffer.is_prefetching(key, since) for key in frame.waiting_gets)
        delays_others = len(self._frames) > 1 or unpack_head(frame.payload, 0)[2] > postponed
        return delays_others and postponed == frame.wait.pending

    def wants_more(self, held: list[bytes]) -> bool:
        """Return whether to keep reading the connection, so that more reads run in parallel."""
        return (
            bool(self._frames)
            and self._frames[0].wait.pending > 0
            and len(held) < FRAMES_AHEAD
            and sum(map(len, held)) < HELD_BYTES_MAX
        )


class LocalRequests:
    """The waiting requests of the HTTP and DynamoDB APIs, which have no native connection."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.queues: dict[ClientChannel, deque[tuple[Wait, Callable[[], None]]]] = {}
        self._count = 0

    def add(self, client: ClientChannel, payload: bytes, start: Callable[[], None]) -> None:
        """Call ``start`` when the request is ready and the client's earlier ones have started."""
        core = self._core
        wait = Wait(partial(self._start_ready, client))
        if core.store.buffer.is_cold:
            prefetch_request(core, payload, wait)
        if not wait.pending and client not in self.queues:
            start()
            return
        self.queues.setdefault(client, deque()).append((wait, start))
        self._count += 1
        if self._count > core.config.requests_in_flight_max:
            # Bound the memory by reading on the event loop, which stops the node's input.
            self._start_first(client)
            self._start_ready(client)

    def _start_ready(self, client: ClientChannel) -> None:
        while (queue := self.queues.get(client)) and not queue[0][0].pending:
            self._start_first(client)

    def _start_first(self, client: ClientChannel) -> None:
        _, start = self.queues[client].popleft()
        self._count -= 1
        if not self.queues[client]:
            del self.queues[client]
        try:
            start()
        except Exception as error:
            contain(self._core, "a request that waited for the disk", error)
