"""Finds the troubles of a simulated machine, and enters them into its log.

Every trouble begins with a fact that the simulator knows, such as a failing disk. The node's own
state is used only to end a trouble, or to measure it against a limit. A node that wrongly believes
that it has a problem therefore gets no excuse.
"""

from typing import Final

from kvorum.base.thresholds import RAFT_LOG_BYTES
from kvorum.protocol.health.repair import RepairState
from kvorum.protocol.node import Node
from kvorum.simulator.runtime.engine import SimulatedEngine
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.runtime.troubles import Trouble
from kvorum.storage.space import FLUSH_SPACE_FACTOR

# With less space than this, a fault has filled the disk. Otherwise it has a terabyte.
FULL_BELOW_BYTES: Final = 1 << 30
_OBSERVED: Final = (
    Trouble.DOWN, Trouble.BAD_DISK, Trouble.DAMAGED, Trouble.WRONG_CLOCK, Trouble.AT_LIMIT,
    Trouble.FULL_DISK,
)  # fmt: skip


class NodeWatch:
    """Watches one machine."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._state: tuple[bool, ...] = ()
        self._clock_error_us = 0

    def _may_find_loss(self) -> bool:
        """Return whether a running node can discover that it lacks data.

        It can find damage or a rollback late, or find that the entries which it has missed are no
        longer in their Raft log. Only a plan with small logs writes enough for that.
        """
        machine = self._machine
        return (
            machine.has_damaged_files
            or bool(machine.world.ledger.losses(machine, None))
            or RAFT_LOG_BYTES.name in machine.world.plan.thresholds
        )

    def _owns_new_partition(self, node: Node) -> bool:
        """A node can own a partition before it has its data, in a new cluster or region."""
        machine, plan = self._machine, self._machine.world.plan
        return bool(plan.started_by_hand or plan.regions or machine.role_changed_at) and any(
            node.ring.is_owner(node.me, number) and not partition.complete
            for number, partition in node.partitions.awaiting.items()
        )

    def observe(self) -> None:
        """Compare the machine's state with the recorded one. This runs in every iteration."""
        machine = self._machine
        process, disk, engine = machine.process, machine.disk, machine.engine
        world, troubles, now = machine.world, machine.troubles, machine.world.schedule.now
        has_bad_disk = (
            disk.fail_append
            or disk.fail_sync
            or disk.free_bytes < FULL_BELOW_BYTES
            or (isinstance(engine, SimulatedEngine) and engine.full)
        )
        is_at_limit, is_full, is_damaged = False, False, machine.has_damaged_files
        if process is not None:
            node, buffer = process.node, process.store.buffer
            has_bad_disk = has_bad_disk or process.store.failed
            is_at_limit = buffer.bytes >= world.plan.limit_bytes
            is_at_limit |= node.requests.put_ids.count >= world.plan.config.remembered_puts_max
            if disk.capacity:
                room = disk.free_space() - FLUSH_SPACE_FACTOR * buffer.bytes
                is_full = room < 2 * node.space.meter.reserve
            is_damaged = is_damaged and (
                buffer.quarantine_count > 0
                or machine.repair.current.state is not RepairState.INTACT
                or (isinstance(engine, SimulatedEngine) and engine.is_damaged)
            )
            if not (node.catch_up.count or node.partitions.initializing or node.partitions.stale):
                troubles.set(Trouble.NO_DATA, False, now)
            elif self._may_find_loss() or self._owns_new_partition(node):
                troubles.set(Trouble.NO_DATA, True, now)
        error_us = machine.skew + machine.clock_error
        state = (
            process is None or machine.paused or process.stopping is not None,
            has_bad_disk,
            is_damaged,
            abs(error_us - world.skipped_us) > world.plan.config.max_clock_skew_ms * 500,
            is_at_limit,
            is_full,
        )
        if state != self._state:
            self._state = state
            for trouble, is_present in zip(_OBSERVED, state, strict=True):
                troubles.set(trouble, is_present, now)
        if error_us != self._clock_error_us:  # The clock has jumped.
            self._clock_error_us = error_us
            troubles.note(Trouble.WRONG_CLOCK, now, now)
