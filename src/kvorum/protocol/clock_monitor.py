"""Corrects this node's time by the clocks of its peers, and renews the hybrid clock's lease.

Peers report their machines' clocks in handshakes and probe acks. If this node's clock differs from
their median by more than ``max_clock_skew``, it is **skewed**, and the node stops coordinating
last-write-wins puts.

If a majority of all these clocks outvotes the node's own, the difference is added to
``Environment.wall``, so that every stored time and every decision uses the peers' time. If there is
no such majority, as with a single peer, the time is **untrusted**. The node then treats nothing as
expired, and computes the expiry of new values from the later clock.

Each peer's clock is stored as an offset from this node's *monotonic* clock, so the value remains
correct when the wall clock is changed and as time passes. In a large cluster it is enough to keep
the most recent reports. Peers in other regions are ignored: if all clocks of one region were wrong,
every node would see as many disagreeing clocks as agreeing ones, and no node could write.

The **lease** is an upper bound, stored on disk, for the timestamps that the hybrid clock may issue.
After a restart the clock begins above the lease, so it never repeats a timestamp, even after a
crash.
"""

from typing import Final

from kvorum.model.cluster.ring import Ring
from kvorum.model.keyspace import KEY_LEASE
from kvorum.model.records.hybrid_clock import is_skewed, median_offset
from kvorum.protocol.environment import Environment
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.store import Store

CLOCK_REPORT_LIFETIME_US: Final = 60_000_000  # How long a peer's clock report remains valid.
CLOCKS_MAX: Final = 31  # Maximum number of peers whose clocks are stored.
# Slower responses are ignored, because they give too imprecise a reading of the peer's clock.
ROUND_TRIP_MAX_US: Final = 2_000_000
# A correction follows only larger changes, so that imprecise readings do not make the time jitter.
CORRECTION_STEP_US: Final = 250_000
# How far a corrected time can be ahead. Values expire this much later, so that none expires early.
CORRECTION_ERROR_US: Final = ROUND_TRIP_MAX_US // 2 + CORRECTION_STEP_US


