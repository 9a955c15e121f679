"""Relays change feed requests from other regions to the primary region.

Only the primary region has Raft logs. A node in another region therefore forwards each request to
one node in the primary region, which waits for changes and responds as it would to a consumer
(``waiting_feeds.py``). Only one request and its response thus cross between the regions.

The link between the regions may be slow. A response is therefore limited in size, however many
owners have contributed to it, and the consumer is told while a late response is arriving.
"""

from functools import partial
from typing import Final

from msgspec.structs import replace

from kvorum.base.durations import LONG_POLL, OVERTIME, QUERY_TIMEOUT
from kvorum.base.overrides import override
from kvorum.base.thresholds import CHANGES_PAGE_BYTES
from kvorum.errors import QuorumNotMet
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, Environment
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.timers import RETRY_PAUSE_US, Timer
from kvorum.wire.codec import decode_answer, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused, Message
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery
from kvorum.wire.messages.retries import Progress

# A relayed response has at most as many changes as this many owners return. It holds up the other
# control messages to the relaying node, but each response also costs a round trip.
OWNER_PAGES_MAX: Final = 2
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
        response = decode_answer(frame[LENGTH_BYTES:])
        if isinstance(response, ChangesAnswer):
            truncate(response, OWNER_PAGES_MAX * CHANGES_PAGE_BYTES.value)
        self._env.send(self._member, response)


def truncate(page: ChangesAnswer, bytes_max: int) -> None:
    """Keep whole log entries until they reach ``bytes_max``, and leave the rest to be read next."""
    entries = [(one[0], index) for one, (index, _) in zip(page.changes, page.details, strict=True)]
    size = kept = 0
    while kept < len(entries) and (size < bytes_max or entries[kept] == entries[kept - 1]):
        key, stored = page.changes[kept][4:]
        size += len(key) + len(stored) + len(page.details[kept][1])
        kept += 1
    for partition, index in reversed(entries[kept:]):
        page.position[partition] = index - 1
    page.unread = sorted({*page.unread, *(partition for partition, _ in entries[kept:])})
    del page.changes[kept:], page.details[kept:]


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
        "_timer",
    )

    def __init__(
        self, core: Core, primary_region: PrimaryRegion, request: OpenRequest, query: ChangesQuery
    ) -> None:
        self._core = core
        self._primary_region = primary_region
        self._request = request
        self._query = query
        self._started_at = core.env.now
        self._deadline = core.env.now + min(query.wait_ms * 1000, LONG_POLL.us)
        # The member whose response is awaited, if any.
        self._target: int | None = None
        self._timer = Timer(core.timers, self.advance)

    def advance(self) -> None:
        """Send the request unless a reachable node has it, and keep checking until it has ended."""
        with self._request as request:
            if not request.is_awaited:
                request.abandon()
                self._timer.close()
                return
            if self._target not in self._primary_region.reachable_members():
                self._send()
            else:
                self._report_progress()
            self._timer.start(RETRY_PAUSE_US if self._target is None else QUERY_TIMEOUT.us)

    def _report_progress(self) -> None:
        """Keep the consumer from repeating its request while a late response may be arriving."""
        assert self._target is not None
        env, client = self._core.env, self._request.client
        transfer = env.progress[self._target].any_connection
        if client.wants_progress and env.now > self._deadline and transfer.is_advancing(env.now):
            client.send(encode(Progress(0, transfer.bytes_per_second)))

    def _with_remaining_wait(self, query: ChangesQuery) -> ChangesQuery:
        return replace(query, wait_ms=max(1, (self._deadline - self._core.env.now) // 1000))

    def _send(self) -> None:
        now = self._core.env.now
        query = self._with_remaining_wait(self._query)
        timeout_us = max(0, self._deadline + OVERTIME.us + QUERY_TIMEOUT.us - now)
        for member in self._primary_region.reachable_members():
            on_result = partial(self._on_result, member)
            if self._core.queries.ask(
                member, query, RESPONSES, on_result, timeout_us, repeat=self._with_remaining_wait
            ):
                self._target = member
                return
        self._target = None
        if now >= self._started_at + QUERY_TIMEOUT.us:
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
