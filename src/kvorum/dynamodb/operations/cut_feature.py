"""The part of every node in the rounds that advance the cuts of transactions (``cut_rounds.py``).

A node responds to the probes, and learns from them which undo values it may remove. It also adds to
its reported lag the time for which a failover could still revert transactions.

- **When a table is dropped,** its undo values go with it.
- **A restore** writes items without their undo values, into a catalog without a cut record.
- **A wrong wall clock** affects no cut. A jump ahead can let a commit record expire too early.
- **When a partition moves,** its undo values move inside their items.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from kvorum.base.durations import CURRENT_LAG
from kvorum.base.overrides import override
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.standby_lag import STANDBYS
from kvorum.model.cluster.regions import region_name
from kvorum.model.dynamodb_names import CATALOG_TABLE
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.node import Node
from kvorum.protocol.replicas.due_index import END_OF_TIME, UNDO
from kvorum.wire.messages import LAG_UNKNOWN, Message, StatusAnswer
from kvorum.wire.messages.lag import CutProbe, CutReport

if TYPE_CHECKING:
    from kvorum.dynamodb.operations.api_state import ApiState
    from kvorum.dynamodb.operations.cut_rounds import CutRounds

# The other owners leave undo values to the preferred leader for this many probe intervals.
FOLLOWER_DELAY_INTERVALS: Final = 30
# A member checks this often whether it has closed a cut, until the next probe arrives.
CLOSING_CHECKS_US: Final = (10_000, 40_000, 120_000)


@dataclass(slots=True)
class _Closing:
    """This node's share of step 1 of a round."""

    probe: CutProbe  # The latest probe of the round.
    is_drained: Callable[[], bool]
    position: int  # The position in the write-ahead log up to which the disk must be synced.
    is_done: bool = False


