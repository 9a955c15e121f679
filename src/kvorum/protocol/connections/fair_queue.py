"""Shares each event loop iteration among the client connections, and sheds load under overload.

**Fairness.** One iteration starts a limited number of client requests, and only a few of each
connection while several are in use. The rest wait here. Tenants take turns, and so do each tenant's
connections. Batches and control messages of other members never wait, so overload does not make a
node look dead.

**Contention.** A client that sends batches while others send single requests gets a ``Contention``
message, and its bulk calls shrink their windows. Otherwise the batches would delay the single
requests on the other replicas too.

**Load shedding.** A burst only waits, however long the queue is. The node refuses a get or put only
if it has waited so long that its response would miss the timeout that the client has stated in its
``Hello``. Such a request has written nothing. Clients that state no timeout are never refused.
For as long as refusals continue, the limit is halved. Otherwise every request that is served would
have waited for almost the whole limit, and the busy replicas would make many of them late.

Waiting requests are read from their sockets, because their age is unknown until then.
"""

from collections import deque
from typing import Final

from kvorum.errors import OVERLOADED
from kvorum.protocol.connections.session import SessionConnection
from kvorum.protocol.outcomes import count_refusal
from kvorum.protocol.requests.call_limit import OVERLOADED_TEXT
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.timers import Timer
from kvorum.wire.client_frames import (
    GET_HEAD_BYTES,
    REQUEST_NUMBER_OFFSET,
    refused_frame,
    unpack_request_number,
)
from kvorum.wire.codec import encode
from kvorum.wire.framing import GET, PUT
from kvorum.wire.messages.retries import Contention

ITERATION_REQUESTS_MAX: Final = 256
# The requests of one connection in one iteration, while others are in use. A smaller share makes
# the batches between nodes too small: with 16, the capacity for pipelining clients is halved.
SHARE: Final = 64
IN_USE_US: Final = 200_000  # How long a connection counts as in use after a request.
BATCH_MIN: Final = 8  # This many requests in one read are a batch.
BATCHING_US: Final = 1_000_000  # How long a connection counts as a bulk client after a batch.
CONTENTION_US: Final = 50_000  # How long a single request makes bulk clients give way.
NOTICE_INTERVAL_US: Final = 20_000
RETRY_AFTER_MS: Final = 100
OVERLOAD_ENDS_US: Final = 1_000_000  # An overload has ended if nothing was refused for this long.
SHED_PER_TURN_MAX: Final = 512  # Refusing a whole backlog at once would stall the node.


class Backlog:
    """The requests of one connection that wait for their turn."""

    __slots__ = (
        "arrivals",
        "batching_until",
        "connection",
        "granted",
        "notify_after",
        "payloads",
        "size",
        "wait_max_us",
    )

    def __init__(self, connection: SessionConnection) -> None:
        self.connection = connection
        self.payloads: deque[bytes] = deque()
        # The time at which each request was received.
        self.arrivals: deque[int] = deque()
        # The total size of the requests, in bytes.
        self.size = 0
        # The number of requests that may start now.
        self.granted = 0
        # A request is refused after it has waited this long. The value 0 means no limit.
        self.wait_max_us = 0
        self.batching_until = 0
        # The earliest time for another ``Contention`` message.
        self.notify_after = 0

    @property
    def is_full(self) -> bool:
        """Whether the connection must not be read, so that its memory stays bounded."""
        return self.size > self.connection.output_bytes_max // 8

    def pop(self) -> bytes:
        self.arrivals.popleft()
        payload = self.payloads.popleft()
        self.size -= len(payload)
        return payload


def _by_turns(backlogs: list[Backlog]) -> list[Backlog]:
    """Put every tenant's first backlog before any tenant's second, and so on."""
    rounds: list[list[Backlog]] = []
    taken: dict[str, int] = {}
    for backlog in backlogs:
        tenant = backlog.connection.tenant
        number = taken.get(tenant, 0) if tenant else 0  # Each member has a turn of its own.
        taken[tenant] = number + 1
        if number == len(rounds):
            rounds.append([])
        rounds[number].append(backlog)
    return [backlog for one_round in rounds for backlog in one_round]


