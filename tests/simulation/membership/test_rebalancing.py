"""Scenarios in which a partition moves, each of which depends on one rule of rebalancing.

The test decides the topology instead of the cluster, based on the members' progress reports. As in
``replication/test_histories.py``, each scenario runs with the real code, and again with a
deliberate mistake that breaks its rule.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from kvorum.client.ops.requests import Get
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.next_topology import Planner
from kvorum.features.rebalancing.progress_reporter import ProgressReporter
from kvorum.features.rebalancing.transitions import MoveTransitions
from kvorum.model.cluster.topology import encode_topology
from kvorum.model.placement.rebalance import PartitionPlacement
from kvorum.protocol.reconfiguration import Reconfiguration
from kvorum.protocol.replicas.catch_up import LATEST_EPOCH, CatchUp
from kvorum.protocol.replicas.partition_state import Partition, Partitions, ReplicaRole
from kvorum.protocol.requests.get import GetCoordinator
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.protocol.requests.replica_set import ReplicaSet, ReplicaSets
from kvorum.simulator.runtime.process import Process
from kvorum.simulator.workloads.key_value import WorkloadOperation
from kvorum.wire.messages import ROLE_DATA
from kvorum.wire.messages.gossip import TopologyPush
from tests.simulation.mistakes.core import Mistake, Patch
from tests.support.members import with_entry
from tests.support.scripts import Stage, scenario_failures

STEPS = 20_000  # The number of one-millisecond steps to wait for a member to become ready.


@contextmanager
def planner_disabled() -> Iterator[None]:
    """Disable the planner, so that only the test changes the topology."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Planner, "plan", lambda planner: None)
        yield


class Mover:
    """Moves the partition of one key step by step, in place of the planner."""

    def __init__(
        self, stage: Stage, cluster: str, key: str = "k", **entry: tuple[int, ...]
    ) -> None:
        stage.play(f"cluster {cluster}")
        self.stage = stage
        self.partition = stage.world.ring.partition_of_engine_key(stage._engine_key(key))
        self.decide(**entry)

    def process(self, member: int) -> Process:
        process = self.stage.world.process(member)
        return process

    def decide(self, but_for: tuple[int, ...] = (), **entry: Any) -> None:
        """Change the partition's assignment on all running nodes, even unreachable ones.

        The members in ``but_for`` do not receive the change.
        """
        document = encode_topology(
            with_entry(self.stage.world.ring.topology, self.partition, **entry)
        )
        for process in self.stage.world.running:
            member = process.machine.member
            if member not in but_for:
                process.run_turn(partial(process.node.on_control, member, TopologyPush(document)))
        self.stage.play("pass 1ms")

    def is_ready(self, *members: int, but_for: int = 0) -> bool:
        """Return whether these future or draining owners have synced with all peers except
        ``but_for``.
        """
        reporters = [
            self.process(item).node.feature(Rebalancing).controller._reporter for item in members
        ]
        for reporter in reporters:
            reporter.record_puts_in_flight()
        lacking = [reporter.unsynced_members(self.partition) for reporter in reporters]
        return all(item == ([but_for] if but_for else []) for item in lacking)

    def await_ready(self, *members: int, but_for: int = 0) -> None:
        for _ in range(STEPS):
            if self.is_ready(*members, but_for=but_for):
                return
            self.stage.play("pass 1ms")
        pytest.fail("the members did not become ready")

    def cut_over(self, passed: int = 0, but_for: tuple[int, ...] = ()) -> None:
        entry = self.stage.world.ring.topology.partitions[self.partition]
        self.decide(
            but_for,
            owners=entry.next_owners,
            next_owners=(),
            last_owners=entry.owners,
            passed=passed,
        )

    def step(self, *owners: int, dead: tuple[int, ...] = ()) -> None:
        """Take the planner's next step toward these owners, based on the members' real reports."""
        self.stage.play("pass 3s")
        reports = {}
        for process in self.stage.world.running:
            reporter = process.node.feature(Rebalancing).controller._reporter
            lacking = reporter.unsynced_members(self.partition)
            nearly = [(self.partition, *lacking)] if lacking and len(lacking) == 1 else []
            ready = [self.partition] if lacking == [] else []
            reports[process.machine.member] = reporter.report_of(ready, nearly)
        entry = self.stage.world.ring.topology.partitions[self.partition]
        result = MoveTransitions(reports, (), dead, dead).next_entry(
            self.partition, entry, PartitionPlacement(owners), entry.epoch
        )
        if result != entry:
            fields = ("owners", "next_owners", "last_owners", "fallbacks", "keepers", "passed")
            self.decide(**{field: getattr(result, field) for field in fields})

    def move(self, *owners: int, fallbacks: tuple[int, ...] = ()) -> None:
        """Run all steps of a move, until only ``owners`` store the partition's records."""
        before = self.stage.world.ring.topology.partitions[self.partition].owners
        self.decide(next_owners=owners, fallbacks=())
        self.await_ready(*owners)
        self.cut_over()
        leavers = tuple(member for member in before if member not in owners)
        self.decide(last_owners=(), keepers=leavers)
        self.await_ready(*leavers)
        self.decide(keepers=(), fallbacks=fallbacks)


