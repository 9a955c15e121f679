"""Lets an idle consumer wait for the next write of a table, without polling its partitions.

A search for changes visits every partition. The node that serves consumers instead keeps one
**subscription** for each table, however many are waiting. That is an open query at each node of the
region, which responds as soon as it stores a record of the table (``wire/messages/activity.py``).
The response also tells where to search (``targeted_search.py``).

The result is only a hint. A consumer searches whenever a table is not reported as quiet, and now
and then in any case. So nothing is stored, and restarts, restores, moving partitions, lost regions
and wrong clocks can only make a search happen earlier or later. A dropped table is refused.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from kvorum.base.durations import LONG_POLL, QUIET_PERIOD
from kvorum.base.overrides import override
from kvorum.model.tables import TableSettings
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.replicas.actions import READ, SYNC, WRITE
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.timers import Timer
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
        self._waiting: dict[Callable[[int], None], Timer] = {}
        self._asked_at = 0

    @property
    def is_unused(self) -> bool:
        return not self._waiting and self._shared.env.now >= self._asked_at + UNUSED_US

    def read(self) -> int:
        """Return the stamp, and keep it in use."""
        self._asked_at = self._shared.env.now
        return self._value

    def wait(self, known: int, wait_ms: int, callback: Callable[[int], None]) -> None:
        """Call ``callback`` once, when the stamp differs from ``known`` or the wait has ended."""
        if known != self.read():
            callback(self._value)
            return
        timer = Timer(self._shared.timers, partial(self._on_timeout, callback))
        timer.start(max(0, min(wait_ms * 1000, QUIET_PERIOD.us)))
        self._waiting[callback] = timer

    def _on_timeout(self, callback: Callable[[int], None]) -> None:
        del self._waiting[callback]
        callback(self._value)

    def on_write(self, key: bytes) -> None:
        self._value += 1
        while self._waiting:  # The callbacks must not run in the middle of the write.
            callback, timer = self._waiting.popitem()
            timer.close()
            self._shared.timers.at(self._shared.env.now, partial(callback, self._value))


class QuietPeriod:
    """The time between two reports of one member about one table."""

    def __init__(self) -> None:
        self.results: dict[str, Any] = {}  # The results that searches have kept.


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
        self._asked_at: dict[int, int] = {}
        self._unreachable: list[int] = []  # As of the last call of ``check_members``.
        self.periods: dict[int, QuietPeriod] = {}
        # A write can change what a member has to offer although only other owners report it. All
        # quiet periods therefore end some time after a report. It is 0 if none has arrived.
        self._periods_end_at = 0

    def stamp_of(self, member: int) -> int:
        """Return a member's last stamp, or 0 if the member would not report its next write."""
        is_reachable = member == self._core.me or self._core.env.reaches(member)
        return self._stamps.get(member, 0) if member in self.asking and is_reachable else 0

    def awaits_first_stamp(self, member: int) -> bool:
        return member in self.asking and member not in self._stamps

    def quiet_period(self, member: int) -> QuietPeriod | None:
        if 0 < self._periods_end_at <= self._core.env.now:
            self._periods_end_at = 0
            self.periods.clear()
        if not (self.stamp_of(member) and self._core.env.prefers(member)):
            return None
        return self.periods.setdefault(member, QuietPeriod())

    def ask_all(self) -> None:
        """Query the members that are not being queried, such as those that were unreachable."""
        for member in _members_of_region(self._core):
            if member not in self.asking:
                self._ask(member)

    def check_members(self) -> None:
        """Wake the subscribers if a member has stopped responding, or responds again."""
        unreachable = _unreachable_members(self._core)
        if unreachable != self._unreachable:
            self._unreachable = unreachable
            self.reset()

    def reset(self) -> None:
        """Have the subscribers search all members."""
        self.periods.clear()
        self.wake()

    def wake(self) -> None:
        for subscriber in list(self.subscribers):
            subscriber(self._table_id)

    def _ask(self, member: int, is_second: bool = False) -> None:
        core, known = self._core, self._stamps.get(member, 0)
        self.asking.discard(member)
        # The first query only learns the stamp. The second is sent even if the consumer is between
        # two requests, because quiet periods need an open query.
        if not (self.subscribers or is_second):
            self.periods.pop(member, None)
            return
        self._asked_at[member] = core.env.now
        # Without a permanent connection, only the query's timeout shows that the member has failed.
        wait_us = (LONG_POLL if member in core.env.on_demand else QUIET_PERIOD).us
        if member == core.me:
            self.asking.add(member)
            on_stamp = partial(self._on_stamp, member)
            self._local(self._table_id).wait(known, wait_us // 1000, on_stamp)
        elif core.peer_features.handles(member, StampQuery) or member in core.env.on_demand:
            query = StampQuery(0, self._table_id, known, wait_us // 1000)
            timeout = wait_us + MEMBER_TIMEOUT_US
            if core.queries.ask(member, query, Stamp, partial(self._on_result, member), timeout):
                self.asking.add(member)

    def _on_result(self, member: int, result: Stamp | NoResponse) -> None:
        self._on_stamp(member, result.stamp if isinstance(result, Stamp) else 0)

    def _on_stamp(self, member: int, stamp: int) -> None:
        """Handle a member's stamp. It is 0 after a failure, when other owners have to take over."""
        known, now = self._stamps.get(member, 0), self._core.env.now
        self._stamps[member] = stamp
        self.periods.pop(member, None)
        self._core.timers.at(
            max(now, self._asked_at[member] + WAKE_INTERVAL_US),
            partial(self._ask, member, stamp != 0 and not known),
        )
        if stamp != known:
            if known and not self._periods_end_at:
                self._periods_end_at = now + 2 * LONG_POLL.us
            self.wake()


class _Wait:
    """A trigger's request, which ends when the stamps differ from those that the trigger knows."""

    def __init__(
        self, core: Core, request: OpenRequest, query: ActivityQuery, subscription: _Subscription
    ) -> None:
        self._core = core
        self._request = request
        self._query = query
        self._subscription = subscription
        self._known = dict(query.stamps)
        self._timer = Timer(core.timers, self._respond)

    def begin(self) -> None:
        wait_us = min(self._query.wait_ms * 1000, LONG_POLL.us)
        self._timer.start(wait_us if wait_us > 0 else MEMBER_TIMEOUT_US)
        self._subscription.subscribers[self._on_report] = None
        self._subscription.ask_all()
        self._on_report(self._query.table_id)

    def _on_report(self, table_id: bytes) -> None:
        members = _members_of_region(self._core)
        if self._query.wait_ms > 0:
            if changed := sum(map(self._has_changed, members)):
                has_all_replicas = changed >= min(self._core.ring.n, len(members))
                self._timer.start_within(0 if has_all_replicas else GATHER_US)
        elif not any(map(self._subscription.awaits_first_stamp, members)):
            self._timer.start_within(0)

    def _has_changed(self, member: int) -> bool:
        return self._subscription.stamp_of(member) not in (0, self._known.get(member))

    def _respond(self) -> None:
        core, subscription = self._core, self._subscription
        self._timer.close()
        del subscription.subscribers[self._on_report]
        with self._request:
            members = _members_of_region(core)
            stamps = {member: subscription.stamp_of(member) for member in members}
            silent = list(stamps.values()).count(0)
            response = ActivityAnswer(
                self._query.request,
                [(member, stamp or self._known.get(member, 0)) for member, stamp in stamps.items()],
                silent <= core.ring.n // 2 and not any(map(self._has_changed, members)),
                suits_consumers(core),
            )
            self._request.respond(encode(response))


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
        subscription = self._subscription_of(table_id)
        subscription.subscribers[subscriber] = None
        subscription.ask_all()

    def unsubscribe(self, table_id: bytes, subscriber: Subscriber) -> None:
        del self._subscriptions[table_id].subscribers[subscriber]

    def quiet_period(self, table_id: bytes, member: int) -> QuietPeriod | None:
        """Return another member's quiet period, or None if it may not report its next write."""
        subscription = self._subscriptions.get(table_id)
        return None if subscription is None else subscription.quiet_period(member)

    def end_quiet_periods(self, table_id: bytes) -> None:
        if table_id in self._subscriptions:
            self._subscriptions[table_id].periods.clear()

    def _subscription_of(self, table_id: bytes) -> _Subscription:
        if table_id not in self._subscriptions:
            self._subscriptions[table_id] = _Subscription(self._core, table_id, self._stamp_of)
        return self._subscriptions[table_id]

    @override
    def on_table(self, settings: TableSettings) -> None:
        if settings.id in self._subscriptions:
            self._subscriptions[settings.id].reset()

    @override
    def on_topology(self, changed: list[int]) -> None:
        for subscription in self._subscriptions.values():
            subscription.reset()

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
                subscription.check_members()
            elif not subscription.asking or self._core.registry.live(table_id) is None:
                del self._subscriptions[table_id]
        for table_id, stamp in list(self._stamps.items()):
            if stamp.is_unused:
                del self._stamps[table_id]
                self._core.records.remove_observer(table_id, stamp.on_write)

    def _stamp_of(self, table_id: bytes) -> _LocalStamp:
        stamp = self._stamps.get(table_id)
        if stamp is None:
            stamp = self._stamps[table_id] = _LocalStamp(self._core)
            self._core.records.add_observer(table_id, stamp.on_write)
        return stamp

    def _on_query(self, client: ClientChannel, query: ActivityQuery) -> None:
        self._core.tables.live(query.table_id)
        self.requests.make_room(client, REQUESTS_MAX, "waiting triggers")
        with self.requests.admit(client, query.request) as request:
            _Wait(self._core, request, query, self._subscription_of(query.table_id)).begin()

    def _on_stamp_query(self, member: int, query: StampQuery) -> Stamp | None:
        local = self._stamp_of(query.table_id)
        if (current := local.read()) != query.stamp:
            return Stamp(query.request, current)

        def respond(stamp: int) -> None:
            self._core.env.send(member, Stamp(query.request, stamp))

        local.wait(query.stamp, query.wait_ms, respond)
        return None


def suits_consumers(core: Core) -> bool:
    """Return whether a consumer should keep using this node, because no other would serve better.

    Otherwise the consumer uses the nodes in turn, of which some may see more changes.
    """
    return core.conditions.find(READ | WRITE | SYNC) is None and not _unreachable_members(core)


def _members_of_region(core: Core) -> list[int]:
    return [core.me, *(peer for peer in core.peer_ids if not core.ring.is_remote(peer))]


def _unreachable_members(core: Core) -> list[int]:
    return [peer for peer in _members_of_region(core)[1:] if not core.env.reaches(peer)]
