"""Watches this node's clocks: its wall clock against those of its peers, and its hybrid clock.

Peers report their clocks in handshakes and probe acks. If this node's clock differs from their
median by more than ``max_clock_skew``, the node coordinates no last-write-wins puts, treats no
value as expired, and sets the expiry of new values by the peers' clocks.

A peer's clock is remembered relative to this node's *monotonic* clock. So the value stays right
when the wall clock is changed, and however old it is; in a large cluster the peers heard last are
enough. Those of other regions do not count: if all clocks of one region were wrong, every node
would see as many that differ as that agree, and none could write.

The **lease** is an upper bound on disk for the times that the hybrid clock may issue. The next
start begins above it, so it never issues a time again, even after a crash.
"""

from typing import Final

from kvorum.model.cluster.ring import Ring
from kvorum.model.keyspace import KEY_LEASE
from kvorum.model.records.hybrid_clock import is_skewed, median_offset
from kvorum.protocol.core import Core
from kvorum.protocol.environment import Environment
from kvorum.storage.store import Store

CLOCK_LIFETIME: Final = 60_000_000  # for how long a reported clock counts
CLOCKS_MAX: Final = 31  # peers whose clocks are remembered
ROUND_TRIP_MAX: Final = 2_000_000  # a slower answer says too little about the peer's clock


class PeerClocks:
    """The wall clocks of the peers, and how this node's compares."""

    __slots__ = (
        "_env", "_is_outdated", "_known", "_max_clock_skew", "_ring", "_wall_base", "_was_skewed",
    )  # fmt: skip

    def __init__(self, env: Environment, max_clock_skew: int, ring: Ring) -> None:
        self._env = env
        self._ring = ring
        self._max_clock_skew = max_clock_skew
        # Member -> its wall clock less this node's monotonic clock, and when that was learned.
        self._known: dict[int, tuple[int, int]] = {}
        self._was_skewed = False  # the result of the last ``judge``
        self._is_outdated = False  # some clock was learned since then
        self._wall_base = env.wall - env.now  # wall clock less monotonic clock at that time

    def learn(self, member: int, asked_at: int, wall: int) -> None:
        """Note the clock in a peer's answer to a question of ``asked_at``.

        It is exact to half the round trip.
        """
        now = self._env.now
        if 0 <= now - asked_at <= ROUND_TRIP_MAX and not self._ring.is_far(member):
            self._note(member, wall + (now - asked_at) // 2 - now)

    def learn_unasked(self, member: int, wall: int) -> None:
        """Note the clock in a message that may be old: the peer's clock shows that or more."""
        if wall > self._env.wall and not self._is_known(member) and not self._ring.is_far(member):
            self._note(member, wall - self._env.now)

    def _note(self, member: int, ahead: int) -> None:
        """Remember a clock, in place of the one heard longest ago if there are too many."""
        known = self._known
        known.pop(member, None)
        known[member] = ahead, self._env.now
        if len(known) > CLOCKS_MAX:
            del known[next(iter(known))]
        self._is_outdated = True

    def _is_known(self, member: int) -> bool:
        known = self._known.get(member)
        return known is not None and known[1] >= self._env.now - CLOCK_LIFETIME

    def forget(self, member: int) -> None:
        """Forget a peer's clock."""
        self._known.pop(member, None)

    def judge(self) -> None:
        """Compare this node's clock with the peers' clocks. Runs at intervals."""
        self._is_outdated = False
        self._was_skewed = is_skewed(list(self.offsets.values()), self._max_clock_skew)
        self._wall_base = self._env.wall - self._env.now

    @property
    def offsets(self) -> dict[int, int]:
        """Member -> microseconds that its clock is ahead of this node's, for recent reports."""
        oldest = self._env.now - CLOCK_LIFETIME
        shift = self._env.now - self._env.wall
        return {
            member: ahead + shift
            for member, (ahead, heard_at) in self._known.items()
            if heard_at >= oldest
        }

    @property
    def offset(self) -> int:
        """Microseconds that the median of the peers' clocks is ahead of this node's."""
        return median_offset(list(self.offsets.values()))

    @property
    def ours_is_skewed(self) -> bool:
        """Whether this node's clock is skewed.

        A large step of the wall clock is noticed at once.
        """
        moved = self._env.wall - self._env.now - self._wall_base
        if self._is_outdated or abs(moved) > self._max_clock_skew:
            self.judge()
        return self._was_skewed

    @property
    def wall(self) -> int:
        """The wall clock for judging expiry; 0 while it is skewed, so that nothing has expired."""
        return 0 if self.ours_is_skewed else self._env.wall

    @property
    def expired_by(self) -> int:
        """The wall clock before which values have expired everywhere; 0 while it is unknown."""
        wall = self.wall
        return wall - self._max_clock_skew if wall else 0

    def lifetime(self, ttl: int) -> int:
        """Return the time to live that gives a value ``ttl`` by the peers' clocks. Never returns 0.

        Without the correction, peers could treat a new value as expired if this node's clock is far
        behind theirs.
        """
        if not self.ours_is_skewed:
            return ttl
        # A value that expires late does little harm; one that expires early is lost. So of the two
        # medians, with and without this node's own clock, the later expiry is taken.
        offsets = list(self.offsets.values())
        return ttl + max(median_offset(offsets), median_offset([*offsets, 0])) or 1


def clock_floor(store: Store) -> int:
    """Return the time above which the clock starts: the last one of a clean stop, or the lease."""
    if store.clean_start and store.last_clock:
        return store.last_clock
    lease = store.get(KEY_LEASE)
    return int.from_bytes(lease, "big") if lease else 0


class ClockLease:
    """Renews the lease of one node's clock."""

    __slots__ = ("_core", "_pending")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._pending = 0  # the lease that waits for the disk; 0: none

    def renew(self) -> None:
        """Write the next lease if the present one is running out.

        Does nothing while no table uses the clock to resolve writes, or the wall clock is wrong.
        """
        core = self._core
        if not core.registry.clocked or core.clocks.ours_is_skewed:
            return
        if self._pending or not core.store.writable:
            return
        lease = core.clock.needs_lease(core.env.wall)
        if not lease:
            return
        core.clock.take_back(lease)
        if not core.store.volatile:
            core.store.put(KEY_LEASE, lease.to_bytes(8, "big"))
        self._pending = lease
        core.when_durable.then(self._extend)

    def _extend(self) -> None:
        self._core.clock.extend_lease(self._pending)
        self._pending = 0
