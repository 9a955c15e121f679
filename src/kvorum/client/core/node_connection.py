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

# An answer may hold all siblings of a key, which tables allow up to a gibibyte.
ANSWER_BYTES_MAX: Final = (1 << 30) + (1 << 20)
DOUBT_AFTER: Final = 100_000  # others are asked first where a contact owes answers for so long
SHORT_FOR: Final = 1_000_000  # others are asked first after it has refused for want of members
STANDS_STILL: Final = 1 << 62  # in place of that moment: it serves nobody until it says otherwise
BACK_OFF_FIRST: Final = 50_000
BACK_OFF_MAX: Final = 2_000_000
IDLE_AFTER: Final = 500_000  # a connection that was quiet for so long may lead nowhere by now
PROBE_PATIENCE: Final = 250_000  # for the answer to a probe, before another connection is opened
PROBE_PATIENCE_MAX: Final = 1_000_000  # where the node is far away
UPLOAD_PATIENCE: Final = 16  # and for each byte on its way: half a megabit per second
USUAL_WAIT_MAX: Final = 300_000  # also for a node that was slow, since others can be asked
LAST_NUMBER: Final = 0xFFFF_FFFF


class Contact:
    """A node's address with the state of the connection to it.

    It is idle (``channel`` 0), being opened (a channel, not ``ready``) or ready; and back to
    idle when the connection ends. ``failures`` counts what went wrong since its last answer and
    sets the pace of new attempts.

    A connection may lead nowhere without either side being told: a laptop was suspended, a VPN or
    NAT has forgotten it. So one that was quiet for a while, or owes answers, is probed with a
    small question. Until it answers that, writes wait. If it does not, ``spare`` is a second
    contact to the same address, whose connection takes the place of this one when it is greeted.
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
        self.target = target  # the member that must answer here; 0: whoever does
        self.member = target  # who answered here last
        self.channel = 0
        self.ready = False
        self.tls: TlsStream | None = None  # what encrypts the connection, if that is wanted
        self.reader = FrameReader()
        self.in_flight: dict[int, Request[Any] | None] = {}  # None: no one waits for it any more
        self.number = 0
        self.incarnation = b""  # store id and nonce of the start that we talk to
        self.line = b""  # its cluster, and the regions given up there (``line_of``)
        self.clock_offset = 0  # the node's clock for put ids, minus our ``now``
        self.frame_bytes_max = 0
        self.retry_window = 0
        self.ranges = False  # the node takes ``RangeQuery``
        self.waits = False  # the node takes ``WaitQuery``
        self.after = False  # the node takes ``AfterQuery``
        self.dynamodb = False  # the node takes ``DynamoQuery``
        self.regions = False  # the node knows regions
        self.opened_at = 0
        self.next_address_at = 0  # when to try a further address of its name; 0: never
        self.heard_at = 0
        self.latency = Latency()  # of the requests that it has answered
        self.owing_since = 0  # when it was first asked since it was last heard; 0: it was not
        # When a request was sent that timed out here, if nothing was heard since; 0: there is none.
        self.silent_since = 0
        self.short_at = -SHORT_FOR  # when it last reached too few other nodes for a request
        self.probed_at = 0  # when it was asked for a sign of life, until it answers that
        self.probe = 0  # the number of that question
        self.given_up_at = 0  # when the connection leads nowhere, if none comes until then
        self.patience = PROBE_PATIENCE
        self.spare: Contact | None = None
        self.spare_after = 0  # no further spare is opened before this
        self.spare_of: Contact | None = None
        self.failures = 0
        self.failed_at = -1  # when opening last failed
        self.retry_at = 0
        self.cause = ""  # of the last failure
        self.barred = False  # not a failure: one of the two sides does not want the other
        self.wanted = True  # to be opened again when it is lost

    def is_doubtful(self, now: int) -> bool:
        """Return whether the node owes answers and has been silent for longer than one takes."""
        return self.silent_since > 0 or 0 < self.owing_since < now - DOUBT_AFTER

    def is_short(self, now: int) -> bool:
        """Return whether it has lately reached too few other nodes for a request."""
        return now - self.short_at < SHORT_FOR

    @property
    def stands_still(self) -> bool:
        """Whether the node refuses all requests, since its region was given up as lost."""
        return self.short_at == STANDS_STILL

    def is_quiet(self, now: int) -> bool:
        """Return whether nothing was heard for so long that the connection may lead nowhere."""
        return now - self.heard_at > IDLE_AFTER

    @property
    def usual_wait(self) -> int:
        """The time to wait for an answer before other nodes are asked as well."""
        return min(4 * self.latency.mean, USUAL_WAIT_MAX)

    def probed(self, number: int, now: int) -> None:
        """Note that the node was asked for a sign of life, behind all that is on its way to it."""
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
        """Do not count the last while: nobody has looked whether the node answers."""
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
        """Note that the connection, or the attempt to open one, has failed.

        Returns the requests that waited for an answer.
        """
        if not self.ready:
            self.failed_at = now
        # A connection that worked until now is opened again at once.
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
        """Forget the connection, or the attempt to open one."""
        self.in_flight = {}
        self.number = 0
        self.channel = 0
        self.ready = False
        self.owing_since = 0
        self.silent_since = 0
        self.probed_at = 0

    def take_back(self) -> list[Request[Any]]:
        """Return the changes that the node says it has not begun; they may go elsewhere.

        What changes nothing may do so in any case.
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
        """Return the changes that were in the last ``size`` bytes sent, or partly in them.

        Where something else was sent behind them, or in other sizes, as with TLS, there are none.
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
