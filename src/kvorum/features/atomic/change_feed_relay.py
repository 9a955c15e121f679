"""Relays change feed requests from other regions to the primary region.

Only the primary region has Raft logs. A node in another region therefore forwards each request to
one node in the primary region, which waits for changes and responds as it would to a consumer
(``change_feed.py``). The polling thus stays within the primary region, and only one request and its
response cross between the regions.
"""

from typing import Final

from msgspec.structs import replace

from kvorum.errors import Overloaded, QuorumNotMet
from kvorum.features.atomic.change_feed import OWNER_TIMEOUT_US, WAIT_MAX_US, WAITING_REQUESTS_MAX
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.overrides import override
from kvorum.protocol.environment import ClientChannel, Environment, refused
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.timers import Timers
from kvorum.wire.codec import decode_answer, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery

# The interval between checks that the nodes which were queried are still reachable.
CHECK_INTERVAL_US: Final = 100_000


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


class _RelayedRequest:
    """A consumer's request that is being relayed to the primary region."""

    __slots__ = ("deadline", "query", "request", "started_at", "target")

    def __init__(self, request: OpenRequest, query: ChangesQuery, now: int) -> None:
        self.request = request
        self.query = query
        self.started_at = now
        self.deadline = now + min(query.wait_ms * 1000, WAIT_MAX_US)
        self.target: int | None = None  # The member that the request was sent to, if any.


class ChangeFeedRelay:
    """The change feed requests that this node has relayed and that have no response yet."""

    __slots__ = (
        "_env",
        "_is_timer_set",
        "_last_number",
        "_open",
        "_primary_region",
        "_requests",
        "_timers",
    )

    def __init__(
        self,
        env: Environment,
        timers: Timers,
        primary_region: PrimaryRegion,
        open_requests: OpenRequests,
    ) -> None:
        self._open = open_requests
        self._env = env
        self._timers = timers
        self._primary_region = primary_region
        # The requests, by a negative request number that this node assigns.
        self._requests: dict[int, _RelayedRequest] = {}
        self._last_number = 0
        self._is_timer_set = False

    def on_query(self, client: ClientChannel, query: ChangesQuery) -> None:
        """Accept a consumer's request, and relay it."""
        if len(self._requests) >= WAITING_REQUESTS_MAX:
            raise Overloaded(
                f"this node has reached its limit of {WAITING_REQUESTS_MAX} waiting change feed "
                "requests; try again later"
            )
        # Relayed requests get negative numbers, so that they cannot collide with the positive
        # request numbers that ``ChangeFeeds`` assigns.
        self._last_number -= 1
        request = self._open.admit(client, query.request)
        self._requests[self._last_number] = _RelayedRequest(request, query, self._env.now)
        self._check_requests()

    def _check_requests(self) -> None:
        """Send each request that no reachable node has received yet, and fail overdue requests."""
        env = self._env
        for number, relayed in list(self._requests.items()):
            with relayed.request:
                if not relayed.request.is_awaited:
                    self._requests.pop(number).request.abandon()
                elif relayed.target not in self._primary_region.reachable_members():
                    self._send_to_primary_region(number, relayed)
                elif env.now >= relayed.deadline + OWNER_TIMEOUT_US:
                    error = QuorumNotMet(
                        "the change feed is unavailable, because the primary region "
                        f"{self._primary_region.name} did not respond in time; try again later"
                    )
                    self._finish(number, refused(relayed.query.request, error))
        if self._requests and not self._is_timer_set:
            self._is_timer_set = True
            self._timers.at(env.now + CHECK_INTERVAL_US, self._on_timer)

    def _on_timer(self) -> None:
        self._is_timer_set = False
        self._check_requests()

    def _send_to_primary_region(self, number: int, relayed: _RelayedRequest) -> None:
        env, query = self._env, relayed.query
        wait_ms = max(1, (relayed.deadline - env.now) // 1000)
        remote_query = ChangesQuery(number, query.table_id, query.position, wait_ms)
        for member in self._primary_region.reachable_members():
            if env.send(member, remote_query):
                relayed.target = member
                return
        relayed.target = None
        if env.now >= relayed.started_at + OWNER_TIMEOUT_US:
            self._finish(
                number,
                refused(query.request, QuorumNotMet(self._primary_region.unreachable_message)),
            )

    def on_response(self, member: int, response: ChangesAnswer) -> None:
        """Forward the primary region's response to the consumer."""
        relayed = self._requests.get(response.request)
        if relayed is not None and relayed.target == member:
            forwarded = replace(response, request=relayed.query.request)
            self._finish(response.request, encode(forwarded))

    def on_refused(self, member: int, refusal: ControlRefused) -> None:
        """Forward the primary region's refusal to the consumer."""
        relayed = self._requests.get(refusal.request)
        if relayed is not None and relayed.target == member:
            forwarded = ControlRefused(relayed.query.request, refusal.code, refusal.text)
            self._finish(refusal.request, encode(forwarded))

    def _finish(self, number: int, frame: bytes) -> None:
        self._requests.pop(number).request.respond(frame)

    def stop(self) -> None:
        """Refuse all waiting requests, because the node is stopping."""
        for number, relayed in list(self._requests.items()):
            error = QuorumNotMet("this node is stopping")
            self._finish(number, refused(relayed.query.request, error))
