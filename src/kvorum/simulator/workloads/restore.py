"""Restores a backup into a second simulated cluster, and compares that cluster with the backup.

The second cluster has the shape of the first, and suffers those of its faults that must not lose
data. Like an operator, the workload repeats the restore until it succeeds.
"""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import reduce
from typing import Final

from kvorum.backup.restoring.restore import Restore
from kvorum.backup.restoring.state import BackupState
from kvorum.base.retry import PROGRESS_TIMEOUT_SECONDS
from kvorum.errors import KvorumError, SettingsInvalid
from kvorum.model.key_hashing import SORT_KEY_OFFSET, engine_key, table_id_of
from kvorum.model.records.crdt_counter import is_cleared
from kvorum.model.records.merge import merge
from kvorum.model.records.record import Value, split_values
from kvorum.simulator.allowances import SETTLE_US
from kvorum.simulator.checks.backup.backups import (
    FinishedBackup,
    earlier_additions,
    is_missing_wrongly,
)
from kvorum.simulator.checks.replicas.convergence import record_at
from kvorum.simulator.faults.node_faults import inject_fault
from kvorum.simulator.plans import generate, generate_multi_region
from kvorum.simulator.plans.plan import SECOND, Plan
from kvorum.simulator.progress import Progress
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.collections import read_additions

FAULTS: Final = (*generate.INSIDE, *generate_multi_region.INSIDE)
SPEEDUP: Final = 4  # Faults begin this many times earlier, because a restore is short.
ATTEMPTS: Final = 20


def check_restore(
    source: World, open_state: Callable[[], BackupState], backup: FinishedBackup
) -> None:
    """Restore a backup of ``source``, and report the failures there."""
    world = World(_target_plan(source.plan, backup), Trace(False), is_judged=False)
    world.start()
    world.schedule.run_until(SECOND)
    for fault in world.plan.faults:
        world.schedule.after(fault.at, inject_fault, world, fault)
    faults_end = SECOND + source.plan.duration // SPEEDUP
    problems = _restore(world, open_state, heals_at=faults_end + SETTLE_US)
    if not problems:
        source.count("backups restored")
        world.schedule.run_until(faults_end)
        world.heal()
        # Hinted handoff, Raft and gossip may still have to bring the last writes to the owners.
        world.schedule.run_until(world.schedule.now + SETTLE_US)
        problems = world.new_progress().resolve(
            lambda: _differences(world, backup) or _missing_additions(source, world, backup)
        )
    for problem in problems + world.failures:
        source.fail(f"restore: {problem}")


def _target_plan(plan: Plan, backup: FinishedBackup) -> Plan:
    # Tables that do not wait for a disk may lose restored records in a crash.
    is_durable = all(table["durability"] != "none" for table in backup.manifest.tables)
    return replace(
        plan,
        seed=plan.seed + generate.SEED_RANGE,
        tables=plan.tables[:1],
        volatile=(),
        followed=(),
        backups=(),
        backup_service_starts=(),
        work=(),
        faults=tuple(
            replace(fault, at=fault.at // SPEEDUP)
            for fault in plan.faults
            if fault.kind in FAULTS and is_durable
        ),
    )


def _connect(world: World, progress: Progress) -> BlockingClient:
    io = world.add_client(True, region=world.ring.region)
    return BlockingClient(io, world.plan.client_timeout, progress)


def _restore(world: World, open_state: Callable[[], BackupState], heals_at: int) -> list[str]:
    """Repeat the restore until it succeeds. Return its problems."""
    problems: list[str] = []
    for _ in range(ATTEMPTS):
        # The restore gives up by itself if a fault stops it, and is then repeated.
        progress = world.new_progress(world.plan.duration + int(PROGRESS_TIMEOUT_SECONDS) * SECOND)
        try:
            with closing(open_state()) as backup, _connect(world, progress) as client:
                client.learn_topology()
                return Restore(client, backup, progress.reach).run().damaged
        except SettingsInvalid:
            # The cluster is not empty. An attempt whose last response was lost may have finished
            # the restore, which the comparison with the backup will show.
            problems = []
        except KvorumError as error:
            problems = [f"the restore still fails after {ATTEMPTS} attempts: {error}"]
        world.schedule.run_until(world.schedule.now + SECOND)
        if world.schedule.now >= heals_at:
            world.heal()
    return problems


def _differences(world: World, backup: FinishedBackup) -> list[str]:
    """Describe the tables and records that differ from those in the backup."""
    restored = world.running[0].node.registry.tables()
    names = {table["id"]: table["name"] for table in backup.manifest.tables}
    if [table.name for table in restored] != sorted(names.values()):
        return [f"the tables are {[table.name for table in restored]}, not {[*names.values()]}"]
    ids = {table.name: table.id for table in restored}
    problems = []
    for old_key, row in backup.rows.items():
        name = names[table_id_of(old_key).hex()]
        sort_key = old_key[SORT_KEY_OFFSET:]
        key = engine_key(world.ring.hash_key, ids[name], row.partition_key, sort_key)
        stored = [record_at(world.all_machines[owner], key) for owner in world.owners_of(key)]
        records = [record for record in stored if record]
        if (_values(reduce(merge, records)) if records else []) != _values(row.record):
            problems.append(f"{name}/{row.partition_key.decode()} differs from the backup")
    return problems


def _values(record: bytes) -> list[bytes]:
    """Return the values of a record, without those that a node may have removed by now."""
    if is_cleared(record):
        return []
    values = map(Value, split_values(record))
    return sorted(value.data for value in values if not value.tombstone and not value.expiry)


def _missing_additions(source: World, world: World, backup: FinishedBackup) -> list[str]:
    # ``check_complete_backup`` has dealt with the tables that the backup lacks.
    names = {table["name"] for table in backup.manifest.tables}
    promised = [write for write in earlier_additions(source, backup) if write.table in names]
    try:
        with _connect(world, world.new_progress()) as client:
            tables = sorted({write.table for write in promised})
            found = {table: read_additions(client, table) for table in tables}
    except KvorumError as error:
        return [f"a restored collection cannot be read: {error}"]
    return [
        f"the restored {write.table} lacks write {write.number}"
        for write in promised
        if write.number not in found[write.table] and is_missing_wrongly(source, write)
    ]
