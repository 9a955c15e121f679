"""The rebalancing controller moves partitions as members join, leave and fail."""

from collections.abc import Callable

import msgspec
import pytest

from kvorum.client.results import Stored
from kvorum.config import NodeConfig
from kvorum.features.rebalancing import next_topology, progress_reporter
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP
from kvorum.model.cluster.topology import Topology, Word, decode_topology
from kvorum.model.quorum import FIRST_RESOLUTIONS, Resolution
from kvorum.model.tables import TableSettings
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

SECOND = 1_000_000
KEYS = [b"%d" % number for number in range(20)]


def live(cluster: Cluster, until: Callable[[], bool], seconds: int = 60) -> None:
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


def decide(cluster: Cluster) -> None:
    """Run until the voters have agreed on a topology that records every member's disk.

    This first agreement needs all voters, not only a majority.
    """
    live(cluster, lambda: all(member.disk for member in topology_at(cluster).members))
    live(cluster, lambda: cluster[1].node.ring.is_stable)


def topology_at(cluster: Cluster, member: int = 1) -> Topology:
    return cluster[member].node.ring.topology


def is_still(cluster: Cluster, *members: int) -> bool:
    """Return whether these members own all partitions in the same epoch, with no move running."""
    ring = cluster[members[0]].node.ring
    return (
        ring.is_stable
        and len({cluster[each].node.ring.epoch for each in members}) == 1
        and {each for entry in ring.topology.partitions for each in entry.owners} == {*members}
    )


def assert_all_owners_have_everything(cluster: Cluster) -> None:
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
    gone = OneNode(4, count=4)
    if record:
        gone.store.put(gone.key(), record)
    for refusing in (1, 2):
        assert not gone.env.stopped
        gone.node.on_reject(refusing, Reject("left", "you have left"))
        gone.node.feature(Rebalancing).controller.wake()
        gone.advance(SECOND)
    assert gone.env.stopped
    assert gone.store.get(gone.key()) == record


def test_a_member_that_was_down_when_it_left_stops_when_most_voters_refuse_it() -> None:
    voter, gone = OneNode(1, count=4), OneNode(4, count=4)
    members = gone.topology.members
    last = msgspec.structs.replace(members[3], state="leaving")
    leaving = next_epoch(gone.topology, members=(*members[:3], last), voters=(1, 2, 3))
    entries = [
        msgspec.structs.replace(each, owners=(1, 2, 3), fallbacks=(), epoch=3)
        for each in leaving.partitions
    ]
    after = next_epoch(leaving, members=members[:3], partitions=tuple(entries), next_member=5)
    gone.learn(leaving)
    voter.learn(after)
    for refusing in (1, 2):
        assert not gone.env.stopped
        refused = voter.node.handshakes.on_hello(gone.node.handshakes.hello(1, ROLE_CONTROL))
        assert isinstance(refused, Reject)
        gone.node.on_reject(refusing, refused)
        gone.advance(SECOND)
    assert gone.env.stopped


def let_in(cluster: Cluster, new: int, through: int, *others: int) -> None:
    """Join a new member through an existing one, and connect it to that member and ``others``."""
    asked = cluster[through]
    asked.question(JoinQuery(1, "abcdef"[new - 1], "127.0.0.1", 7400 + new))
    live(cluster, lambda: bool(asked.client.payloads))
    answer = asked.client.message(JoinAnswer)
    cluster.nodes[new] = OneNode(new, topology=decode_topology(answer.document), adopts=False)
    for other in (through, *others):
        cluster.join(new, other)
        cluster.join(other, new)


def test_whoever_is_told_that_a_member_has_joined_finds_it_at_every_other_one() -> None:
    cluster = Cluster()
    decide(cluster)
    cluster.cut(3)  # Two of the three voters are still a majority.
    asked = cluster[1]
    asked.question(JoinQuery(1, "d", "127.0.0.1", 7404))
    live(cluster, lambda: asked.node.ring.topology.named("d") is not None)
    assert asked.client.payloads == []
    cluster.heal(3)
    cluster.settle()
    assert cluster[3].node.ring.topology.named("d") is not None
    assert isinstance(asked.client.message(), JoinAnswer)


