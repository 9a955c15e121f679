"""One address of a node, and the state of a session's connection to it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Request
from kvorum.model.cluster.topology import REGIONS_FORMAT
from kvorum.model.latency_estimator import Latency
from kvorum.wire.framing import FrameReader
from kvorum.wire.messages import Welcome

if TYPE_CHECKING:
    from kvorum.client.net.tls import TlsStream

# A response can contain all siblings of a key, so allow a gibibyte plus headers.
ANSWER_BYTES_MAX: Final = (1 << 30) + (1 << 20)
# Other nodes are preferred once a node has had requests outstanding for this long without sending
# anything.
DOUBT_AFTER: Final = 100_000
# Other nodes are preferred for this long after a node has refused a request for lack of a quorum.
SHORT_FOR: Final = 1_000_000
# The value of ``quorum_failed_at`` for a fenced node, which is avoided until it serves a request
# again.
STANDS_STILL: Final = 1 << 62
BACK_OFF_FIRST: Final = 50_000
BACK_OFF_MAX: Final = 2_000_000
# A connection that has been idle for this long may be dead, so it is probed.
IDLE_AFTER: Final = 500_000
# How long to wait for the response to a probe before opening a spare connection.
PROBE_PATIENCE: Final = 250_000
PROBE_PATIENCE_MAX: Final = 1_000_000  # The upper limit of the probe timeout, for distant nodes.
# Extra probe time for each request byte in flight, which assumes half a megabit per second.
UPLOAD_PATIENCE: Final = 16
# Even a node that is usually slow gets no more time than this before another node is tried.
USUAL_WAIT_MAX: Final = 300_000
LAST_NUMBER: Final = 0xFFFF_FFFF


class Contact:
    """A node's address, and the state of the connection to it.

    The connection is closed (``channel`` is 0), opening (it has a channel but is not ``ready``) or
    ready. ``failures`` counts the failures since the node's last response, and determines the
    reconnection backoff.

    A connection can die without either side noticing, for example when a laptop is suspended or a
    NAT drops its mapping. A connection that has been idle or has overdue responses is therefore
    probed with a small request, and new writes wait until the probe is answered. If it is not,
    ``spare`` is a second connection to the same address, which replaces this one when its handshake
    succeeds.
    """

    __slots__ = (
        "address", "after", "barred", "cause", "channel", "clock_offset", "dynamodb", "failed_at",
        "failures",
        "frame_bytes_max", "given_up_at", "heard_at", "in_flight", "incarnation", "latency",
        "line", "member", "next_address_at", "number", "opened_at", "owing_since", "patience",
        "probe", "probed_at", "ranges", "reader", "ready", "regions", "retry_at", "retry_window",
        "short_at", "silent_since", "spare", "spare_after", "spare_of", "target", "tls", "waits",
        "wanted",
    )  # fmt: skip

    def __init__(self, address: Address, target: int = 0) -> None:
        self.address = address
        self.target = target  # The member that must respond at this address, or 0 for any member.
        self.member = target  # The member that last responded at this address.
        self.channel = 0
        self.ready = False
        self.tls: TlsStream | None = None  # None without TLS.
        self.reader = FrameReader()
        # Requests by number. The value is None if nobody is waiting for the response any more.
        self.in_flight: dict[int, Request[Any] | None] = {}
        self.number = 0
        # Identifies the node's process: its store id, and a nonce that changes at each start.
        self.incarnation = b""
        # The node's cluster id, followed by the regions that it knows were declared lost.
        self.line = b""
        self.clock_offset = 0  # The node's put-id clock minus the client's ``now``.
        self.frame_bytes_max = 0
        self.retry_window = 0
        self.ranges = False  # Whether the node supports ``RangeQuery``.
        self.waits = False  # Whether the node supports ``WaitQuery``.
        self.after = False  # Whether the node supports ``AfterQuery``.
        self.dynamodb = False  # Whether the node supports ``DynamoQuery``.
        self.regions = False  # Whether the node supports regions.
        self.opened_at = 0
        self.next_address_at = 0  # When to try the host name's next address, or 0 once connected.
        self.heard_at = 0
        self.latency = Latency()
        # When the first request since the last received data was sent, or 0 if there is none.
        self.owing_since = 0
        # When an overdue request was sent, if nothing has arrived since. Otherwise 0.
        self.silent_since = 0
        # When the node last refused a request because it could not reach a quorum.
        self.short_at = -SHORT_FOR
        self.probed_at = 0  # When the pending liveness probe was sent, or 0 if there is none.
        self.probe = 0  # The request number of that probe.
        self.given_up_at = 0  # When to open a spare connection if the probe is still unanswered.
        self.patience = PROBE_PATIENCE
        self.spare: Contact | None = None
        self.spare_after = 0  # The earliest time for the next spare connection.
        self.spare_of: Contact | None = None
        self.failures = 0
        self.failed_at = -1  # When an attempt to connect last failed.
        self.retry_at = 0
        self.cause = ""  # The reason for the last failure.
        self.barred = False  # Whether TLS or authentication failed, as opposed to the network.
        self.wanted = True  # Whether to reconnect after the connection is lost.

    def is_doubtful(self, now: int) -> bool:
        """Return whether requests are outstanding and the node has been silent for
        unusually long.
        """
        return self.silent_since > 0 or 0 < self.owing_since < now - DOUBT_AFTER

    def is_short(self, now: int) -> bool:
        """Return whether the node has recently refused a request for lack of a quorum."""
        return now - self.short_at < SHORT_FOR

    @property
    def stands_still(self) -> bool:
        """Whether the node refuses all requests because its region was declared lost."""
        return self.short_at == STANDS_STILL

    def is_quiet(self, now: int) -> bool:
        """Return whether nothing has arrived for so long that the connection may be dead."""
        return now - self.heard_at > IDLE_AFTER

    @property
    def usual_wait(self) -> int:
        """How long to wait for this node before also trying others, based on its latency."""
        return min(4 * self.latency.mean, USUAL_WAIT_MAX)

    def probed(self, number: int, now: int) -> None:
        """Record a probe, and set its deadline to allow for the requests queued ahead of it."""
        self.probe = number
        uploaded = sum(request.size for request in self.in_flight.values() if request is not None)
        self.probed_at = now
        self.given_up_at = now + self.patience + UPLOAD_PATIENCE * uploaded

    def opening(self, channel: int, now: int) -> None:
        self.channel = channel
        self.barred = False
        self.tls = None
        self.reader = FrameReader()
        self.opened_at = now

    def excuse(self, late: int, now: int) -> None:
        """Shift the timers by ``late``, a period in which the client did not read responses."""
        if not self.ready:
            self.opened_at = min(self.opened_at + late, now)
        if self.owing_since:
            self.owing_since = min(self.owing_since + late, now)
        if self.silent_since:
            self.silent_since = min(self.silent_since + late, now)
        if self.probed_at:
            self.given_up_at = max(
                self.given_up_at, min(self.given_up_at + late, now + self.patience)
            )

    def welcomed(self, welcome: Welcome, now: int) -> None:
        self.ready = True
        self.reader.payload_bytes_max = ANSWER_BYTES_MAX
        self.member = welcome.member
        self.incarnation = welcome.start.store_id + welcome.start.nonce
        self.line = welcome.cluster_id
        self.clock_offset = welcome.steady - now
        self.frame_bytes_max = welcome.frame_bytes_max
        self.retry_window = welcome.retry_window
        self.ranges = welcome.ranges
        self.waits = welcome.waits
        self.after = welcome.after
        self.dynamodb = welcome.dynamodb
        self.regions = welcome.topology_format >= REGIONS_FORMAT
        self.heard_at = now
        round_trip = now - self.opened_at
        self.patience = min(max(PROBE_PATIENCE, 4 * round_trip), PROBE_PATIENCE_MAX)

    def lost(self, cause: str, now: int) -> list[Request[Any]]:
        """Record that the connection, or the attempt to open it, has failed.

        Returns the requests that were waiting for a response.
        """
        if not self.ready:
            self.failed_at = now
        # Reconnect without a backoff if the connection was healthy until now.
        worked = self.ready and not self.failures
        back_off = min(BACK_OFF_FIRST << min(self.failures, 10), BACK_OFF_MAX)
        self.retry_at = now if worked else now + back_off
        waiting = [
            request
            for number, request in self.in_flight.items()
            if request is not None and not request.done
            if request.contact is self and request.number == number
        ]
        self.forget_connection()
        self.cause = cause
        self.failures += 1
        return waiting

    def forget_connection(self) -> None:
        """Reset the state of the connection, or of the attempt to open it."""
        self.in_flight = {}
        self.number = 0
        self.channel = 0
        self.ready = False
        self.owing_since = 0
        self.silent_since = 0
        self.probed_at = 0

    def take_back(self) -> list[Request[Any]]:
        """Detach and return the pending writes, after the node has said that it did not start them.

        They can safely be sent to another node. Reads are not included, because they can always be
        retried.
        """
        changes = [
            request
            for request in self.in_flight.values()
            if request is not None and not request.done and request.contact is self
            if request.changes and not request.doubtful
        ]
        for change in changes:
            change.contact = None
        return changes

    def unread(self, size: int) -> list[Request[Any]]:
        """Return the writes that were wholly or partly in the last ``size`` bytes sent.

        The search stops at the first frame whose size is unknown. With TLS the result is empty,
        because encryption changes the sizes.
        """
        changes: list[Request[Any]] = []
        for number, request in list(self.in_flight.items())[::-1]:
            if size <= 0 or self.tls is not None:
                break
            if request is None or request.contact is not self or request.number != number:
                break
            size -= request.frame_bytes
            if request.changes and not request.done and not request.doubtful:
                changes.append(request)
        return changes[::-1]

    def next_number(self) -> int:
        number = self.number
        while True:
            number = number + 1 if number < LAST_NUMBER else 1
            if number not in self.in_flight:
                self.number = number
                return number
