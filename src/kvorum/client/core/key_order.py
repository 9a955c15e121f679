"""Keeps a client's unfinished writes of one key in the order in which they were submitted.

A write *follows* the previous write of its key: it goes to the same node, and names that write as
its predecessor. The node refuses it unless the predecessor was written first
(``protocol/requests/put_order.py``). A write that was refused for that reason, or cannot follow,
waits until the earlier write has been resent or has finished.

A put that moves to another node gets a new timestamp, and would overtake its followers. So puts
that move only by default give that up when they are sent together.

The exception is an earlier write that is stuck on an unresponsive node and may not move. Waiting
for it would make the key unwritable, so a write that the caller makes later counts as concurrent.
A later write can also overtake one that is on a node without a quorum, unless that node has
offered a partial read (``partial_reads.py``).

If the stuck write started late, it could undo the later one. The later write therefore waits until
the stuck attempt is harmless, and the overtaken write is never sent again. Writes that are harmless
in any order are exempt: counter additions, puts with a context, and changes of other elements.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from kvorum.client.core.node_connection import (
    OVERDUE_AFTER_US,
    QUORUM_FAILURE_PENALTY_US,
    NodeConnection,
)
from kvorum.client.core.partial_reads import is_silent
from kvorum.client.core.slow_nodes import DELAY_MIN_US
from kvorum.client.ops.request_state import SENT, State
from kvorum.client.ops.requests import Put
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    EXACT_LIFETIME,
    REMOVE_EQUAL_JSON,
    decode_change,
    has_option,
)
from kvorum.wire.client_frames import CHANGE, TOUCH
from kvorum.wire.put_deadlines import DEADLINE_MARGIN_US, YIELD_AFTER_US

# A write does not follow if it would inherit a deadline that is closer than this after its upload.
TIME_LEFT_MIN_US: Final = 40_000

# After this many refusals for its order, a write waits until the earlier write has finished. This
# bounds the retries of a series of writes that store nothing, such as touches of a missing key.
OUT_OF_ORDER_MAX: Final = 3


class KeyOrder:
    """Links the unfinished writes of each key through ``Put.earlier`` and ``Put.later``."""

    def __init__(self) -> None:
        self._latest: dict[bytes, Put[Any]] = {}
        self.has_unblocked = False
        self._unblocked: deque[Put[Any]] = deque()  # Blocked writes that should be routed again.
        # For the keys of writes that have ended with an unknown outcome while an attempt could
        # still start, the time at which that attempt expires.
        self.abandoned_until: dict[bytes, int] = {}

    def append(self, put: Put[Any]) -> None:
        """Add a write. Its table's id may still be unknown, and may change before it is done."""
        key = (put.table.encode() or put.table_id) + b"\0" + put.partition_key
        if put.sort_key:
            key += b"\0" + put.sort_key
        put.order_key = key
        earlier = self._latest.get(key)
        self._latest[key] = put
        if earlier is not None:
            put.earlier, earlier.later = earlier, put

    def note_abandoned(self, put: Put[Any], now: int) -> None:
        """Make later writes wait for the last attempt of a write that has failed.

        Only a forwarded attempt can outlive its write, which otherwise waits for its owner.
        """
        is_on_its_way = put.in_doubt and not put.to_owner and put.harmless_at > now
        if is_on_its_way and put.can_undo_later_write:
            until = self.abandoned_until
            if until and next(iter(until.values())) <= now:
                until = self.abandoned_until = {key: at for key, at in until.items() if at > now}
            until[put.order_key] = max(put.harmless_at, until.get(put.order_key, 0))

    def remove(self, put: Put[Any]) -> None:
        earlier, later = put.earlier, put.later
        if earlier is not None:
            earlier.later = later
        if later is not None:
            later.earlier = earlier
            # The offer of a partial read must not hold up a write behind a stuck one that its
            # predecessor has bypassed. After any other refusal it waits, which keeps the order.
            if put.is_concurrent and earlier is not None and later.failures.offered_at:
                later.is_concurrent = True
            self.unblock(later)
        elif earlier is not None:
            self._latest[put.order_key] = earlier
        else:
            self._latest.pop(put.order_key, None)
        put.unlink()

    def unblock(self, put: Put[Any]) -> None:
        if put.state is State.BLOCKED:
            self._unblocked.append(put)
            self.has_unblocked = True

    def take_unblocked(self) -> Put[Any]:
        self.has_unblocked = len(self._unblocked) > 1
        return self._unblocked.popleft()


