"""The rebalancing controller moves partitions as members join, leave and fail."""

from collections.abc import Callable

import msgspec
import pytest

from kvorum.base.config import NodeConfig
from kvorum.client.results import Stored
from kvorum.features.rebalancing import next_topology, progress_reporter
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP
from kvorum.model.cluster.topology import Topology, decode_topology
from kvorum.model.placement.validate import PlanInvalid
from kvorum.wire.messages import ROLE_CONTROL, ControlRefused, Reject
from kvorum.wire.messages.membership_changes import (
    JoinAnswer,
    JoinQuery,
    MemberChange,
    MemberChanged,
    RecoverQuery,
)
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import next_epoch
from tests.support.mentions import assert_mentions

SECOND = 1_000_000
KEYS = [b"%d" % number for number in range(20)]


def run_until(cluster: Cluster, until: Callable[[], bool], seconds: int = 60) -> None:
    """Advance time and sync all disks periodically, until the condition holds."""
    for _ in range(10 * seconds):
        if until():
            return
        cluster.advance(SECOND // 10)
        cluster.sync()
    pytest.fail(f"still not, after {seconds} s: {cluster[1].node.ring.topology.partitions}")


def fill(cluster: Cluster) -> None:
    for key in KEYS:
        cluster[1].put(key, value=key)
    cluster.sync()
    cluster[1].client.take()


def agree_on_first_topology(cluster: Cluster) -> None:
    """Run until the voters have agreed on a topology that records every member's disk.

    This first agreement needs all voters, not only a majority.
    """
    run_until(cluster, lambda: all(member.disk for member in topology_at(cluster).members))
    run_until(cluster, lambda: cluster[1].node.ring.is_stable)


def topology_at(cluster: Cluster, member: int = 1) -> Topology:
    return cluster[member].node.ring.topology


def is_stable(cluster: Cluster, *members: int) -> bool:
    """Return whether these members own all partitions in the same epoch, with no move running."""
    ring = cluster[members[0]].node.ring
    return (
        ring.is_stable
        and len({cluster[member].node.ring.epoch for member in members}) == 1
        and {member for entry in ring.topology.partitions for member in entry.owners} == {*members}
    )


def assert_fully_replicated(cluster: Cluster) -> None:
    ring = cluster[1].node.ring
    for key in KEYS:
        owners = ring.owners_of_engine_key(cluster[1].key(key))
        assert len(owners) == 3
        for owner in owners:
            assert cluster.values(owner, key) == [key]


@pytest.mark.parametrize("record", [None, b"of use to a person"])
def test_removed_member_stops_and_keeps_its_data_when_most_voters_reject_it(
    record: bytes | None,
) -> None:
    """The member's own topology does not record that it has left or was declared lost."""
    removed = OneNode(4, count=4)
    if record:
        removed.store.put(removed.key(), record)
    for voter_id in (1, 2):
        assert not removed.env.stopped
        removed.node.on_reject(voter_id, Reject("left", "you have left"))
        removed.node.feature(Rebalancing).controller.wake()
        removed.advance(SECOND)
    assert removed.env.stopped
    assert removed.store.get(removed.key()) == record


@pytest.mark.parametrize("rejecting", [(1, 2), (3, 4, 5)])
def test_idle_member_stops_when_most_voters_or_members_reject_it(
    rejecting: tuple[int, ...],
) -> None:
    removed = OneNode(6, count=6, config=NodeConfig(replace_after_s=0))
    removed.advance(SECOND)
    assert removed.node.feature(Rebalancing).controller.is_idle
    for member in rejecting:
        removed.node.on_reject(member, Reject("left", "you have left"))
    for _ in range(3):
        removed.advance(SECOND)
    assert removed.env.stopped


def test_member_removed_while_down_stops_when_most_voters_reject_it() -> None:
    voter, removed = OneNode(1, count=4), OneNode(4, count=4)
    members = removed.topology.members
    last = msgspec.structs.replace(members[3], state="leaving")
    leaving = next_epoch(removed.topology, members=(*members[:3], last), voters=(1, 2, 3))
    entries = [
        msgspec.structs.replace(entry, owners=(1, 2, 3), fallbacks=(), epoch=3)
        for entry in leaving.partitions
    ]
    after = next_epoch(leaving, members=members[:3], partitions=tuple(entries), next_member=5)
    removed.learn(leaving)
    voter.learn(after)
    for voter_id in (1, 2):
        assert not removed.env.stopped
        refused = voter.node.handshakes.on_hello(removed.node.handshakes.hello(1, ROLE_CONTROL))
        assert isinstance(refused, Reject)
        removed.node.on_reject(voter_id, refused)
        removed.advance(SECOND)
    assert removed.env.stopped


def join_member(cluster: Cluster, new: int, through: int, *others: int) -> None:
    """Join a new member through an existing one, and connect it to that member and ``others``."""
    contact = cluster[through]
    contact.question(JoinQuery(1, "abcdef"[new - 1], "127.0.0.1", 7400 + new))
    run_until(cluster, lambda: bool(contact.client.payloads))
    response = contact.client.message(JoinAnswer)
    cluster.nodes[new] = OneNode(new, topology=decode_topology(response.document), adopts=False)
    for other in (through, *others):
        cluster.join(new, other)
        cluster.join(other, new)


def test_join_response_waits_until_all_members_have_the_new_topology() -> None:
    cluster = Cluster()
    agree_on_first_topology(cluster)
    cluster.cut(3)  # Two of the three voters are still a majority.
    contact = cluster[1]
    contact.question(JoinQuery(1, "d", "127.0.0.1", 7404))
    run_until(cluster, lambda: contact.node.ring.topology.named("d") is not None)
    assert contact.client.payloads == []
    cluster.heal(3)
    cluster.settle()
    assert cluster[3].node.ring.topology.named("d") is not None
    assert isinstance(contact.client.message(), JoinAnswer)


@pytest.mark.parametrize("visits", [1, 3])
def test_large_rebalance_is_split_into_several_topology_changes(
    monkeypatch: pytest.MonkeyPatch, visits: int
) -> None:
    monkeypatch.setattr(next_topology, "CHANGES_PER_EPOCH_MIN", 2)
    monkeypatch.setattr(next_topology, "VISITS_MAX", visits)
    monkeypatch.setattr(progress_reporter, "VISITS_MAX", 1)
    cluster = Cluster()
    fill(cluster)
    agree_on_first_topology(cluster)
    join_member(cluster, 4, 3, 1, 2)
    seen: dict[int, Topology] = {}

    def is_done() -> bool:
        seen.setdefault(topology_at(cluster).epoch, topology_at(cluster))
        return is_stable(cluster, 1, 2, 3, 4)

    run_until(cluster, is_done)
    assert_fully_replicated(cluster)
    for epoch, topology in seen.items():
        assert sum(entry.epoch == epoch for entry in topology.partitions) <= 2


def test_dead_member_is_replaced_and_regains_partitions_when_it_returns() -> None:
    """The dead member is the planner, so another member must take over using only the topology."""
    cluster = Cluster(count=5, config=NodeConfig(replace_after_s=2))
    fill(cluster)
    agree_on_first_topology(cluster)
    cluster.cut(1)
    cluster.stop(1)
    run_until(cluster, lambda: is_stable_except_draining(cluster, 2, 3, 4, 5))
    assert topology_at(cluster, 2).voters == (2, 3, 4)
    cluster.heal(1)
    for other in (2, 3, 4, 5):
        cluster.join(1, other)
        cluster.join(other, 1)
    run_until(cluster, lambda: is_stable(cluster, 1, 2, 3, 4, 5))
    assert_fully_replicated(cluster)


def is_stable_except_draining(cluster: Cluster, *members: int) -> bool:
    entries = topology_at(cluster, members[0]).partitions
    return all(not entry.others and {*entry.owners} <= {*members} for entry in entries)


def test_membership_changes_without_a_voter_majority_fail_until_recovery() -> None:
    cluster = Cluster(count=4)
    before = topology_at(cluster).epoch
    for lost in (1, 2):
        cluster.cut(lost)
        cluster.stop(lost)
    contact = cluster[3]
    contact.question(MemberChange(1, "d", "set", zone="west"))
    run_until(cluster, lambda: bool(contact.client.payloads))
    refused = contact.client.message(ControlRefused)
    assert_mentions(refused.text, "voters (a, b, c)", "in time")
    assert topology_at(cluster, 3).epoch == before
    contact.question(RecoverQuery(2, ["a", "b"]))
    run_until(cluster, lambda: bool(contact.client.payloads))
    assert contact.client.message() == MemberChanged(2, before + RECOVERY_EPOCH_JUMP + 3)
    run_until(cluster, lambda: is_stable(cluster, 3, 4))
    contact.question(MemberChange(3, "d", "set", zone="west"))
    run_until(cluster, lambda: bool(contact.client.payloads))
    assert isinstance(contact.client.message(), MemberChanged)


def test_change_that_needs_an_unavailable_voter_is_rejected_immediately() -> None:
    cluster = Cluster()
    cluster.cut(3)
    cluster.stop(3)
    refused = cluster[1].answer_to(
        MemberChange(1, "c", "set", host="127.0.0.1", port=7409), ControlRefused
    )
    assert_mentions(refused.text, "address", "topology file")


@pytest.mark.parametrize("decided", [True, False])
def test_voter_can_be_declared_lost_and_replaced(decided: bool) -> None:
    """This also works before the first agreement, which would otherwise need the lost voter."""
    cluster = Cluster(count=4)
    fill(cluster)
    if decided:
        agree_on_first_topology(cluster)
    cluster.cut(2)
    cluster.stop(2)
    cluster[3].question(MemberChange(2, "b", "lose"))
    run_until(cluster, lambda: bool(cluster[3].client.payloads))
    assert isinstance(cluster[3].client.message(), MemberChanged)
    run_until(cluster, lambda: is_stable(cluster, 1, 3, 4))
    assert_fully_replicated(cluster)


@pytest.mark.parametrize("contact", [1, 4])
@pytest.mark.parametrize("decided", [True, False])
def test_recovery_is_rejected_while_a_voter_majority_is_available(
    contact: int, decided: bool
) -> None:
    """The node that receives the request checks with the voters, whether or not it is a voter."""
    cluster = Cluster(count=4)
    if decided:
        agree_on_first_topology(cluster)
    harness = cluster[contact]
    harness.question(RecoverQuery(2, []))
    run_until(cluster, lambda: bool(harness.client.payloads))
    refused = harness.client.message(ControlRefused)
    assert_mentions(refused.text, "nothing to recover", "(a, b, c)")


def rejection_text(harness: OneNode, request: JoinQuery | MemberChange) -> str:
    refused = harness.answer_to(request, ControlRefused)
    assert harness.client.in_flight == 0
    return refused.text


def test_invalid_join_or_member_change_is_rejected_immediately() -> None:
    harness = OneNode(count=4)
    ahead = JoinQuery(1, "z", "127.0.0.1", 7500, wall=harness.env.wall + 100 * SECOND)
    assert_mentions(rejection_text(harness, ahead), "clock of z", "100 s ahead", "of a")
    assert "no member 'z'" in rejection_text(harness, MemberChange(1, "z", "stay"))


def test_invalid_rebalancing_plan_is_not_executed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(next_topology, "check_plan", lambda *_: PlanInvalid("it moves too much"))
    harness = OneNode(count=4)
    present = next_epoch(harness.topology)
    targets = next_topology.Targets(present, ())
    assert [entry.owners for entry in targets.placed] == [
        entry.owners for entry in present.partitions
    ]
    assert targets.open == []
    harness.node.feature(Rebalancing).controller._planner.plan()
    assert ("plan_refused", {"reason": "it moves too much"}) in harness.env.reported


def test_leaving_member_waits_while_too_few_other_members_are_alive() -> None:
    """Otherwise there would be fewer than n replicas, and puts would succeed with fewer than w."""
    cluster = Cluster(count=4, config=NodeConfig(replace_after_s=2))
    fill(cluster)
    agree_on_first_topology(cluster)
    cluster.cut(3)
    cluster.stop(3)
    cluster[2].question(MemberChange(1, "d", "leave"))
    run_until(cluster, lambda: is_stable_except_draining(cluster, 1, 2, 4))
    assert_fully_replicated(cluster)
    cluster.heal(3)
    for other in (1, 2, 4):
        cluster.join(3, other)
        cluster.join(other, 3)
    run_until(cluster, lambda: bool(cluster[4].env.stopped))
    assert is_stable(cluster, 1, 2, 3)
    assert_fully_replicated(cluster)


def test_key_accepts_writes_when_all_its_owners_are_dead() -> None:
    """New owners would have no source for the data, and so could not coordinate puts of the key."""
    cluster = Cluster(count=6, config=NodeConfig(replace_after_s=2))
    agree_on_first_topology(cluster)
    dead = (4, 5, 6)
    for member in dead:
        cluster.cut(member)
        cluster.stop(member)
    run_until(cluster, lambda: bool(cluster[1].node.ring.unsettled()))
    cluster.advance(9 * SECOND)
    owners = [cluster[1].node.ring.owners_of_engine_key(cluster[1].key(key)) for key in KEYS]
    assert any({*key_owners} == {*dead} for key_owners in owners)
    for key in KEYS:
        cluster[1].put(key, value=key, w=2)
        run_until(cluster, lambda: bool(cluster[1].client.payloads))
        assert isinstance(cluster[1].client.outcome(), Stored), key
        cluster[1].client.take()
