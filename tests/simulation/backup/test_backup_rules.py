"""A complete backup has every acknowledged write, and the checker notices if it does not.

Each scenario puts a write where a backup could overlook it, without relying on random timing.
"""

from contextlib import closing
from itertools import count, permutations

import pytest

from kvorum.backup.creation.catalog import Catalog
from kvorum.backup.creation.snapshot_cut import POINT_TIMEOUT_US
from kvorum.backup.creation.survey import Surveyor
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate_backup import draw_backup
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.run import Run, run_seed
from kvorum.simulator.simulation import checker_of
from kvorum.simulator.workloads.key_value import WorkloadOperation
from tests.simulation.mistakes import backup as mistakes
from tests.support.seeds import assert_seeds_pass

DEFAULT = TablePlan("default", 2, 2, Durability.ALL)
SEATS = TablePlan("seats", 2, 2, Durability.QUORUM, atomic=True)


class Scene:
    """Five nodes with one partition, which has three owners and two fallback nodes."""

    def __init__(self):
        self.run = Run(Plan(1, 5, 3, 1, (DEFAULT, SEATS), backups=(0,)))
        self.world = self.run.world
        self.world.start()
        self.wait(1)
        self.run._make_tables()
        self.owners, self.fallbacks = self.world.ring.owners(0), self.world.ring.fallbacks(0)

    def wait(self, seconds, until=None):
        self.world.schedule.run_until(self.world.schedule.now + seconds * SECOND, until)

    def isolate(self, *members):
        """Cut some nodes off from the other nodes, but not from the clients."""
        pairs = [(a, b) for a in members for b in self.world.machines if b not in members]
        self.world.network.cut(pairs + [(b, a) for a, b in pairs])
        self.wait(8)

    def kill(self, *members):
        for member in members:
            self.world.machines[member].kill()

    def put(self, member, key="key", table=DEFAULT):
        client = self.world.add_client(only=member)
        operation = WorkloadOperation(client, "blind", table, key)
        client.send_plain_put(operation, None, operation.random)
        self.wait(10, lambda: not client.pending)
        assert operation.write.outcome == "ok"
        self.world.schedule.run_until(self.world.schedule.now + 1)
        return operation.write.key

    def damage(self, key, *members):
        for member in members:
            machine = self.world.machines[member]
            assert machine.stop_clean()
            machine.start()
            self.wait(3)
        for member in members:
            self.world.machines[member].rot(key)

    def back_up(self, **options):
        return self.run.backups.back_up(self.world.schedule.now + 100 * SECOND, **options)

    @property
    def failed_checkers(self):
        return set(map(checker_of, self.world.failures))


@pytest.fixture
def scene():
    scene = Scene()
    with closing(scene.run.backups):
        yield scene


def write_on_unreachable_owner_and_fallback(scene):
    side = scene.owners[0], scene.fallbacks[0]
    scene.isolate(*side)
    scene.put(side[0])
    scene.kill(*side)


def write_only_in_hints(scene):
    scene.isolate(*scene.fallbacks)
    scene.put(scene.fallbacks[0])


def write_on_dead_owner_and_in_hint(scene):
    scene.isolate(scene.owners[0], scene.fallbacks[0])
    scene.put(scene.owners[0])
    scene.kill(scene.owners[0])


def write_only_in_raft_logs(scene):
    atomic = scene.world.atomic
    atomic.put(scene.world.add_client(True), "k1", b"sold")
    scene.wait(10, lambda: atomic.acknowledged)
    atomic.acknowledged[0].leader.kill()
    # Delay the next election until the snapshot has stopped waiting for the logs, which would
    # otherwise supply the write.
    pairs = list(permutations(scene.owners, 2))
    scene.world.network.cut(pairs)
    scene.world.schedule.after(POINT_TIMEOUT_US + 5 * SECOND, scene.world.network.heal, pairs)
    scene.world.schedule.run_until(scene.world.schedule.now + 1)


