"""The replication lag is a true bound, and returns to normal (``simulator/checks/regions/lag.py``).

Each scenario runs with the code as it is, and with deliberate mistakes that the checker must catch.
With two regions from the start, a, c and e are in eu, the primary region, and b, d and f are in us.
"""

from collections.abc import Callable
from itertools import count

import pytest

from kvorum.features.atomic.raft.apply import StateMachine
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.protocol.anti_entropy.sessions import AntiEntropy, AntiEntropySession
from kvorum.simulator.checks.regions.lag import NORMAL_LAG_US
from kvorum.simulator.faults.membership_changes import add_member
from kvorum.simulator.plans.plan import SECOND
from kvorum.wire.messages import LAG_UNKNOWN, RegionStatus
from tests.simulation.mistakes.core import Mistake, Patch
from tests.simulation.mistakes.lag import (
    does_not_compare,
    does_not_wait_for_raft_logs,
    does_not_wait_for_the_remote_disk,
    ignores_missed_writes,
    ignores_nodes_that_are_down,
    ignores_restarts,
    ignores_writes_in_flight,
    trusts_a_new_region,
    waits_for_equal_digests,
)
from tests.simulation.mistakes.regions import streams_to_outdated_remote_owners
from tests.support.scripts import Stage

SIX = "cluster a b c d e f n=3 r=2 w=2 regions=eu,us atomic=seats"
TWO = "cluster a b n=1 r=1 w=1 regions=eu,us atomic=seats"
Scenario = Callable[[Stage], None]


@pytest.fixture(autouse=True)
def quick_recovery(monkeypatch: Patch) -> None:
    monkeypatch.setattr("kvorum.simulator.progress.STALL_US", 25 * SECOND)


def begin(stage: Stage, cluster: str) -> None:
    """Start a cluster, and wait until its lag is known."""
    stage.play(cluster)
    stage.world.lag.check_recovery()


def region_seen_by(stage: Stage, node: str) -> RegionStatus:
    (status,) = stage.world.process(stage._member(node)).node.status(0).regions
    return status


def steady_load(stage: Stage) -> Callable[[], None]:
    """Return a function that writes a new ordinary key, and overwrites two atomic keys."""
    values = count()

    def load() -> None:
        value = next(values)
        stage.play(f"put a k{value}=1", f"put a seats:k0={value}", f"put a seats:k1={value}")

    return load


def write_is_never_sent(stage: Stage) -> None:
    """Node c cannot reach any remote owner, while node a, the lag monitor, reaches every node."""
    begin(stage, SIX)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AntiEntropy, "_begin_diff", lambda self, session: None)
        stage.play("cut c b d f", "pass 2s", "put c k=1", "pass 4s")
    stage.play("heal")


def node_is_down(stage: Stage) -> None:
    """Node c dies with a write in flight."""
    begin(stage, SIX)
    stage.play("cut c b d f", "put c k=1", "pass 50ms", "kill c", "pass 2s")
    stage.play("heal", "start c")


def node_restarts(stage: Stage) -> None:
    """Node c restarts before it has reported a write that it could not stream."""
    begin(stage, SIX)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AntiEntropy, "_begin_diff", lambda self, session: None)
        stage.play("cut c b d f", "pass 2s", "put c k=1", "pass 20ms", "kill c")
        stage.play("heal", "start c", "pass 4s")


def remote_node_loses_power(stage: Stage) -> None:
    """Node b has acknowledged some writes, but its slow disk does not have them yet."""
    begin(stage, TWO)
    stage.world.machines[2].slowness = 1000
    stage.play(*[f"put a k{number}=1" for number in range(8)], "pass 1s", "cut a b", "power b")
    stage.world.machines[2].slowness = 1
    stage.play("start b", "heal")


def write_is_only_in_a_raft_log(stage: Stage) -> None:
    """Node a loses power after it has acknowledged writes, but before their records are on disk."""
    begin(stage, TWO)
    world, atomic = stage.world, stage.world.atomic
    assert atomic is not None
    stage.play(*[f"put a seats:k{number}=1" for number in range(24)], "pass 1s")
    stage.play("cut a b", "pass 2s")
    world.machines[1].slowness = 20
    stage.play(*[f"put a seats:k{number}=2" for number in range(24)])
    world.schedule.run_until(world.schedule.now + SECOND, lambda: len(atomic.acknowledged) == 48)
    world.machines[1].slowness = 1
    stage.play("power a", "heal", "start a", "pass 5s")


def region_is_added_under_load(stage: Stage) -> None:
    stage.play("cluster a b c n=3 atomic=seats joins=us")
    load = steady_load(stage)
    for _ in range(30):
        load()
    for _ in range(3):
        add_member(stage.world)
    stage.world.network.path(4, 1).distance = 150_000  # Filling the region takes a while.
    for _ in range(30):
        load()
        stage.play("pass 100ms")
    assert stage.world.ring.remote_entries, "the region was not added"
    stage.world.lag.check_recovery(load)


def partition_heals_under_load(stage: Stage) -> None:
    begin(stage, TWO)
    for sender, receiver in ((1, 2), (2, 1)):  # Some write is always in flight.
        stage.world.network.path(sender, receiver).distance = 70_000
    load = steady_load(stage)
    stage.play("cut a b")
    for _ in range(60):
        load()
        stage.play("pass 100ms")
    assert region_seen_by(stage, "a").behind > 5 * SECOND
    stage.play("heal")
    stage.world.lag.check_recovery(load)


