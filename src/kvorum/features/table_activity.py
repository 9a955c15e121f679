"""Lets an idle consumer wait for the next write of a table, without polling its partitions.

A search for changes visits every partition. Waiting costs one query for each node of the region,
which responds as soon as it stores a record of the table (``wire/messages/activity.py``). Triggers
wait with a request of their own. For change feeds and ``follow()``, the node that serves them keeps
one subscription for each table, however many consumers are waiting.

The result is only a hint. A consumer searches whenever a table is not reported as quiet, and now
and then in any case. So nothing is stored, and restarts, restores, moving partitions, lost regions
and wrong clocks can only make a search happen earlier or later. A dropped table is refused.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from kvorum.durations import LONG_POLL
from kvorum.model.tables import TableSettings
from kvorum.overrides import override
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.peer_queries import NoResponse
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.activity import ActivityAnswer, ActivityQuery, Stamp, StampQuery

MEMBER_TIMEOUT_US: Final = 500_000  # How long a member may take beyond the wait.
# After one replica has reported a write, the others get this long to report the same write.
GATHER_US: Final = 20_000
UNUSED_US: Final = 60_000_000  # Writes are no longer counted if nobody has asked for this long.
REQUESTS_MAX: Final = 10_000
# A subscription hears from each member at most this often, and consumers search no more often.
WAKE_INTERVAL_US: Final = 50_000

Subscriber = Callable[[bytes], None]  # Receives the id of a table that may have been written.


class _LocalStamp:
    """This node's stamp for one table, and the callbacks that wait for it to change."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        # The stamp starts at the wall time, so that it differs from the stamps before a restart.
        self._value = shared.env.wall
        self._waiting: dict[Callable[[int], None], None] = {}
        self.asked_at = 0

    def wait(self, known: int, wait_ms: int, callback: Callable[[int], None]) -> None:
        """Call ``callback`` once, when the stamp differs from ``known`` or the wait has ended."""
        now = self.asked_at = self._shared.env.now
        if known != self._value:
            callback(self._value)
            return
        self._waiting[callback] = None
        self._shared.timers.at(now + _limited(wait_ms) * 1000, partial(self._on_timeout, callback))

    def _on_timeout(self, callback: Callable[[int], None]) -> None:
        if callback in self._waiting:
            del self._waiting[callback]
            callback(self._value)

    def on_write(self, key: bytes) -> None:
        self._value += 1
        while self._waiting:  # The callbacks must not run in the middle of the write.
            callback, _ = self._waiting.popitem()
            self._shared.timers.at(self._shared.env.now, partial(callback, self._value))


class _Wait:
    """A client's request, which collects the stamps of the region's members."""

    def __init__(
        self, shared: SharedState, request: OpenRequest, query: ActivityQuery, members: list[int]
    ) -> None:
        self._shared = shared
        self._request = request
        self._number = query.request
        self._gather_us = GATHER_US if query.wait_ms else MEMBER_TIMEOUT_US
        known = dict(query.stamps)
        self.stamps = {member: known.get(member, 0) for member in members}
        self._awaited = len(members)
        self._silent = 0
        self._has_changed = False

    def on_result(self, member: int, result: Stamp | NoResponse) -> None:
        if isinstance(result, Stamp):
            self.on_stamp(member, result.stamp)
        else:
            self._silent += 1
            self.on_stamp(member, self.stamps[member])

    def on_stamp(self, member: int, stamp: int) -> None:
        if stamp != self.stamps[member] and not self._has_changed:
            self._has_changed = True
            self._shared.timers.at(self._shared.env.now + self._gather_us, self._respond)
        self.stamps[member] = stamp
        self._awaited -= 1
        if not self._awaited:
            self._respond()

    def _respond(self) -> None:
        if not self._request.is_open:
            return
        with self._request:
            is_quiet = not self._has_changed and self._silent <= self._shared.ring.n // 2
            response = ActivityAnswer(self._number, list(self.stamps.items()), is_quiet)
            self._request.respond(encode(response))


