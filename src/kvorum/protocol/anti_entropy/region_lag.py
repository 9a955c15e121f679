"""One node's view of the replication lag between regions.

The lag from a source region to a target region is an upper bound: the target region has every
write, to any kind of table, that the source region acknowledged longer ago than the lag.

One node in each region, the lag monitor (``lag_monitor.py``), probes all members of the cluster and
computes a watermark for each target region (``watermark.py``). This module runs on every member. It
responds to the probes, carries out the steps of a verification, and stores the watermarks that the
probes contain. The lag is the age of a watermark, so it keeps growing when no probes arrive. Nodes
in the target region receive the watermark too, so they can report what a failover would lose.

No wall clock is used. The monitor expresses a watermark relative to the time of the member's own
last report.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvorum.base.durations import CURRENT_LAG, REGION_CONFIRMATION
from kvorum.protocol.anti_entropy.comparison import Comparison
from kvorum.protocol.anti_entropy.lag_monitor import LagMonitor, monitor_of
from kvorum.protocol.anti_entropy.region_stream import RegionStream
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.partition_state import Partitions, ReplicaRole
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.lag import LagProbe, LagReport, Step, TargetProgress, TargetState

Route = tuple[str, str]  # A source region and a target region.
# Begins the step ``DRAIN`` on this node, and returns a function that says whether it has finished.
Drain = Callable[[], Callable[[], bool]]


class _LocalWatermark(NamedTuple):
    """The time up to which one region has all writes of another, in this node's clock."""

    watermark: int
    heard_at: int  # When this node last received a lag probe from the source region.


class _Task(NamedTuple):
    """This node's share of one step in verifying that another region has all writes."""

    number: int
    is_done: Callable[[], bool]
    comparison: Comparison | None = None


class Measurement:
    """The state of one series of probes on this node."""

    def __init__(self) -> None:
        self.watermarks: dict[Route, _LocalWatermark] = {}
        self.tasks: dict[Route, _Task] = {}


