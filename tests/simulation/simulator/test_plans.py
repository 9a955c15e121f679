"""Simulation plans: the file format, the stored regression plans, and the effect of each entry."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kvorum.model.quorum import Durability
from kvorum.simulator.faults.machine_faults import MACHINE_FAULTS
from kvorum.simulator.faults.node_faults import FAULTS
from kvorum.simulator.plans.generate import INSIDE, LARGE_CLUSTER_SIZES, OUTSIDE, draw_plan
from kvorum.simulator.plans.generate_clocks import WRONG_CLOCK_KINDS
from kvorum.simulator.plans.generate_damage import DAMAGE
from kvorum.simulator.plans.generate_feeds import draw_feeds
from kvorum.simulator.plans.generate_machines import draw_machines
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.plans.plan_file import PlanInvalid, read_plan, write_plan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import STARTUP_US, Run, run_plan
from tests.support.api_model.plans import draw_program
from tests.support.exploration.workloads import SPECIALIZED
from tests.support.plans import draw_cuts, draw_home
from tests.support.stored_plans.files import StoredPlan, mistake_files, regression_files
from tests.support.stored_plans.guards import assert_plan_reaches_its_probe

REGION_FAULTS = (
    "cut_regions", "power_loss_of_region", "wiped_region", "leave_region", "lose_region",
    "give_up_region", "move_home",
)  # fmt: skip
REGRESSION_PLANS = [
    pytest.param(file, marks=pytest.mark.long if file.parent.name == "long" else ())
    for file in regression_files()
]
MILLISECOND = 1_000


def small_plan(**changes: Any) -> Plan:
    """Return a plan with three nodes, one client that reads and writes, and no faults."""
    plan = Plan(
        seed=7,
        members=3,
        n=3,
        partitions=8,
        clients=1,
        duration=4 * SECOND,
        jitter=1_000,
        tables=(TablePlan("default", 2, 2, Durability.ONE),),
        client_timeout=2 * SECOND,
        work=tuple(
            PlannedWork(at, 1, ("put", "update")[at // 100_000 % 2], "default", 0, at)
            for at in range(0, 3 * SECOND, 100 * MILLISECOND)
        ),
    )
    return replace(plan, **changes)


@pytest.mark.parametrize("file", REGRESSION_PLANS, ids=lambda file: file.stem)
def test_plan_passes_and_reaches_its_probe(file: Path) -> None:
    assert_plan_reaches_its_probe(file)


@pytest.mark.long
@pytest.mark.parametrize("file", mistake_files(), ids=lambda file: file.stem)
def test_plan_passes_without_its_mistake(file: Path) -> None:
    assert run_plan(StoredPlan.read(file).plan).failures == []


@pytest.mark.parametrize("seed", range(0, 300, 7))
def test_simulation_plan_round_trips_through_toml(seed: int) -> None:
    plan = draw_plan(seed)
    assert read_plan(write_plan(plan, ["as drawn"])) == plan


@pytest.mark.parametrize("name", SPECIALIZED)
def test_plan_that_the_exploration_saves_can_be_read_again(name: str) -> None:
    plan = with_variations(SPECIALIZED[name](1))
    assert read_plan(write_plan(plan, [])) == plan


def test_simulation_plan_read_from_a_file_produces_the_same_trace() -> None:
    plan = small_plan(faults=(PlannedFault(SECOND, "kill", 2, duration=SECOND),))
    assert run_plan(read_plan(write_plan(plan, []))).digest == run_plan(plan).digest


NEGATIVE_DISTANCE = '{zone = "x", other = "y", delay = -1}'
TEXT = write_plan(small_plan(faults=(PlannedFault(1, "kill", 2),)), [])


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ('kind = "kill"', 'kind = "cut"', "unknown fault kind cut"),
        ('kind = "put"', 'kind = "sing"', "unknown operation.* sing in default"),
        ("members = 3", 'members = "three"', "Expected `int`"),
        ("members = 3", "members = 2", r"\bn must .*members"),
        ("w = 2", "w = 4", "r and w of default"),
        ('durability = "one"', 'durability = "some"', "SOME"),
        ("seed = 7", "sed = 7", "unknown key 'sed'"),
        ("node = 2", "knot = 2", "unknown key 'knot'"),
        ("seed = 7", "seed = ", "Invalid value"),
        ("seed = 7\n", "", "seed"),
        ("clients = 1", "clients = 0", "clients must be at least 1"),
        ("seed = 7", 'seed = 7\npoints = ["nowhere.at_all"]', "unknown fault point"),
        ('name = "default"', 'name = "other"', "the first table"),
        ("seed = 7", "seed = 7\nconfig = {large_bytes = 0}", "large_bytes must be above 0"),
        ("seed = 7", "seed = 7\nkeys = 0", "must be above 0"),
        ("seed = 7", "seed = 7\nunit_cost = -1", "must not be below 0"),
        ("duration = 4000000", "duration = -5", "duration must not be below 0"),
        ("seed = 7", "seed = 7\nvalue_bytes = -5", "value_bytes must not be below 0"),
        ("jitter = 1000", "jitter = -5", "jitter must not be below 0"),
        ("client_timeout = 2000000", "client_timeout = 0", "client_timeout must be above 0"),
        ("node = 2", "node = 2, duration = -1", "of kill must not be below 0"),
        ("seed = 7", 'seed = 7\nzones = ["far away"]', "zone names is invalid: far away"),
        (
            "seed = 7",
            f'seed = 7\nzones = ["x"]\ndistances = [{NEGATIVE_DISTANCE}]',
            "names x and y, but not both",
        ),
        (
            "seed = 7",
            f'seed = 7\nzones = ["x", "y"]\ndistances = [{NEGATIVE_DISTANCE}]',
            "not be below 0",
        ),
    ],
)
def test_invalid_simulation_plan_file_is_rejected_with_a_reason(
    old: str, new: str, reason: str
) -> None:
    assert old in TEXT
    with pytest.raises(PlanInvalid, match=reason):
        read_plan(TEXT.replace(old, new))


@pytest.mark.long
def test_generated_simulation_plans_cover_every_fault_and_cluster_size() -> None:
    plans = [draw_plan(seed) for seed in range(400)]
    assert {plan.members for plan in plans} == {*range(1, 10), *LARGE_CLUSTER_SIZES}
    cuts = {fault.kind for seed in range(20) for fault in draw_cuts(seed).faults}
    cuts |= {fault.kind for seed in range(200) for fault in draw_regions(seed).faults}
    cuts |= {fault.kind for seed in range(20) for fault in draw_home(seed).faults}
    cuts |= {fault.kind for seed in range(40) for fault in draw_feeds(seed).faults}
    cuts |= {fault.kind for seed in range(100) for fault in draw_machines(seed).faults}
    cuts |= {fault.kind for seed in range(100) for fault in draw_program(seed).faults}
    cuts |= {fault.kind for plan in plans for fault in with_variations(plan).faults}
    assert {fault.kind for plan in plans for fault in plan.faults} | cuts == set(FAULTS)
    moves = {"join", "leave"}
    inside = {fault.kind for plan in plans if plan.inside for fault in plan.faults}
    assert inside == {*INSIDE, *moves}
    others = {*FAULTS} - {*INSIDE, *OUTSIDE, *moves}
    single = {"apart", "replace_all", "isolate_client", "reset_client"}
    assert others == {*single, *REGION_FAULTS, *MACHINE_FAULTS, *WRONG_CLOCK_KINDS, *DAMAGE}, (
        "only specialized plans have these faults"
    )
    assert {table.sloppy for plan in plans for table in plan.tables} == {True, False}
    assert {table.durability for plan in plans for table in plan.tables} == set(Durability)
    assert len({plan.config.max_clock_skew_ms for plan in plans}) == 3
    assert sum(plan.inside for plan in plans) > 200
    assert {len(plan.zones) for plan in plans} == {0, 2, 3}


@pytest.mark.long
@pytest.mark.parametrize("kind", [kind for kind in FAULTS if kind not in REGION_FAULTS])
def test_each_fault_is_injected_and_violates_no_invariant(kind: str) -> None:
    amount = {"clock_skew": 100_000, "clock_step": -100_000, "clock_far_off": SECOND * 3600}
    fault = PlannedFault(
        1_500 * MILLISECOND, kind, 2, 3, 500 * MILLISECOND, amount.get(kind, 2), dice=9
    )
    members = 4 if kind in ("ring_of_paths", "leave") else 3
    # The write buffer is small, because only records that were flushed can be damaged.
    result = run_plan(small_plan(members=members, faults=(fault,), freeze_bytes=200))
    assert result.failures == []
    steps = {"join": 1, "leave": 1} if kind == "replace_all" else {}
    assert result.faults == {kind: 1, **steps}


@pytest.mark.long
@pytest.mark.parametrize("kind", FAULTS)
def test_each_fault_can_be_injected_into_a_single_in_memory_node(kind: str) -> None:
    fault = PlannedFault(SECOND, kind, 2, 2, SECOND, 1, dice=3)
    tables = (
        TablePlan("default", 1, 1, Durability.NONE),
        TablePlan("doomed", 1, 1, Durability.NONE, doomed=True),
    )
    plan = small_plan(members=1, n=1, volatile=(1,), tables=tables, faults=(fault,), inside=False)
    work = (
        *plan.work,
        PlannedWork(1, 1, "put", "doomed"),
        PlannedWork(SECOND, 1, "drop", "doomed"),
    )
    assert run_plan(replace(plan, work=work)).failures == []


def writes_of(plan: Plan) -> dict[int, tuple[str, int, int]]:
    """Run the plan. Return the key, w and required disks of each put, by the time it was sent."""
    run = Run(plan)
    assert run.result().failures == []
    return {
        write.sent_at: (write.name, write.w, write.disks_of(write.w))
        for write in run.world.history.writes.values()
        # Leave out the checker's own puts, which come later.
        if write.sent_at < STARTUP_US + plan.duration
    }


def test_shrinking_a_simulation_plan_leaves_the_remaining_operations_unchanged() -> None:
    """Each entry has its own random seed. Otherwise shrinking a plan would change
    the rest of it.
    """
    work = tuple(PlannedWork(at * 10_000, 1, "put", "default", at % 5, at) for at in range(200))
    plan = small_plan(keys=8, work=work)
    all_writes = writes_of(plan)
    subset = writes_of(replace(plan, work=work[::3]))
    assert len(subset) == 67
    assert all(all_writes[moment] == write for moment, write in subset.items())
    assert len({w for _, w, _ in all_writes.values()}) == 3, "some override w"


def test_simulated_network_delay_includes_the_distance_between_zones() -> None:
    zones = ("north", "south")
    near = small_plan(zones=zones, steady=True)
    far = replace(near, distances=(Distance(*zones, 40 * MILLISECOND),))
    paths = [
        (plan, network.path(host, target).delay())
        for plan in (near, far)
        for network in (Run(plan).world.network,)
        for host, target in ((1, 3), (1, 2), (2, 1))
    ]
    assert [delay for plan, delay in paths if plan is near] == [1_000] * 3
    assert [delay for plan, delay in paths if plan is far] == [1_000, 41_000, 41_000]
    assert run_plan(far).failures == []


def test_adding_a_fault_does_not_change_the_trace_before_it() -> None:
    fault = PlannedFault(2 * SECOND, "power_loss", 2, duration=SECOND)
    without_fault = run_plan(small_plan(), keep_trace=True).text.splitlines()
    with_fault = run_plan(small_plan(faults=(fault,)), keep_trace=True).text.splitlines()
    begin = next(index for index, line in enumerate(with_fault) if "loses power" in line)
    assert begin > 100
    assert with_fault[1:begin] == without_fault[1:begin]