class _Subscription:
    """Keeps a query for one table's stamp open at each member of the region."""

    def __init__(self, core: Core, table_id: bytes, local: Callable[[bytes], _LocalStamp]) -> None:
        self._core = core
        self._table_id = table_id
        self._local = local
        self.subscribers: dict[Subscriber, None] = {}
        # The last stamp of each member. A member's first stamp counts as a write, so that no write
        # is missed between a subscriber's search and the arrival of the query.
        self._stamps: dict[int, int] = {}
        self.asking: set[int] = set()  # The members with an open or scheduled query.

    def ask_all(self) -> None:
        """Query the members that are not being queried, such as those that were unreachable."""
        core = self._core
        for member in (core.me, *core.peer_ids):
            if member not in self.asking and not core.ring.is_remote(member):
                self._ask(member)

    def wake(self) -> None:
        for subscriber in list(self.subscribers):
            subscriber(self._table_id)

    def _ask(self, member: int) -> None:
        core, known = self._core, self._stamps.get(member, 0)
        self.asking.discard(member)
        if not self.subscribers:
            return
        wait_ms = LONG_POLL.us // 1000
        if member == core.me:
            self.asking.add(member)
            self._local(self._table_id).wait(known, wait_ms, partial(self._on_stamp, member))
        elif core.peer_features.handles(member, StampQuery) or member in core.env.on_demand:
            query = StampQuery(0, self._table_id, known, wait_ms)
            timeout = LONG_POLL.us + MEMBER_TIMEOUT_US
            if core.queries.ask(member, query, Stamp, partial(self._on_result, member), timeout):
                self.asking.add(member)

    def _on_result(self, member: int, result: Stamp | NoResponse) -> None:
        self._on_stamp(member, result.stamp if isinstance(result, Stamp) else 0)

    def _on_stamp(self, member: int, stamp: int) -> None:
        """Handle a member's stamp. It is 0 after a failure, when other owners have to take over."""
        has_changed = stamp != self._stamps.get(member, 0)
        self._stamps[member] = stamp
        self._core.timers.at(self._core.env.now + WAKE_INTERVAL_US, partial(self._ask, member))
        if has_changed:
            self.wake()


class TableActivity(Feature):
    """Counts the writes of the tables for which consumers are waiting."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._stamps: dict[bytes, _LocalStamp] = {}
        self.requests = OpenRequests(core, "a wait for writes")
        self._subscriptions: dict[bytes, _Subscription] = {}

    def subscribe(self, table_id: bytes, subscriber: Subscriber) -> None:
        """Call ``subscriber`` soon after each later write of a table in this region.

        It is also called when the table's settings or the topology change, or a member fails. It
        should only schedule its work.
        """
        subscription = self._subscriptions.get(table_id)
        if subscription is None:
            subscription = _Subscription(self._core, table_id, self._stamp_of)
            self._subscriptions[table_id] = subscription
        subscription.subscribers[subscriber] = None
        subscription.ask_all()

    def unsubscribe(self, table_id: bytes, subscriber: Subscriber) -> None:
        del self._subscriptions[table_id].subscribers[subscriber]

    @override
    def on_table(self, settings: TableSettings) -> None:
        if settings.id in self._subscriptions:
            self._subscriptions[settings.id].wake()

    @override
    def on_topology(self, changed: list[int]) -> None:
        for subscription in self._subscriptions.values():
            subscription.wake()

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {ActivityQuery: RequestHandler(self._on_query, readers)}

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {StampQuery: self._on_stamp_query, Stamp: self._core.queries.on_response}

    @override
    def on_probe_interval(self) -> None:
        for table_id, subscription in list(self._subscriptions.items()):
            if subscription.subscribers:
                subscription.ask_all()
            elif not subscription.asking:
                del self._subscriptions[table_id]
        for table_id, stamp in list(self._stamps.items()):
            if self._core.env.now >= stamp.asked_at + UNUSED_US:
                del self._stamps[table_id]
                self._core.records.remove_observer(table_id, stamp.on_write)

    def _stamp_of(self, table_id: bytes) -> _LocalStamp:
        stamp = self._stamps.get(table_id)
        if stamp is None:
            stamp = self._stamps[table_id] = _LocalStamp(self._core)
            self._core.records.add_observer(table_id, stamp.on_write)
        return stamp

    def _on_query(self, client: ClientChannel, query: ActivityQuery) -> None:
        core, table_id, wait_ms = self._core, query.table_id, _limited(query.wait_ms)
        core.tables.live(table_id)
        self.requests.make_room(client, REQUESTS_MAX, "waiting triggers")
        with self.requests.admit(client, query.request) as request:
            peers = [peer for peer in core.peer_ids if not core.ring.is_remote(peer)]
            wait = _Wait(core, request, query, [core.me, *peers])
            timeout = wait_ms * 1000 + MEMBER_TIMEOUT_US
            for peer in peers:
                forwarded = StampQuery(0, table_id, wait.stamps[peer], wait_ms)
                on_result = partial(wait.on_result, peer)
                if not (
                    core.peer_features.handles(peer, StampQuery)
                    and core.queries.ask(peer, forwarded, Stamp, on_result, timeout)
                ):
                    on_result(NoResponse.DISCONNECTED)
            on_stamp = partial(wait.on_stamp, core.me)
            self._stamp_of(table_id).wait(wait.stamps[core.me], wait_ms, on_stamp)

    def _on_stamp_query(self, member: int, query: StampQuery) -> None:
        def respond(stamp: int) -> None:
            self._core.env.send(member, Stamp(query.request, stamp))

        self._stamp_of(query.table_id).wait(query.stamp, query.wait_ms, respond)


def _limited(wait_ms: int) -> int:
    return max(0, min(wait_ms, LONG_POLL.us // 1000))
