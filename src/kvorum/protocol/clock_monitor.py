"""Corrects this node's time by the clocks of its peers, and renews the hybrid clock's lease.

Peers report their machines' clocks in handshakes and probe acks. If this node's clock differs from
the median of all these clocks, the difference is added to ``Environment.wall``, so that every
stored time and every decision uses the peers' time. Once peers have confirmed the time, it follows
the monotonic clock. A jump of the machine's clock then has no effect unless the peers confirm it.

The time is **in doubt** in three cases:

- The node has started, and no peer has confirmed its time yet.
- The clock has jumped far ahead, and no peer has responded since. The new time may be right,
  because the monotonic clock stops while a machine is suspended.
- Most peers differ by more than ``max_clock_skew``, but they are no majority of all clocks.

A node in doubt treats nothing as expired. At first it is also **waiting**: it probes its peers, and
refuses the requests that depend on the time. That normally takes one round trip. After
``Environment.clock_wait_us`` it serves them again, so that the last node of a cluster remains
usable. A node that has only started then assumes that its clock is right. In the other two cases it
computes the expiry of new values from the later clock, and coordinates no last-write-wins puts.

Each peer's clock is stored as an offset from this node's *monotonic* clock, so the value remains
correct when the wall clock is changed and as time passes. In a large cluster it is enough to keep
the most recent reports. Peers in other regions are ignored: if all clocks of one region were wrong,
every node would see as many disagreeing clocks as agreeing ones, and no node could write. The
nodes of a machine share a clock, so each other machine counts once, and this node's neighbors do
not count at all. They would otherwise confirm a wrong clock as soon as their machine starts.

The **lease** is an upper bound, stored on disk, for the timestamps that the hybrid clock may issue.
It tells a node after a crash how far its clock had come. An idle node lets the lease lapse, so that
it need not write to its disk. The next put that needs a timestamp then waits for one sync.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final, NamedTuple

from kvorum.model.cluster.ring import Ring
from kvorum.model.keyspace import KEY_LEASE
from kvorum.model.records.hybrid_clock import floor_after_crash, is_skewed, median_offset
from kvorum.protocol.environment import Environment
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.timers import Timer
from kvorum.storage.store import Store

CLOCK_REPORT_LIFETIME_US: Final = 60_000_000  # How long a peer's clock report remains valid.
CLOCKS_MAX: Final = 31  # Maximum number of peers whose clocks are stored.
# Slower responses are ignored, because they give too imprecise a reading of the peer's clock.
ROUND_TRIP_MAX_US: Final = 2_000_000
# Smaller differences and jumps are not corrected, so that the time does not jitter.
TOLERANCE_US: Final = 250_000
# A put waits for a new lease if the current one ends this soon, because the put may read first.
LEASE_LEFT_MIN_US: Final = 1_000_000
LEASE_WAIT_US: Final = 1_000_000  # Puts are refused if a new lease takes longer to reach the disk.


class TimeBasis(Enum):
    """The evidence for a node's time."""

    STARTING = auto()  # There is none yet.
    ASSUMED = auto()  # No peer could confirm the machine's clock, so the node follows that clock.
    CONFIRMED = auto()  # Peers have confirmed the time.
    JUMPED = auto()  # The time was confirmed, but the machine may have been suspended since.


class _Report(NamedTuple):
    """A reading of a peer's clock."""

    base: int  # The clock of the peer's machine, minus this node's monotonic clock.
    error: int  # How far the reading can be off in either direction.
    asked_at: int  # When the request was sent, or -1 if the reading is only a lower bound.
    heard_at: int
    # Whether the peer's time is confirmed, or None if the message does not say.
    is_confirmed: bool | None
    correction: int  # The peer's correction of its own clock, if its time is confirmed.