def record_damaged_on_the_preferred_owner(scene):
    scene.put(scene.owners[0], "key/intact")
    # With a sort key, the node could not verify the row's key, and would refill itself.
    key = scene.put(scene.owners[0], "key")
    scene.damage(key, min(scene.owners, key=lambda member: member % 3))
    # Count the copies of all owners, of which the response to the put has named only two.
    history = scene.world.history
    for member in scene.owners:
        if not scene.world.ledger.losses(scene.world.machines[member], None):
            history.record_owner_copy(history.keys[key].versions[0], scene.world.machines[member])


def table_unknown_to_node_a(scene):
    scene.isolate(1)
    table = TablePlan("invoices", 2, 2, Durability.ALL)
    assert scene.run.ask(scene.world.add_client(only=2), scene.run.creation(table))
    scene.put(2, table=table)


CASES = [
    (write_on_unreachable_owner_and_fallback, "incomplete", mistakes.counts_only_owners),
    (write_only_in_hints, "complete", mistakes.does_not_copy_hints),
    (write_on_dead_owner_and_in_hint, "complete", mistakes.does_not_copy_hints),
    (write_only_in_raft_logs, "complete", mistakes.ignores_raft_logs),
    (record_damaged_on_the_preferred_owner, "complete", mistakes.trusts_every_read),
    (table_unknown_to_node_a, "complete", mistakes.takes_the_tables_from_node_a),
]


@pytest.mark.parametrize(("scenario", "outcome"), [case[:2] for case in CASES])
def test_backup_has_the_write_or_is_marked_incomplete(scene, scenario, outcome):
    scenario(scene)
    assert scene.back_up() == outcome
    assert scene.world.failures == []


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "mistake"), [case[::2] for case in CASES])
def test_checker_catches_a_backup_that_overlooks_the_write(scene, scenario, mistake, monkeypatch):
    scenario(scene)
    mistake(monkeypatch)
    scene.back_up()
    assert scene.failed_checkers == {"backup"}


def test_record_that_is_damaged_on_all_owners_makes_backups_incomplete(scene):
    scene.damage(scene.put(scene.owners[0]), *scene.owners)
    for _ in range(2):  # Before and after the owners have noticed the damage.
        assert scene.back_up(allow_incomplete=True) == "incomplete"
        scene.wait(10)


def test_backup_is_incomplete_if_only_an_unreachable_node_may_know_a_table(scene, monkeypatch):
    table_unknown_to_node_a(scene)
    add = Catalog.add

    def add_without_invoices(catalog, member, reported):
        reported.tables = [table for table in reported.tables if table.name != "invoices"]
        add(catalog, member, reported)

    monkeypatch.setattr(Catalog, "add", add_without_invoices)
    scene.kill(2)
    assert scene.back_up() == "incomplete"


def test_backup_is_complete_although_every_round_sees_an_insert_and_an_update(scene, monkeypatch):
    scene.put(scene.owners[0])
    survey, numbers = Surveyor.survey, count()

    def survey_and_write(surveyor, partitions, on_wait):
        surveys = survey(surveyor, partitions, on_wait)
        scene.put(scene.owners[0], f"new{next(numbers)}")
        scene.put(scene.owners[0])
        return surveys

    monkeypatch.setattr(Surveyor, "survey", survey_and_write)
    assert scene.back_up() == "complete"
    assert scene.world.failures == []


@pytest.mark.parametrize("has_mistake", [False, True])
def test_checker_compares_the_restored_cluster_with_the_backup(scene, has_mistake, monkeypatch):
    scene.put(scene.owners[0])
    if has_mistake:
        mistakes.restore_skips_a_record(monkeypatch)
    scene.run.backups.check_final_state()
    assert scene.failed_checkers == ({"restore"} if has_mistake else set())


@pytest.mark.long
def test_seed_with_backups_is_deterministic():
    assert run_seed(3, draw_backup).digest == run_seed(3, draw_backup).digest


@pytest.mark.long
def test_backups_restore_all_acknowledged_writes_for_a_few_seeds():
    assert_seeds_pass(draw_backup, 6)