# Scenarios.


def only_the_leaving_owner_has_the_write(stage: Stage) -> None:
    """One of two owners leaves, and the other has missed a write."""
    mover = Mover(stage, "a b n=2 r=2 w=1", owners=(1, 2), fallbacks=())
    stage.play("cut a", "put b k=1", "pass 60ms")
    mover.decide(next_owners=(1,))
    stage.play("pass 1s")
    if not mover.is_ready(1):
        stage.play("heal")
        mover.await_ready(1)
    mover.cut_over()
    stage.play("get a k", "pass 60ms", "heal")


def anti_entropy_predates_the_write(stage: Stage) -> None:
    """An owner leaves while a running anti-entropy session predates the write that
    its peer missed.
    """
    mover = Mover(stage, "a b n=2 r=2 w=1", owners=(1, 2), fallbacks=())
    stage.play("stop a")
    stage.play(*(f"put b x{number}=1" for number in range(9)))
    # After a repair of listed keys, the diff would compare the partition a second time.
    mover.process(2).node.anti_entropy.missed.forget_all(1)
    stage.play("start a 1ms")
    for _ in range(STEPS):
        # Postpone the rounds of node b, so that node a starts the comparison.
        peer = mover.process(2)
        peer.node.anti_entropy.sessions[1].timer.start(1_000_000)
        diff = mover.process(1).node.anti_entropy.sessions[2].diff
        if diff and diff.waiting and diff.reached == diff.position(mover.partition):
            break
        stage.play("pass 1ms")
    # Like the diff of a replica that is catching up, this one must not be replaced for the move.
    mover.process(1).node.anti_entropy.sessions[2].is_diff_required = True
    stage.play("cut b > a", "pass 3ms", "put b k=1", "pass 20ms")
    connection = mover.process(2).peers._connectors[1, ROLE_DATA].connection
    connection.end()  # This also discards the data in flight.
    mover.decide(next_owners=(1,))
    stage.play("heal b > a")
    mover.await_ready(1)
    mover.cut_over()
    stage.play("get a k", "pass 60ms")


def get_during_a_cutover(stage: Stage) -> None:
    """The owners change while a get has one response, and one of the new owners lacks a write."""
    mover = Mover(stage, "a b c d n=2 r=2 w=1", owners=(1, 2), fallbacks=(3, 4))
    mover.decide(next_owners=(3, 4), fallbacks=())
    mover.await_ready(3, 4)
    stage.play("cut a b", "cut a c", "cut d b", "cut d c", "put b k=1", "pass 60ms")
    read = WorkloadOperation(
        stage.client, "final", stage._tables["default"], "k"
    )  # A final read uses only owners, never fallback nodes.
    stage.client.call_session(lambda session: stage.client.get(read, 2, 1))
    stage.play("pass 3ms")
    mover.cut_over()
    stage.play("pass 3s", "heal")
    get = read.request
    assert isinstance(get, Get)
    assert not get.done or get.error or get.outcome().values, "a former owner's response counted"


def only_the_draining_owner_has_the_write(stage: Stage) -> None:
    """The move skipped a dead owner, which has the only replica of a write."""
    mover = Mover(stage, "a b c n=2 r=2 w=1", owners=(1, 2), fallbacks=(3,))
    stage.play("cut a", "put a k=1", "pass 60ms")
    mover.decide(owners=(2, 3), fallbacks=(), keepers=(1,), passed=1)
    stage.play("pass 1s")
    if not mover.is_ready(1):
        stage.play("heal")
        mover.await_ready(1)
    mover.decide(keepers=(), passed=0)
    stage.play("heal")