class PeerClocks:
    """Tracks the peers' wall clocks, and decides whether this node's clock is skewed."""

    __slots__ = (
        "_advanced_at",
        "_env",
        "_is_outdated",
        "_is_trusted",
        "_max_clock_skew",
        "_reports",
        "_ring",
        "_wall_base",
        "_was_skewed",
    )  # fmt: skip

    def __init__(self, env: Environment, max_clock_skew: int, ring: Ring) -> None:
        self._env = env
        self._ring = ring
        self._max_clock_skew = max_clock_skew
        # For each member: its wall clock minus this node's monotonic clock, and the time of the
        # report.
        self._reports: dict[int, tuple[int, int]] = {}
        # Whether the last call of ``check_skew`` found this node's clock to be skewed.
        self._was_skewed = False
        self._is_trusted = True
        self._advanced_at = -1  # When the wall clock last jumped forward.
        # Whether a peer has reported its clock since the last check for clock skew.
        self._is_outdated = False
        # The wall clock minus the monotonic clock at the last check for clock skew.
        self._wall_base = env.wall - env.now

    def on_response(self, member: int, asked_at: int, wall: int) -> None:
        """Record the clock in a peer's response to a request that was sent at ``asked_at``.

        The reading is accurate to half the round-trip time.
        """
        now = self._env.now
        if 0 <= now - asked_at <= ROUND_TRIP_MAX_US and not self._ring.is_remote(member):
            self._store_offset(member, wall + (now - asked_at) // 2 - now)

    def on_unsolicited(self, member: int, wall: int) -> None:
        """Record a peer's clock from a message that is not a response to a request.

        The message may have been delayed for an unknown time, so the peer's clock may be further
        ahead by now.
        """
        if (
            wall > self._env.system_wall
            and not self._is_known(member)
            and not self._ring.is_remote(member)
        ):
            self._store_offset(member, wall - self._env.now)

    def _store_offset(self, member: int, ahead: int) -> None:
        """Store a peer's clock offset, and evict the oldest report if there are too many."""
        known = self._reports
        known.pop(member, None)
        known[member] = ahead, self._env.now
        if len(known) > CLOCKS_MAX:
            del known[next(iter(known))]
        self._is_outdated = True

    def _is_known(self, member: int) -> bool:
        known = self._reports.get(member)
        return known is not None and known[1] >= self._env.now - CLOCK_REPORT_LIFETIME_US

    def forget(self, member: int) -> None:
        self._reports.pop(member, None)

    def refresh(self) -> None:
        """Compare the clocks again if a peer has reported, or if this node's clock has jumped."""
        if self._is_outdated or self._has_jumped():
            self.check_skew()

    def _has_jumped(self) -> bool:
        return abs(self._env.wall - self._env.now - self._wall_base) > self._max_clock_skew

    def check_skew(self) -> None:
        """Compare this node's clock with the peers' clocks, and update the correction."""
        env, offsets = self._env, list(self.offsets.values())
        self._is_outdated = False
        self._was_skewed = is_skewed(offsets, self._max_clock_skew)
        if self._has_jumped() and env.wall - env.now > self._wall_base:
            # The machine may have been suspended, which stops the monotonic clock. The earlier
            # reports would then turn a correct time into an old one.
            self._advanced_at = env.now
        fresh = [
            offset
            for member, offset in self.offsets.items()
            if self._reports[member][1] > self._advanced_at
        ]
        correction, measured = env.clock_correction, median_offset([*fresh, 0])
        if abs(measured) > self._max_clock_skew:
            if abs(measured - correction) > CORRECTION_STEP_US:
                correction = measured
        elif self._has_jumped() or (offsets and not self._was_skewed):
            # Otherwise the correction stays, because losing peers does not repair a clock.
            correction = 0
        env.wall += correction - env.clock_correction
        env.clock_correction = correction
        self._is_trusted = not is_skewed(self._remaining_offsets(), self._max_clock_skew)
        self._wall_base = env.wall - env.now

    def _remaining_offsets(self) -> list[int]:
        """Return how far the peers' clocks are ahead of the corrected time."""
        return [offset - self._env.clock_correction for offset in self.offsets.values()]

    @property
    def offsets(self) -> dict[int, int]:
        """How far each member's recently reported clock is ahead of ours, in microseconds."""
        oldest = self._env.now - CLOCK_REPORT_LIFETIME_US
        shift = self._env.now - self._env.system_wall
        return {
            member: ahead + shift
            for member, (ahead, heard_at) in self._reports.items()
            if heard_at >= oldest
        }

    @property
    def offset(self) -> int:
        """How many microseconds the median of the peers' clocks is ahead of this node's clock."""
        return median_offset(list(self.offsets.values()))

    @property
    def ours_is_skewed(self) -> bool:
        """Whether this node's clock is skewed. A large clock jump is detected at once."""
        self.refresh()
        return self._was_skewed

    @property
    def wall(self) -> int:
        """The wall time for expiry checks, or 0 if it is untrusted, so that nothing expires."""
        self.refresh()
        if not self._is_trusted:
            return 0
        return self._env.wall - (CORRECTION_ERROR_US if self._env.clock_correction else 0)

    @property
    def best_guess(self) -> int:
        """The wall time by the peers' clocks, even if they are no majority."""
        return self._env.system_wall + self.offset if self.offsets else self._env.wall

    @property
    def expired_by(self) -> int:
        """The time before which values have expired on every node, or 0 if it is untrusted."""
        wall = self.wall
        return wall - self._max_clock_skew if wall else 0

    def corrected_ttl(self, ttl: int) -> int:
        """Correct a TTL so that the value lives for ``ttl`` by the peers' clocks. Never returns 0.

        This matters while the time is untrusted. Peers could otherwise treat a new value as
        expired, if this node's clock is far behind theirs.
        """
        if self.wall:
            return ttl
        # A value that expires late does little harm, but one that expires early is lost. Therefore
        # compute the median clock offset twice, with and without this node's own clock, and use the
        # result that gives the later expiry.
        offsets = self._remaining_offsets()
        return ttl + max(median_offset(offsets), median_offset([*offsets, 0])) or 1


def clock_floor(store: Store) -> int:
    """Return the timestamp above which the hybrid clock must start.

    After a clean shutdown this is the last issued timestamp. After a crash it is the lease, the
    upper bound on timestamps that was stored on disk in advance.
    """
    if store.clean_start and store.last_clock:
        return store.last_clock
    lease = store.get(KEY_LEASE)
    return int.from_bytes(lease, "big") if lease else 0


class ClockLease:
    """Keeps an upper bound (the lease) for the hybrid clock's timestamps stored on disk."""

    __slots__ = ("_clocks", "_pending", "_shared")

    def __init__(self, shared: SharedState, clocks: PeerClocks) -> None:
        self._shared = shared
        self._clocks = clocks
        # The new upper bound for timestamps that is being synced to disk, or 0 if there is none.
        self._pending = 0

    def renew(self) -> None:
        """Raise the stored upper bound for timestamps if the clock is about to reach that bound.

        This does nothing if no table resolves conflicts by timestamp, or if the wall clock is
        skewed.
        """
        shared = self._shared
        if not shared.registry.timestamp_ordered_ids or self._clocks.ours_is_skewed:
            return
        if self._pending or not shared.store.writable:
            return
        lease = shared.clock.needs_lease(shared.env.wall)
        if not lease:
            return
        shared.clock.lower_lease(lease)
        if not shared.store.volatile:
            shared.store.put(KEY_LEASE, lease.to_bytes(8, "big"))
        self._pending = lease
        shared.when_durable.then(self._extend)

    def _extend(self) -> None:
        self._shared.clock.extend_lease(self._pending)
        self._pending = 0
