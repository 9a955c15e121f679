"""A consumer's copy equals its table under all faults, and each rule of the design is needed.

Most rules matter only after a long coincidence, so each has a scenario that arranges it. The
mistakes that random plans expose often enough must also be caught by the simulator's checker.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
from msgspec.structs import replace

from kvorum import TEXT, QuorumNotMet
from kvorum.client.follow.worker import Worker
from kvorum.model.consumers import DELIVERED_DOT, NO_VALUE
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate_follow import draw_follow
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan, run_seed
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.testing import Cluster
from tests.simulation.mistakes import follow as mistakes
from tests.simulation.mistakes.core import Patch
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches

KEYS = [f"k{number}" for number in range(12)]


class Scene:
    """A table, and a consumer that keeps a copy of it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.client = cluster.client()
        self.table = self.client.table("default", values=TEXT)
        self.copy: dict[str, tuple[int, str | None]] = {}

    def worker(self) -> Worker[str]:
        return Worker(self.client.runtime, "default", "copy", TEXT, lease_us=1_000_000)

    def apply(self, changes: list[Any]) -> None:
        for change in changes:
            if change.index >= self.copy.get(change.key, (0, None))[0]:
                self.copy[change.key] = change.index, change.value

    def drain(self) -> None:
        self.cluster.sleep(1.1)  # Any earlier worker's lease ends.
        worker = self.worker()
        for _ in range(20):
            changes = worker.take(wait=0)
            if not changes:
                break
            self.apply(changes)
            worker.confirm(changes)
        worker.release()

    def is_equal(self) -> bool:
        self.drain()
        copied = {key: value for key, (_, value) in self.copy.items() if value is not None}
        return copied == {key: found.value for key, found in self.table.items()}

    def restart(self) -> None:
        self.cluster.kill("abc")
        self.cluster.start("abc")


def writes_arrive_by_repair(scene: Scene) -> None:
    scene.drain()
    scene.cluster.partition("c")
    scene.cluster.client("c").table("default", values=TEXT).put_many(dict.fromkeys(KEYS, "1"), w=1)
    scene.cluster.heal()


def receipt_arrives_after_the_comparison(scene: Scene) -> None:
    """A former worker's receipt for a key that has since been removed must be corrected."""
    scene.drain()
    scene.worker().redeliver([("k0", "")])
    scene.copy["k0"] = 0, "left over"


def more_writes_than_notes(scene: Scene) -> None:
    for process in scene.cluster._world.running:
        process.node.config = replace(process.node.config, consumer_notes_max=1)
    scene.drain()
    scene.table.put_many(((f"k{number}", "1") for number in range(100)), w=3)


def receipt_is_damaged_on_all_replicas(scene: Scene) -> None:
    scene.table.set("k0", "1")
    scene.drain()
    for _ in range(12):  # Fill the write buffers, so that the receipt reaches the engines.
        scene.table.set("filler", "x" * 200_000)
    scene.table.delete("filler")
    scene.cluster.sleep(5)
    for process in scene.cluster._world.running:
        machine = process.machine
        (key,) = (key for key, stored in machine.rows.items() if DELIVERED_DOT in stored)
        machine.rot(key)
    scene.restart()
    scene.table.set("k0", "2")


def value_expires(scene: Scene) -> None:
    scene.table.set("k0", "1", ttl_seconds=4)
    scene.drain()
    scene.cluster.sleep(4)


def notes_are_lost_in_a_crash(scene: Scene) -> None:
    scene.drain()
    scene.table.set("k0", "1")
    scene.restart()


def tombstone_is_reaped_before_a_crash(scene: Scene) -> None:
    scene.table.set("k0", "1")
    scene.drain()
    scene.table.delete("k0")
    scene.cluster.sleep(5)
    assert not scene.table.get("k0").known
    scene.restart()


def key_changes_while_it_is_handled(scene: Scene) -> None:
    scene.table.set("k0", "1")
    worker = scene.worker()
    changes = worker.take(wait=0)
    scene.apply(changes)
    scene.table.set("k0", "2")
    worker.confirm(changes)
    worker.release()


def former_worker_delivers_late(scene: Scene) -> None:
    scene.table.set("k0", "1")
    outdated = scene.worker().take(wait=0)
    scene.table.set("k0", "2")
    scene.drain()
    scene.apply(outdated)


def key_vanishes_after_a_crash_of_the_worker(scene: Scene) -> None:
    scene.table.set("k0", "1")
    scene.apply(scene.worker().take(wait=0))
    scene.table.delete("k0")


def receipt_is_delayed(scene: Scene, seconds: int) -> None:
    """A worker hangs with a receipt, and its successor delivers a delete after a stale read."""
    scene.table.set("k0", "1")
    former = scene.worker()
    changes = former.take(wait=0)
    scene.apply(changes)
    former.mark_handled(changes)
    key = changes[0].record_key
    delayed = former._receipt(key, *former._confirmed[key], former._receipt_deadline)
    scene.cluster.sleep(1.1)
    successor = scene.worker()
    (change,) = successor.take(wait=0)
    change.found = scene.table.get("missing")
    scene.apply([change])
    successor.mark_handled([change])
    assert successor._confirmed[key][0] == NO_VALUE
    successor.release()
    scene.cluster.later(seconds)
    scene.cluster.sleep(10)
    with suppress(QuorumNotMet):
        scene.client.runtime.run(delayed)


