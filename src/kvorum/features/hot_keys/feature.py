"""Counts the requests of this node's clients by table and key, while a ``TopQuery`` is open.

Each query has its own counters, and ends after its duration or when its client disconnects. Users
therefore do not disturb each other, and a command that dies cannot leave the counting on.

Nothing is stored or sent to other nodes, so moving partitions and regions do not matter, and the
duration follows the monotonic clock. Tables are counted by name, and a dropped table keeps its
counts until the query ends. The records of a restore count as writes.
"""

from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import Final

from kvorum.base.overrides import override
from kvorum.errors import BadRequest, Overloaded
from kvorum.features.hot_keys.frequent_keys import FrequentKeys
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.hot_keys import MEASUREMENT_SECONDS_MAX, TopAnswer, TopQuery

MEASUREMENTS_MAX: Final = 8  # Each measurement adds work to every request.


class _Measurement:
    """The counters of one query."""

    def __init__(self, request: OpenRequest, query: TopQuery) -> None:
        self._request = request
        self._query = query
        self._keys = FrequentKeys()
        self._reads: Counter[str] = Counter()
        self._writes: Counter[str] = Counter()

    def count(self, table: str, key: bytes, is_write: bool) -> None:
        with self._request:  # An exception fails the measurement, and not the observed request.
            (self._writes if is_write else self._reads)[table] += 1
            if key:
                self._keys.add(table, key, is_write)

    def result(self) -> TopAnswer:
        reads, writes = self._reads, self._writes
        tables = [(name, reads[name], writes[name]) for name in reads | writes]
        return TopAnswer(self._query.request, tables, *self._keys.busiest(self._query.limit))


class HotKeys(Feature):
    """The feature that serves ``kvorum top``."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self.requests = OpenRequests(shared, "the count of the busiest keys", in_flight=True)
        self._running: dict[OpenRequest, _Measurement] = {}

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        # Only administrators are admitted, because the response reveals keys of every table.
        return {TopQuery: RequestHandler(self._on_query)}

    def _on_query(self, client: ClientChannel, query: TopQuery) -> None:
        if not 0 < query.duration_ms <= MEASUREMENT_SECONDS_MAX * 1000 or query.limit < 0:
            raise BadRequest(
                f"the duration must be between 1 ms and {MEASUREMENT_SECONDS_MAX} s, and the "
                "number of keys must not be negative"
            )
        self._end_abandoned()
        if len(self._running) >= MEASUREMENTS_MAX:
            raise Overloaded(
                f"{MEASUREMENTS_MAX} measurements are already running; stop another `kvorum top`, "
                "or the measurement on an admin page"
            )
        shared = self._shared
        request = self.requests.admit(client, query.request)
        measurement = self._running[request] = _Measurement(request, query)
        shared.key_observers.append(measurement.count)
        shared.timers.at(shared.env.now + query.duration_ms * 1000, partial(self._respond, request))

    def _respond(self, request: OpenRequest) -> None:
        if request in self._running:
            with request:
                request.respond(encode(self._running[request].result()))
            self._end(request)

    def _end(self, request: OpenRequest) -> None:
        self._shared.key_observers.remove(self._running.pop(request).count)
        request.abandon()

    def _end_abandoned(self) -> None:
        for request in list(self._running):
            if not request.is_awaited:
                self._end(request)

    @override
    def on_probe_interval(self) -> None:
        self._end_abandoned()

    @override
    def on_stop(self) -> None:
        for request in list(self._running):
            request.refuse(Overloaded("the node was shut down during the measurement"))
            self._end(request)
