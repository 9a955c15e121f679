"""Tests a node in a cluster with two regions: quorums, remote reads and catching up."""

from msgspec.structs import replace

from kvorum.config import NodeConfig
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP, successor_of
from kvorum.features.tombstones.feature import TombstoneReaper
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Word
from kvorum.protocol.node import SWEEP_INTERVAL_US
from kvorum.protocol.replicas.partition_state import ANY_COMPLETE_REPLICA
from kvorum.protocol.replicas.reap_generations import ADOPTION_TIMEOUT_US
from kvorum.wire.batch_client import NO_RECORD_CATCHING_UP, OP_GET
from kvorum.wire.client_frames import FORWARDED, TOMBSTONE
from kvorum.wire.messages.membership_changes import MoveProgressReport, RecoverQuery
from kvorum.wire.messages.reaping import GenerationStates
from tests.support.fakes.recording import OneNode, a_record
from tests.support.members import some_members, some_topology
from tests.support.records import dot, record_of_dots

TWO = some_topology(6, 3, regions=("eu", "us"))  # Members 1, 3 and 5 are in the region eu.
HERE, THERE = (3, 5), (2, 4, 6)
RECORD = record_of_dots([dot(1, 1)], [dot(1, 1)])


def a_node(is_whole: bool = True) -> OneNode:
    """Return member 1, connected to all members. Its replicas are complete if ``is_whole``."""
    one = OneNode(topology=TWO)
    if is_whole:
        partitions = range(one.ring.partitions)
        one.node.catch_up.on_synced(2, list(partitions), whole=partitions)
    return one.connect()


def test_new_copies_wait_for_somebody_in_the_other_region_that_knows_the_generation() -> None:
    """Otherwise, during a network partition, they would start at generation one and be stale."""
    one = OneNode(topology=TWO, adopts=False)
    nothing = one.node.partitions.bitmap(range(one.ring.partitions))
    for member in HERE:
        one.node.on_control(member, GenerationStates([], nothing))
    one.advance(3 * ADOPTION_TIMEOUT_US)
    assert one.node.partitions.not_ready
    one.node.on_control(4, GenerationStates([]))
    one.advance(ADOPTION_TIMEOUT_US)
    assert not one.node.partitions.not_ready


def test_a_copy_begins_though_nobody_knows_the_generation_of_another_one() -> None:
    topology = some_topology(6, 1, regions=("eu", "us"))
    one = OneNode(topology=topology, adopts=False)
    copies = one.node.partitions
    waiting = [
        number
        for number in copies.initializing
        if entries_of(topology, "us")[number].owners != (2,)
    ]
    assert waiting[0] == 0, "the first one waits"
    assert len(waiting) < len(copies.initializing)
    nothing = copies.bitmap(range(one.ring.partitions))
    for member in (*HERE, 2):
        one.node.on_control(member, GenerationStates([], nothing))
    one.advance(3 * ADOPTION_TIMEOUT_US)
    assert [*copies.initializing] == waiting


def test_a_new_copy_is_behind_until_it_has_met_one_that_is_complete() -> None:
    one = a_node(is_whole=False)
    number = one.partition_of()
    assert one.node.partitions.get(number).awaited == (ANY_COMPLETE_REPLICA,)
    one.node.catch_up.on_synced(4, [number])  # The replica of member 4 is also incomplete.
    assert one.node.partitions.behind[number]
    one.node.catch_up.on_synced(4, [number], whole=[number])
    assert not one.node.partitions.behind[number]


def test_new_disks_that_hear_later_of_the_other_region_wait_for_a_complete_copy_too() -> None:
    """The nodes start with the initial topology, which had only one region."""
    one = OneNode(adopts=False)
    joined = some_members(4, regions=("", "", "", "us"))[3]
    one.learn(successor_of(one.topology, 1, [*one.topology.members, joined]))
    assert all(ANY_COMPLETE_REPLICA in each.awaited for each in one.node.partitions.held())


def test_nobody_else_is_waited_for_where_no_other_region_is_left() -> None:
    one = a_node(is_whole=False)
    lost = [replace(each, state="lost" * (each.region == "us")) for each in TWO.members]
    one.learn(successor_of(TWO, 1, lost))
    one.sync()
    assert not one.node.catch_up.count


def test_owners_of_the_other_region_do_not_count_for_a_put() -> None:
    one = a_node()
    one.put(w=2)
    crossed = [member for member in THERE if one.asked(member)]
    assert len(crossed) == 1
    one.accepts(crossed[0])
    one.sync()
    assert not one.client.payloads
    one.accepts(3)
    assert one.client.stored()


def are_behind(one: OneNode) -> None:
    """Let the other local owners respond that they have no record and are still catching up."""
    for member in HERE:
        if one.asked(member):
            one.answers(member, NO_RECORD_CATCHING_UP)


def test_a_get_asks_the_other_region_where_no_copy_here_is_complete() -> None:
    one = a_node(is_whole=False)
    one.get(r=1)
    are_behind(one)
    (helper,) = [member for member in THERE if one.asked(member)]
    assert [entry.op for entry in one.asked(helper)] == [OP_GET]
    one.answers(helper, a_record(RECORD))
    found = one.client.found()
    assert found.siblings
    assert found.may_miss_acknowledged


