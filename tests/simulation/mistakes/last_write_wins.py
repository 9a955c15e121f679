"""Deliberate mistakes in the deletes and updates of last-write-wins tables.

``tests/simulation/simulator/test_checkers.py`` shows that the simulator catches each of them.
"""

from random import Random

from kvorum.client.core.hinted_writes import HintedWrites
from kvorum.model.quorum import Durability
from kvorum.protocol.replicas import version_writer
from kvorum.protocol.replicas.version_writer import VersionWriter
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from tests.simulation.mistakes.core import Patch, caught_by

TABLES = (
    TablePlan("default", 2, 2, Durability.QUORUM),
    TablePlan("t", 2, 2, Durability.QUORUM, lww=True),
)
KEYS = 7


def _work(seed: int, *steps: tuple[float, int, str]) -> tuple[PlannedWork, ...]:
    """Return the operations for all keys. Each step has its second, its client and its kind."""
    random = Random(seed)
    return tuple(
        PlannedWork(int(second * SECOND), client, kind, "t", key, random.getrandbits(32))
        for second, client, kind in steps
        for key in range(KEYS)
    )


def draw_cleanup(seed: int) -> Plan:
    """One client deletes what it has read, and another one renews half of the keys before that."""
    work = _work(seed, (0, 1, "replace"), (0.2, 2, "get"), (0.6, 2, "delete"), (0.7, 1, "get"))
    work += _work(seed, (0.4, 1, "replace"))[::2]
    ordered = tuple(sorted(work, key=lambda one: one.at))
    return Plan(seed, 3, 3, 8, TABLES, clients=2, keys=KEYS, duration=SECOND, work=ordered)


def draw_early_return(seed: int) -> Plan:
    """A client writes on the small side of a network partition, and its links return first."""
    random, far = Random(seed), (3, 4, 5)
    cuts = [PlannedFault(0, "cut_pair", one, other, 12 * SECOND) for one in (1, 2) for other in far]
    cuts += [
        PlannedFault(0, "cut_client", node, duration=6 * SECOND, dice=random.getrandbits(32))
        for node in far
    ]
    work = _work(seed, (3, 1, "replace"), (10, 1, "update"))
    return Plan(
        seed,
        5,
        3,
        8,
        TABLES,
        clients=1,
        keys=KEYS,
        duration=13 * SECOND,
        faults=(*cuts,),
        work=work,
    )


@caught_by("deleted unseen", draw=draw_cleanup)
def delete_with_a_context_takes_the_current_time(patch: Patch) -> None:
    timestamp = VersionWriter._lww_timestamp
    patch.setattr(
        VersionWriter,
        "_lww_timestamp",
        lambda writer, *given: max(timestamp(writer, *given), writer.clock.last),
    )


@caught_by("not replaced", draw=draw_cleanup)
def delete_with_a_context_loses_to_the_value_that_it_has_seen(patch: Patch) -> None:
    patch.setattr(version_writer, "DELETE_STEP", -1)


@caught_by("own write missed", draw=draw_early_return)
def update_forgets_its_clients_hinted_write(patch: Patch) -> None:
    patch.setattr(HintedWrites, "note_timestamp", lambda *arguments: None)