@pytest.mark.parametrize("visits", [1, 3])
def test_a_large_cluster_moves_in_many_epochs_each_planned_over_many_turns(
    monkeypatch: pytest.MonkeyPatch, visits: int
) -> None:
    monkeypatch.setattr(next_topology, "CHANGES_PER_EPOCH_MIN", 2)
    monkeypatch.setattr(next_topology, "VISITS_MAX", visits)
    monkeypatch.setattr(progress_reporter, "VISITS_MAX", 1)
    cluster = Cluster()
    fill(cluster)
    decide(cluster)
    let_in(cluster, 4, 3, 1, 2)
    seen: dict[int, Topology] = {}

    def is_done() -> bool:
        seen.setdefault(topology_at(cluster).epoch, topology_at(cluster))
        return is_still(cluster, 1, 2, 3, 4)

    live(cluster, is_done)
    assert_all_owners_have_everything(cluster)
    for epoch, topology in seen.items():
        assert sum(entry.epoch == epoch for entry in topology.partitions) <= 2


def test_a_dead_member_is_replaced_and_has_a_share_again_when_it_is_back() -> None:
    """The dead member is the planner, so another member must take over using only the topology."""
    cluster = Cluster(count=5, config=NodeConfig(replace_after_s=2))
    fill(cluster)
    decide(cluster)
    cluster.cut(1)
    cluster.stop(1)
    live(cluster, lambda: is_still_but_for_keepers(cluster, 2, 3, 4, 5))
    assert topology_at(cluster, 2).voters == (2, 3, 4)
    cluster.heal(1)
    for other in (2, 3, 4, 5):
        cluster.join(1, other)
        cluster.join(other, 1)
    live(cluster, lambda: is_still(cluster, 1, 2, 3, 4, 5))
    assert_all_owners_have_everything(cluster)


def is_still_but_for_keepers(cluster: Cluster, *members: int) -> bool:
    entries = topology_at(cluster, members[0]).partitions
    return all(not each.others and {*each.owners} <= {*members} for each in entries)


def test_without_most_voters_nothing_is_decided_until_a_person_says_that_they_are_lost() -> None:
    cluster = Cluster(count=4)
    before = topology_at(cluster).epoch
    for lost in (1, 2):
        cluster.cut(lost)
        cluster.stop(lost)
    asked = cluster[3]
    asked.question(MemberChange(1, "d", "set", zone="west"))
    live(cluster, lambda: bool(asked.client.payloads))
    refused = asked.client.message(ControlRefused)
    assert "the voters (a, b, c) did not agree on the change in time" in refused.text
    assert topology_at(cluster, 3).epoch == before
    asked.question(RecoverQuery(2, ["a", "b"]))
    live(cluster, lambda: bool(asked.client.payloads))
    assert asked.client.message() == MemberChanged(2, before + RECOVERY_EPOCH_JUMP + 3)
    live(cluster, lambda: is_still(cluster, 3, 4))
    asked.question(MemberChange(3, "d", "set", zone="west"))
    live(cluster, lambda: bool(asked.client.payloads))
    assert isinstance(asked.client.message(), MemberChanged)


def test_a_change_that_needs_the_vote_of_a_node_that_is_away_is_refused_at_once() -> None:
    cluster = Cluster()
    cluster.cut(3)
    cluster.stop(3)
    refused = cluster[1].answer_to(
        MemberChange(1, "c", "set", host="127.0.0.1", port=7409), ControlRefused
    )
    assert "edit the address in every copy of the topology file" in refused.text


@pytest.mark.parametrize("decided", [True, False])
def test_a_voter_whose_disk_is_gone_is_given_up_and_replaced(decided: bool) -> None:
    """This also works before the first agreement, which would otherwise need the lost voter."""
    cluster = Cluster(count=4)
    fill(cluster)
    if decided:
        decide(cluster)
    cluster.cut(2)
    cluster.stop(2)
    cluster[3].question(MemberChange(2, "b", "lose"))
    live(cluster, lambda: bool(cluster[3].client.payloads))
    assert isinstance(cluster[3].client.message(), MemberChanged)
    live(cluster, lambda: is_still(cluster, 1, 3, 4))
    assert_all_owners_have_everything(cluster)


@pytest.mark.parametrize("asked", [1, 4])
@pytest.mark.parametrize("decided", [True, False])
def test_while_enough_voters_are_there_nothing_can_be_recovered(asked: int, decided: bool) -> None:
    """The node that receives the request checks with the voters, whether or not it is a voter."""
    cluster = Cluster(count=4)
    if decided:
        decide(cluster)
    one = cluster[asked]
    one.question(RecoverQuery(2, []))
    live(cluster, lambda: bool(one.client.payloads))
    refused = one.client.message(ControlRefused)
    assert "a majority of the voters is available (a, b, c)" in refused.text


