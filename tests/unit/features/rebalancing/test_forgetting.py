"""A dead member is forgotten after ``forget_after_s``, unless data may depend on it."""

from functools import partial

import pytest
from msgspec.structs import replace

from kvorum.base.config import NodeConfig, check_config
from kvorum.errors import SettingsInvalid
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.protocol.inspection.status import summary_of
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.status.node_states import problems_of
from kvorum.wire.messages.membership_changes import ForgetQuery
from tests.support.mentions import assert_mentions
from tests.support.scripts import Stage

pytestmark = pytest.mark.long


def started(cluster: str = "a b c d forget=5") -> Stage:
    stage = Stage()
    stage.play(f"cluster {cluster}", "put a k=1", "pass 3s")
    stage.world.formatter = None
    return stage


def members(stage: Stage) -> str:
    assert not stage.world.failures
    return "".join(member.name for member in stage.world.ring.topology.members)


def advice(stage: Stage) -> str:
    problems = [text for one in stage.world.running for text in problems_of(summary_of(one.node))]
    return "\n".join(text for text in problems if "forget" in text)


def test_forgetting_is_off_by_default() -> None:
    stage = started(f"a b c d forget={NodeConfig().forget_after_s}")
    stage.play("kill d", "pass 40s")
    assert (members(stage), advice(stage)) == ("abcd", "")


def test_forgetting_requires_replacement() -> None:
    with pytest.raises(SettingsInvalid, match="replace_after_s"):
        check_config(NodeConfig(forget_after_s=5, replace_after_s=0))


def test_dead_planner_is_forgotten_after_the_period_and_stops_when_it_returns() -> None:
    stage = started("a b c d forget=30 atomic=seats")
    stage.play("put a seats:k=1", "pass 1s", "kill a", "pass 29s")
    assert members(stage) == "abcd"
    stage.play("pass 25s")
    assert members(stage) == "bcd"
    assert stage.world.ring.topology.voters == (2, 3, 4)
    stage.run.finish()
    assert not stage.world.failures
    assert stage.world.all_machines[1].has_left


@pytest.mark.parametrize(
    ("phase", "is_leaving"), [("next_owners", True), ("last_owners", True), ("last_owners", False)]
)
def test_member_that_dies_during_a_move_is_forgotten(phase: str, is_leaving: bool) -> None:
    stage = started()
    world = stage.world
    change = partial(decommission, machine=world.machines[4]) if is_leaving else add_member
    change(world)
    world.schedule.run_until(
        world.schedule.now + 5_000_000,
        lambda: any(getattr(entry, phase) for entry in world.ring.entries),
    )
    assert not world.ring.is_stable
    stage.play("kill d", "pass 30s")
    assert members(stage) == ("abc" if is_leaving else "abce")
    assert world.ring.is_stable


def test_member_stays_until_another_node_can_take_its_replicas() -> None:
    stage = started("a b c forget=5")
    stage.play("kill c", "pass 25s")
    assert_mentions(advice(stage), "n=3", "add a node")
    add_member(stage.world)
    stage.play("pass 20s")
    assert (members(stage), advice(stage)) == ("abd", "")


def test_two_dead_members_stay_until_one_returns() -> None:
    stage = started("a b c d e forget=5")
    stage.play("stop d", "kill e", "pass 30s")
    assert members(stage) == "abcde"
    assert_mentions(advice(stage), "Start d, e", "scale back", "--lost")
    stage.play("start d", "pass 20s")
    assert members(stage) == "abcd"


def test_lost_disk_protects_the_dead_member_across_restarts() -> None:
    stage = started("a b c d forget=20")
    stage.play("kill d", "pass 17s", "wipe c", "start c", "pass 15s")
    stage.play(*(f"{action} {name}" for action in ("power", "start") for name in "abc"), "pass 45s")
    assert members(stage) == "abcd"
    assert_mentions(advice(stage), "c crash or lose data", "Start d")


@pytest.mark.parametrize("fault", ["kill", "power"])
def test_crash_protects_the_dead_member_after_the_crashed_node_has_left(fault: str) -> None:
    stage = started("a b c d e forget=20")
    stage.play("kill d", "pass 15s", f"{fault} e", "start e", "pass 1s")
    decommission(stage.world, stage.world.machines[5])
    stage.play("pass 40s")
    assert members(stage) == "abcd"
    assert_mentions(advice(stage), "e crash", "Start d")


def test_earlier_crash_protects_nobody() -> None:
    stage = started()
    stage.play("power c", "start c", "pass 10s", "kill d", "pass 25s")
    assert members(stage) == "abc"


def test_member_that_died_before_the_setting_was_enabled_stays() -> None:
    stage = started("a b c d forget=0")
    plan = stage.world.plan
    stage.play("kill d", "power c", "start c", "pass 5s")
    plan.config = replace(plan.config, forget_after_s=5)
    stage.play(*(f"{action} {name}" for name in "abc" for action in ("stop", "start")), "pass 30s")
    assert members(stage) == "abcd"
    assert_mentions(advice(stage), "missed a crash", "Start d")


def test_disk_that_was_refilled_earlier_protects_nobody() -> None:
    stage = started()
    stage.play("wipe c", "start c", "pass 10s", "kill d", "pass 25s")
    assert members(stage) == "abc"


def test_period_starts_again_when_most_voters_restart() -> None:
    stage = started("a b c d forget=30")
    stage.play("kill d", "pass 25s", "stop b", "start b", "stop c", "start c", "pass 25s")
    assert_mentions(advice(stage), "most voters")
    stage.play("pass 25s")
    assert members(stage) == "abc"


@pytest.mark.parametrize("cut", ["cut a", "cut d a b"])
def test_minority_cannot_forget_a_member_that_others_reach(cut: str) -> None:
    stage = started()
    stage.play(cut, "pass 30s")
    assert members(stage).endswith("bcd")
    node = stage.world.process(3).node
    response = node.feature(Rebalancing).forgetting.on_query(1, ForgetQuery(0, 4, node.ring.epoch))
    assert_mentions(response.objection, "down")


def test_node_without_the_setting_prevents_forgetting() -> None:
    stage = started()
    stage.world.plan.config = replace(stage.world.plan.config, forget_after_s=0)
    stage.play("stop c", "start c", "kill d", "pass 25s")
    assert_mentions(advice(stage), "node c", "without forget_after_s")


def test_node_without_a_handshake_prevents_forgetting(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = started()
    features = stage.world.process(1).node.peer_features
    monkeypatch.setattr(features, "handles", lambda member, kind: member != 3)
    stage.play("kill d", "pass 25s")
    assert_mentions(advice(stage), "not connected: c")


def test_member_of_another_region_is_forgotten_but_an_unreachable_region_is_not() -> None:
    stage = started("a b c d e f g h forget=5 regions=eu,us")
    stage.play(*(f"cut {name} a c e g" for name in "bdfh"), "kill h", "pass 30s")
    assert members(stage) == "abcdefgh"
    stage.play("heal", "pass 30s")
    assert members(stage) == "abcdefg"
