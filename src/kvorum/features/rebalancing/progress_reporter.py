"""Reports this node's rebalancing progress to the planner.

A future owner is ready when it has run anti-entropy with all current owners. A draining node (a
"keeper" in the topology) was assigned to the partition before, so it may have the only replica of
an acknowledged write. It has *drained* the partition when, under the current assignment,

- it has run anti-entropy with every owner, in runs that began under this assignment and in which
  the owner accepted every record;
- it has no hints for the partition left, and coordinates no put for it;
- the owners have its features' state, such as the stored changes of atomic tables; and
- every owner has synced to disk everything that it had received by then.

To establish the last point, the node sends each owner one record that the owner already has, and
waits for the durable ack. That ack covers the owner's whole write-ahead log up to that record. It
says nothing about records that the owner has lost in a crash, so anti-entropy is repeated after
each new connection to an owner (``catch_up.py``).

A node reports periodically, and as soon as it has no anti-entropy left to wait for.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from kvorum.base.overrides import override
from kvorum.model.cluster.topology import Word
from kvorum.model.records.stored_record import NO_LOCAL_DOT, with_local_dot
from kvorum.protocol.background.scheduler import Task, take_steps
from kvorum.protocol.core import Core
from kvorum.protocol.disk.space import Write
from kvorum.protocol.replicas.partition_state import Partition, ReplicaRole, ReplicaState
from kvorum.protocol.replicas.record_sender import RecordSender
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.timers import Timer
from kvorum.storage.engine import EngineFailed
from kvorum.wire.batch_client import OK

if TYPE_CHECKING:
    from kvorum.features.rebalancing.controller import RebalanceController

VISITS_MAX: Final = 8  # The number of partitions that are examined without a pause.
VISIT_COST: Final = 4  # The cost of examining a partition, in units of background work.
# A report that is not periodic waits until nothing has happened for this long. Epochs and
# confirmations come in bursts, and a report after each of them would be wasted.
QUIET_US: Final = 25_000


class _DrainConfirmations:
    """The owners that have yet to confirm that a former owner's data is on their disks."""

    def __init__(self, epoch: int, awaited: tuple[int, ...], on_done: Callable[[], None]) -> None:
        self.on_done = on_done
        # The epoch in which the partition's assignment last changed.
        self.epoch = epoch
        # Whether an owner was unreachable or refused, so that the confirmation must be repeated.
        self.failed = False
        self.awaited = dict.fromkeys(awaited)


class _Confirmation(RecordSender):
    """Asks one owner to confirm that all data that the owner has received is on disk."""

    def __init__(
        self, core: Core, confirmations: _DrainConfirmations, owner: int, key: bytes
    ) -> None:
        has_disk = not core.peer_features.volatile.get(owner, False)
        super().__init__(
            core, core.reap_generations, owner, key, confirmations.epoch, wants_disk=has_disk
        )
        self._confirmations = confirmations

    @override
    def on_end(self, status: int) -> None:
        if status == OK:
            self._confirmations.awaited.pop(self.peer, None)
            if not self._confirmations.awaited:
                self._confirmations.on_done()
        else:
            self._confirmations.failed = True


