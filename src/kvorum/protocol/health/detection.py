"""Detects the conditions of ``conditions.py``, except those that belong to a feature."""

from kvorum.protocol.core import Core
from kvorum.protocol.disk.space import Write
from kvorum.protocol.health.conditions import Condition, Conditions
from kvorum.protocol.health.synced_writes import has_kept_data
from kvorum.protocol.replicas.partition_state import NOT_READY


def conditions_of(core: Core) -> Conditions:
    """Return the conditions of a node. They may be asked only once all components exist."""
    partitions, buffer, space = core.partitions, core.store.buffer, core.space

    def is_full(_: int) -> bool:
        return space.is_full

    def is_exhausted(number: int) -> bool:
        return space.refuses(Write.RAFT) and space.others_have_majority(number)

    def refusal() -> str:
        fault = core.fencing.reason or (buffer.has_storage_fault and buffer.refusal)
        return str(fault or (space.refusal_text() if is_full(-1) else buffer.refusal or ""))

    def awaits_witness(number: int) -> bool:
        return core.rollbacks.is_waiting and not core.confirmation.of_disk(number)

    def is_damaged() -> bool:
        return core.refills.report.is_in_place

    def lacks_data(number: int) -> bool:
        return partitions.behind[number] != 0 and not has_kept_data(core, number)

    conditions = Conditions(partitions.forbidden, partitions.bitmap, refusal)
    for condition, applies in {
        Condition.FENCED: lambda _: core.fencing.by is not None,
        Condition.STORAGE_FAULT: lambda _: buffer.has_storage_fault,
        Condition.DISK_FULL: is_full,
        Condition.SLOW_FLUSH: lambda _: not (core.store.writable or buffer.has_storage_fault),
        Condition.HUNG_DISK: lambda _: core.sync_watch.hung_us > 0,
        Condition.LOST_STATE: lambda _: core.refills.has_lost_state and core.catch_up.count > 0,
        Condition.CLOCK_IN_DOUBT: lambda _: core.peer_clocks.is_waiting,
    }.items():
        conditions.poll(condition, applies, of_node=True)
    conditions.detect(Condition.UNVERIFIED, lambda number: partitions.current[number] == NOT_READY)
    conditions.detect(Condition.CATCHING_UP, lambda number: partitions.behind[number] != 0)
    unconfirmed = Condition.UNCONFIRMED_COPY if core.store.is_copy else Condition.UNCONFIRMED_START
    conditions.detect(unconfirmed, awaits_witness)
    partitions.on_change = conditions.changed
    for condition, applies in {
        Condition.DAMAGED_AND_BEHIND: lambda number: partitions.behind[number] > 0 and is_damaged(),
        Condition.MISSING_DATA: lacks_data,
        Condition.INCOMPLETE: lambda number: not partitions.get(number).complete,
        Condition.LOST_RECORDS: lambda number: not partitions.get(number).complete and is_damaged(),
        Condition.DISK_EXHAUSTED: is_exhausted,
    }.items():
        conditions.poll(condition, applies)
    return conditions