MISTAKES: list[tuple[Scenario, Mistake, str]] = [
    (write_is_never_sent, ignores_missed_writes, "lag"),
    (remote_node_loses_power, ignores_writes_in_flight, "lag"),
    (node_is_down, ignores_nodes_that_are_down, "lag"),
    (node_restarts, ignores_restarts, "lag"),
    (write_is_never_sent, does_not_compare, "lag"),
    (remote_node_loses_power, does_not_wait_for_the_remote_disk, "lag"),
    (write_is_only_in_a_raft_log, does_not_wait_for_raft_logs, "lag"),
    (region_is_added_under_load, trusts_a_new_region, "lag"),
    (region_is_added_under_load, streams_to_outdated_remote_owners, "lag"),
    (partition_heals_under_load, waits_for_equal_digests, "lag stays"),
]


@pytest.mark.long
@pytest.mark.parametrize("history", dict.fromkeys(history for history, _, _ in MISTAKES))
def test_reported_lag_is_an_upper_bound_and_returns_to_normal(history: Scenario) -> None:
    stage = Stage()
    history(stage)
    stage.world.lag.check_recovery()
    stage.play("pass 2s")
    assert stage.world.failures == []
    assert stage.world.counts["writes checked against the lag"] > 0


@pytest.mark.long
@pytest.mark.parametrize(("history", "mistake", "checker"), MISTAKES)
def test_lag_checker_catches_each_deliberate_mistake(
    history: Scenario, mistake: Mistake, checker: str, monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    stage = Stage()
    history(stage)
    assert checker in stage.failed_checkers


def test_surviving_region_remembers_the_last_known_replication_lag() -> None:
    stage = Stage()
    begin(stage, SIX)
    stage.play("kill a", "kill c", "kill e", "pass 30s")
    for node in "bdf":
        status = region_seen_by(stage, node)
        assert 0 < status.last_incoming_lag < SECOND
        assert 29 * SECOND < status.incoming_lag < 32 * SECOND


def test_lag_stays_normal_while_one_remote_node_is_down() -> None:
    stage = Stage()
    begin(stage, SIX)
    stage.play("kill d", "pass 100ms")
    load = steady_load(stage)
    for _ in range(50):
        load()
        stage.play("pass 100ms")
    assert 0 < region_seen_by(stage, "c").behind < NORMAL_LAG_US


def test_lag_is_unknown_after_a_restart_during_a_network_partition() -> None:
    stage = Stage()
    begin(stage, TWO)
    stage.play("cut a b", "put a k=1", "pass 1s", "stop a", "start a", "pass 5s")
    assert region_seen_by(stage, "a").behind == LAG_UNKNOWN


def test_lag_is_unknown_while_a_wiped_region_is_filled(monkeypatch: Patch) -> None:
    stage = Stage()
    begin(stage, TWO)
    stage.play("put a k=1", "pass 1s")
    with monkeypatch.context() as patch:
        patch.setattr(AntiEntropy, "_begin_diff", lambda self, session: None)
        stage.play("wipe b", "start b", "pass 3s")
        assert region_seen_by(stage, "a").behind == LAG_UNKNOWN
        assert region_seen_by(stage, "b").incoming_lag == LAG_UNKNOWN
    stage.world.lag.check_recovery()
    assert stage.world.failures == []


@pytest.mark.parametrize("node", ["a", "b"])
def test_lag_does_not_depend_on_wall_clocks(node: str) -> None:
    stage = Stage()
    begin(stage, TWO)
    stage.play(f"skew {node} 60m", "pass 2s")
    assert 0 < region_seen_by(stage, "b").incoming_lag < SECOND


@pytest.mark.long
def test_every_second_merkle_comparison_is_skipped_while_replication_is_healthy(
    monkeypatch: Patch,
) -> None:
    stage = Stage()
    begin(stage, TWO)
    for sender, receiver in ((1, 2), (2, 1)):  # Some write is always in flight.
        stage.world.network.path(sender, receiver).distance = 70_000
    load, original, skipped = steady_load(stage), AntiEntropy._defers, []

    def defers(self: AntiEntropy, session: AntiEntropySession) -> bool:
        is_skipped = original(self, session)
        if session.member == 2:
            skipped.append(is_skipped)
        return is_skipped

    monkeypatch.setattr(AntiEntropy, "_defers", defers)
    for _ in range(500):
        load()
        stage.play("pass 100ms")
    assert skipped[:4] == [True, False, True, False]


def test_raft_follower_retries_log_entries_that_it_failed_to_apply(monkeypatch: Patch) -> None:
    """The idle leader does not repeat its commit index, so the follower must ask for it."""
    stage = Stage()
    begin(stage, SIX)
    original = StateMachine.apply

    def apply(self: StateMachine, log: RaftLog, upto: int) -> None:
        if log.leadership is not None:
            original(self, log, upto)

    with monkeypatch.context() as patch:
        patch.setattr(StateMachine, "apply", apply)
        stage.play("put a seats:k=1", "pass 5s")
    stage.play("stop b", "start b")  # A restart makes the monitor verify the lag.
    stage.world.lag.check_recovery()
    stage.play("pass 5s")
    assert 0 < region_seen_by(stage, "a").behind < NORMAL_LAG_US
    assert stage.world.failures == []