def only_the_dead_owner_has_the_write(stage: Stage) -> None:
    """A skipped owner has the only replica of a write and stays down while the new
    owners are read.
    """
    mover = Mover(stage, "a b c n=2 r=2 w=1", owners=(1, 2), fallbacks=(3,))
    stage.play("cut a", "put a k=1", "pass 60ms")
    mover.decide(next_owners=(2, 3), fallbacks=())
    mover.await_ready(2, 3, but_for=1)
    mover.cut_over(passed=1)
    stage.play("get b k", "pass 60ms", "heal")


def second_skipped_owner_returns_first(stage: Stage) -> None:
    """Two moves skip an owner each. The first of them has the only replica of a write."""
    mover = Mover(stage, "a b c d n=2 r=2 w=1", owners=(1, 2), fallbacks=())
    stage.play("cut a", "put a k=1", "pass 60ms")
    for _ in range(3):
        mover.step(2, 3, dead=(1,))
    stage.play("kill b")
    for _ in range(3):
        mover.step(3, 4, dead=(1, 2))
    assert stage.world.ring.keepers(mover.partition) == (1, 2)
    stage.play("start b", "pass 5s")
    mover.await_ready(2)
    mover.step(3, 4, dead=(1,))
    assert stage.world.ring.keepers(mover.partition) == (1,)
    stage.play("get c k", "pass 60ms", "heal")


def partition_returns_to_its_skipped_owner(stage: Stage) -> None:
    """The planner wants a skipped owner back, before the owners have its write."""
    mover = Mover(stage, "a b c n=2 r=2 w=1", owners=(1, 2), fallbacks=())
    stage.play("cut a", "put a k=1", "pass 60ms")
    for _ in range(3):
        mover.step(2, 3, dead=(1,))
    mover.step(1, 2)
    stage.play("get b k", "pass 60ms", "heal")


def former_fallback_has_a_hint(stage: Stage) -> None:
    """A node with a hint stops being a fallback while the owner that missed the write is
    unreachable.
    """
    mover = Mover(stage, "a b c n=2 r=2 w=2", owners=(1, 2), fallbacks=(3,))
    stage.play("cut b", "put a k=1", "pass 3s")
    entry = stage.world.ring.topology.partitions[mover.partition]
    next_entry = MoveTransitions({}, (), ()).next_entry(
        mover.partition, entry, PartitionPlacement((1, 2)), entry.epoch + 1
    )
    mover.decide(fallbacks=next_entry.fallbacks, keepers=next_entry.keepers)
    stage.play("pass 1s", "heal", "pass 3s")
    if next_entry.keepers:
        mover.await_ready(*next_entry.keepers)
        mover.decide(keepers=())


def former_owner_gets_the_partition_back(stage: Stage) -> None:
    """A former owner gets its partition back after its record was deleted and reaped elsewhere."""
    mover = Mover(stage, "a b c n=2 r=2 w=2", owners=(1, 2), fallbacks=(3,))
    stage.play("put a k=1 as first", "pass 60ms")
    mover.move(2, 3)
    stage.play("delete b k with first", "pass 9s")
    mover.move(1, 2)


def former_owner_skips_to_being_a_fallback_node(stage: Stage) -> None:
    """The same, but the node misses the epoch without it, and so takes part in the reap round."""
    mover = Mover(stage, "a b c n=2 r=2 w=2", owners=(1, 2), fallbacks=(3,))
    stage.play("put a k=1 as first", "pass 60ms")
    mover.move(2, 3, fallbacks=(1,))
    stage.play("delete b k with first", "pass 9s")
    mover.move(1, 2)
    stage.play("get b k", "pass 60ms")


# Deliberate mistakes.


def syncs_only_new_owners(patch: Patch) -> None:
    original = Partitions._require_move_syncs

    def begin_to_meet(self: Partitions, partition: Partition) -> None:
        original(self, partition)
        if partition.role == ReplicaRole.OWNER:
            partition.unsynced_owners = ()
            self.with_unsynced_owners.pop(partition.number, None)

    patch.setattr(Partitions, "_require_move_syncs", begin_to_meet)


