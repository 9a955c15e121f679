"""Sends queries to other members, and matches the responses to them.

The first field of a query is its id, and the response repeats it in its own first field. The caller
passes a placeholder there, and names ``on_response`` as the message handler of the response's type:

    queries.ask(member, LocalRead(0, key), LocalRecord, on_result)

A query times out after a period in which no transfer to or from the member has advanced
(``wire/progress.py``), so a response of any size can cross a slow link.

A response counts only if its id, its sender and its type are those of an open query. Ids start at a
random number, because a member may still respond to a query of this node's previous process.

A response that a handler returns travels on the query's connection, and the query ends if that
closes. A response that the member sends later travels on the member's own connection, whose loss
this node may not notice. Open queries are therefore sent again when the member reopens that
connection, so **a member must be able to receive every query twice.**

A response describes one process of the member, and a restart can lose the state that it confirmed.
``ask_all`` therefore discards the response of a member that restarts before the others have
responded. A caller that relies on responses for longer collects them in ``Confirmations``.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.protocol.environment import Environment
from kvorum.protocol.timers import Timer, Timers
from kvorum.wire.messages import Message

R = TypeVar("R", bound=Message)

RANDOM_ID_BYTES: Final = 7  # Leaves room to count upward within a signed 64-bit integer.
BINARY_ID_BYTES: Final = 8  # The length of an id in a message that declares it as bytes.


class NoResponse(Enum):
    """Why a query has ended without a response. The member may have received it nevertheless."""

    TIMED_OUT = "timed out"
    DISCONNECTED = "disconnected"
    RESTARTED = "restarted"  # The member has responded to ``ask_all``, but has restarted since.


# Returns the query to send again, given the original one.
Repeat = Callable[[Any], Message]


class Confirmations:
    """A set of members that have confirmed something. A member leaves the set when it restarts."""

    __slots__ = ("_confirmed_in", "_starts")

    def __init__(self, starts: Mapping[int, bytes]) -> None:
        self._starts = starts
        self._confirmed_in: dict[int, bytes] = {}

    def add(self, member: int) -> None:
        self._confirmed_in[member] = self._starts.get(member, b"")

    def __contains__(self, member: int) -> bool:
        return self._confirmed_in.get(member) == self._starts.get(member, b"")


class _OpenQuery(NamedTuple):
    member: int
    expected: type[Message] | tuple[type[Message], ...]
    on_result: Callable[[Any], None]
    timer: Timer
    message: Message
    repeat: Repeat | None
    has_fallback: bool


class PeerQueries:
    """This node's queries that await a response."""

    def __init__(self, env: Environment, timers: Timers, nonce: bytes) -> None:
        """``nonce`` consists of random bytes that differ for each start of the node."""
        self._env = env
        self._timers = timers
        self._last_id = int.from_bytes(nonce[-RANDOM_ID_BYTES:], "big")
        self._open: dict[int | bytes, _OpenQuery] = {}
        # The nonce of each member's process, from its latest handshake.
        self._starts: dict[int, bytes] = {}

    def __len__(self) -> int:
        return len(self._open)

    def ask(
        self,
        member: int,
        query: Message,
        expected: type[R] | tuple[type[R], ...],
        on_result: Callable[[R | NoResponse], None],
        timeout_us: int | None = None,
        has_fallback: bool = False,
        repeat: Repeat | None = None,
    ) -> bool:
        """Send a query, or return False if there is no connection to the member.

        If the query was sent, ``on_result`` is called exactly once, after this method has returned.
        The default timeout is ``QUERY_TIMEOUT``, which suits a member that responds right away.
        With ``has_fallback``, the query is a single attempt: progress does not extend its timeout,
        and new connections and restarts are ignored. Use that only if the response is small, and
        if the caller can do without it at little cost. ``repeat`` updates a query that is resent.
        """
        if timeout_us is None:
            timeout_us = QUERY_TIMEOUT.us
        self._last_id += 1
        query_id: int | bytes = self._last_id
        if isinstance(_id_of(query), bytes):
            query_id = self._last_id.to_bytes(BINARY_ID_BYTES, "big")
        query = replace(query, **{query.__struct_fields__[0]: query_id})
        if not self._env.send(member, query):
            return False
        on_timer = partial(self._on_timer, query_id, self._env.now, timeout_us)
        timer = Timer(self._timers, on_timer)
        timer.start(timeout_us)
        self._open[query_id] = _OpenQuery(
            member, expected, on_result, timer, query, repeat, has_fallback
        )
        return True

    def _on_timer(self, query_id: int | bytes, sent_at: int, timeout_us: int) -> None:
        query = self._open[query_id]
        deadline = self._env.progress[query.member].deadline(sent_at, timeout_us)
        if query.has_fallback or self._env.now >= deadline:
            self._end(query_id, NoResponse.TIMED_OUT)
        else:
            query.timer.start_at(deadline)

    def ask_all(
        self,
        queries: Mapping[int, Message],
        expected: type[R],
        on_done: Callable[[dict[int, R | NoResponse]], None],
        timeout_us: int | None = None,
        has_fallback: bool = False,
    ) -> None:
        """Send each member its query, and call ``on_done`` once, with the results of all members.

        If no query can be sent, that happens before this method returns.
        """
        results: dict[int, R | NoResponse] = {}
        current = self.confirmations()

        def on_result(member: int, result: R | NoResponse) -> None:
            results[member] = result
            current.add(member)
            if len(results) < len(queries):
                return
            for asked, response in results.items():
                if not (asked in current or has_fallback or isinstance(response, NoResponse)):
                    results[asked] = NoResponse.RESTARTED
            on_done(results)

        for member, query in queries.items():
            on_own_result = partial(on_result, member)
            if not self.ask(member, query, expected, on_own_result, timeout_us, has_fallback):
                results[member] = NoResponse.DISCONNECTED
        if len(results) == len(queries):
            on_done(results)

    def confirmations(self) -> Confirmations:
        """Return an empty set of confirmations."""
        return Confirmations(self._starts)

    def on_handshake(self, member: int, nonce: bytes) -> None:
        """Note which process runs as a member, before any message of a new connection arrives."""
        self._starts[member] = nonce

    def on_response(self, member: int, response: Message) -> None:
        """Pass a response to the component that asked, or discard it if no open query matches."""
        query_id = _id_of(response)
        query = self._open.get(query_id)
        if query is not None and query.member == member and isinstance(response, query.expected):
            self._end(query_id, response)

    def on_disconnected(self, member: int) -> None:
        """End the queries to a member whose control connection has closed."""
        # A timer delivers the results, because a connection can close in the middle of other work,
        # such as a topology change or a shutdown.
        for query_id, query in self._open.items():
            if query.member == member:
                end = partial(self._end, query_id, NoResponse.DISCONNECTED)
                self._timers.at(self._env.now, end)

    def on_member_reconnected(self, member: int) -> None:
        """Repeat the queries whose responses the member's previous connection may have lost."""
        for query in self._open.values():
            if query.member == member and not query.has_fallback:
                message = query.message
                self._env.send(member, query.repeat(message) if query.repeat else message)

    def _end(self, query_id: int | bytes, result: Message | NoResponse) -> None:
        query = self._open.pop(query_id, None)
        if query is not None:
            query.timer.stop()
            query.on_result(result)


def _id_of(message: Message) -> int | bytes:
    query_id: int | bytes = getattr(message, message.__struct_fields__[0])
    return query_id