def connection_to_follow(put: Put[Any], earlier: Put[Any], now: int) -> NodeConnection | None:
    """Return the connection on which a write can be sent right behind the earlier write."""
    connection = earlier.connection
    if earlier.state is not SENT or connection is None or not _is_usable(connection, put, now):
        return None
    if earlier.counter > put.counter or put.failures.out_of_order >= OUT_OF_ORDER_MAX:
        return None
    upload_us = 2 * connection.upload.expected_us(connection.upload.backlog + len(put.value))
    needed_us = TIME_LEFT_MIN_US + upload_us
    if earlier.expiry and earlier.expiry - connection.clock_offset < now + needed_us:
        return None
    if earlier.retries_by_default and earlier.repeatable:
        is_delayed = now - max(connection.last_received_at, earlier.sent_at) > DELAY_MIN_US
        if is_delayed or earlier.in_doubt:
            return None  # The earlier put must remain free to move.
    return None if put.retries_by_default and put.in_doubt else connection


def must_wait(put: Put[Any], earlier: Put[Any], now: int) -> bool:
    """Return whether a write that cannot follow the earlier write has to wait for it."""
    if earlier.repeatable or (not put.is_concurrent and _are_sent_together(earlier, put)):
        return True
    connection = earlier.connection
    if earlier.in_doubt:
        return False
    if connection is None or _is_usable(connection, put, now):
        return True
    # A write that is searching for a quorum is not stuck. It will be refused and sent to another
    # node, where it would replace the writes that had overtaken it.
    is_searching = (
        earlier.failures.offered_at > 0
        or put.failures.offered_at > 0
        or now - connection.offered_at < QUORUM_FAILURE_PENALTY_US
    )
    return is_searching and connection.ready and not is_silent(connection, now)


def overtake(put: Put[Any], is_following: bool, now: int) -> int:
    """Stop the earlier writes that could undo a write, and return 0 if it may be sent now.

    Otherwise nothing changes, and the result is the time at which to try again. A
    write that ``is_following`` passes only the writes that its predecessors have passed.
    """
    passed: list[Put[Any]] = []
    harmless_at = 0
    earlier = put.earlier
    while earlier is not None:
        if is_following:
            is_following = not earlier.is_concurrent
        elif not earlier.is_overtaken and _can_undo(earlier, put):
            passed.append(earlier)
            harmless_at = max(harmless_at, _harmless_at(earlier, put))
            if _is_only_busy(earlier.connection, now):
                harmless_at = max(harmless_at, now + OVERDUE_AFTER_US)
        earlier = earlier.earlier
    if harmless_at > now:
        return harmless_at
    for write in passed:
        write.is_overtaken = True
    return 0


def _harmless_at(earlier: Put[Any], put: Put[Any]) -> int:
    """Return the time from which the current attempt of an earlier write cannot undo a write."""
    if earlier.yields and not put.flags & TOUCH:  # A touch leaves no new value to yield to.
        return min(earlier.harmless_at, earlier.sent_at + YIELD_AFTER_US + DEADLINE_MARGIN_US)
    return earlier.harmless_at


def _is_only_busy(connection: NodeConnection | None, now: int) -> bool:
    """Return whether a node is likely to respond soon, so that its write need not fail."""
    return (
        connection is not None
        and connection.ready
        and not (is_silent(connection, now) or connection.lacks_quorum(now))
    )


def _can_undo(earlier: Put[Any], put: Put[Any]) -> bool:
    """Return whether an earlier write would undo a write if it took effect after it."""
    if not earlier.can_undo_later_write:
        return False
    resolution = put.resolution
    is_element_table = resolution is Resolution.SET or resolution is Resolution.MAP
    if not (is_element_table and earlier.flags & put.flags & CHANGE):
        return True
    first, second = earlier.value, put.value
    if not (first and second) or has_option(first, REMOVE_EQUAL_JSON):
        return True
    if has_option(first, EXACT_LIFETIME) and put.options.ttl not in (0, earlier.options.ttl):
        return True
    before, after = decode_change(first, resolution), decode_change(second, resolution)
    if has_option(second, REMOVE_EQUAL_JSON) and any(before.values()):
        return True
    return any(after.get(name, content) != content for name, content in before.items())


def _are_sent_together(earlier: Put[Any], put: Put[Any]) -> bool:
    are_bulk = earlier.waits_for_link and put.waits_for_link
    return are_bulk or put.sent_at >= 0 or put.submitted_at <= earlier.first_sent_at


def _is_usable(connection: NodeConnection, put: Put[Any], now: int) -> bool:
    return connection.is_healthy(now) and connection not in put.failures.tried
