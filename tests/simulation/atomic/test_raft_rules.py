"""Scenarios for atomic tables, each of which depends on one rule of Raft.

As in ``membership/test_rebalancing.py``, each scenario runs with the real code, and again with a
deliberate mistake that breaks its rule.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from kvorum.base.thresholds import RAFT_LOG_BYTES
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.history_transfer import HistoryTransfers
from kvorum.features.atomic.raft import follower
from kvorum.features.atomic.raft.elections import Elections
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.leader import PendingRequest, RaftLeader
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.rebalancing.next_topology import Planner
from kvorum.protocol.peers.confirmation import Confirmation
from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.wire.messages.raft import RequestVote, RequestVoteResponse
from tests.simulation.membership.test_rebalancing import Mover, planner_disabled
from tests.simulation.mistakes.core import Mistake, Patch
from tests.simulation.replication.test_histories import counter_total, enable_anti_entropy
from tests.support.scripts import Stage, scenario_failures

KEY = "seats:k"


def begin(stage: Stage, members: str = "a b c", *owners: int, options: str = "") -> Mover:
    """Start a cluster in which ``owners`` own the test key."""
    owners = owners or (1, 2, 3)
    cluster = f"{members} n={len(owners)} atomic=seats {options}"
    return Mover(stage, cluster, KEY, owners=owners, fallbacks=())


def start_election(mover: Mover, member: int, given_by: int = 0) -> None:
    """Make an owner start an election now. If ``given_by`` is set, that leader steps down first."""
    if given_by:
        leader = mover.process(given_by)
        leader_groups = leader.node.feature(AtomicTables).groups
        leader.run_turn(lambda: leader_groups.step_down(leader_groups.open(mover.partition)))
    process = mover.process(member)
    groups = process.node.feature(AtomicTables).groups
    process.run_turn(
        lambda: process.node.feature(AtomicTables).elections.campaign(groups.open(mover.partition))
    )


# Scenarios.


def vote_before_a_crash(stage: Stage) -> None:
    """Node b votes for c and loses power. Then a, which cannot reach c, requests b's vote.

    The writes are increments, because a lost put would only appear to have been overwritten.
    """
    mover = begin(stage)
    stage.play("cut a c")
    start_election(mover, 3)
    stage.play("pass 11ms", "cut c > b", "pass 3ms", "add c seats:k 1")
    stage.play("power b", "start b 200ms", "add b seats:k 2", "pass 30ms", "heal", "pass 1s")


def leader_loses_its_disk_before_the_batch(stage: Stage) -> None:
    """The follower that a sends new entries to has lost power, and c gets them only in a batch."""
    begin(stage)
    stage.play("put a seats:k=1", "pass 3s", "put a seats:k=recent", "pass 12ms")
    stage.play("power b", "put a seats:k=2", "pass 8ms")
    stage.play("wipe a", "start b", "start a", "pass 3s", "get b seats:k", "pass 1s")


def candidate_with_a_short_log(stage: Stage) -> None:
    """Node c has missed a write and requests the vote of b, which has the write."""
    mover = begin(stage)
    stage.play("put a seats:k=1", "pass 1s", "cut c", "put a seats:k=2", "pass 1s")
    stage.play("power a", "heal b > c", "heal c > b", "pass 1s")
    start_election(mover, 3)
    stage.play("pass 60ms", "get c seats:k", "pass 60ms", "heal")


def vote_requested_from_a_new_disk(stage: Stage) -> None:
    """Of the two nodes that have a write, one gets a new disk and the other loses power."""
    mover = begin(stage)
    stage.play("put a seats:k=1", "pass 1s", "cut c", "put a seats:k=2", "pass 60ms")
    stage.play("power a", "wipe b", "heal b > c", "heal c > b", "start b")
    start_election(mover, 3)
    stage.play("pass 60ms", "get c seats:k", "pass 60ms", "heal")


def new_disk_has_only_the_log(stage: Stage) -> None:
    """A new disk has the Raft log, but anti-entropy has not yet delivered the compacted writes."""
    begin(stage, "a b c", 1, 3, 2, options="exchange=off")
    stage.play("put a seats:k=1", "pass 3s", "wipe c", "start c", "pass 1s", "power a")
    stage.play("pass 1s", "get c seats:k", "pass 1s", "start a")
    enable_anti_entropy(stage)


def read_at_an_isolated_leader(stage: Stage) -> None:
    """An isolated leader receives a get for a value that the majority has since changed."""
    begin(stage)
    stage.play("put a seats:k=1", "pass 1s", "cut a", "put b seats:k=2", "pass 2s")
    stage.play("get a seats:k", "pass 60ms", "heal", "pass 1s")


def entry_on_a_minority(stage: Stage) -> None:
    """Two of five owners have two uncommitted entries, and are down while the others continue."""
    begin(stage, "a b c d e", 1, 2, 3, 4, 5)
    stage.play("put a seats:k=1", "pass 1s", "cut a c", "cut a d", "cut a e")
    stage.play("put a seats:k=2", "put a seats:k=3", "pass 9ms", "power a", "power b")
    stage.play("put c seats:k=4", "pass 3s", "start b", "pass 1s", "heal", "start a", "pass 1s")


def write_during_a_move(stage: Stage) -> None:
    """Two owners accept a write while they cannot reach the future owners, which were ready."""
    mover = begin(stage, "a b c d e")
    stage.play("put a seats:k=1", "pass 1s")
    mover.decide(next_owners=(3, 4, 5))
    start_election(mover, 1)
    mover.await_ready(3, 4, 5)
    stage.play("cut a c", "cut a d", "cut a e", "cut b c", "cut b d", "cut b e")
    stage.play("put a seats:k=2", "pass 60ms")
    mover.cut_over()
    stage.play("pass 1s", "get d seats:k", "pass 1s", "heal", "pass 1s")


def previous_owners_miss_the_cutover(stage: Stage) -> None:
    """The previous owners miss the cutover and serve a read while the new owners write."""
    mover = begin(stage, "a b c d e")
    stage.play("put a seats:k=1", "pass 1s")
    mover.decide(next_owners=(3, 4, 5))
    start_election(mover, 1)
    mover.await_ready(3, 4, 5)
    stage.play("cut a c", "cut a d", "cut a e", "cut b c", "cut b d", "cut b e")
    mover.cut_over(but_for=(1, 2))
    stage.play("pass 1s", "put d seats:k=2", "pass 60ms", "get a seats:k", "pass 60ms")
    stage.play("heal", "pass 1s")


def leader_misses_a_move(stage: Stage) -> None:
    """A leader with an old topology replicates to an owner that knows of the move, then fails."""
    mover = begin(stage, "a b c d e")
    stage.play("put a seats:k=1", "pass 1s", "cut a c", "cut a d", "cut a e")
    mover.decide(but_for=(1,), next_owners=(3, 4, 5))
    start_election(mover, 2)
    with pytest.MonkeyPatch.context() as patch:
        # Waiting for the stored changes would give gossip the time to tell node a of the move.
        patch.setattr(HistoryTransfers, "is_ready", lambda *_: True)
        mover.await_ready(3, 4, 5, but_for=1)
    stage.play("cut b c", "cut b d", "cut b e")
    start_election(mover, 1, given_by=2)
    stage.play("pass 60ms", "put a seats:k=2", "pass 60ms", "power a")
    mover.cut_over(passed=1)
    stage.play("pass 1s", "heal", "get d seats:k", "pass 1s")


def entry_applied_only_by_the_leader(stage: Stage) -> None:
    """The leader fails right after responding, so anti-entropy does not see the committed entry."""
    mover = begin(stage, "a b c d e")
    stage.play("put a seats:k=1", "pass 1s", "cut a c", "put a seats:k=2", "pass 10ms", "cut a b")
    stage.play("power a")
    mover.decide(next_owners=(3, 4, 5))
    mover.await_ready(3, 4, 5, but_for=1)
    mover.cut_over(passed=1)
    start_election(mover, 4)
    stage.play("pass 1s", "get d seats:k", "pass 1s", "heal")


def two_leaders_start_the_log(stage: Stage) -> None:
    """Node a starts the log while all clocks are ahead. The others then start it at
    a lower index.
    """
    mover = begin(stage, "a b c", 2, 1, 3)
    stage.play("skew a 60s", "skew b 60s", "skew c 60s", "pass 3s")
    start_election(mover, 1)
    while not mover.process(1).node.feature(AtomicTables).groups.leaders:
        stage.play("pass 1ms")
    stage.play("cut a", "power b", "power c", "skew a 0s", "skew b 0s", "skew c 0s")
    stage.play("start b", "start c", "pass 1s", "put b seats:k=1", "pass 2s")
    stage.play("cut b > c", "cut c > b", "heal a > b", "heal b > a", "pass 1s")
    stage.play("put b seats:k=2", "pass 1s", "power b", "heal", "get c seats:k", "pass 1s")


# Deliberate mistakes.


def forgets_its_term(patch: Patch) -> None:
    original = RaftLog._load

    def load(self: RaftLog, state: bytes) -> None:
        original(self, state)
        self.term = self.last_term

    patch.setattr(RaftLog, "_load", load)


def ignores_a_different_log_start(patch: Patch) -> None:
    patch.setattr(RaftLog, "starts_after", lambda self, before, term: False)


def votes_for_shorter_logs(patch: Patch) -> None:
    patch.setattr(RaftLog, "is_more_up_to_date", lambda self, term, last: False)


def votes_with_a_new_disk(patch: Patch) -> None:
    original = RaftGroups.open

    def open_seat(self: RaftGroups, number: int) -> RaftLog:
        log = original(self, number)
        log.is_voting |= log.is_uninitialized
        return log

    patch.setattr(RaftGroups, "open", open_seat)


def votes_before_anti_entropy(patch: Patch) -> None:
    def settle(self: RaftGroups, log: RaftLog) -> bool:
        log.is_voting = log.is_voting or log.in_sync_epoch == self.epoch_of(log.partition)
        return log.is_voting

    patch.setattr(RaftGroups, "try_become_voting", settle)


def reads_without_confirming_leadership(patch: Patch) -> None:
    original = RaftLeader.wait_for_commit

    def wait_for_commit(self: RaftLeader, request: PendingRequest, *arguments) -> None:
        original(self, request, *arguments)
        request.read_seq = 0
        self.advance_commit_index()

    patch.setattr(RaftLeader, "wait_for_commit", wait_for_commit)


def applies_uncommitted_entries(patch: Patch) -> None:
    original = follower.decode_append_entries

    def unpack_rows(body: bytes) -> tuple[int, int, int, int, int, int, list[bytes]]:
        term, before, before_term, _, *rest = original(body)
        return term, before, before_term, 1 << 62, *rest

    patch.setattr(follower, "decode_append_entries", unpack_rows)


def commits_without_the_future_owners(patch: Patch) -> None:
    original = RaftLeader.__init__

    def begin(self: RaftLeader, *arguments: object) -> None:
        original(self, *arguments)
        self._quorum_masks = self._quorum_masks[:1]

    patch.setattr(RaftLeader, "__init__", begin)


def follows_leaders_of_older_epochs(patch: Patch) -> None:
    original = ReplicaHandler.on_append_entries, Elections._on_request_vote, Elections._on_vote

    def on_log(self: ReplicaHandler, key: bytes, body: bytes, epoch: int) -> int:
        partition = self._ring.partition_of_engine_key(key)
        return original[0](self, key, body, self._ring.partition_epoch(partition))

    def on_request_vote(self: Elections, member: int, request: RequestVote) -> None:
        original[1](self, member, replace(request, epoch=self._groups.epoch_of(request.partition)))

    def on_vote(self: Elections, member: int, vote: RequestVoteResponse) -> None:
        original[2](self, member, replace(vote, epoch=self._groups.epoch_of(vote.partition)))

    patch.setattr(ReplicaHandler, "on_append_entries", on_log)
    patch.setattr(Elections, "_on_request_vote", on_request_vote)
    patch.setattr(Elections, "_on_vote", on_vote)


def counts_deferred_entries_as_stored(patch: Patch) -> None:
    original = RaftLeader.replicas_with

    def replicas_with(self: RaftLeader, index: int) -> int:
        return original(self, index) | sum(one.bit for one in self.followers if one.is_deferred)

    patch.setattr(RaftLeader, "replicas_with", replicas_with)


def is_ready_without_a_leader(patch: Patch) -> None:
    patch.setattr(RaftGroups, "is_ready", lambda self, number: True)


RULES: list[tuple[Callable[[Stage], None], Mistake]] = [
    (vote_before_a_crash, forgets_its_term),
    (two_leaders_start_the_log, ignores_a_different_log_start),
    (candidate_with_a_short_log, votes_for_shorter_logs),
    (vote_requested_from_a_new_disk, votes_with_a_new_disk),
    (new_disk_has_only_the_log, votes_before_anti_entropy),
    (read_at_an_isolated_leader, reads_without_confirming_leadership),
    (entry_on_a_minority, applies_uncommitted_entries),
    (leader_loses_its_disk_before_the_batch, counts_deferred_entries_as_stored),
    (write_during_a_move, commits_without_the_future_owners),
    (previous_owners_miss_the_cutover, commits_without_the_future_owners),
    (leader_misses_a_move, follows_leaders_of_older_epochs),
    (entry_applied_only_by_the_leader, is_ready_without_a_leader),
]


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "mistake"), RULES)
@pytest.mark.parametrize("is_correct", [True, False])
def test_raft_scenario_fails_only_with_its_deliberate_mistake(
    is_correct: bool, scenario: Callable[[Stage], None], mistake: Mistake, monkeypatch: Patch
) -> None:
    if not is_correct:
        mistake(monkeypatch)
    monkeypatch.setattr(RAFT_LOG_BYTES, "value", -1)  # Compact entries as soon as they are applied.
    if scenario in (vote_before_a_crash, two_leaders_start_the_log):
        # The wait after a restart would hide these mistakes, but Raft must not depend on it.
        monkeypatch.setattr(Confirmation, "of_disk", lambda self, partition: True)
    violations = scenario_failures(scenario, planner_disabled())
    assert bool(violations & {"not atomic", "split log"}) is not is_correct, violations
    assert not is_correct or not violations


def test_raft_leadership_does_not_flap_while_a_partition_moves(monkeypatch: Patch) -> None:
    stage = Stage()
    monkeypatch.setattr(Planner, "plan", lambda planner: None)
    mover = begin(stage, "a b c d")
    stage.play("put a seats:k=1", "pass 1s")
    mover.decide(next_owners=(2, 3, 4))
    start_election(mover, 3)
    stage.play("pass 2s")
    assert list(mover.process(1).node.feature(AtomicTables).groups.leaders) == [mover.partition]
    before = counter_total(stage, "log_leads")
    stage.play("pass 5s")
    assert counter_total(stage, "log_leads") == before


def test_leader_is_elected_despite_slow_disks() -> None:
    """An election needs two disk syncs, which take 100 ms each here."""
    stage = Stage()
    begin(stage)
    for machine in stage.world.machines.values():
        machine.slowness = 20
    stage.play("put a seats:k=1", "pass 9s")
    assert stage.world.counts["atomic put ok"] == 1


@pytest.mark.parametrize("asked", ["a", "b", "abc"])
def test_empty_log_of_a_new_cluster_is_not_mistaken_for_lost_data(
    asked: str,
) -> None:
    """The nodes do not know that the cluster is new, and b and c connect to each other last."""
    stage = Stage()
    mover = begin(stage)
    stage.play("wipe a", "wipe b", "wipe c", "cut b c", "start a", "start b", "start c")
    assert stage.world.atomic is not None
    stage.world.atomic.create(stage.run.plan.tables[-1])
    stage.play(*[f"put {node} seats:k={node}" for node in asked], "pass 500ms")
    start_election(mover, 1)
    stage.play("pass 500ms", "heal", "pass 9s")
    assert stage.world.counts["atomic put ok"] == len(asked)
    for process in stage.world.running:
        assert process.node.feature(AtomicTables).groups.open(mover.partition).has_full_history
