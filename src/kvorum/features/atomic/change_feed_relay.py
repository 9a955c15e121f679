"""Relays change feed requests from other regions to the primary region.

Only the primary region has Raft logs. A node in another region therefore forwards each request to
one node in the primary region, which waits for changes and responds as it would to a consumer
(``waiting_feeds.py``). Only one request and its response thus cross between the regions.
"""

from functools import partial
from typing import Final

from msgspec.structs import replace

from kvorum.errors import QuorumNotMet
from kvorum.features.atomic.change_feed import OVERTIME_US, OWNER_TIMEOUT_US
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.overrides import override
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, Environment
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.peer_queries import NoResponse
from kvorum.wire.codec import decode_answer, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused, Message
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery

WAIT_MAX_US: Final = 5_000_000  # The wait is short, so that a silent region is noticed soon.
# The interval between checks that the nodes which were queried are still reachable.
CHECK_INTERVAL_US: Final = 1_000_000
RETRY_INTERVAL_US: Final = 100_000  # The pause before the next attempt if no node is reachable.
RESPONSES: Final[tuple[type[Message], ...]] = (ChangesAnswer, ControlRefused)


class RemoteConsumer(ClientChannel):
    """The channel to a node in another region that has relayed a consumer's request."""

    __slots__ = ("_env", "_member")

    def __init__(self, env: Environment, member: int) -> None:
        super().__init__()
        self._env = env
        self._member = member

    @override
    def send(self, frame: bytes) -> None:
        self._env.send(self._member, decode_answer(frame[LENGTH_BYTES:]))


class RelayedRequest:
    """A consumer's request that is being relayed to the primary region."""

    __slots__ = (
        "_core",
        "_deadline",
        "_primary_region",
        "_query",
        "_request",
        "_started_at",
        "_target",
    )

    def __init__(
        self, core: Core, primary_region: PrimaryRegion, request: OpenRequest, query: ChangesQuery
    ) -> None:
        self._core = core
        self._primary_region = primary_region
        self._request = request
        self._query = query
        self._started_at = core.env.now
        self._deadline = core.env.now + min(query.wait_ms * 1000, WAIT_MAX_US)
        self._target: int | None = None  # The member whose response is awaited, if any.

    def advance(self) -> None:
        """Send the request unless a reachable node has it, and keep checking until it has ended."""
        with self._request as request:
            if not request.is_awaited:
                request.abandon()
                return
            if self._target not in self._primary_region.reachable_members():
                self._send()
            pause = RETRY_INTERVAL_US if self._target is None else CHECK_INTERVAL_US
            self._core.timers.at(self._core.env.now + pause, self.advance)

    def _send(self) -> None:
        now = self._core.env.now
        query = replace(self._query, wait_ms=max(1, (self._deadline - now) // 1000))
        timeout_us = max(0, self._deadline + OVERTIME_US + OWNER_TIMEOUT_US - now)
        for member in self._primary_region.reachable_members():
            on_result = partial(self._on_result, member)
            if self._core.queries.ask(member, query, RESPONSES, timeout_us, on_result):
                self._target = member
                return
        self._target = None
        if now >= self._started_at + OWNER_TIMEOUT_US:
            self._request.refuse(QuorumNotMet(self._primary_region.unreachable_message))

    def _on_result(self, member: int, result: Message | NoResponse) -> None:
        """Forward the primary region's response or refusal to the consumer."""
        with self._request as request:
            if not isinstance(result, NoResponse):
                request.respond(encode(replace(result, request=self._query.request)))
            elif result is NoResponse.TIMED_OUT:
                text = (
                    "the change feed is unavailable, because the primary region "
                    f"{self._primary_region.name} did not respond in time; try again later"
                )
                request.refuse(QuorumNotMet(text))
            elif member == self._target:
                self._send()