def test_such_a_get_is_refused_in_a_cut() -> None:
    one = a_node(is_whole=False)
    for member in THERE:
        one.disconnect(member)
    one.get(r=1)
    are_behind(one)
    assert "no complete replica of the key yet" in one.client.refused().text


def test_who_stands_in_for_their_owners_refuses_it_too() -> None:
    """The owners have refused the get, and the fallback node cannot know why they
    are incomplete.
    """
    one = OneNode(topology=some_topology(8, 2, regions=("eu", "us"))).connect()
    for member in (2, 4, 6, 8):
        one.disconnect(member)
    key = next(key for key in map(b"%d".__mod__, range(99)) if 1 in one.fallbacks_of(key))
    one.get(key=key, r=1, flags=FORWARDED)
    for member in (3, 5, 7):
        if one.asked(member):
            one.answers(member, NO_RECORD_CATCHING_UP)
    assert "no complete replica of the key yet" in one.client.refused().text


def test_copies_are_compared_with_the_owner_that_has_the_same_place_there() -> None:
    one = a_node()
    sessions = one.node.anti_entropy.sessions
    assert {*THERE} & {*sessions}
    for member in {*THERE} & {*sessions}:
        for number in sessions[member].partitions:
            there = entries_of(TWO, "us")[number].owners
            assert there.index(member) == one.ring.owners(number).index(1)


def test_a_node_that_is_left_alone_begins_with_new_copies() -> None:
    """All other members were declared lost before the node could learn any reap generation."""
    one = OneNode(topology=some_topology(2, 1, regions=("eu", "us")), adopts=False)
    assert one.node.partitions.not_ready
    lost = [replace(each, state="lost" * (each.id == 2)) for each in one.topology.members]
    one.learn(successor_of(one.topology, 1, lost))
    one.sync()
    assert not one.node.partitions.not_ready
    assert not one.node.catch_up.count


def test_a_node_that_starts_alone_after_a_crash_begins_with_new_copies() -> None:
    one = OneNode(topology=some_topology(2, 1, regions=("eu", "us")), adopts=False)
    lost = [replace(each, state="lost" * (each.id == 2)) for each in one.topology.members]
    one.sync()
    one.ring = Ring(
        successor_of(one.topology, 1, lost)
    )  # The new topology was stored on disk but not yet applied.
    one.restart(clean=False).advance(1)
    assert not one.node.partitions.not_ready


def test_a_region_of_which_nobody_answers_is_cut_off_and_not_dead() -> None:
    one = OneNode(topology=TWO, config=NodeConfig(replace_after_s=1))
    one.advance(2_000_000)
    one.node.members.gone.update(dict.fromkeys(HERE + THERE))
    planning = one.node.feature(Rebalancing).controller
    assert planning.find_dead() == HERE


def test_a_cut_off_region_is_not_dead_though_nobody_here_would_notice_that_some_are_silent() -> (
    None
):
    """In a large cluster, remote members without data may have no neighbor in this region."""
    one = OneNode(topology=TWO, config=NodeConfig(replace_after_s=1))
    one.advance(2_000_000)
    one.env.on_demand = {6: None}
    one.node.members.gone.update(dict.fromkeys((*HERE, 2, 4)))
    assert one.node.feature(Rebalancing).controller.find_dead() == HERE


def test_nodes_with_new_disks_go_on_without_a_lost_region() -> None:
    """Nodes with new disks may not vote, so the recovery does not wait for any votes."""
    named = [replace(each, disk="01") for each in TWO.members]
    one = OneNode(topology=successor_of(TWO, 1, named)).connect()
    for member in THERE:
        one.disconnect(member)
    one.client.take()
    one.question(RecoverQuery(1, [], ["us"]))
    for member in HERE:
        one.node.on_control(member, MoveProgressReport(Word(2, [], [], "02")))
    one.sync()  # The first sync stores the decision.
    one.advance(1)
    one.sync()  # The second sync lets the new topology take effect.
    assert one.node.ring.topology.regions == ("eu",)
    assert one.node.ring.epoch == 2 + RECOVERY_EPOCH_JUMP + one.me


def test_clocks_are_compared_with_those_of_the_same_region() -> None:
    one = OneNode(topology=TWO)
    clocks = one.node.clocks
    hour = 3_600_000_000
    for member in (*HERE, *THERE):
        clocks.on_response(member, one.env.now, one.env.wall + hour * (member in THERE))
    assert {*clocks.offsets} == {*HERE}
    assert not clocks.ours_is_skewed


def test_a_delete_is_kept_while_the_other_region_does_not_answer() -> None:
    one = a_node()
    one.put(w=1, durability=0, flags=TOMBSTONE, value=b"")
    for member in THERE:
        one.disconnect(member)
    one.advance(200_000_000)
    blocked = one.node.feature(TombstoneReaper).reaping.blockers
    assert {*blocked} == {*THERE}


def test_a_probe_on_its_way_to_the_other_region_keeps_nobody_awake() -> None:
    def sleeps(member: int) -> bool:
        one = OneNode(topology=TWO).connect(member)
        one.advance(2 * NodeConfig().probe_interval_ms * 1000 + 2 * SWEEP_INTERVAL_US)
        assert one.unanswered[(member, False)], "it was probed"
        return one.node.next_deadline() > one.env.now + SWEEP_INTERVAL_US

    assert sleeps(THERE[0])
    assert not sleeps(HERE[0])
