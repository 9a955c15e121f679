"""Checks that values with a time to live expire and are removed at the right time.

If several clocks can be off, the checks allow for the largest error that has occurred. For a single
wrong clock, they allow only for the precision with which its node can read the peers' clocks.
"""

from typing import TYPE_CHECKING, Final

from kvorum.model.records.record import Value
from kvorum.protocol.clock_monitor import ROUND_TRIP_MAX_US, TOLERANCE_US
from kvorum.simulator.checks.key_history import FOREVER, WrittenVersion
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.machine import EPOCH

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World

# The largest error that a corrected time can have, which takes very slow and uneven network paths.
RESIDUE_MAX_US: Final = ROUND_TRIP_MAX_US + TOLERANCE_US
# All nodes have compared their clocks again this long after the faults were healed.
AGREEMENT_US: Final = 5 * SECOND
WATCH_INTERVAL_US: Final = SECOND // 2


class ExpiryChecker:
    """Checks the expiry of values in one simulation."""

    def __init__(self, world: "World") -> None:
        self._world = world
        # The furthest that any node's wall clock has been ahead of the true time.
        self._max_ahead_us = 0
        # The furthest that any node's wall clock has been behind the true time.
        self._max_behind_us = 0
        self.wrong_member = 0  # The member whose wrong clock the peers must correct, if any.
        # How much of that clock's error can remain in each direction.
        self._residue_ahead_us = self._residue_behind_us = 0
        self._agreed_at = FOREVER  # From when clocks that were far off have no effect any more.

    def on_wrong_clock(self, member: int, error: int) -> None:
        self.wrong_member = member
        self._residue_ahead_us = max(self._residue_ahead_us, min(error, RESIDUE_MAX_US))
        self._residue_behind_us = max(self._residue_behind_us, min(-error, RESIDUE_MAX_US))

    @property
    def _ahead_us(self) -> int:
        return self._max_ahead_us + self._residue_ahead_us

    @property
    def _behind_us(self) -> int:
        return self._max_behind_us + self._residue_behind_us

    def on_clock_set(self, skew: int) -> None:
        self._max_ahead_us = max(self._max_ahead_us, skew)
        self._max_behind_us = max(self._max_behind_us, -skew)
        if self.uncorrectable_clocks:
            self._agreed_at = FOREVER
            self._await_healing()

    def _await_healing(self) -> None:
        """A repaired clock is not enough, because a node remembers the clocks of silent peers."""
        world = self._world
        if world.healed and not any(machine.skew for machine in world.machines.values()):
            self._agreed_at = world.schedule.now + AGREEMENT_US
        else:
            world.schedule.after(WATCH_INTERVAL_US, self._await_healing)

    @property
    def clock_spread_us(self) -> int:
        """The largest difference that the injected faults can have caused between two clocks."""
        return self._ahead_us + self._behind_us

    def may_be_older(self, written_at: int, age_us: int) -> bool:
        """Return whether some node's clock may have shown that a write is older than ``age_us``."""
        return self._world.schedule.now + self.clock_spread_us - written_at > age_us

    def latest_clock(self) -> int:
        """Return the highest time that any node's wall clock could currently show."""
        return EPOCH + self._world.schedule.now + self._ahead_us

    def check_new_value(self, process: "Process", version: WrittenVersion) -> None:
        """Check that a new value expires after its table's time to live, if the table has one.

        A coordinator that doubts its time counts from the latest time that may be right.
        """
        value = Value(version.encoded)
        ttl = version.write.table.ttl_seconds * SECOND
        env, clocks = process.env, process.node.peer_clocks
        wall = env.wall
        if ttl and not clocks.wall:
            wall = max(wall, env.system_wall, env.system_wall + clocks.offset)
        expected = wall + ttl if ttl and not value.tombstone else 0
        if value.expiry != expected:
            self._world.fail(
                f"expiry: {process.machine.name} set the expiry of {version.write.text} to "
                f"{value.expiry} instead of {expected}"
            )
        elif expected:
            self._check_start_of_lifetime(version, value.expiry - ttl)

    def _check_start_of_lifetime(self, version: WrittenVersion, start: int) -> None:
        """Check that a time to live counts from a time that the injected clock faults explain.

        This does not trust the coordinator's readings of its peers' clocks. A correct reading is
        accurate to half a round trip.
        """
        error = start - (EPOCH + version.created_at)
        margin = ROUND_TRIP_MAX_US // 2
        if not -self._behind_us - margin <= error <= self._ahead_us + margin:
            self._world.fail(
                f"expiry: the expiry of {version.write.text} is off by {error} us, which is more "
                "than the error of any clock"
            )

    def check_returned_value(
        self, version: WrittenVersion, name: str, started_at: int, ended: bool
    ) -> None:
        """Check that a get reports a value as expired neither too early nor too late."""
        expiry = Value(version.encoded).expiry
        if not expiry:
            return
        allowed_us = self._world.plan.config.max_clock_skew_ms * 1_000
        if ended:
            self._world.count("values that had expired")
            if expiry > self.latest_clock():
                early = expiry - self.latest_clock()
                self._world.fail(
                    f"expired early: a get of {name} reports {version.write.text} as expired "
                    f"{early} us before any clock reaches its expiry time"
                )
            elif expiry > EPOCH + self._world.schedule.now + allowed_us + self._residue_ahead_us:
                # Only a clock that has met the value while it was wrong can have ended it.
                is_reached = expiry <= EPOCH + self._agreed_at + self._ahead_us
                self._world.fail_unless(
                    self.of_wrong_clocks(version.created_at) if is_reached else None,
                    name,
                    f"expired early: a get of {name} reports {version.write.text} as expired, "
                    "although no clock was that far ahead during its life",
                )
        elif expiry <= EPOCH + started_at - self._behind_us:
            late = EPOCH + started_at - self._behind_us - expiry
            self._world.fail_unless(
                self.of_wrong_clocks(started_at),
                name,
                f"outlived: a get of {name} returned {version.write.text}, although it began "
                f"{late} us after every clock had passed the expiry time",
            )
        elif expiry <= EPOCH + started_at - allowed_us - self._residue_behind_us:
            self._world.fail_unless(
                self.of_wrong_clocks(started_at),
                name,
                f"outlived: a get of {name} returned {version.write.text}, although it began "
                "after the expiry time, and all clocks were right",
            )

    def of_wrong_clocks(self, at: int) -> Exemption | None:
        """Like ``uncorrectable_clocks``, but not for a time at which all clocks agreed again."""
        return self.uncorrectable_clocks if at <= self._agreed_at else None

    @property
    def uncorrectable_clocks(self) -> Exemption | None:
        """The exemption for clock faults outside the fault model. One wrong clock has none."""
        allowed_us = self._world.plan.config.max_clock_skew_ms * 1_000
        return Exemption.UNCORRECTABLE_CLOCKS.when(
            self._max_ahead_us + self._max_behind_us > allowed_us
        )

    def check_discarded_data(
        self, process: "Process", before: dict[bytes, bytes], after: dict[bytes, bytes]
    ) -> None:
        """Check that a node discards a value's data only after the value has expired.

        Expiry is judged by the node's own clock.
        """
        for dot, encoded in after.items():
            value = Value(encoded)
            if value.tombstone and value.expiry and not Value(before.get(dot, encoded)).tombstone:
                self._world.count("expired values without data")
                if value.expiry > process.env.wall:
                    self._world.fail(
                        f"dropped early: {process.machine.name} discarded the data of a value "
                        f"{value.expiry - process.env.wall} us before it expired on that node"
                    )

    def check_reaped_value(self, process: "Process", value: Value, text: str) -> None:
        """Check that a value is removed only after its expiry time plus the allowed clock skew."""
        if value.tombstone or not value.expiry:
            return
        self._world.count("expired values reaped")
        waits_until = value.expiry + self._world.plan.config.max_clock_skew_ms * 1_000
        if waits_until > self.latest_clock():
            early = waits_until - self.latest_clock()
            self._world.fail(
                f"reaped early: {process.machine.name} removed {text} {early} us too early"
            )
