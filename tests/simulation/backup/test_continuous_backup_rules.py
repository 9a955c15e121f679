"""Restore points keep their promise, and the checker notices the removal of each rule.

Each scenario is a history that needs one rule, and does not rely on random timing.
"""

from contextlib import closing
from itertools import count, permutations
from unittest.mock import patch

import pytest

from kvorum.backup.continuous import jobs, service
from kvorum.base.config import NodeConfig
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.simulator.checks.backup.restore_points import ITEM_TABLES, Key
from kvorum.simulator.faults.membership_changes import add_member
from kvorum.simulator.plans.generate_continuous import draw_continuous
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedWork, TablePlan
from kvorum.simulator.plans.plan_file import read_plan, write_plan
from kvorum.simulator.run import Run, run_plan, run_seed
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.simulation import checker_of
from kvorum.simulator.workloads.numbered_writes import items_of
from tests.simulation.mistakes import continuous_backup as mistakes
from tests.simulation.mistakes.backup import does_not_copy_hints
from tests.support.seeds import first_seed

HOUR = 3600 * SECOND


class Scene:
    """A cluster and a backup service that polls only when the test says so."""

    def begin(self, n=3, partitions=1, nodes=5, zones=(), **settings):
        table = TablePlan("default", n // 2 + 1, n // 2 + 1, Durability.ALL)
        config = NodeConfig(max_clock_skew_ms=1000, reap_interval_ms=200, **settings)
        plan = Plan(1, nodes, n, partitions, (table,), config=config, backup_service_starts=(0,))
        plan.timer_slack, plan.zones = 20_000, zones
        run = Run(plan)
        self.world, self.backup = run.world, run.continuous
        self.world.start()
        self.wait(1)
        run._make_tables()
        self.owners, self.fallbacks = self.world.ring.owners(0), self.world.ring.fallbacks(0)
        self.io = self.world.add_client(True)
        self.service = service.ContinuousBackup(
            BlockingClient(self.io, 2 * SECOND, HOUR),
            self.backup.location,
            now=self.backup.now,
            intervals=service.Intervals(SECOND // 2, HOUR, HOUR),
            allow_incomplete=True,
        )
        while self.service.reported is None:
            self.poll()
            self.service._save()

    def wait(self, seconds, until=None):
        self.world.schedule.run_until(self.world.schedule.now + int(seconds * SECOND), until)

    def poll(self, times=1):
        for _ in range(times):
            self.service.step()

    def make_base(self, before=lambda: None, after=lambda: None):
        copy_cluster = jobs.copy_cluster

        def copy(*arguments, **options):
            before()
            backup = copy_cluster(*arguments, **options)
            after()
            return backup

        self.poll(2)
        with (
            patch.object(jobs, "copy_cluster", side_effect=copy) as copying,
            patch.object(service.BaseSchedule, "is_due", return_value=True),
        ):
            while not copying.called:
                self.poll()

    def cut(self, hosts, others):
        pairs = [pair for a in hosts for b in others for pair in ((a, b), (b, a))]
        self.world.network.cut(pairs)
        return pairs

    def isolate(self, *members):
        """Cut some nodes off from the other nodes, but not from the clients."""
        pairs = self.cut(members, [other for other in self.world.machines if other not in members])
        self.wait(8)
        return pairs

    def start_write(self, table="default", kind="write", via=0, dice=0, key=0):
        client = self.world.add_client(True, only=via)
        return self.backup.writes.start(client, PlannedWork(0, 1, kind, table, key, dice))

    def write(self, *arguments, **options):
        self.wait(0.001)
        process = self.start_write(*arguments, **options)
        self.wait(10, lambda: not process.is_running)
        assert self.backup.checker.writes[-1].acked_at <= self.world.schedule.now
        self.wait(0.001)

    def wait_for_reaping(self):
        counters = [self.world.process(owner).env.counters for owner in self.owners]
        self.wait(60, lambda: all(each.reaped_records for each in counters))
        assert all(each.reaped_records for each in counters)

    def owner_of(self, key):
        tables = self.world.running[0].node.registry.tables()
        (table,) = [table for table in tables if table.name.startswith(key.table)]
        return self.world.owners_of(engine_key(self.world.ring.hash_key, table.id, key.name, b""))[
            0
        ]

    def failed_checkers(self):
        self.poll(4)
        self.backup.check_reported_time()
        self.service.stop()
        self.backup.check_points()
        return set(map(checker_of, self.world.failures))

    def close(self):
        self.service.close()
        self.backup.close()


def write_with_fast_clocks(scene):
    scene.begin()
    for machine in scene.world.machines.values():
        machine.skew = 60 * SECOND
    scene.wait(2)
    scene.write()


def write_that_the_base_misses(scene):
    scene.begin()
    scene.make_base(after=lambda: (scene.write(), scene.wait(0.1), scene.service._poll()))


def write_just_before_the_base_reads(scene):
    scene.begin()
    scene.make_base(before=scene.write)


def write_only_in_hints(scene):
    scene.begin()
    scene.isolate(*scene.fallbacks)
    scene.write(via=scene.fallbacks[0])


def hints_from_before_the_base(scene):
    write_only_in_hints(scene)
    scene.make_base()


def write_only_in_raft_logs(scene):
    scene.begin()
    scene.write("atomic", via=scene.owners[0])
    scene.world.network.cut(list(permutations(scene.owners, 2)))
    scene.world.machines[scene.owners[0]].kill()


def write_only_on_two_dead_nodes(scene):
    scene.begin()
    side = scene.owners[0], scene.fallbacks[0]
    scene.isolate(*side)
    scene.write(via=side[0])
    for member in side:
        scene.world.machines[member].kill()


def write_only_on_two_restarted_nodes(scene):
    write_only_on_two_dead_nodes(scene)
    for machine in scene.world.machines.values():
        machine.start()
    scene.wait(3)


def write_only_on_a_dead_new_member(scene):
    scene.begin(n=1, partitions=16)
    with patch.object(service.BaseSchedule, "is_due", return_value=False):
        add_member(scene.world)
        while not (scene.world.ring.is_stable and scene.world.ring.partitions_of(6)):
            scene.poll()
        key = next(key for key in count() if scene.owner_of(Key("default", b"k%d" % key)) == 6)
        scene.write(key=key)
        scene.world.machines[6].kill()
        scene.poll(4)
        scene.world.machines[6].start()


def addition_to_a_reaped_set(scene, table="set"):
    scene.begin()
    scene.write(table, "expire")
    scene.wait_for_reaping()
    scene.write(table)


def addition_to_a_reaped_map(scene):
    addition_to_a_reaped_set(scene, "map")


def old_hint_is_fetched_after_its_tombstone_was_reaped(scene):
    scene.begin()
    hidden = scene.cut([scene.io.host], scene.fallbacks[:1])
    isolated = scene.isolate(scene.owners[0], scene.fallbacks[0])
    scene.write(via=scene.owners[0])
    scene.world.network.heal(isolated)
    scene.wait(8)
    scene.write(kind="delete")
    scene.wait_for_reaping()
    scene.make_base()
    scene.poll(2)
    scene.world.network.heal(hidden)
    scene.wait(3)


def transaction_during_a_poll(scene):
    """The poll reads one item's node before the transaction, and all other nodes after it."""
    scene.begin(n=1, partitions=8)
    dice = next(dice for dice in count() if len({*map(scene.owner_of, items_of(dice))}) == 2)
    early = scene.owner_of(items_of(dice)[0])
    scene.wait(1)
    delayed = scene.cut([scene.io.host], [each for each in scene.world.machines if each != early])
    scene.world.schedule.after(50_000, lambda: scene.start_write(ITEM_TABLES[0], dice=dice))
    scene.world.schedule.after(190_000, scene.world.network.heal, delayed)
    scene.poll()
    return early


def node_with_the_missing_lock_dies(scene):
    early = transaction_during_a_poll(scene)
    scene.world.machines[early].kill()


def service_dies_before_it_saves(scene):
    scene.begin()
    scene.poll(4)


# The number of the rule, its scenario, the mistake, and the checker that notices it.
CASES = [
    (1, write_with_fast_clocks, mistakes.cuts_at_timestamps, "restore lacks"),
    (2, write_that_the_base_misses, mistakes.replays_from_the_end_of_the_base, "restore lacks"),
    (
        2,
        write_just_before_the_base_reads,
        mistakes.uses_a_base_that_ended_after_the_point,
        "restored too much",
    ),
    (3, write_only_in_hints, mistakes.drops_logged_hints, "restore lacks"),
    (3, hints_from_before_the_base, does_not_copy_hints, "restore lacks"),
    (4, write_only_in_raft_logs, mistakes.node_does_not_drain, "restore lacks"),
    (4, write_only_in_raft_logs, mistakes.counts_undrained_nodes, "restore lacks"),
    (5, write_only_on_two_dead_nodes, mistakes.tolerates_w_missing_nodes, "restore lacks"),
    (5, write_only_on_two_restarted_nodes, mistakes.counts_broken_logs, "restore lacks"),
    (5, write_only_on_a_dead_new_member, mistakes.needs_no_new_members, "restore lacks"),
    (6, addition_to_a_reaped_set, mistakes.node_leaves_no_notes, "restore revives"),
    (6, addition_to_a_reaped_map, mistakes.node_leaves_no_notes, "restore revives"),
    (
        6,
        old_hint_is_fetched_after_its_tombstone_was_reaped,
        mistakes.replays_records_from_before_the_base,
        "restore revives",
    ),
    (7, transaction_during_a_poll, mistakes.does_not_complete_transactions, "restore splits"),
    (7, node_with_the_missing_lock_dies, mistakes.does_not_cover_the_next_point, "restore splits"),
    (8, service_dies_before_it_saves, mistakes.reports_unsaved_points, "false report"),
]


@pytest.mark.parametrize("scenario", dict.fromkeys(case[1] for case in CASES))
def test_restore_points_keep_the_promise(scenario):
    with closing(Scene()) as scene:
        scenario(scene)
        assert not scene.failed_checkers(), scene.world.failures


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize(("rule", "scenario", "mistake", "checker"), CASES)
def test_checker_catches_the_removal_of_a_rule(rule, scenario, mistake, checker, monkeypatch):
    mistake(monkeypatch)
    with closing(Scene()) as scene:
        scenario(scene)
        assert scene.failed_checkers() == {checker}, f"rule {rule}"


@pytest.mark.pure
@pytest.mark.long
@pytest.mark.parametrize(
    ("mistake", "checkers"),
    [
        (lambda patch: None, set()),
        (mistakes.ignores_the_final_gap, {"restore is stale"}),
        (mistakes.takes_lost_disks_for_crashes, {"restore crosses a loss"}),
    ],
)
def test_default_restore_after_a_partial_failure_and_a_disaster(mistake, checkers, monkeypatch):
    mistake(monkeypatch)
    with closing(Scene()) as scene:
        scene.begin()
        scene.write()
        scene.service.stop()
        scene.service.close()
        scene.backup.fail_in_two_steps(list(scene.fallbacks), 14)
        scene.backup.lose_all_disks()
        assert set(map(checker_of, scene.world.failures)) == checkers


def test_rolling_restart_leaves_no_gap_and_needs_no_new_base():
    with closing(Scene()) as scene:
        scene.begin()
        for machine in scene.world.machines.values():
            scene.write()
            assert machine.stop_clean()
            scene.poll()
            machine.start()
            scene.poll(4)
        assert not scene.failed_checkers()
        (verdict,) = {span.verdict for span in service.Timeline(scene.backup.location).spans}
        assert verdict.cause is None


@pytest.mark.long
def test_stored_plan_replays_its_seed():
    stored = read_plan(write_plan(draw_continuous(28), []))
    assert run_plan(stored).digest == run_plan(draw_continuous(28)).digest


@pytest.mark.long
def test_restore_points_keep_the_promise_for_a_few_seeds():
    results = [run_seed(first_seed() + offset, draw_continuous) for offset in range(8)]
    assert {result.seed: result.failures for result in results if result.failures} == {}
    assert sum(result.counts["restore points checked"] for result in results) > 40


@pytest.mark.long
def test_service_covers_its_own_side_if_two_regions_declare_each_other_lost():
    assert not run_plan(draw_continuous(20356)).failures


@pytest.mark.long
def test_entry_that_a_restarted_leader_has_lost_causes_no_lasting_gap():
    assert not run_plan(draw_continuous(732098)).failures