def counts_syncs_of_older_epochs(patch: Patch) -> None:
    original = CatchUp.on_synced

    def settle(
        self: CatchUp,
        member: int,
        numbers: list[int],
        losses: int = -1,
        epoch: int = LATEST_EPOCH,
        whole: Collection[int] = (),
        regional: Collection[int] = (),
    ) -> int:
        return original(self, member, numbers, losses, LATEST_EPOCH, whole, regional)

    patch.setattr(CatchUp, "on_synced", settle)


def counts_responses_of_an_older_epoch(patch: Patch) -> None:
    original, start = GetCoordinator.replace, QuorumRead._start_as_non_owner

    def again(self: GetCoordinator, replicas: ReplicaSet) -> GetCoordinator:
        successor = original(self, replicas)
        successor.counted = replicas.translate(self.counted, self.replicas)
        return successor

    def start_without_copy(self: QuorumRead) -> None:
        self.r -= self.counted.bit_count()
        start(self)
        self.r += self.counted.bit_count()

    patch.setattr(GetCoordinator, "replace", again)
    patch.setattr(QuorumRead, "_start_as_non_owner", start_without_copy)


def reports_drained_too_early(patch: Patch) -> None:
    original = ProgressReporter.unsynced_members

    def lacking(self: ProgressReporter, number: int) -> list[int] | None:
        return (
            []
            if number in self._core.feature(Rebalancing).controller.draining_partitions()
            else original(self, number)
        )

    patch.setattr(ProgressReporter, "unsynced_members", lacking)


def forgets_skipped_owners(patch: Patch) -> None:
    original = ReplicaSets._complete

    def complete(self: ReplicaSets, replicas: ReplicaSet, partition: int) -> None:
        original(self, replicas, partition)
        replicas.passed = False

    patch.setattr(ReplicaSets, "_complete", complete)


def remembers_only_the_last_skipped_owner(patch: Patch) -> None:
    patch.setattr("kvorum.model.cluster.topology.skipped_nodes", lambda entry: (entry.passed,))


def takes_skipped_owners_back_at_once(patch: Patch) -> None:
    patch.setattr(MoveTransitions, "_awaits_skipped_node", lambda *_: False)


def forgets_former_fallbacks(patch: Patch) -> None:
    patch.setattr(MoveTransitions, "_must_drain", lambda self, number, entry, member: False)


def keeps_unassigned_partitions(patch: Patch) -> None:
    patch.setattr(
        Reconfiguration,
        "drop_unassigned_partitions",
        lambda self: self._core.partitions.pop_unassigned().clear(),
    )


def keeps_records_as_a_fallback_node(patch: Patch) -> None:
    patch.setattr(Reconfiguration, "_drop_records_as_fallback", lambda self, partitions: None)


MOVES: list[tuple[Callable[[Stage], None], Mistake, str]] = [
    (only_the_leaving_owner_has_the_write, syncs_only_new_owners, "missed"),
    (anti_entropy_predates_the_write, counts_syncs_of_older_epochs, "missed"),
    (
        get_during_a_cutover,
        counts_responses_of_an_older_epoch,
        "a former owner's response counted",
    ),
    (only_the_dead_owner_has_the_write, forgets_skipped_owners, "missed"),
    (second_skipped_owner_returns_first, remembers_only_the_last_skipped_owner, "missed"),
    (partition_returns_to_its_skipped_owner, takes_skipped_owners_back_at_once, "missed"),
    (former_fallback_has_a_hint, forgets_former_fallbacks, "hint dropped"),
    (former_owner_gets_the_partition_back, keeps_unassigned_partitions, "set aside"),
    (former_owner_skips_to_being_a_fallback_node, keeps_records_as_a_fallback_node, "undead"),
    (only_the_draining_owner_has_the_write, reports_drained_too_early, "lost"),
]


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "mistake", "expected"), MOVES)
def test_partition_move_scenario_fails_only_with_its_deliberate_mistake(
    scenario: Callable[[Stage], None], mistake: Mistake, expected: str, monkeypatch: Patch
) -> None:
    for is_correct in (True, False):
        if not is_correct:
            mistake(monkeypatch)
        violations = scenario_failures(scenario, planner_disabled())
        assert (expected in violations) if not is_correct else not violations, violations