def receipt_is_delayed_for_an_hour(scene: Scene) -> None:
    receipt_is_delayed(scene, 3600)


def receipt_is_delayed_for_half_a_minute(scene: Scene) -> None:
    receipt_is_delayed(scene, 20)


Scenario = Callable[[Scene], None]
Mistake = Callable[[Patch], None]
CASES: list[tuple[Scenario, Mistake]] = [
    (writes_arrive_by_repair, mistakes.notes_only_the_puts_that_it_coordinates),
    (receipt_arrives_after_the_comparison, mistakes.receipts_raise_no_note),
    (more_writes_than_notes, mistakes.forgets_an_overflow),
    (receipt_is_damaged_on_all_replicas, mistakes.waits_for_the_repair_of_a_damaged_receipt),
    (value_expires, mistakes.is_not_told_of_an_expiry),
    (notes_are_lost_in_a_crash, mistakes.does_not_scan_after_a_start),
    (tombstone_is_reaped_before_a_crash, mistakes.scans_only_the_records),
    (key_changes_while_it_is_handled, mistakes.confirms_the_present_state),
    (former_worker_delivers_late, mistakes.never_raises_the_index),
    (key_vanishes_after_a_crash_of_the_worker, mistakes.ignores_the_open_batch),
    (receipt_is_delayed_for_an_hour, mistakes.accepts_late_receipts),
    (receipt_is_delayed_for_half_a_minute, mistakes.reaps_the_receipt_of_a_delete_at_once),
]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as running:
        yield running


@pytest.mark.long
@pytest.mark.parametrize("has_mistake", [False, True])
@pytest.mark.parametrize(("scenario", "mistake"), CASES)
def test_copy_equals_the_table_only_without_the_mistake(
    cluster: Cluster, scenario: Scenario, mistake: Mistake, has_mistake: bool, monkeypatch: Patch
) -> None:
    if has_mistake:
        mistake(monkeypatch)
    scene = Scene(cluster)
    scenario(scene)
    assert scene.is_equal() is not has_mistake


@pytest.mark.long
def test_copy_equals_the_table_for_a_few_seeds() -> None:
    assert_seeds_pass(draw_follow, 3)


@pytest.mark.long
@pytest.mark.parametrize("seed", [41, 2036])
def test_failed_reads_of_the_engine_neither_hide_a_key_nor_stop_an_owner(seed: int) -> None:
    assert run_plan(draw_follow(seed)).failures == []


@pytest.mark.parametrize(
    ("nodes", "wiped", "is_excused"),
    [(1, "a", True), (3, "", False), (3, "a", False), (3, "ab", False), (3, "abc", True)],
)
def test_checker_excuses_a_key_only_if_its_receipt_was_lost_with_all_replicas(
    nodes: int, wiped: str, is_excused: bool
) -> None:
    world = world_with_a_delivery(nodes, n=nodes)
    for machine in world.machines.values():
        if machine.name in wiped:
            machine.kill()
            machine.wipe()
            machine.start()
    assert is_delivery_forgotten(world) is is_excused


def test_checker_does_not_excuse_a_receipt_that_vanishes_without_a_loss_of_data() -> None:
    world = world_with_a_delivery(3, n=3)
    assert world.follow is not None
    (key,) = world.follow.consumers[0].losses._receipt_keys.values()
    for process in world.running:
        process.node.records.forget(key, process.stored(key))
    assert not is_delivery_forgotten(world)


def test_checker_does_not_compare_a_copy_with_the_response_of_a_fallback_node() -> None:
    world = world_with_a_delivery(2, n=1)
    assert world.follow is not None
    (consumer,) = world.follow.consumers
    (key,) = consumer.copy
    (write,) = world.history.writes.values()
    (owner,) = world.owners_of(write.key)
    world.machines[owner].kill()
    assert isinstance(consumer._read(world.add_client(True), key).error, QuorumNotMet)


def world_with_a_delivery(nodes: int, n: int) -> World:
    """Return a cluster in which a consumer has received and confirmed the key ``k0``."""
    table = TablePlan("default", n, n, Durability.ALL)
    world = World(Plan(1, nodes, n, 4, (table,), followed=("default",)), Trace(False))
    world.start()
    world.schedule.run_until(SECOND)
    assert world.follow is not None
    world.follow.learn_tables()
    client = world.add_client()
    client.work(PlannedWork(0, 1, "put", "default"))
    world.schedule.run_until(2 * SECOND)
    assert world.follow.consumers[0].drain(client)
    world.schedule.run_until(world.schedule.now + SECOND)
    return world


def is_delivery_forgotten(world: World) -> bool:
    assert world.follow is not None
    (consumer,) = world.follow.consumers
    (key,) = consumer.copy
    return consumer._loss_of(key) is not None


def test_seed_with_consumers_is_deterministic() -> None:
    assert run_seed(8, draw_follow).digest == run_seed(8, draw_follow).digest


@pytest.mark.long
@pytest.mark.parametrize(
    ("mistake", "seed"),
    [
        (mistakes.does_not_scan_after_a_start, 8),
        (mistakes.copy_ignores_the_index, 5),
    ],
)
def test_simulator_catches_the_mistake(mistake: Mistake, seed: int, monkeypatch: Patch) -> None:
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw_follow, "follow", seed)
