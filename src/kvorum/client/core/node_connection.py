"""One address of a node, and the state of a session's connection to it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from kvorum.base.backoff import doubled_pause_us
from kvorum.client.core.upload_meter import SMALL_BYTES, UploadMeter
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Request
from kvorum.model.latency_estimator import LatencyEstimator
from kvorum.wire.capabilities import UNSUPPORTED_NODE, has_tag
from kvorum.wire.framing import FrameReader
from kvorum.wire.messages import Message, Welcome
from kvorum.wire.progress import TransferWatch

if TYPE_CHECKING:
    from kvorum.client.net.tls import TlsStream

# A response can contain all siblings of a key, so allow a gibibyte plus headers.
RESPONSE_BYTES_MAX: Final = (1 << 30) + (1 << 20)
# If a node has outstanding requests and has sent nothing for this long, the client prefers other
# nodes.
OVERDUE_AFTER_US: Final = 100_000
# Other nodes are preferred for this long after a node has refused a request for lack of a quorum.
QUORUM_FAILURE_PENALTY_US: Final = 1_000_000
# A special value of ``quorum_failed_at`` for a node that refuses all requests because its region
# was declared lost. The node is avoided until it serves a request again.
FENCED: Final = 1 << 62
BACKOFF_FIRST_US: Final = 50_000
BACKOFF_MAX_US: Final = 2_000_000
# A connection that has been idle for this long may be dead, so it is probed.
IDLE_AFTER_US: Final = 500_000
# How long to wait for the response to a probe before opening a spare connection.
PROBE_TIMEOUT_US: Final = 250_000
PROBE_TIMEOUT_MAX_US: Final = 1_000_000  # The upper limit of the probe timeout, for distant nodes.
# The longest wait for a node's response before another node is tried, even if the first node is
# usually slow.
ADAPTIVE_TIMEOUT_MAX_US: Final = 300_000
LAST_NUMBER: Final = 0xFFFF_FFFF
NODE_TOO_OLD: Final = f"the node {UNSUPPORTED_NODE}"  # A value of ``NodeConnection.cause``.


class NodeConnection:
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
        "_handled_tags",
        "address",
        "advanced_at",
        "answered_sent_at",
        "awaiting_since",
        "cause",
        "channel",
        "clock_offset",
        "delay_us",
        "delayed_at",
        "download",
        "failed_at",
        "failures",
        "frame_bytes_max",
        "hedged_since",
        "in_flight",
        "last_received_at",
        "latency",
        "lineage",
        "member",
        "next_address_at",
        "number",
        "offered_at",
        "opened_at",
        "pause_us",
        "probe_deadline",
        "probe_number",
        "probe_timeout_us",
        "probed_at",
        "quorum_failed_at",
        "reader",
        "ready",
        "rejected",
        "repeated_delay_us",
        "retry_at",
        "retry_window",
        "silent_since",
        "slow_until",
        "spare",
        "spare_after",
        "spare_of",
        "start_id",
        "target",
        "tls",
        "upload",
        "wanted",
        "welcome",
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
        # Identifies the node's current process. It consists of the id of the node's storage, and a
        # random value that changes at each start.
        self.start_id = b""
        # The node's cluster id, followed by the regions that have been declared lost according to
        # this node.
        self.lineage = b""
        # The offset from the client's clock (``now``) to the clock by which the node measures the
        # age of retried puts.
        self.clock_offset = 0
        self.frame_bytes_max = 0
        self.retry_window = 0
        self.welcome: Welcome | None = None  # The node's response in the latest handshake.
        self._handled_tags = b""
        self.opened_at = 0
        self.next_address_at = 0  # When to try the host name's next address, or 0 once connected.
        self.last_received_at = 0
        self.latency = LatencyEstimator()
        self.upload = UploadMeter()
        self.download = TransferWatch()
        # When a slow transfer in either direction last advanced, and how long it may then pause.
        self.advanced_at = 0
        self.pause_us = 0
        self.answered_sent_at = 0  # When the most recently answered request was sent.
        # The node's longest recent delay, as of its last delayed response (``slow_nodes.py``).
        self.delay_us = 0
        self.repeated_delay_us = 0  # The longest that has occurred more than once.
        self.delayed_at = 0
        self.hedged_since = 0  # When the oldest request that is unusually late was sent.
        self.slow_until = 0  # Requests prefer other owners until this time.
        # When the client sent the first request since it last received anything from the node, or 0
        # if it has sent no request since then. Long polls do not count.
        self.awaiting_since = 0
        # The send time or the deadline of an overdue request, if the node has sent nothing since
        # that time. Otherwise 0.
        self.silent_since = 0
        # When the node last refused a request because it could not reach a quorum.
        self.quorum_failed_at = -QUORUM_FAILURE_PENALTY_US
        # When such a refusal last offered a partial read (``partial_reads.py``).
        self.offered_at = -QUORUM_FAILURE_PENALTY_US
        self.probed_at = 0  # When the pending liveness probe was sent, or 0 if there is none.
        self.probe_number = 0  # The request number of the pending liveness probe.
        # When to open a second (spare) connection if the liveness probe is still unanswered.
        self.probe_deadline = 0
        self.probe_timeout_us = PROBE_TIMEOUT_US
        self.spare: NodeConnection | None = None
        self.spare_after = 0  # The earliest time at which another spare connection may be opened.
        self.spare_of: NodeConnection | None = None
        self.failures = 0
        self.failed_at = -1  # When an attempt to connect last failed.
        self.retry_at = 0
        self.cause = ""  # The reason for the last failure.
        self.rejected = False  # Whether TLS or authentication failed, as opposed to the network.
        self.wanted = True  # Whether to reconnect after the connection is lost.

    @property
    def is_too_old(self) -> bool:
        """Whether the last handshake showed that the node runs an unsupported release."""
        return not self.ready and self.cause == NODE_TOO_OLD

    def handles(self, kind: type[Message]) -> bool:
        """Return whether the node handles a type of request."""
        return has_tag(self._handled_tags, kind)

    def is_overdue(self, now: int) -> bool:
        """Return whether the node has left requests unanswered for unusually long."""
        return self.silent_since > 0 or 0 < self.awaiting_since < now - OVERDUE_AFTER_US

    def lacks_quorum(self, now: int) -> bool:
        """Return whether the node has recently refused a request for lack of a quorum."""
        return now - self.quorum_failed_at < QUORUM_FAILURE_PENALTY_US

    def is_healthy(self, now: int) -> bool:
        return self.ready and not self.is_overdue(now) and not self.lacks_quorum(now)

    @property
    def is_fenced(self) -> bool:
        """Whether the node refuses all requests because its region was declared lost."""
        return self.quorum_failed_at == FENCED

    def is_idle(self, now: int) -> bool:
        """Return whether nothing has arrived for so long that the connection may be dead."""
        return now - self.last_received_at > IDLE_AFTER_US

    @property
    def adaptive_timeout_us(self) -> int:
        """How long to wait for this node before also trying others, based on its latency."""
        return min(4 * self.latency.mean, ADAPTIVE_TIMEOUT_MAX_US)

    def on_sent(self, request: Request[Any], size: int) -> None:
        """Record that an attempt of ``size`` bytes is being sent."""
        upload = self.upload
        upload.sent += size
        request.frame_bytes = size
        request.upload_end = upload.sent
        request.upload_bytes = upload.backlog

    def on_answered(self, request: Request[Any], now: int) -> None:
        """Record that a request's current attempt has arrived, and measure its upload."""
        self.upload.on_arrived(request.upload_end)
        self.answered_sent_at = request.sent_at
        # Reads are not measured, because they may be long polls or have large responses.
        if request.upload_bytes > SMALL_BYTES and (
            request.is_write or request.frame_bytes > SMALL_BYTES
        ):
            self.upload.measure(request.upload_bytes, now - request.sent_at)

    def probed(self, number: int, now: int) -> None:
        """Record a sent liveness probe. Its deadline allows for the requests queued ahead of it."""
        self.probe_number = number
        self.probed_at = now
        upload_us = self.upload.expected_us(self.upload.backlog)
        self.probe_deadline = now + self.probe_timeout_us + upload_us

    def opening(self, channel: int, now: int) -> None:
        self.channel = channel
        self.rejected = False
        self.tls = None
        self.reader = FrameReader()
        self.opened_at = now

    def extend_deadlines(self, late: int, now: int) -> None:
        """Shift the timers by ``late``, a period in which the client did not read responses."""
        if not self.ready:
            self.opened_at = min(self.opened_at + late, now)
        if self.awaiting_since:
            self.awaiting_since = min(self.awaiting_since + late, now)
        if self.silent_since:
            self.silent_since = min(self.silent_since + late, now)
        if self.probed_at:
            self.probe_deadline = max(
                self.probe_deadline, min(self.probe_deadline + late, now + self.probe_timeout_us)
            )

    def welcomed(self, welcome: Welcome, now: int) -> None:
        self.ready = True
        self.reader.payload_bytes_max = RESPONSE_BYTES_MAX
        self.member = welcome.member
        self.start_id = welcome.start.store_id + welcome.start.nonce
        self.lineage = welcome.cluster_id
        self.clock_offset = welcome.steady - now
        self.frame_bytes_max = welcome.frame_bytes_max
        self.retry_window = welcome.retry_window
        self.welcome = welcome
        self._handled_tags = welcome.handles
        self.last_received_at = now
        round_trip = now - self.opened_at
        self.probe_timeout_us = min(max(PROBE_TIMEOUT_US, 4 * round_trip), PROBE_TIMEOUT_MAX_US)

    def lost(self, cause: str, now: int) -> list[Request[Any]]:
        """Record that the connection, or the attempt to open it, has failed.

        Returns the requests that were waiting for a response.
        """
        if not self.ready:
            self.failed_at = now
        # Reconnect without a backoff if the connection was healthy until now.
        worked = self.ready and not self.failures
        back_off = doubled_pause_us(BACKOFF_FIRST_US, BACKOFF_MAX_US, self.failures)
        self.retry_at = now if worked else now + back_off
        waiting = [
            request
            for number, request in self.in_flight.items()
            if request is not None and not request.done
            if request.connection is self and request.number == number
        ]
        self.forget_connection()
        self.cause = cause
        self.failures += 1
        return waiting

    def forget_connection(self) -> None:
        """Reset the state of the connection, or of the attempt to open it."""
        self.in_flight = {}
        self.upload.on_arrived(self.upload.sent)
        self.download = TransferWatch()
        self.advanced_at = 0
        self.hedged_since = 0
        self.slow_until = 0
        self.number = 0
        self.channel = 0
        self.ready = False
        self.awaiting_since = 0
        self.silent_since = 0
        self.probed_at = 0

    def unstarted_writes(self) -> list[Request[Any]]:
        """Return the pending writes, which the node reports that it never started.

        These writes can safely be sent to another node. Reads are not included, because they can
        always be retried.
        """
        return [
            request
            for request in self.in_flight.values()
            if request is not None and not request.done and request.connection is self
            if request.is_write and not request.in_doubt
        ]

    def unreceived_writes(self, size: int) -> list[Request[Any]]:
        """Return the writes that were wholly or partly in the last ``size`` bytes sent.

        The search stops at the first frame whose size is unknown. With TLS the result is empty,
        because encryption changes the sizes.
        """
        writes: list[Request[Any]] = []
        for number, request in list(self.in_flight.items())[::-1]:
            if size <= 0 or self.tls is not None:
                break
            if request is None or request.connection is not self or request.number != number:
                break
            size -= request.frame_bytes
            if request.is_write and not request.done and not request.in_doubt:
                writes.append(request)
        return writes[::-1]

    def next_number(self) -> int:
        number = self.number
        while True:
            number = number + 1 if number < LAST_NUMBER else 1
            if number not in self.in_flight:
                self.number = number
                return number
