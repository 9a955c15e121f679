"""Most seeds have the default engine and calls, and a run reports what its plan has avoided."""

from dataclasses import replace

import pytest

from kvorum.base.thresholds import CHECKED_LEAF_ROWS
from kvorum.model.keyspace import KEY_SUMMARY, SPACE_RECORDS
from kvorum.server.disk.engine_registry import DEFAULT, find_engine
from kvorum.simulator.checks.disks.damage import has_unprovable_row
from kvorum.simulator.exemptions import Exemption, describe_uses
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.generate_damage import WRONG_ROWS
from kvorum.simulator.plans.generate_dynamodb import draw_dynamodb
from kvorum.simulator.plans.plan_file import PlanInvalid, read_plan, write_plan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import Run, run_plan
from kvorum.testing import Cluster
from tests.simulation.disks.test_damage import Damaged
from tests.simulation.simulator.test_plans import small_plan


@pytest.fixture(scope="module")
def plans():
    return [with_variations(draw_plan(seed)) for seed in range(150)]


@pytest.mark.parametrize("engine", [DEFAULT, "lmdb", "sqlite"])
def test_simulated_engine_has_checksums_if_the_real_one_has(engine):
    simulated = Cluster(engine=engine)._machine("a").engine.capabilities
    assert simulated.checksummed == find_engine(engine).capabilities.checksummed


@pytest.mark.long
def test_most_but_not_all_seeds_have_the_default_engine_and_the_default_calls(plans):
    assert len(plans) / 2 < sum(plan.checksummed for plan in plans) < len(plans) * 0.9
    assert len(plans) / 2 < sum(plan.default_calls for plan in plans) < len(plans) * 0.9


def test_default_calls_have_no_options_and_a_context_only_in_an_update():
    run = Run(small_plan(default_calls=True))
    assert run.result().failures == []
    writes = run.world.history.writes.values()
    puts = [write for write in writes if " replace " in write.text]
    updates = [write for write in writes if " merge " in write.text]
    assert len(puts) == len(updates) == 15
    assert {(write.w, write.retry) for write in puts + updates} == {(2, None)}
    assert not any(write.context for write in puts)


@pytest.mark.long
def test_read_checks_are_raised_only_for_wrong_rows_and_count_as_avoided(plans):
    damaged = [plan for plan in plans if any(one.kind in WRONG_ROWS for one in plan.faults)]
    assert {plan.checksummed for plan in damaged} == {True, False}
    for plan in plans:
        is_raised = plan.thresholds.get(CHECKED_LEAF_ROWS.name, 0) > CHECKED_LEAF_ROWS.value
        assert is_raised == (plan in damaged and not plan.checksummed)
        assert is_raised == (Exemption.UNNOTICED_DAMAGE.label in plan.avoided)


@pytest.mark.long
def test_dynamodb_plans_count_the_faults_that_they_leave_out():
    avoided = {label for seed in range(200) for label in draw_dynamodb(seed).avoided}
    assert avoided >= {"lost_replicas", "rolled_back_voter", "uncorrectable_clocks"}


def test_report_tells_an_avoided_exemption_from_a_used_one():
    plan = small_plan(work=())
    plan.avoid(Exemption.FAILOVER)
    result = run_plan(read_plan(write_plan(plan, [])))
    [line] = describe_uses(result.exemptions)
    assert Exemption.FAILOVER.avoided_label in line
    assert not result.exemptions[Exemption.FAILOVER.label]


def test_plan_that_avoids_an_unknown_exemption_is_rejected():
    with pytest.raises(PlanInvalid, match="luck"):
        read_plan(write_plan(replace(small_plan(), avoided=("luck",)), []))


@pytest.mark.parametrize("engine", [DEFAULT, "lmdb"])
def test_unnoticed_damage_covers_only_a_wrong_row_without_checksums_until_it_is_rewritten(engine):
    with Cluster(engine=engine) as cluster:
        lab = Damaged(cluster)
        machine, key = lab.machine("a"), lab.key("default")
        process, row = machine.process, machine.true_row(key)
        lab.damage("a", key)
        assert not has_unprovable_row(process, key), "the stored leaves are evidence"
        machine.engine.unreadable.append((KEY_SUMMARY, KEY_SUMMARY + b"\xff"))
        struck = [one for one in machine.rows if has_unprovable_row(process, one)]
        assert sum(one.startswith(SPACE_RECORDS) for one in machine.rows) > 1
        assert struck == ([key] if engine == "lmdb" else [])
        machine.engine.commit([], [], [(machine.place_of(key), row)])
        assert not has_unprovable_row(process, key)