class ReplicationLag:
    """Responds to lag probes, and reports the replication lag between regions."""

    def __init__(
        self,
        shared: SharedState,
        partitions: Partitions,
        catch_up: CatchUp,
        hints: Hints,
        counterparts: Callable[[int], tuple[int, ...]],
        expedite: Callable[[Comparison], None],
    ) -> None:
        self._shared = shared
        self._counterparts = counterparts
        self._expedite = expedite
        self._partitions = partitions
        self._catch_up = catch_up
        self._hints = hints
        # The writes that this node is sending to each other region, by the name of that region.
        self._streams: dict[str, RegionStream] = {}
        # The measurement for all tables, followed by those that cover only atomic tables.
        self._all_tables = Measurement()
        self._measurements = [self._all_tables]
        self._requested: list[Comparison] = []  # The comparisons that features are waiting for.
        self._monitor: LagMonitor | None = None
        self.on_topology()

    def on_topology(self) -> None:
        """Adapt to the current topology.

        A verification of the lag that is in progress is restarted by the node that leads it.
        """
        shared, ring = self._shared, self._shared.ring
        regions = ring.topology.regions
        self._streams = {
            region: self._streams.get(region) or RegionStream()
            for region in regions
            if region != ring.region
        }
        for measurement in self._measurements:
            measurement.watermarks = {
                (source, target): known
                for (source, target), known in measurement.watermarks.items()
                if source in regions and target in regions
            }
            measurement.tasks.clear()
        is_monitor = (
            bool(ring.remote_entries) and monitor_of(ring.topology, ring.region) == shared.me
        )
        if self._monitor is not None and is_monitor:
            self._monitor.on_topology()
        elif self._monitor is not None:
            self._monitor.stop()
            self._monitor = None
        elif is_monitor:
            self._monitor = LagMonitor(shared, self.on_probe)

    # Reading the lag. All results are in microseconds, or None if the lag is unknown.

    def between(self, source: str, target: str) -> int | None:
        """Return the lag from ``source`` to ``target``, one of which is this node's region."""
        known = self._all_tables.watermarks.get((source, target))
        return None if known is None else self._shared.env.now - known.watermark

    def last_heard(self, source: str) -> int | None:
        """Return the lag from ``source`` to this region at the last contact with ``source``."""
        known = self._all_tables.watermarks.get((source, self._shared.ring.region))
        return None if known is None else known.heard_at - known.watermark

    def add_measurement(self) -> Measurement:
        """Return the state for the probes of one standby monitor, to be passed to ``respond``."""
        self._measurements.append(Measurement())
        return self._measurements[-1]

    def best_watermark(self, source: str, target: str) -> _LocalWatermark | None:
        """Return the latest watermark and contact of any measurement, for atomic tables."""
        found = [one.watermarks.get((source, target)) for one in self._measurements]
        known = [one for one in found if one is not None]
        if not known:
            return None
        return _LocalWatermark(max(known).watermark, max(one.heard_at for one in known))

    # Writes that are sent to other regions as they happen.

    def stream_to(self, member: int) -> RegionStream:
        """Return the tracker of the writes that are sent to a remote owner's region."""
        owner = self._shared.ring.member(member)
        stream = None if owner is None else self._streams.get(owner.region)
        if stream is None:
            # The member or its region is not in the current topology, so this write cannot be
            # tracked. Count it as not sent.
            self.record_unsent()
            return RegionStream()
        return stream

    def is_streaming_to(self, member: int) -> bool:
        """Return whether writes are in flight to a member's region, and neither region lags."""
        ring = self._shared.ring
        peer = ring.member(member)
        stream = None if peer is None else self._streams.get(peer.region)
        if peer is None or stream is None or not stream.in_flight_for(self._shared.env.now):
            return False
        lags = self.between(ring.region, peer.region), self.between(peer.region, ring.region)
        return all(lag is not None and lag <= CURRENT_LAG.us for lag in lags)

    def record_unsent(self) -> None:
        """Record that a write may be acknowledged without being sent to the other regions."""
        for stream in self._streams.values():
            stream.missed += 1

    # Messages.

    def on_report(self, member: int, report: LagReport) -> None:
        if self._monitor is not None:
            self._monitor.on_report(member, report)

    def on_probe(self, member: int, probe: LagProbe) -> LagReport:
        """Handle a probe from the node that measures a region's replication lag.

        Store the replication progress that the probe reports, do the verification steps that it
        requests, and return this node's report.
        """
        return self.respond(self._all_tables, probe, self._drain)

    def respond(self, measurement: Measurement, probe: LagProbe, drain: Drain) -> LagReport:
        """Like ``on_probe``, for any measurement."""
        shared, store = self._shared, self._shared.store
        progress: list[TargetProgress] = []
        if probe.epoch == shared.ring.epoch:
            for target in probe.targets:
                self._learn(measurement, probe, target)
                progress.append(self._progress(measurement, probe.source, target, drain))
        return LagReport(
            probe_sent_at=probe.sent_at,
            epoch=shared.ring.epoch,
            nonce=store.nonce,
            reported_at=shared.env.now,
            losses=self._catch_up.losses,
            is_new_store=store.volatile or store.start_count == 1,
            is_complete=self._is_complete(),
            targets=progress,
        )

    def _is_complete(self) -> bool:
        awaiting = self._partitions.awaiting.values()
        return all(
            partition.complete for partition in awaiting if partition.role == ReplicaRole.OWNER
        )

    def _learn(self, measurement: Measurement, probe: LagProbe, target: TargetState) -> None:
        route, now = (probe.source, target.region), self._shared.env.now
        known = measurement.watermarks.get(route)
        if target.revoked:
            for each in self._measurements:
                each.watermarks.pop(route, None)
            return
        watermarks = [] if known is None else [known.watermark]
        if target.lag is not None and probe.nonce == self._shared.store.nonce:
            watermarks.append(min(probe.reported_at - target.lag, now))
        if watermarks:
            measurement.watermarks[route] = _LocalWatermark(max(watermarks), now)

    def _progress(
        self, measurement: Measurement, source: str, target: TargetState, drain: Drain
    ) -> TargetProgress:
        route, now = (source, target.region), self._shared.env.now
        task = measurement.tasks.get(route)
        if task is None or task.number != target.task:
            task = measurement.tasks[route] = self._begin(target, drain)
        finished = task.number if task.is_done() else 0
        stream = self._streams.get(target.region)
        # This node is itself in the target region, so it has no cross-region writes to that region
        # to report.
        if stream is None:
            return TargetProgress(target.region, 0, 0, finished)
        if stream.in_flight_for(now) >= REGION_CONFIRMATION.us:
            stream.expire(now - self._transfer_us(target.region))
        return TargetProgress(target.region, stream.missed, stream.in_flight_for(now), finished)

    def _transfer_us(self, region: str) -> int:
        """Return the age of the oldest batch that is still crossing a slow link to a region."""
        env = self._shared.env
        links = [
            by_member[member.id]
            for member in self._shared.ring.topology.members
            for by_member in (env.links, env.large_links)
            if member.region == region and member.id in by_member
        ]
        ages = [env.now - link.in_flight[0].sent_at for link in links if link.is_advancing(env.now)]
        return max(ages, default=0)

    # The steps that verify that another region has all acknowledged writes.

    @property
    def comparisons(self) -> list[Comparison]:
        """The anti-entropy comparisons that this node must finish for the lag, or on request."""
        tasks = [task for one in self._measurements for task in one.tasks.values()]
        return [task.comparison for task in tasks if task.comparison is not None] + self._requested

    def request(self, comparison: Comparison) -> None:
        """Have anti-entropy run a comparison soon, until it is done or withdrawn."""
        self._requested.append(comparison)
        self._expedite(comparison)

    def withdraw(self, comparison: Comparison) -> None:
        self._requested.remove(comparison)

    def _begin(self, target: TargetState, drain: Drain) -> _Task:
        if target.region == self._shared.ring.region:
            if target.step == Step.SYNC:
                return self._sync(target.task)
        elif target.step == Step.DRAIN:
            return _Task(target.task, drain())
        elif target.step == Step.GATHER:
            return self._compare(target.task, self._local_owners())
        elif target.step == Step.COMPARE:
            return self._compare(target.task, self._remote_owners(target.region))
        # This node has nothing to do, because other members carry out this step of verifying the
        # replication lag.
        return _Task(target.task, lambda: False)

    def _drain(self) -> Callable[[], bool]:
        """Return a function that says whether the current hints and Raft entries are applied."""
        hints = self._hints
        pending: list[Callable[[], object]] = [
            feature.drain_writes() for feature in self._shared.features
        ]
        pending.append(lambda: not hints.loaded or hints.count)

        def is_done() -> bool:
            pending[:] = [remaining for remaining in pending if remaining()]
            return not pending

        return is_done

    def _local_owners(self) -> dict[int, tuple[int, ...]]:
        """Return the owners of each moving partition that this node stores but does not own."""
        return {
            partition.number: partition.owners
            for partition in self._partitions.held()
            if partition.role in (ReplicaRole.DRAINING, ReplicaRole.PENDING)
        }

    def _remote_owners(self, region: str) -> dict[int, tuple[int, ...]]:
        """Return, for each partition that this node owns, its anti-entropy peers in a region."""
        shared = self._shared
        region_members = {
            member.id for member in shared.ring.topology.members if member.region == region
        }
        return {
            partition: tuple(
                peer for peer in self._counterparts(partition) if peer in region_members
            )
            for partition in shared.ring.partitions_of(shared.me)
        }

    def _compare(self, number: int, peers: dict[int, tuple[int, ...]]) -> _Task:
        comparison = Comparison(peers)
        self._expedite(comparison)
        return _Task(number, comparison.is_done, comparison)

    def _sync(self, number: int) -> _Task:
        store = self._shared.store
        position = store.position
        store.buffer.request_sync()
        return _Task(number, lambda: store.volatile or store.durable_position >= position)