class PeerClocks:
    """Tracks the peers' wall clocks, and keeps this node's time in agreement with them.

    A *base* is a wall time minus this node's monotonic clock.
    """

    __slots__ = (
        "_base",
        "_env",
        "_is_disputed",
        "_is_in_doubt",
        "_is_outdated",
        "_jumped_at",
        "_machine_of",
        "_machines_epoch",
        "_max_clock_skew",
        "_me",
        "_on_change",
        "_reports",
        "_ring",
        "basis",
        "is_waiting",
        "wait_left_us",
    )  # fmt: skip

    def __init__(
        self,
        env: Environment,
        max_clock_skew: int,
        ring: Ring,
        on_change: Callable[[bool], None] | None = None,
        me: int = 0,
    ) -> None:
        """``on_change`` is called when the time or the doubt changes, and while the node waits.

        Its argument says whether peers should be probed now.
        """
        self._env = env
        self._ring = ring
        self._me = me
        self._max_clock_skew = max_clock_skew
        self._on_change = on_change
        self._reports: dict[int, _Report] = {}
        # The corrected wall time minus the monotonic time, as of the last comparison with peers.
        self._base = env.wall - env.now
        # The time at which this node's wall clock last jumped. Readings that were requested earlier
        # cannot be used to correct the clock.
        self._jumped_at = 0
        # Whether a peer has reported its time since the last comparison.
        self._is_outdated = False
        # Whether most peers disagree with the corrected time.
        self._is_disputed = False
        self.wait_left_us = env.clock_wait_us
        # Whether requests that depend on the time must be refused with ``WAITING_FOR_CLOCKS``.
        self.is_waiting = self.wait_left_us > 0 and self._has_peers()
        self._is_in_doubt = self.is_waiting
        self.basis = TimeBasis.STARTING if self.is_waiting else TimeBasis.ASSUMED

    # Reports.

    def on_response(
        self, member: int, asked_at: int, wall: int, confirmed_wall: int | None = None
    ) -> None:
        """Record the clock in a peer's response to a request that was sent at ``asked_at``.

        The reading is accurate to half the round-trip time.
        """
        now = self._env.now
        if 0 <= now - asked_at <= ROUND_TRIP_MAX_US and self._is_witness(member):
            error = (now - asked_at) // 2
            is_confirmed = None if confirmed_wall is None else confirmed_wall != 0
            correction = confirmed_wall - wall if confirmed_wall else 0
            report = _Report(wall + error - now, error, asked_at, now, is_confirmed, correction)
            self._store(member, report)
            if self.is_waiting:
                self.check_skew()

    def on_unsolicited(self, member: int, wall: int) -> None:
        """Record a peer's clock from a message that is not a response to a request.

        The message may have been delayed for an unknown time, so the peer's clock may be further
        ahead by now. Such a reading can put the time in doubt, but cannot correct it.
        """
        env = self._env
        is_known = member in self._recent_reports()
        if wall > env.system_wall and not is_known and self._is_witness(member):
            self._store(member, _Report(wall - env.now, 0, -1, env.now, None, 0))

    def _is_witness(self, member: int) -> bool:
        """Return whether a member is on another machine of this region."""
        return not self._ring.is_remote(member) and self._ring.machines.are_apart(member, self._me)

    def _store(self, member: int, report: _Report) -> None:
        """Store a report, and evict the oldest one if there are too many."""
        known = self._reports
        known.pop(member, None)
        known[member] = report
        if len(known) > CLOCKS_MAX:
            del known[next(iter(known))]
        self._is_outdated = True

    def _recent_reports(self) -> dict[int, _Report]:
        oldest = self._env.now - CLOCK_REPORT_LIFETIME_US
        return {member: one for member, one in self._reports.items() if one.heard_at >= oldest}

    def _reports_by_machine(self) -> list[_Report]:
        """Return the most recently requested reading of each other machine's clock."""
        newest: dict[int, _Report] = {}
        for member, report in self._recent_reports().items():
            machine = self._ring.machines.of(member)
            if machine not in newest or newest[machine].asked_at <= report.asked_at:
                newest[machine] = report
        return list(newest.values())

    def largest_lead_us(self) -> int:
        """Return how far the time of some peer is certainly ahead, although it is not corrected."""
        own_base = self._env.wall - self._env.now
        leads = [
            report.base + report.correction - report.error - own_base
            for report in self._recent_reports().values()
        ]
        return min(max([0, *leads]), 2 * TOLERANCE_US)

    def forget(self, member: int) -> None:
        self._reports.pop(member, None)

    def _has_peers(self) -> bool:
        if self._reports:
            return True
        count = 0
        for member in self._ring.member_ids:
            count += not self._ring.is_remote(member)
            if count > 1:
                return True
        return False

    # Comparing the clocks.

    def refresh(self) -> None:
        """Compare the clocks again if a peer has reported, or if this node's clock has jumped."""
        if self._is_outdated or abs(self._env.wall - self._env.now - self._base) > TOLERANCE_US:
            self.check_skew()

    def on_probe_interval(self, interval_us: int) -> None:
        """Count down the wait. A pause of the process, in which it hears nobody, does not count."""
        if self.is_waiting:
            self.wait_left_us -= interval_us
        self.check_skew()
        if self.is_waiting and self._on_change is not None:
            self._on_change(True)

    def accept_jump(self, jump_us: int) -> None:
        """Follow a jump of the machine's clock without confirmation, for tests that skip time."""
        self._env.wall += jump_us
        self._base += jump_us
        self._jumped_at = self._env.now + 1

    def check_skew(self) -> None:
        """Compare this node's clock with the peers' clocks, and update the correction."""
        env = self._env
        correction, was_in_doubt = env.clock_correction, self._is_in_doubt
        self._is_outdated = False
        has_jumped = self._undo_jump()
        if self._has_peers():
            self._compare_with_peers()
        else:
            self._set_base(env.system_wall - env.now)
            self.basis, self._is_disputed = TimeBasis.ASSUMED, False
        self._base = env.wall - env.now
        if self.basis is TimeBasis.STARTING and self.wait_left_us <= 0:
            self.basis = TimeBasis.ASSUMED
        is_in_doubt = self._is_disputed or self.basis in (TimeBasis.STARTING, TimeBasis.JUMPED)
        if not is_in_doubt:
            self.wait_left_us = env.clock_wait_us
        self._is_in_doubt = is_in_doubt
        self.is_waiting = is_in_doubt and self.wait_left_us > 0
        has_changed = is_in_doubt != was_in_doubt or env.clock_correction != correction
        if has_changed and self._on_change is not None:
            self._on_change(has_jumped or is_in_doubt)

    def _undo_jump(self) -> bool:
        """Keep a confirmed time if the machine's clock has jumped. Return whether it has."""
        env = self._env
        jump = env.wall - env.now - self._base
        if abs(jump) <= TOLERANCE_US:
            return False
        self._jumped_at = env.now
        if self._was_confirmed:
            self._set_base(self._base)
            if abs(env.clock_correction) <= self._max_clock_skew:
                self.basis = TimeBasis.CONFIRMED
            elif jump > self._max_clock_skew:
                self.basis = TimeBasis.JUMPED
        return True

    @property
    def _was_confirmed(self) -> bool:
        return self.basis is TimeBasis.CONFIRMED or self.basis is TimeBasis.JUMPED

    def _compare_with_peers(self) -> None:
        env, reports = self._env, self._reports_by_machine()
        fresh = [report for report in reports if report.asked_at >= self._jumped_at]
        agreed = self._agreed_base(fresh)
        if agreed is not None:
            self._set_base(agreed)
        self._is_disputed = is_skewed(self._disagreements(fresh or reports), self._max_clock_skew)
        if agreed is not None and (env.clock_correction or not self._is_disputed):
            self.basis = TimeBasis.CONFIRMED

    def _agreed_base(self, reports: list[_Report]) -> int | None:
        """Return a base that one wrong clock cannot have decided, or None if there is none."""
        if not reports:
            return None
        env = self._env
        own, current = env.system_wall - env.now, env.wall - env.now
        # Each reading is a base and its error.
        readings = [(own, 0), *[(report.base, report.error) for report in reports]]
        if len(reports) == 1:
            # Two clocks that differ need a third opinion. A time that was confirmed earlier is one.
            peer = reports[0]
            if self._was_confirmed:
                readings.append((current, 0))
            elif peer.is_confirmed:
                readings = [(peer.base + peer.correction, peer.error)]
            elif abs(peer.base - own) > peer.error + TOLERANCE_US:
                return None
        low = sorted([base - error for base, error in readings])[(len(readings) - 1) // 2]
        high = sorted([base + error for base, error in readings])[len(readings) // 2]
        for candidate in (current, own):
            if low - TOLERANCE_US <= candidate <= high + TOLERANCE_US:
                return candidate
        return min(max(current, low), high)

    def _set_base(self, base: int) -> None:
        env = self._env
        correction = base + env.now - env.system_wall
        if abs(correction) <= TOLERANCE_US:
            correction = 0
        env.wall += correction - env.clock_correction
        env.clock_correction = correction

    def _disagreements(self, reports: list[_Report]) -> list[int]:
        """Return how far each peer is ahead of the corrected time.

        A peer agrees if either its clock or its corrected time does. A peer that is unsure of its
        time cannot dispute a confirmed one.
        """
        current, offsets = self._env.wall - self._env.now, []
        for report in reports:
            if report.is_confirmed is not False or not self._was_confirmed:
                raw = report.base - current
                corrected = raw + report.correction
                offsets.append(raw if abs(raw) < abs(corrected) else corrected)
        return offsets

    # Results.

    @property
    def offsets(self) -> dict[int, int]:
        """How far each member's recently reported clock is ahead of ours, in microseconds."""
        own = self._env.system_wall - self._env.now
        return {member: report.base - own for member, report in self._recent_reports().items()}

    @property
    def offset(self) -> int:
        """How many microseconds the median of the peers' clocks is ahead of this node's clock."""
        own = self._env.system_wall - self._env.now
        return median_offset([report.base - own for report in self._reports_by_machine()])

    @property
    def ours_is_skewed(self) -> bool:
        """Whether the time is in doubt, or the machine's clock is off by more than is allowed."""
        self.refresh()
        return self._is_in_doubt or abs(self._env.clock_correction) > self._max_clock_skew

    @property
    def wall(self) -> int:
        """The wall time for expiry checks, or 0 if it is in doubt, so that nothing expires."""
        self.refresh()
        return 0 if self._is_in_doubt else self._env.wall

    @property
    def confirmed_wall(self) -> int:
        """The wall time that peers may adopt, or 0 if it is not confirmed."""
        return self._env.wall if self.basis is TimeBasis.CONFIRMED else 0

    @property
    def best_guess(self) -> int:
        """The confirmed time, or else that of the peers' clocks, even if they are no majority."""
        return self.confirmed_wall or self._env.system_wall + self.offset

    @property
    def earliest_guess(self) -> int:
        """The confirmed time, or else the earlier of this node's clock and the peers' clocks."""
        return self.confirmed_wall or self._env.system_wall + min(self.offset, 0)

    @property
    def latest_wall(self) -> int:
        """The wall time or, if that is in doubt, the latest time that may be right.

        A value that expires late does little harm, but one that expires early is lost.
        """
        env = self._env
        return self.wall or max(env.wall, env.system_wall + max(self.offset, 0))

    @property
    def expired_by(self) -> int:
        """The time before which values have expired on every node, or 0 if it is in doubt."""
        wall = self.wall
        return wall - self._max_clock_skew if wall else 0

    def corrected_ttl(self, ttl: int) -> int:
        """Lengthen a TTL, so that it counts from ``latest_wall`` when added to ``env.wall``."""
        return ttl + self.latest_wall - self._env.wall


def clock_floor(store: Store, wall: int, max_clock_skew: int) -> int:
    """Return the timestamp above which the hybrid clock must start.

    After a clean shutdown this is the last issued timestamp. After a crash it follows from the
    lease, the upper bound on timestamps that was stored on disk in advance.
    """
    if store.clean_start and store.last_clock:
        return store.last_clock
    lease = store.get(KEY_LEASE)
    return floor_after_crash(int.from_bytes(lease, "big"), wall, max_clock_skew) if lease else 0


class ClockLease:
    """Keeps an upper bound (the lease) for the hybrid clock's timestamps stored on disk."""

    __slots__ = (
        "_clocks",
        "_pending",
        "_pending_since",
        "_shared",
        "_timer",
        "_used_at",
        "_waiting",
    )

    def __init__(self, shared: SharedState, clocks: PeerClocks) -> None:
        self._shared = shared
        self._clocks = clocks
        # The new upper bound for timestamps that is being synced to disk, or 0 if there is none.
        self._pending = 0
        self._pending_since = 0
        # The time at which a put last needed a timestamp.
        self._used_at = shared.env.now
        self._waiting: list[Callable[[], None]] = []
        self._timer = Timer(shared.timers, self._resume_waiting)

    @property
    def is_overdue(self) -> bool:
        """Whether the lease is running out, and puts no longer wait for the disk to renew it."""
        shared = self._shared
        return (
            self._pending != 0
            and shared.env.now >= self._pending_since + LEASE_WAIT_US
            and shared.clock.lease - shared.env.wall <= LEASE_LEFT_MIN_US
        )

    def use(self) -> bool:
        """Note that a put needs a timestamp. Return False if it should ``wait`` for the lease."""
        shared = self._shared
        now = shared.env.now
        # After a pause, the rest of the lease may not cover a record from a node with a fast clock.
        was_idle = now - self._used_at > shared.clock.lease_span
        self._used_at = now
        if self._waiting:
            return False  # The put must not overtake a waiting put of the same key.
        if not was_idle and shared.clock.lease - shared.env.wall > LEASE_LEFT_MIN_US:
            return True
        self.renew()
        return not self._pending or now >= self._pending_since + LEASE_WAIT_US

    def wait(self, resume: Callable[[], None]) -> None:
        """Call ``resume`` when the new lease is on disk, or when the disk has taken too long."""
        self._timer.start_by(self._pending_since + LEASE_WAIT_US)
        self._waiting.append(resume)

    def _resume_waiting(self) -> None:
        self._timer.stop()
        waiting, self._waiting = self._waiting, []
        for resume in waiting:
            resume()

    def renew(self) -> None:
        """Raise the stored upper bound for timestamps if the clock is about to reach that bound.

        This does nothing if no table resolves conflicts by timestamp, if no put has needed the
        lease lately, or if the wall clock is skewed.
        """
        shared = self._shared
        if not shared.registry.timestamp_ordered_ids or self._clocks.ours_is_skewed:
            return
        if self._pending or not shared.store.writable:
            return
        lease = shared.clock.needs_lease(shared.env.wall)
        is_idle = shared.env.now - self._used_at > shared.clock.lease_span
        # A lease that is too far ahead is lowered in any case.
        if not lease or (is_idle and lease >= shared.clock.lease):
            return
        shared.clock.lower_lease(lease)
        if not shared.store.volatile:
            shared.store.put(KEY_LEASE, lease.to_bytes(8, "big"))
        self._pending, self._pending_since = lease, shared.env.now
        shared.when_durable.then(self._extend)

    def _extend(self) -> None:
        self._shared.clock.extend_lease(self._pending)
        self._pending = 0
        self._resume_waiting()
