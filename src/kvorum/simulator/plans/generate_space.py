"""Generates a random plan with small disks, which fill up through the data that they store."""

from random import Random
from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import REPAIR_BYTES_MAX
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate import draw_fault
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan

DISK_BYTES: Final = 1 << 20
RESERVE_BYTES: Final = DISK_BYTES // 8
VALUE_BYTES: Final = 12_000  # The maximum. The mean is half of it.
FILL_US: Final = 10 * SECOND
DURATION_US: Final = 32 * SECOND
# For each table. With their hints and Raft logs, they must fit into the margin of a repair.
LATE_PUTS: Final = 4
FAULTS: Final = ("kill", "kill_all", "power_loss", "clean_restart", "pause", "isolate", "slow_disk")
TABLES: Final = (
    TablePlan("default", 2, 2, Durability.QUORUM),
    TablePlan("seats", 2, 2, Durability.QUORUM, atomic=True),
)


def draw_space(seed: int) -> Plan:
    """Generate a plan in which clients (odd seeds) or repairs try to overfill the disks."""
    random = Random(f"{seed}/space")
    members = random.randint(3, 4) if seed % 2 else random.randint(4, 6)
    plan = Plan(seed, members, 3, 16, TABLES, clients=2, duration=DURATION_US)
    plan.disk_bytes, plan.value_bytes = DISK_BYTES, VALUE_BYTES
    plan.thresholds = {REPAIR_BYTES_MAX.name: VALUE_BYTES}  # In proportion to the disks.
    plan.config = NodeConfig(
        peer_dead_timeout_ms=1_500,
        replace_after_s=0 if seed % 2 else 2,
        disk_reserve_bytes=RESERVE_BYTES,
    )
    percent = 130 if seed % 2 else random.randint(45, 65)
    plan.keys = percent * members * DISK_BYTES // (100 * plan.n * VALUE_BYTES // 2)

    def work(kind: str, table: str, key: int, at: int) -> PlannedWork:
        return PlannedWork(at, 1 + key % plan.clients, kind, table, key, random.getrandbits(32))

    def late(kind: str, table: str, count: int) -> list[PlannedWork]:
        keys = random.sample(range(plan.keys), count)
        return [work(kind, table, key, random.randrange(FILL_US, DURATION_US)) for key in keys]

    fill = [work("blind", "default", key, key * FILL_US // plan.keys) for key in range(plan.keys)]
    operations = fill + late("blind", "default", LATE_PUTS) + late("blind", "seats", LATE_PUTS)
    operations += late("get", "default", 30)
    if seed % 2:
        operations += late("delete", "default", plan.keys // 3) + late("blind", "default", 60)
        operations += late("blind", "seats", 30)
        faults = [draw_fault(plan, random, kind) for kind in random.sample(FAULTS, 3)]
        faults += random.choice(([], [PlannedFault(FILL_US + SECOND, "join")]))
    else:
        plan.zones = random.choice(((), ("x", "y", "z"))) if members == 6 else ()
        faults = [
            PlannedFault(FILL_US + (1 + 7 * turn) * SECOND, "kill", node, duration=DURATION_US)
            for turn, node in enumerate(random.sample(range(1, members + 1), members - plan.n))
        ]
    plan.work = tuple(sorted(operations, key=lambda operation: operation.at))
    plan.faults = tuple(sorted(faults, key=lambda fault: fault.at))
    return plan
