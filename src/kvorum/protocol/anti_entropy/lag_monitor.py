"""The lag monitor: the one node in each region that measures the lag to the other regions.

It probes all members, and sends them the region's *watermarks*: for each other region, the time up
to which that region has all writes of this one.
"""

from collections.abc import Callable, Sized
from itertools import count
from typing import Final

from kvorum.base.durations import LAG_PROBE_INTERVAL
from kvorum.model.cluster.regions import working_region
from kvorum.model.cluster.topology import Topology
from kvorum.protocol.anti_entropy.watermark import Watermark
from kvorum.protocol.environment import first_request_number
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.timers import Timer
from kvorum.wire.messages import Message
from kvorum.wire.messages.lag import LagProbe, LagReport, TargetState

# The interval between lag probes is at least this value times the number of members, which limits
# the monitor's work in a large cluster.
PROBE_INTERVAL_PER_MEMBER_US: Final = 2_000


def probe_interval_us(probed: Sized) -> int:
    """Return the time between two probes of all the given members."""
    return max(LAG_PROBE_INTERVAL.us, PROBE_INTERVAL_PER_MEMBER_US * len(probed))


def monitor_of(topology: Topology, region: str) -> int:
    """Return the member that measures the replication lag for a region.

    No other member takes over when that member is down. A takeover would not help, because
    replication cannot be confirmed while any member of the region is down. Atomic tables are the
    exception (``features/atomic/standby_lag.py``).
    """
    return min(
        member.id for member in topology.staying or topology.members if member.region == region
    )


class LagMonitor:
    """Tracks the time up to which each other region has all writes of this node's region."""

    def __init__(
        self,
        shared: SharedState,
        probe_locally: Callable[[int, LagProbe], LagReport],
        without: tuple[int, ...] = (),
        as_message: Callable[[LagProbe], Message] = lambda probe: probe,
    ) -> None:
        """A standby monitor leaves out the members ``without``, and sends its own message."""
        self._shared = shared
        self._without = without
        self._as_message = as_message
        self._probe_locally = probe_locally
        self._tasks = count(first_request_number(shared.env) + 1)
        # The replication progress to each other region, by the name of that region.
        self._watermarks: dict[str, Watermark] = {}
        self._region_of: dict[int, str] = {}  # The region of each member.
        # The last report of each member, with its arrival time.
        self._reports: dict[int, tuple[LagReport, int]] = {}
        self._timer = Timer(shared.timers, self._probe_all)
        self.on_topology()
        self._schedule()

    def stop(self) -> None:
        self._timer.close()

    def on_topology(self) -> None:
        """Update the regions and members from the current topology."""
        ring = self._shared.ring
        topology = ring.topology
        before = self._region_of
        self._region_of = {
            member.id: working_region(topology, member.id) if member.state else member.region
            for member in topology.members
            if member.state != "lost" and member.id not in self._without
        }
        self._reports = {
            member: last for member, last in self._reports.items() if member in self._region_of
        }
        members: dict[str, dict[int, None]] = {region: {} for region in topology.regions}
        for member, region in self._region_of.items():
            members[region][member] = None
        sources = members.pop(ring.region)
        # A removed region might have sent some writes to this region but not to the remaining
        # regions. It must then be verified again that those regions have all of this region's
        # writes.
        has_lost_region = any(region not in topology.regions for region in before.values())
        previous, self._watermarks = self._watermarks, {}
        for region, targets in members.items():
            watermark = previous.get(region) or Watermark(sources, targets, self._tasks)
            watermark.on_topology(sources, targets)
            if has_lost_region:
                watermark.record_gap()
            self._watermarks[region] = watermark

    def _schedule(self) -> None:
        self._timer.start(probe_interval_us(self._region_of))

    def _probe_all(self) -> None:
        shared, env = self._shared, self._shared.env
        for watermark in self._watermarks.values():
            watermark.advance(env.now)
        for member in self._region_of:
            if member == shared.me:
                self.on_report(member, self._probe_locally(member, self._probe_for(member)))
            else:
                env.send(member, self._as_message(self._probe_for(member)))
        self._schedule()

    def _probe_for(self, member: int) -> LagProbe:
        ring = self._shared.ring
        report, arrived_at = self._reports.get(member, (None, 0))
        targets = [
            TargetState(
                region,
                None if report is None or watermark.time is None else arrived_at - watermark.time,
                watermark.is_revoked,
                watermark.step,
                watermark.task,
            )
            for region, watermark in self._watermarks.items()
            if self._region_of[member] in (ring.region, region)
        ]
        nonce, reported_at = (b"", 0) if report is None else (report.nonce, report.reported_at)
        return LagProbe(self._shared.env.now, ring.epoch, ring.region, nonce, reported_at, targets)

    def on_report(self, member: int, report: LagReport) -> None:
        """Handle a member's response to a probe."""
        now = self._shared.env.now
        last = self._reports.get(member)
        is_outdated = last is not None and report.probe_sent_at <= last[0].probe_sent_at
        if member not in self._region_of or is_outdated or report.probe_sent_at > now:
            return
        self._reports[member] = report, now
        if report.epoch != self._shared.ring.epoch:
            # Ignore a report that was made under a different topology, because the set of regions
            # or the member's partitions could differ in that topology.
            return
        for progress in report.targets:
            watermark = self._watermarks.get(progress.region)
            if watermark is not None:
                watermark.on_report(member, report, progress)
