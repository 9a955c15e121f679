"""Lets change feed requests wait for the next change, at almost no cost while there is none.

Reading a feed visits every partition (``change_feed.py``). Requests that wait at the same position
therefore form a **group**, which reads once for all of them. A group sleeps until a node of the
region reports a write of its table (``table_activity.py``). It outlives its requests for a while,
so that a consumer can renew an expired request without causing a read.

Reports only decide when a group reads. Every position that a consumer receives comes from a read,
so a lost report can delay a change but never skip it. A sleeping group also reads now and then,
to move its position past the entries of other tables before many of them accumulate.
"""

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from itertools import islice
from operator import le
from typing import Final

from msgspec.structs import replace

from kvorum.base.overrides import override
from kvorum.errors import Refused
from kvorum.features.atomic.change_feed import ChangeFeeds, check_capacity
from kvorum.features.table_activity import WAKE_INTERVAL_US, TableActivity, suits_consumers
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.timers import RETRY_PAUSE_US, Timer, Timers
from kvorum.wire.codec import decode_answer, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Message
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery

# The longest time for which a request waits for changes. The consumer then sends a new one,
# which is most of the cost of an idle feed. A disconnected consumer may be noticed only this late.
WAIT_MAX_US: Final = 20_000_000
# How long a group sleeps if other tables have been written, and if they have not. With many
# groups, each sleeps longer, so that a node makes about five such reads per second.
BUSY_SLEEP_US: Final = 1_000_000
QUIET_SLEEP_US: Final = 10_000_000
SLEEP_PER_GROUP_US: Final = 200_000
STAGGER_US: Final = 2_000  # The groups of a table wake this far apart, to keep loop steps short.
MERGE_CANDIDATES_MAX: Final = 32  # A group tries to merge with this many others after a read.


class _State(Enum):
    SLEEPING = auto()
    WOKEN = auto()  # A read is about to begin.
    READING = auto()
    WOKEN_WHILE_READING = auto()  # The read may miss the write, so another must follow.
    ENDED = auto()


class _Group:
    """The requests that wait at one position of a table's feed."""

    def __init__(
        self, query: ChangesQuery, timers: Timers, on_due: Callable[["_Group"], None]
    ) -> None:
        # The query for the group's next read.
        self.query = replace(query, wait_ms=0, confirms_end=False)
        # The table has no changes from this position to that of ``query``. It is None until a
        # symbolic position such as ``NOW`` is resolved, because its meaning depends on the time.
        is_resolved = len(query.position) > 1 and min(query.position) >= 0
        self.since = query.position if is_resolved else None
        self.requests: dict[OpenRequest, _Waiter] = {}
        self.state = _State.WOKEN
        # The time at which the last read began.
        self.read_at = 0
        self.read_timer = Timer(timers, partial(on_due, self))

    def schedule_read(self, state: _State, at: int) -> None:
        self.state = state
        self.read_timer.start_at(at)

    def accepts(self, query: ChangesQuery) -> bool:
        """Return whether a new request waits for the same response as this group."""
        return (
            self.since is not None
            and query.knows_changes_lost == self.query.knows_changes_lost
            and query.changes_max == self.query.changes_max
            and query.may_skip == self.query.may_skip
            and query.position in (self.query.position, self.since)
        )

    def has_passed(self, other: "_Group") -> bool:
        """Return whether this group has found no changes after another group's position."""
        return (
            self.since is not None
            and other.query.knows_changes_lost == self.query.knows_changes_lost
            and other.query.changes_max == self.query.changes_max
            and other.query.may_skip == self.query.may_skip
            and all(map(le, other.query.position, self.query.position))
            and all(map(le, self.since, other.query.position))
        )


class _Waiter:
    """One waiting request. It does not keep its own position, which can be large."""

    __slots__ = ("confirms_end", "deadline", "group", "number", "request")

    def __init__(
        self, request: OpenRequest, query: ChangesQuery, deadline: int, group: _Group
    ) -> None:
        self.request = request
        self.number = query.request
        self.confirms_end = query.confirms_end
        self.deadline = deadline
        self.group = group

    def respond(self, response: Message) -> None:
        del self.group.requests[self.request]
        with self.request:
            self.request.respond(encode(replace(response, request=self.number)))


class _ReadChannel(ClientChannel):
    """Receives the response to a group's read."""

    def __init__(self, on_response: Callable[[Message], None]) -> None:
        super().__init__()
        self._on_response = on_response

    @override
    def send(self, frame: bytes) -> None:
        self._on_response(decode_answer(frame[LENGTH_BYTES:]))