class TransactionCuts(Feature):
    """The node feature that keeps transactions whole in a failover."""

    def __init__(self, node: Node, api: "Callable[[], ApiState]") -> None:
        self._node = node
        self._api = api
        self._atomic = node.feature(AtomicTables)
        self._guard = self._atomic.requests.cuts
        self._fences = self._atomic.requests.fences.of_node
        self._is_primary = self._atomic.groups.primary_region.is_here
        self._rounds: CutRounds | None = None
        self._closings: dict[int, _Closing] = {}  # By the member that runs the round.
        self.removable = 0  # Undo values up to this cut are no longer needed.
        self.skipped = (0, 0)  # See ``CutRecord.skipped``.
        self._earlier_removable = deque([0], maxlen=FOLLOWER_DELAY_INTERVALS)
        # On the monotonic clock: the times of ``CutProbe``, and the arrival of the last probe.
        self._safe_at: dict[str, int] = {}  # By the region's display name.
        self._replicated_at: int | None = None
        self._heard_at = 0
        # The latest ``safe_at`` from a member that precedes this node in running rounds.
        self._preceding_safe_at = node.env.now

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {CutProbe: self._on_probe, CutReport: self._on_report}

    # The clocks of the due index.

    def due_cut(self, partition: int) -> int:
        """Return the cut up to which this node should remove the undo values of a partition."""
        primary_region = self._atomic.groups.primary_region
        is_first = primary_region.preferred_leader(partition) == self._node.me
        return self.removable if is_first else self._earlier_removable[0]

    def replicated_wall(self, partition: int) -> int:
        """Return the wall time up to which all regions have all writes to atomic tables."""
        node = self._node
        if not node.ring.remote_entries:
            return node.peer_clocks.wall
        if self._replicated_at is None:
            return 0
        return max(0, node.peer_clocks.wall - node.env.now + self._replicated_at)

    # Running rounds.

    @override
    def on_probe_interval(self) -> None:
        self._earlier_removable.append(self.removable)
        if not self._should_run_rounds():
            self.on_stop()
        elif self._rounds is None and (catalog := self._node.registry.by_name(CATALOG_TABLE)):
            # Imported on first use, so that other clusters do not load the API's operations.
            from kvorum.dynamodb.operations.cut_rounds import CutRounds

            me = self._node.me
            self._rounds = CutRounds(
                self._api(), catalog.id, lambda probe: self._on_probe(me, probe)
            )

    def _should_run_rounds(self) -> bool:
        node = self._node
        if not node.ring.remote_entries:
            due = node.records.due
            waiting = due.due_partitions(UNDO, END_OF_TIME)
            return any(not due.may_be_due(UNDO, partition, self.removable) for partition in waiting)
        if not self._atomic.groups.primary_region.is_here:
            return False
        first = self._atomic.absent.region_members[:STANDBYS]
        is_stalled = node.env.now - self._preceding_safe_at > 2 * CURRENT_LAG.us
        return node.me == first[0] or (node.me in first and is_stalled)

    @override
    def on_topology(self, changed: list[int]) -> None:
        self.on_stop()
        self._closings.clear()
        primary_region, due = self._atomic.groups.primary_region, self._node.records.due
        was_primary, self._is_primary = self._is_primary, primary_region.is_here
        if self._is_primary and not was_primary and self._node.registry.by_name(CATALOG_TABLE):
            due.rebuild_at = b""  # Only the primary region has rows for undo values.
            due.update_marker()
        if primary_region.is_moving:
            # The next primary region must have the fence before it has a leader.
            for member in self._node.peer_ids:
                self._fences.send_to(member)
        self.on_probe_interval()

    @override
    def on_stop(self) -> None:
        if self._rounds is not None:
            self._rounds.stop()
            self._rounds = None

    def _on_report(self, member: int, report: CutReport) -> None:
        if self._rounds is not None:
            self._rounds.on_report(member, report)

    # Responding to probes.

    def _on_probe(self, member: int, probe: CutProbe) -> None:
        node = self._node
        if probe.epoch != node.ring.epoch or not node.store.writable:
            return
        self._fences.store({probe.catalog_id: probe.cut})
        self.removable = max(self.removable, probe.removable)
        self.skipped = probe.skipped
        if probe.nonce == node.store.nonce:
            self._learn_times(member, probe)
        closing = self._closings.pop(member, None)
        if probe.round and not self._atomic.absent.reaches_any(probe.without):
            if closing is None or closing.probe.round != probe.round:
                closing = self._begin_closing(member, probe)
            closing.probe = probe
            self._closings[member] = closing
            self._update(closing)
        self._report(member, probe)

    def _learn_times(self, member: int, probe: CutProbe) -> None:
        now = self._heard_at = self._node.env.now
        if probe.replicated_at is not None:
            self._replicated_at = max(min(probe.replicated_at, now), self._replicated_at or 0)
        for region, safe_at in probe.safe_at.items():
            name = region_name(region)
            self._safe_at[name] = max(min(safe_at, now), self._safe_at.get(name, 0))
            if member < self._node.me:
                self._preceding_safe_at = max(self._preceding_safe_at, safe_at)

    def _begin_closing(self, member: int, probe: CutProbe) -> _Closing:
        node = self._node
        for absent in probe.without:
            self._fences.send_to(absent)
        closing = _Closing(probe, self._atomic.absent.drain(probe.without), node.store.position)
        node.store.buffer.request_sync()
        self._atomic.hasten_drain([])

        def check() -> None:
            if self._closings.get(member) is closing and not closing.is_done:
                if self._update(closing):
                    self._report(member, closing.probe)
                else:
                    self._atomic.hasten_drain([])

        for delay_us in CLOSING_CHECKS_US:
            node.timers.at(node.env.now + delay_us, check)
        return closing

    def _update(self, closing: _Closing) -> bool:
        store = self._node.store
        is_synced = store.volatile or store.durable_position >= closing.position
        closing.is_done = closing.is_done or (closing.is_drained() and is_synced)
        return closing.is_done

    def _report(self, member: int, probe: CutProbe) -> None:
        node, closing = self._node, self._closings.get(member)
        report = CutReport(
            probe_sent_at=probe.sent_at,
            epoch=node.ring.epoch,
            nonce=node.store.nonce,
            reported_at=node.env.now,
            fence=self._fences.versions.get(probe.catalog_id, 0),
            used=self._guard.highest_used,
            closed=probe.round if closing is not None and closing.is_done else 0,
        )
        if member == node.me:
            self._on_report(member, report)
        else:
            node.env.send(member, report)

    # The reported lag.

    @override
    def describe(self, status: StatusAnswer) -> None:
        """Raise the lags from the primary region, so that they cover what a failover reverts."""
        node, primary_region = self._node, self._atomic.groups.primary_region
        if node.registry.by_name(CATALOG_TABLE) is None or not self._guard.needs_cuts:
            return
        for other in status.regions:
            secondary = other.name if primary_region.is_here else region_name(node.ring.region)
            covering = partial(_covering, self._safe_at.get(secondary))
            if primary_region.is_here:
                other.behind = covering(other.behind, node.env.now)
            elif other.name == primary_region.name:
                other.incoming_lag = covering(other.incoming_lag, node.env.now)
                # Lag probes can continue after the probes of the rounds have stopped.
                known = node.anti_entropy.lag.best_watermark(
                    primary_region.region, node.ring.region
                )
                heard_at = max(self._heard_at, 0 if known is None else known.heard_at)
                other.last_incoming_lag = covering(other.last_incoming_lag, heard_at)
                other.last_atomic_lag = covering(other.last_atomic_lag, heard_at)
            other.atomic_lag = covering(other.atomic_lag, node.env.now)


def _covering(safe_at: int | None, lag: int, at: int) -> int:
    return LAG_UNKNOWN if lag == LAG_UNKNOWN or safe_at is None else max(lag, at - safe_at)