class FairQueue:
    """Decides which of the received client requests start in the current iteration."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._env = shared.env
        # The backlogs that have requests, in the order of their turns.
        self._waiting: dict[Backlog, None] = {}
        self._turn_timer = Timer(shared.timers, self._grant_turns)
        self._iteration_at = -1
        # The number of new requests that may still start without waiting in this iteration.
        self._left = 0
        self._last_sender: Backlog | None = None
        self._last_sent_at = 0
        self._contended_until = 0
        # The connection that last sent a single get or put, as opposed to a batch.
        self._single_sender: Backlog | None = None
        self._single_sent_at = -CONTENTION_US
        self._overloaded_until = 0

    def admit(self, backlog: Backlog, payloads: list[bytes]) -> list[bytes]:
        """Take a connection's new requests, and return those of its requests that may start now."""
        now = self._env.now
        if now != self._iteration_at:
            self._iteration_at = now
            self._left = ITERATION_REQUESTS_MAX
        if backlog is not self._last_sender:
            self._last_sender = backlog
            self._contended_until = self._last_sent_at + IN_USE_US
        self._last_sent_at = now
        count = len(payloads)
        if count >= BATCH_MIN:
            self._on_batch(backlog, now)
        elif (
            count
            and now >= backlog.batching_until
            and not backlog.connection.forwards
            and payloads[0][0] in (GET, PUT)
        ):
            self._single_sender, self._single_sent_at = backlog, now
        if not backlog.size:
            share = min(self._left, self._share())
            self._left -= min(count, share)
            if count <= share:
                return payloads
            backlog.granted = share
        self.enqueue(backlog, payloads)
        started = [backlog.pop() for _ in range(min(backlog.granted, len(backlog.payloads)))]
        backlog.granted = 0
        if backlog.size:
            self._waiting[backlog] = None
            self._turn_timer.start_within(1)
        return started

    def enqueue(self, backlog: Backlog, payloads: list[bytes]) -> None:
        """Keep requests without starting any. They get their turn after the next ``admit``."""
        backlog.payloads.extend(payloads)
        backlog.arrivals.extend([self._env.now] * len(payloads))
        for payload in payloads:
            backlog.size += len(payload)
        if backlog.is_full:
            backlog.connection.pause_reading()

    def _on_batch(self, backlog: Backlog, now: int) -> None:
        backlog.batching_until = now + BATCHING_US
        other_at = self._shared.http_request_at
        if backlog is not self._single_sender:
            other_at = max(other_at, self._single_sent_at)
        if backlog.wait_max_us and backlog.notify_after <= now < other_at + CONTENTION_US:
            backlog.notify_after = now + NOTICE_INTERVAL_US
            backlog.connection.send(encode(Contention(0)))

    def _share(self) -> int:
        return SHARE if self._env.now < self._contended_until else ITERATION_REQUESTS_MAX

    def _grant_turns(self) -> None:
        """Let the next waiting connections start their shares. They queue again in ``admit``."""
        waiting = _by_turns(
            [one for one in self._waiting if one.size and not one.connection.closed]
        )
        share, left, turns = self._share(), ITERATION_REQUESTS_MAX, 0
        while left > 0 and turns < len(waiting):
            backlog = waiting[turns]
            turns += 1
            left -= min(share, len(backlog.payloads))
            if backlog.wait_max_us:
                self._shed(backlog)
            backlog.granted = share
            backlog.connection.schedule_held_frames()
        self._waiting = dict.fromkeys(waiting[turns:])
        if self._waiting:
            self._turn_timer.start_within(1)

    def _shed(self, backlog: Backlog) -> None:
        """Refuse a connection's oldest gets and puts, as far as they have waited too long."""
        now, connection = self._env.now, backlog.connection
        wait_max_us = backlog.wait_max_us // (2 if now < self._overloaded_until else 1)
        for _ in range(SHED_PER_TURN_MAX):
            if not backlog.size or backlog.arrivals[0] >= now - wait_max_us:
                return
            payload = backlog.payloads[0]
            if payload[0] not in (GET, PUT) or len(payload) < GET_HEAD_BYTES:
                return
            if self._overloaded_until <= now:
                waiting = sum([len(one.payloads) for one in self._waiting])
                self._env.report("overloaded", waiting=waiting)
            backlog.pop()
            self._overloaded_until = now + OVERLOAD_ENDS_US
            self._env.counters.overloads += 1
            count_refusal(self._shared, connection, payload, OVERLOADED)
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            connection.send(refused_frame(number, OVERLOADED, OVERLOADED_TEXT, RETRY_AFTER_MS))
