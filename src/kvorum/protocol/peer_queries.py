"""Sends queries to other members, and matches the responses to them.

The first field of a query is its id, and the response repeats it in its own first field. The caller
passes a placeholder there, and names ``on_response`` as the message handler of the response's type:

    queries.ask(member, LocalRead(0, key), LocalRecord, TIMEOUT_US, on_result)

A response counts only if its id, its sender and its type are those of an open query. Ids start at a
random number, because a member may still respond to a query of this node's previous process.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from kvorum.protocol.environment import Environment
from kvorum.protocol.timers import Timers
from kvorum.wire.messages import Message

R = TypeVar("R", bound=Message)

RANDOM_ID_BYTES: Final = 7  # Leaves room to count upward within a signed 64-bit integer.
BINARY_ID_BYTES: Final = 8  # The length of an id in a message that declares it as bytes.


class NoResponse(Enum):
    """Why a query has ended without a response. The member may have received it nevertheless."""

    TIMED_OUT = "timed out"
    DISCONNECTED = "disconnected"


class _OpenQuery(NamedTuple):
    member: int
    expected: type[Message] | tuple[type[Message], ...]
    on_result: Callable[[Any], None]


class PeerQueries:
    """This node's queries that await a response."""

    def __init__(self, env: Environment, timers: Timers, nonce: bytes) -> None:
        """``nonce`` consists of random bytes that differ for each start of the node."""
        self._env = env
        self._timers = timers
        self._last_id = int.from_bytes(nonce[-RANDOM_ID_BYTES:], "big")
        self._open: dict[int | bytes, _OpenQuery] = {}

    def __len__(self) -> int:
        return len(self._open)

    def ask(
        self,
        member: int,
        query: Message,
        expected: type[R] | tuple[type[R], ...],
        timeout_us: int,
        on_result: Callable[[R | NoResponse], None],
        extensions: int = 0,
    ) -> bool:
        """Send a query, or return False if there is no connection to the member.

        If the query was sent, ``on_result`` is called exactly once, after this method has returned.
        The timeout starts again up to ``extensions`` times while a slow transfer is advancing.
        """
        self._last_id += 1
        query_id: int | bytes = self._last_id
        if isinstance(_id_of(query), bytes):
            query_id = self._last_id.to_bytes(BINARY_ID_BYTES, "big")
        if not self._env.send(member, replace(query, **{query.__struct_fields__[0]: query_id})):
            return False
        self._open[query_id] = _OpenQuery(member, expected, on_result)
        deadline = self._env.now + timeout_us
        self._timers.at(deadline, partial(self._on_timeout, query_id, timeout_us, extensions))
        return True

    def _on_timeout(self, query_id: int | bytes, timeout_us: int, extensions: int) -> None:
        query, now = self._open.get(query_id), self._env.now
        link = self._env.links.get(query.member) if query is not None and extensions else None
        if link is not None and now < link.congested_until:
            check = partial(self._on_timeout, query_id, timeout_us, extensions - 1)
            self._timers.at(now + timeout_us, check)
        else:
            self._end(query_id, NoResponse.TIMED_OUT)

    def ask_all(
        self,
        queries: Mapping[int, Message],
        expected: type[R],
        timeout_us: int,
        on_done: Callable[[dict[int, R | NoResponse]], None],
    ) -> None:
        """Send each member its query, and call ``on_done`` once, with the results of all members.

        If no query can be sent, that happens before this method returns.
        """
        results: dict[int, R | NoResponse] = {}

        def on_result(member: int, result: R | NoResponse) -> None:
            results[member] = result
            if len(results) == len(queries):
                on_done(results)

        for member, query in queries.items():
            if not self.ask(member, query, expected, timeout_us, partial(on_result, member)):
                results[member] = NoResponse.DISCONNECTED
        if len(results) == len(queries):
            on_done(results)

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

    def _end(self, query_id: int | bytes, result: Message | NoResponse) -> None:
        query = self._open.pop(query_id, None)
        if query is not None:
            query.on_result(result)


def _id_of(message: Message) -> int | bytes:
    query_id: int | bytes = getattr(message, message.__struct_fields__[0])
    return query_id
