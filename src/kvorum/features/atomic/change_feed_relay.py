"""Relays change feed requests from other regions to the primary region.

Only the primary region has Raft logs. A node in another region therefore forwards each request to
one node in the primary region, which waits for changes and responds as it would to a consumer
(``change_feed.py``). The polling thus stays within the primary region, and only one request and its
response cross between the regions.
"""

from typing import Final

from kvorum.errors import Overloaded, QuorumNotMet
from kvorum.features.atomic.change_feed import LONGEST, OPEN_MAX, PATIENCE
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort, Environment, refused
from kvorum.wire.codec import decode_answer, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery

# The interval between checks that the nodes which were queried are still reachable.
LOOK_INTERVAL: Final = 100_000


class FarProgram(ClientPort):
    """The channel to a node in another region that has relayed a consumer's request."""

    __slots__ = ("_env", "_member")

    def __init__(self, env: Environment, member: int) -> None:
        super().__init__()
        self._env = env
        self._member = member

    def send(self, frame: bytes) -> None:
        self._env.send(self._member, decode_answer(frame[LENGTH_BYTES:]))


class _Relayed:
    """A consumer's request that is being relayed to the primary region."""

    __slots__ = ("asked", "began_at", "client", "query", "until")

    def __init__(self, client: ClientPort, query: ChangesQuery, now: int) -> None:
        self.client = client
        self.query = query
        self.began_at = now
        self.until = now + min(query.wait_ms * 1000, LONGEST)
        self.asked = 0  # The member that the request was sent to, or 0 if it has not been sent.


class Relay:
    """The change feed requests that this node has relayed and that have no response yet."""

    __slots__ = ("_core", "_home", "_last_number", "_looks", "_open")

    def __init__(self, core: Core, home: PrimaryRegion) -> None:
        self._core = core
        self._home = home
        # The requests, by a negative request number that this node assigns.
        self._open: dict[int, _Relayed] = {}
        self._last_number = 0
        self._looks = False

    def on_query(self, client: ClientPort, query: ChangesQuery) -> None:
        """Accept a consumer's request, and relay it."""
        if len(self._open) >= OPEN_MAX:
            raise Overloaded(
                f"this node has reached its limit of {OPEN_MAX} waiting change feed requests; "
                "try again later"
            )
        self._last_number -= 1  # ``ChangeFeeds`` uses the positive numbers.
        self._open[self._last_number] = _Relayed(client, query, self._core.env.now)
        self._look()

    def _look(self) -> None:
        """Send the requests that have no reachable target, and fail the overdue ones."""
        env = self._core.env
        for number, one in list(self._open.items()):
            if one.client.closed:
                del self._open[number]
            elif one.asked not in self._home.reachable_members():
                self._ask_home(number, one)
            elif env.now >= one.until + PATIENCE:
                problem = QuorumNotMet(
                    "the change feed is unavailable, because the primary region "
                    f"{self._home.name} did not respond in time; try again later"
                )
                self._finish(number, refused(one.query.request, problem))
        if self._open and not self._looks:
            self._looks = True
            self._core.timers.at(env.now + LOOK_INTERVAL, self._on_timer)

    def _on_timer(self) -> None:
        self._looks = False
        self._look()

    def _ask_home(self, number: int, one: _Relayed) -> None:
        env, query = self._core.env, one.query
        wait_ms = max(1, (one.until - env.now) // 1000)
        asked = ChangesQuery(number, query.table_id, query.position, wait_ms)
        for member in self._home.reachable_members():
            if env.send(member, asked):
                one.asked = member
                return
        one.asked = 0
        if env.now >= one.began_at + PATIENCE:
            self._finish(
                number, refused(query.request, QuorumNotMet(self._home.unreachable_message))
            )

    def on_answer(self, member: int, answer: ChangesAnswer) -> None:
        """Forward the primary region's response to the consumer."""
        one = self._open.get(answer.request)
        if one is not None and one.asked == member:
            told = ChangesAnswer(one.query.request, answer.position, answer.changes)
            self._finish(answer.request, encode(told))

    def on_refused(self, member: int, refusal: ControlRefused) -> None:
        """Forward the primary region's refusal to the consumer."""
        one = self._open.get(refusal.request)
        if one is not None and one.asked == member:
            told = ControlRefused(one.query.request, refusal.code, refusal.text)
            self._finish(refusal.request, encode(told))

    def _finish(self, number: int, frame: bytes) -> None:
        one = self._open.pop(number)
        if not one.client.closed:
            one.client.send(frame)

    def end(self) -> None:
        """Refuse all waiting requests, because the node is stopping."""
        for number, one in list(self._open.items()):
            problem = QuorumNotMet("this node is stopping")
            self._finish(number, refused(one.query.request, problem))
