"""An error needs a cause that explains its class, at its time."""

import pytest

from kvorum.client.ops.requests import make_get
from kvorum.errors import BadRequest, NoNodeReachable, Overloaded, QuorumNotMet, UnknownTable
from kvorum.model.quorum import Durability
from kvorum.simulator.checks.availability.calls import call_of
from kvorum.simulator.checks.availability.needs import Group, Read, Replicas, Write
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import run_plan
from kvorum.simulator.simulation import World, checker_of
from kvorum.simulator.trace import Trace
from tests.simulation.mistakes import further_refusals as further
from tests.simulation.mistakes.refusals import REFUSALS
from tests.support.plans import draw_atomic, draw_cuts
from tests.support.seeds import FIRST_FIXED_SEED
from tests.support.stored_plans.guards import assert_checker_catches

TABLE = TablePlan("default", 2, 2, Durability.QUORUM)
ERRORS = (BadRequest, NoNodeReachable, Overloaded, QuorumNotMet, UnknownTable)
SEEDS = 15  # Half of the default seeds that CI runs.


@pytest.fixture
def world():
    world = World(Plan(1, 3, 3, 8, (TABLE,)), Trace(False))
    world.start()
    world.add_client(knows_all=True)
    wait(world, 6)  # Until no node counts as starting.
    return world


def wait(world, seconds):
    world.schedule.run_until(world.schedule.now + seconds * SECOND)


def excused_errors(world):
    """Return the errors with which a get may fail now."""
    call = call_of("a get", world.clients[0], TABLE, make_get("default", "k", b"", None, None))
    return {error for error in ERRORS if world.availability.excuses(call, error())}


@pytest.mark.parametrize(
    ("dead", "errors"),
    [(0, set()), (1, set()), (2, {QuorumNotMet}), (3, {QuorumNotMet, NoNodeReachable})],
)
def test_dead_nodes_explain_only_the_errors_that_they_can_cause(world, dead, errors):
    for member in range(1, dead + 1):
        world.machines[member].kill()
    wait(world, 1)
    assert excused_errors(world) == errors


def test_outage_explains_nothing_once_the_cluster_has_had_time_to_recover(world):
    for member in (1, 2):
        world.machines[member].pause()
    wait(world, 1)
    world.machines[1].resume()
    assert excused_errors(world) == {QuorumNotMet}
    wait(world, 2)
    assert excused_errors(world) == set()


def test_quorum_must_be_connected(world):
    world.network.cut([(1, 2), (1, 3)])
    assert excused_errors(world) == set()
    world.network.cut([(3, 2)])
    assert excused_errors(world) == {QuorumNotMet}


def test_failing_disks_do_not_explain_that_no_node_responds(world):
    for machine in world.machines.values():
        machine.disk.fail_append = True
    wait(world, 2)
    assert excused_errors(world) == {Overloaded, QuorumNotMet}


@pytest.mark.parametrize(
    ("need", "nodes", "without_data", "is_met"),
    [
        (Read(2), "ab", "", True),
        (Read(2), "ade", "", False),
        (Read(2), "ab", "b", False),
        (Read(2), "abc", "bc", True),
        (Write(2), "de", "", True),
        (Write(2), "d", "", False),
        (Write(2, sloppy=False), "ade", "", False),
        (Write(2, removes=True), "de", "", False),
        (Write(2, removes=True), "ad", "", True),
        (Write(2, removes=True), "ad", "a", False),
    ],
)
def test_needs_are_those_of_the_manual(need, nodes, without_data, is_met):
    replicas = Replicas(frozenset("abc"), frozenset("de"))
    assert need.is_met(replicas, Group(frozenset(nodes), frozenset(without_data))) is is_met


@pytest.mark.long
@pytest.mark.parametrize("plant", REFUSALS, ids=lambda plant: plant.__name__)
def test_default_seeds_catch_a_wrong_refusal(plant, monkeypatch):
    plant(monkeypatch)
    plans = map(draw_plan, range(FIRST_FIXED_SEED, FIRST_FIXED_SEED + SEEDS))
    results = (run_plan(with_variations(plan), until="unavailable") for plan in plans)
    assert any("unavailable" in map(checker_of, result.failures) for result in results)


def varied(draw):
    return lambda seed: with_variations(draw(seed))


@pytest.mark.long
@pytest.mark.parametrize(
    ("plant", "draw", "checker"),
    [
        (further.replica_reports_a_crash_as_a_lost_disk, varied(draw_plan), "unavailable"),
        (further.client_queues_writes_behind_a_refused_write, varied(draw_plan), "unavailable"),
        (further.delete_takes_a_moving_partition_for_a_moved_one, varied(draw_plan), "unavailable"),
        (
            further.put_awaits_a_silent_owner_although_fallbacks_suffice,
            varied(draw_cuts),
            "not prompt",
        ),
        (further.rerouted_atomic_request_leaks_a_slot, varied(draw_atomic), "stuck"),
    ],
)
def test_checker_catches_a_refusal_or_hang_in_a_rare_situation(plant, draw, checker, monkeypatch):
    plant(monkeypatch)
    assert_checker_catches(plant.__name__, draw, checker, FIRST_FIXED_SEED)