def refusal_of(one: OneNode, question: JoinQuery | MemberChange) -> str:
    refused = one.answer_to(question, ControlRefused)
    assert one.client.in_flight == 0
    return refused.text


def test_what_a_client_asks_for_in_vain_is_refused_at_once() -> None:
    one = OneNode(count=4)
    ahead = JoinQuery(1, "z", "127.0.0.1", 7500, wall=one.env.wall + 100 * SECOND)
    assert "the clock of z is 100 s ahead of that of a" in refusal_of(one, ahead)
    one.node.tables.learn([TableSettings("carts", b"a table!", 1, 1, Resolution.MAP)])
    # A joining node sends its request through a client of its own release.
    one.client.resolutions = FIRST_RESOLUTIONS
    older = JoinQuery(1, "z", "127.0.0.1", 7500)
    text = "z runs an older kvorum that does not support the resolution map of table 'carts'"
    assert text in refusal_of(one, older)
    assert "no member 'z'" in refusal_of(one, MemberChange(1, "z", "stay"))
    one.node.peer_features.formats[2] = 1
    assert "b runs an older version" in refusal_of(one, MemberChange(1, "d", "leave"))


def test_while_a_member_runs_an_older_version_nothing_is_planned() -> None:
    cluster = Cluster(count=4)
    decide(cluster)
    for one in cluster.nodes.values():
        one.node.peer_features.formats[1] = 1
    before = topology_at(cluster).epoch
    cluster[1].node.peer_features.formats[2] = 1
    assert not cluster[1].node.feature(Rebalancing).controller.may_plan()
    cluster[1].node.feature(Rebalancing).controller._planner.on_timer()
    cluster[2].env.sent.clear()
    cluster[2].node.feature(Rebalancing).controller.send_report(1, Word(before))
    assert cluster[2].env.sent == [], "it would not understand"
    cluster.settle()
    assert topology_at(cluster).epoch == before


def test_a_plan_that_its_judge_convicts_is_not_carried_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(next_topology, "check_plan", lambda *_: "it moves too much")
    one = OneNode(count=4)
    present = next_epoch(one.topology)
    targets = next_topology.Targets(present, ())
    assert [each.owners for each in targets.placed] == [each.owners for each in present.partitions]
    assert targets.open == []
    one.node.feature(Rebalancing).controller._planner.plan()
    assert ("plan_refused", {"reason": "it moves too much"}) in one.env.reported


def test_a_member_that_leaves_waits_while_too_few_others_are_alive() -> None:
    """Otherwise there would be fewer than n replicas, and puts would succeed with fewer than w."""
    cluster = Cluster(count=4, config=NodeConfig(replace_after_s=2))
    fill(cluster)
    decide(cluster)
    cluster.cut(3)
    cluster.stop(3)
    cluster[2].question(MemberChange(1, "d", "leave"))
    live(cluster, lambda: is_still_but_for_keepers(cluster, 1, 2, 4))
    assert_all_owners_have_everything(cluster)
    cluster.heal(3)
    for other in (1, 2, 4):
        cluster.join(3, other)
        cluster.join(other, 3)
    live(cluster, lambda: bool(cluster[4].env.stopped))
    assert is_still(cluster, 1, 2, 3)
    assert_all_owners_have_everything(cluster)


def test_a_key_whose_owners_are_all_dead_still_takes_writes() -> None:
    """New owners would have no source for the data, and so could not coordinate puts of the key."""
    cluster = Cluster(count=6, config=NodeConfig(replace_after_s=2))
    decide(cluster)
    dead = (4, 5, 6)
    for member in dead:
        cluster.cut(member)
        cluster.stop(member)
    live(cluster, lambda: bool(cluster[1].node.ring.unsettled()))
    cluster.advance(9 * SECOND)
    owners = [cluster[1].node.ring.owners_of_engine_key(cluster[1].key(key)) for key in KEYS]
    assert any({*each} == {*dead} for each in owners)
    for key in KEYS:
        cluster[1].put(key, value=key, w=2)
        live(cluster, lambda: bool(cluster[1].client.payloads))
        assert isinstance(cluster[1].client.outcome(), Stored), key
        cluster[1].client.take()