class ProgressReporter(Task):
    """Determines for which moving partitions this node has done its part, and reports them."""

    def __init__(self, core: Core, planning: "RebalanceController") -> None:
        self._core = core
        self._controller = planning
        # The report in progress, which spans many event loop iterations.
        self._report: Iterator[int] | None = None
        # The earliest time for the report that ``report_soon`` has requested.
        self._quiet_at = 0
        self._quiet_timer = Timer(core.timers, self._on_quiet)
        # For each partition that this node is handing over, the owners that have not yet confirmed
        # that the partition's data is on their disks.
        self._confirmations: dict[int, _DrainConfirmations] = {}
        # The partitions for which this node is coordinating a put.
        self._putting: dict[int, None] = {}

    def on_topology(self) -> None:
        """Abandon the report in progress, because it refers to the previous topology."""
        self._report = None

    def report_soon(self) -> None:
        """Report before the next periodic report is due, because this node may be ready."""
        self._quiet_at = self._core.env.now + QUIET_US
        self._quiet_timer.start_by(self._quiet_at)

    def _on_quiet(self) -> None:
        now = self._core.env.now
        if now < self._quiet_at or self._report is not None:
            self._quiet_timer.start_at(max(self._quiet_at, now + QUIET_US // 4))
        elif not self._core.catch_up.busy and not self._controller.is_idle:
            self.start_report()

    def start_report(self) -> None:
        """Start building a progress report for the planner, unless one is being built."""
        if self._report is None:
            self._report = self._build_report()
            self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        if self._report is None:
            return 0
        return take_steps(self._report, allowance, self._core.env.cpu_time)

    def _build_report(self) -> Iterator[int]:
        """Examine all moving partitions and send the result to the planner, yielding the costs."""
        core = self._core
        ready: list[int] = []
        # The partitions for which this node has finished anti-entropy with all owners except one.
        # Each is paired with that remaining owner.
        nearly: list[tuple[int, int]] = []
        for visited, number in enumerate(core.ring.unsettled()):
            if visited % VISITS_MAX == 0:
                if visited:
                    yield VISITS_MAX * VISIT_COST
                self.record_puts_in_flight()
            lacking = self.unsynced_members(number)
            if lacking is None:
                continue
            if not lacking:
                ready.append(number)
            elif len(lacking) == 1:
                nearly.append((number, lacking[0]))
        logs = self._controller.incoming_logs()
        has_logs = bool(logs)
        for visited, number in enumerate(logs):
            if visited % VISITS_MAX == VISITS_MAX - 1:
                yield VISITS_MAX * VISIT_COST
            has_logs = has_logs and core.features_are_ready(number)
        if has_logs:
            # Report that this node has received all Raft logs that its region needs to become
            # primary. The signal for this is an extra list item equal to the partition count, which
            # is not a valid partition number (see ``primary_region_change.py``).
            ready.append(core.ring.partitions)
        self._report = None
        report, planner = self.report_of(ready, nearly), self._controller.planner
        core.when_durable.then(partial(self._controller.send_report, planner, report))

    def report_of(self, ready: list[int], nearly: list[tuple[int, int]]) -> Word:
        """Return a report of this progress, which also describes the node's disk."""
        controller, incomplete = self._controller, self.incomplete_partitions()
        return Word(
            controller.stored,
            ready,
            nearly,
            controller.paxos.disk,
            incomplete,
            self._core.space.refuses(Write.MOVE),
        )

    def incomplete_partitions(self) -> list[int]:
        """Return the moving partitions of which this owner may have lost acknowledged writes."""
        core = self._core
        if core.store.volatile:
            # A node without a disk loses its data in every restart, and has promised no durability.
            return []
        return [
            number
            for number, partition in core.partitions.awaiting.items()
            if partition.role == ReplicaRole.OWNER
            and not partition.complete
            and not core.ring.is_settled(number)
        ]

    def unsynced_members(self, number: int) -> list[int] | None:
        """Return the members with which this node must still run anti-entropy for a partition.

        Return None if the list is of no use for planning the move, or if this node has other work
        left besides anti-entropy.
        """
        core = self._core
        partition = core.partitions.get(number)
        if partition.state != ReplicaState.SERVING:
            return None
        lacking = list(dict.fromkeys(partition.unsynced_owners + partition.awaited))
        if core.me in core.ring.next_owners(number):
            if partition.complete and (draining := {*lacking} & {*core.ring.keepers(number)}):
                # After a crash, an owner waits for all draining nodes. A move does not need their
                # data, because they stay assigned, so a node that died earlier must not stop it.
                dead = draining.intersection(self._controller.find_dead())
                lacking = [member for member in lacking if member not in dead]
            return lacking if core.features_are_ready(number) else None
        if not lacking and partition.role == ReplicaRole.DRAINING and self.is_drained(partition):
            return lacking
        return None

    # Draining.

    def record_puts_in_flight(self) -> None:
        """Record the partitions with puts in flight. Call this before ``is_drained``."""
        requests = self._core.requests
        self._putting = {
            self._core.ring.partition_of_engine_key(request.key): None
            for request in requests.open
            if isinstance(request, PutCoordinator) and not request.answered
        }

    def is_drained(self, partition: Partition) -> bool:
        """Return whether all owners have this node's data on disk. If that is unknown, ask them."""
        core, number = self._core, partition.number
        # Until the hints have been loaded from disk, assume that the partition has hints.
        has_hints = not core.hints.loaded or core.hints.keys_of(number)
        if partition.unsynced_owners or number in self._putting or has_hints:
            self._confirmations.pop(number, None)
            return False
        epoch = core.ring.partition_epoch(number)
        confirmations = self._confirmations.get(number)
        if confirmations is None or confirmations.epoch != epoch or confirmations.failed:
            confirmations = self._confirmations[number] = _DrainConfirmations(
                epoch, partition.owners, self.report_soon
            )
            self._confirm_handover(number, confirmations)
        is_handed_over = all(feature.is_handed_over(number) for feature in core.features)
        return is_handed_over and not confirmations.awaited

    def _confirm_handover(self, number: int, confirmations: _DrainConfirmations) -> None:
        core = self._core
        low, high = core.ring.partition_range(number)
        try:
            rows = core.store.scan(low, high, 1)
        except EngineFailed:
            # The owner is asked again when the next progress report is built.
            confirmations.failed = True
            return
        if not rows:
            # This node has no records in the partition, so the owners have nothing to confirm.
            confirmations.awaited.clear()
            return
        key, copy = rows[0]
        generation = core.partitions.current[number]
        for owner in list(confirmations.awaited):
            if not _Confirmation(core, confirmations, owner, key).send(
                with_local_dot(copy, NO_LOCAL_DOT), generation
            ):
                confirmations.failed = True
