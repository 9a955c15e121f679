"""Checks that nodes report the rollbacks of their disks, and nothing else as a rollback.

- ``false rollback``: a node reports a rollback although its disk has lost no synced write. Crashes,
  power losses and new disks must never cause a report.
- ``unnoticed rollback``: a node reports none, although a peer had stored proof of a later state.
- ``undone write``: an atomic write from after a rollback has been replaced by an earlier one.
"""

from typing import TYPE_CHECKING, NamedTuple

import msgspec

from kvorum.base.probes import probe
from kvorum.protocol.health.disk_marks import mark_key
from kvorum.simulator.checks.linearizable import NEVER, READ, HistoryOperation
from kvorum.storage.identity import Identity
from kvorum.wire.messages import DiskMark

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.simulation import World


class _Witnessed(NamedTuple):
    machine: "Machine"
    witness: "Machine"
    restored_at: int


class RollbackChecker:
    """Compares the nodes' reports with what has happened to their disks."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._witnessed: list[_Witnessed] = []

    def on_rollback(self, machine: "Machine", identity: Identity, position: int) -> None:
        """Find the witnesses of a rollback to a snapshot that ends at ``position`` of a start."""
        # This snapshot replaces any that was restored before, and may have the writes again.
        self._witnessed = [seen for seen in self._witnessed if seen.machine is not machine]
        for process in self._world.running:
            stored = process.stored(mark_key(machine.member))
            if stored and process.store.durable_position == process.store.position:
                mark = msgspec.msgpack.decode(stored, type=DiskMark)
                # A snapshot includes all earlier starts, whatever their positions were.
                is_later = mark.start_count >= identity.start_count and mark.position > position
                if mark.data_id == identity.data_id and is_later:
                    now = self._world.schedule.now
                    self._witnessed.append(_Witnessed(machine, process.machine, now))

    def check_later_writes(self, name: str, key: bytes, history: list[HistoryOperation]) -> None:
        """Check the final read of an atomic key whose history a rollback may have forked."""
        world, final = self._world, history[-1]
        rollbacks = world.data_loss.silent_rollbacks(world.ring.partition_of_engine_key(key))
        writes = [one for one in history if one.kind != READ and not one.refused]
        last_began = max((one.began for one in writes if one.ended != NEVER), default=-1)
        if final.ended == NEVER or last_began <= max((one.at for one in rollbacks), default=NEVER):
            return
        world.count("atomic keys written after an unnoticed rollback")
        if not any(one.ended >= last_began and final.may_have_seen(one) for one in writes):
            world.fail_unless(
                world.data_loss.of_write_after_rollbacks(key),
                name,
                f"undone write: {name} ends as {final.seen}, although a later write succeeded",
            )

    def check_final_state(self) -> None:
        """Check the reports after all faults are healed. No workload clears a report."""
        world = self._world
        reports = {process.machine: process.node.rollbacks.detected_at for process in world.running}
        for machine, detected_at in reports.items():
            if detected_at and not world.data_loss.may_lack_synced_writes(machine):
                world.fail(f"false rollback: {machine.name} reports one, but its disk is intact")
        for machine, witness, restored_at in self._witnessed:
            can_meet = all(
                side in reports
                and not side.is_declared_lost
                and not world.ledger.losses(side, since=restored_at + 1)
                for side in (machine, witness)
            )
            # A witness that was rolled back at the same instant may have lost its proof.
            has_proof = not world.ledger.losses(witness, since=restored_at)
            if can_meet and not has_proof and not reports[machine]:
                probe("checker.witness_rolled_back")
            if can_meet and has_proof and not reports[machine]:
                world.fail(
                    f"unnoticed rollback: {machine.name} reports none, although {witness.name} "
                    "knew a later state of its disk"
                )