class WaitingFeeds:
    """The change feed requests that wait at one node of the primary region."""

    def __init__(self, core: Core, feeds: ChangeFeeds) -> None:
        self._core = core
        self._feeds = feeds
        # The groups of each table, by table id and oldest first.
        self._groups: dict[bytes, dict[_Group, None]] = {}
        self._group_count = 0

    def on_query(self, client: ClientChannel, query: ChangesQuery) -> None:
        """Accept a consumer's request, and respond as soon as there is a change."""
        core, feeds = self._core, self._feeds
        feeds.check_table(query.table_id)
        check_capacity(feeds.requests, client)
        if query.wait_ms <= 0:
            feeds.serve(client, query)
            return
        with feeds.requests.admit(client, query.request, query.table_id) as request:
            groups = self._groups.get(query.table_id, ())
            existing = next((group for group in groups if group.accepts(query)), None)
            group = existing or self._add_group(query)
            deadline = core.env.now + min(query.wait_ms * 1000, WAIT_MAX_US)
            waiter = group.requests[request] = _Waiter(request, query, deadline, group)
            core.timers.at(deadline, partial(self._on_deadline, waiter))
            if existing is None:
                self._read(group)

    def wake(self, table_id: bytes) -> None:
        """Make the groups of a table read soon."""
        at = self._core.env.now
        for group in self._groups.get(table_id, ()):
            if group.state is _State.READING:
                group.state = _State.WOKEN_WHILE_READING
            elif group.state is _State.SLEEPING:
                group.schedule_read(_State.WOKEN, max(at, group.read_at + WAKE_INTERVAL_US))
                at += STAGGER_US

    def _add_group(self, query: ChangesQuery) -> _Group:
        self._core.feature(TableActivity).subscribe(query.table_id, self.wake)
        group = _Group(query, self._core.timers, self._on_due)
        self._groups.setdefault(query.table_id, {})[group] = None
        self._group_count += 1
        return group

    def _end_group(self, group: _Group) -> None:
        table_id = group.query.table_id
        group.state = _State.ENDED
        group.read_timer.close()
        # The deadlines of requests refer to the group for a while, and its positions can be large.
        group.query.position, group.since = [], None
        self._group_count -= 1
        del self._groups[table_id][group]
        if not self._groups[table_id]:
            del self._groups[table_id]
            self._core.feature(TableActivity).unsubscribe(table_id, self.wake)

    def _on_deadline(self, waiter: _Waiter) -> None:
        """Report that there was no change. If the group is awake, its read responds instead."""
        group = waiter.group
        if group.state is _State.SLEEPING and waiter.request in group.requests:
            keep_node = suits_consumers(self._core)
            self._end_wait(waiter, ChangesAnswer(0, group.query.position, [], keep_node=keep_node))

    def _end_wait(self, waiter: _Waiter, response: ChangesAnswer) -> None:
        """Send a response without changes, unless a majority has to confirm it."""
        if waiter.confirms_end:
            del waiter.group.requests[waiter.request]
            query = replace(waiter.group.query, request=waiter.number, may_skip=False)
            query.confirms_end = True
            self._feeds.serve_admitted(waiter.request, query)
        else:
            waiter.respond(response)

    def _on_due(self, group: _Group) -> None:
        if group.requests:
            self._read(group)
        else:
            self._end_group(group)

    def _read(self, group: _Group) -> None:
        group.state, group.read_at = _State.READING, self._core.env.now
        channel = _ReadChannel(partial(self._on_read, group))
        try:
            self._feeds.check_table(group.query.table_id)
        except Refused as error:
            channel.refuse(0, error)
        else:
            self._feeds.serve(channel, replace(group.query))

    def _on_read(self, group: _Group, response: Message) -> None:
        try:
            self._advance(group, response)
        except Exception as error:
            text = self._feeds.requests.contain(error)
            for request in group.requests:
                request.fail(text)
            if group.state is not _State.ENDED:
                self._end_group(group)

    def _advance(self, group: _Group, response: Message) -> None:
        """Pass on the changes or the error that a read has found, or else keep waiting."""
        if not isinstance(response, ChangesAnswer) or response.changes:
            self._end_group(group)
            for waiter in list(group.requests.values()):
                waiter.respond(response)
            return
        now = self._core.env.now
        has_advanced = group.since is not None and response.position != group.query.position
        group.query.position = response.position
        group.since = group.since or response.position
        if response.unread:
            group.schedule_read(_State.WOKEN, now + RETRY_PAUSE_US)
        elif group.state is _State.WOKEN_WHILE_READING:
            group.schedule_read(_State.WOKEN, max(now, group.read_at + WAKE_INTERVAL_US))
        else:
            self._merge_into(group)
            sleep_us = BUSY_SLEEP_US if has_advanced else QUIET_SLEEP_US
            sleep_us = max(sleep_us, self._group_count * SLEEP_PER_GROUP_US)
            group.schedule_read(_State.SLEEPING, now + sleep_us)
        for waiter in [each for each in group.requests.values() if each.deadline <= now]:
            self._end_wait(waiter, response)

    def _merge_into(self, group: _Group) -> None:
        """Take over the requests of the sleeping groups whose positions a group has passed."""
        for other in list(islice(self._groups[group.query.table_id], MERGE_CANDIDATES_MAX)):
            if other.state is _State.SLEEPING and group.has_passed(other):
                for waiter in other.requests.values():
                    waiter.group = group
                group.requests |= other.requests
                other.requests = {}
                self._end_group(other)
