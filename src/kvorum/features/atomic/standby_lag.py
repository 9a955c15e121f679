"""Measures the replication lag of atomic tables while the region's lag monitor makes no progress.

The ordinary lag (``protocol/anti_entropy/region_lag.py``) needs a report from every node, because
any node may have acknowledged a write that no other has. A write to an atomic table is on a
majority, so its lag can do without the unreachable members (``absent_members.py``).

While the ordinary lag is high or unknown, the first members of the primary region therefore each
run a **standby monitor**. It works like the ordinary one, but leaves out the members that it cannot
reach. If one node is down, the others leave it out. If one link is broken, a third node still
reaches all members. A healthy cluster runs no standby monitor.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.base.durations import CURRENT_LAG
from kvorum.features.atomic.absent_members import AbsentMembers
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.model.cluster.regions import region_name
from kvorum.model.quorum import Resolution
from kvorum.protocol.anti_entropy.lag_monitor import LagMonitor, monitor_of
from kvorum.protocol.anti_entropy.region_lag import Measurement
from kvorum.protocol.core import Core
from kvorum.wire.messages import LAG_UNKNOWN, StatusAnswer
from kvorum.wire.messages.lag import LagProbe, LagReport, StandbyProbe, StandbyReport

# A broken link affects two nodes, so one of three is unaffected.
STANDBYS: Final = 3


class StandbyLag:
    """Runs this node's standby monitor, and responds to those of all nodes."""

    def __init__(self, core: Core, primary_region: PrimaryRegion, absent: AbsentMembers) -> None:
        self._core = core
        self._lag = core.anti_entropy.lag
        self._primary_region = primary_region
        self._absent = absent
        self._monitor: LagMonitor | None = None
        self._without: tuple[int, ...] = ()  # The members that the monitor leaves out.
        # The latest time for which the ordinary lag has shown that all regions have all writes.
        # While that lag is unknown, it is the time at which the lag became unknown.
        self._progress_at = core.env.now
        self._measurements: dict[int, Measurement] = {}  # By the member that runs the monitor.

    def between(self, source: str, target: str) -> int | None:
        """Return the lag of atomic tables in microseconds, or None if it is unknown."""
        known = self._lag.best_watermark(source, target)
        return None if known is None else self._core.env.now - known.watermark

    def describe(self, status: StatusAnswer) -> None:
        """Add the lag of atomic tables, which exists only from the primary region to the others."""
        here, primary = self._core.ring.region, self._primary_region.region
        names = {region_name(region): region for region in self._core.ring.topology.regions}
        for other in status.regions:
            if here == primary:
                lag = self.between(here, names[other.name])
                other.atomic_lag = LAG_UNKNOWN if lag is None else lag
            elif names[other.name] == primary and (
                known := self._lag.best_watermark(primary, here)
            ):
                other.atomic_lag = self._core.env.now - known.watermark
                other.last_atomic_lag = known.heard_at - known.watermark

    # The monitor.

    def stop(self) -> None:
        if self._monitor is not None:
            self._monitor.stop()
            self._monitor = None

    def on_probe_interval(self) -> None:
        """Start, replace or stop this node's monitor."""
        core = self._core
        if not self._is_needed():
            self.stop()
            return
        without = self._absent.find()
        if without != self._without:
            self.stop()
        is_ordinary = not without and monitor_of(core.ring.topology, core.ring.region) == core.me
        if self._monitor is None and not is_ordinary:
            self._without = without
            self._monitor = LagMonitor(core, self._probe_locally, without, self._as_standby)

    def _is_needed(self) -> bool:
        core, ring = self._core, self._core.ring
        if not (ring.remote_entries and self._primary_region.is_here):
            self._progress_at = core.env.now
            return False
        others = [region for region in ring.topology.regions if region != ring.region]
        lags = [self._lag.between(ring.region, region) for region in others]
        if None not in lags:
            self._progress_at = core.env.now - max(lag or 0 for lag in lags)
        if core.env.now - self._progress_at <= CURRENT_LAG.us:
            return False
        standbys = self._absent.region_members[:STANDBYS]
        return (
            len(standbys) == STANDBYS
            and core.me in standbys
            and any(table.resolution == Resolution.ATOMIC for table in core.registry.tables())
        )

    def _as_standby(self, probe: LagProbe) -> StandbyProbe:
        return StandbyProbe(probe, self._without)

    def _probe_locally(self, member: int, probe: LagProbe) -> LagReport:
        return self.on_probe(member, self._as_standby(probe)).report

    def on_report(self, member: int, message: StandbyReport) -> None:
        if self._monitor is not None and message.without == self._without:
            self._monitor.on_report(member, message.report)

    # The members.

    def on_probe(self, member: int, message: StandbyProbe) -> StandbyReport:
        without, is_source = message.without, message.probe.source == self._core.ring.region
        if member not in self._measurements:
            self._measurements[member] = self._lag.add_measurement()
        probe = message.probe
        if is_source and self._absent.reaches_any(without):
            # A report without progress holds this monitor back. Another one includes that member.
            probe = LagProbe(probe.sent_at, probe.epoch, probe.source, b"", 0, [])
        drain: Callable[[], Callable[[], bool]] = partial(self._absent.drain, without)
        report = self._lag.respond(self._measurements[member], probe, drain)
        for progress in report.targets if is_source else ():
            # An absent member that was elected again may not have streamed its writes.
            progress.missed += self._absent.terms_entered(without)
        return StandbyReport(report, without)
