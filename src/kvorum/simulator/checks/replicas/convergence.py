"""Checks whether replicas have converged.

The check inspects the stores directly, because a client read would trigger read repair.
"""

from typing import TYPE_CHECKING

from kvorum.model.cluster.ring import Ring
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import MerkleTrees
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.health.survey import stores_records
from kvorum.protocol.replicas.partition_state import is_agreed
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.simulator.checks.history import History

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


def differences(world: "World", history: History) -> list[str]:
    """Describe every difference between replicas and every repair that is still pending."""
    problems: list[str] = []
    for key in sorted(history.keys):
        owners = world.owners_of(key)
        machines = [world.all_machines[owner] for owner in owners if owner in world.all_machines]
        records = {machine.name: record_at(machine, key) for machine in machines}
        if len(set(records.values())) > 1:
            name = history.keys[key].versions[0].write.name
            problems.append(f"{name} differs between {' and '.join(_grouped(records))}")
    for ring in (world.ring, *world.remote_rings):
        if not ring.is_stable:
            problems += ["partitions are still being moved", *pending_moves(ring)]
    if not all(request.done for request in world.membership_requests):
        problems.append("a membership change is still pending")
    epoch = world.ring.epoch
    if loss := world.data_loss.of_topology():
        epoch = max((running.node.ring.epoch for running in world.running), default=epoch)
        world.exemptions.use(loss.when(epoch != world.ring.epoch))
    for machine in world.machines.values():
        process = machine.process
        if process is None:
            problems.append(f"{machine.name} is not running")
        elif process.node.ring.epoch != epoch:
            problems.append(f"{machine.name} has an older topology")
        else:
            problems += _pending_repairs(world, machine, process)
    return problems


def pending_moves(ring: Ring) -> list[str]:
    """Describe each partition that is moving. The text changes with each phase of the move."""
    return [
        f"partition {number} of {entry.owners} is also on {entry.others + entry.keepers}"
        for number, entry in enumerate(ring.entries)
        if entry.others or entry.keepers
    ]


def record_at(machine: "Machine", key: bytes) -> bytes:
    """Return a machine's record for a key, or empty bytes if it has none."""
    stored = machine.stored(key)
    return record_of(stored) if stored else b""


def _pending_repairs(world: "World", machine: "Machine", process: "Process") -> list[str]:
    """Describe the repairs that a node still has to do, and errors in its in-memory indexes."""
    node = process.node
    problems: list[str] = []
    if node.catch_up.count:
        problems.append(f"{machine.name} is still catching up on {node.catch_up.count} partitions")
    trees = node.records.trees
    if trees.stale_count:
        problems.append(f"{machine.name} has {trees.stale_count} Merkle tree leaves to recompute")
    else:
        counted, table_stats, found_all = MerkleTrees(), TableStatsIndex(), True
        start = SPACE_RECORDS
        while rows := process.store.scan(start, SPACE_HINTS, 1 << 30):
            for key, stored in rows:
                counted.change(key, None, stored)
                table_stats.change(key, None, stored)
                found_all = found_all and node.records.table_stats.finds(key)
            # A scan returns fewer rows if the values are large, so continue after the last key.
            start = rows[-1][0] + b"\0"
        problems += _leftovers(process, counted)
        if counted.leaves != trees.leaves:
            problems.append(f"the Merkle tree leaves of {machine.name} do not match its records")
        if not found_all:
            problems.append(f"{machine.name} has records that a table scan would not find")
        if not node.records.table_stats.agrees_with(table_stats):
            problems.append(f"the table statistics of {machine.name} do not match its records")
    if process.env.counters.leaves_mended:
        problems.append(
            f"{machine.name} had incorrect Merkle tree leaves that were not marked as stale"
        )
    for session in node.anti_entropy.sessions.values():
        if session.equal_since < 0:
            other = world.ring.member(session.member)
            name = "a former member" if other is None else other.name
            problems.append(f"{machine.name} has not confirmed that it is in sync with {name}")
    return problems


def _leftovers(process: "Process", counted: MerkleTrees) -> list[str]:
    """Describe the partitions whose records a node has kept although they have moved away."""
    node, shift = process.node, process.node.ring.shift
    return [
        f"{process.machine.name} still has records of partition {partition}"
        for partition, entry in enumerate(node.ring.entries)
        if is_agreed(node.ring.topology)
        and not stores_records(entry, node.me)
        and counted.count_nonempty(partition << shift, partition + 1 << shift)
    ]


def _grouped(records: dict[str, bytes]) -> list[str]:
    """Group the nodes that have equal records, and return the node names of each group."""
    groups: dict[bytes, list[str]] = {}
    for name, record in records.items():
        groups.setdefault(record, []).append(name)
    return [", ".join(names) for names in groups.values()]
