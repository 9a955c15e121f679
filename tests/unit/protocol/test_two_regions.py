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

TWO_REGIONS = some_topology(6, 3, regions=("eu", "us"))  # Members 1, 3 and 5 are in the region eu.
LOCAL_PEERS, REMOTE_PEERS = (3, 5), (2, 4, 6)
RECORD = record_of_dots([dot(1, 1)], [dot(1, 1)])


def connected_node(is_whole: bool = True) -> OneNode:
    """Return member 1, connected to all members. Its replicas are complete if ``is_whole``."""
    one = OneNode(topology=TWO_REGIONS)
    if is_whole:
        partitions = range(one.ring.partitions)
        one.node.catch_up.on_synced(2, list(partitions), whole=partitions)
    return one.connect()


def test_new_replicas_wait_for_the_reap_generation_from_the_remote_region() -> None:
    """Otherwise, during a network partition, they would start at generation one and be stale."""
    one = OneNode(topology=TWO_REGIONS, adopts=False)
    nothing = one.node.partitions.bitmap(range(one.ring.partitions))
    for member in LOCAL_PEERS:
        one.node.on_control(member, GenerationStates([], nothing))
    one.advance(3 * ADOPTION_TIMEOUT_US)
    assert one.node.partitions.not_ready
    one.node.on_control(4, GenerationStates([]))
    one.advance(ADOPTION_TIMEOUT_US)
    assert not one.node.partitions.not_ready


def test_replica_initializes_while_others_still_wait_for_their_generation() -> None:
    topology = some_topology(6, 1, regions=("eu", "us"))
    one = OneNode(topology=topology, adopts=False)
    partitions = one.node.partitions
    waiting = [
        number
        for number in partitions.initializing
        if entries_of(topology, "us")[number].owners != (2,)
    ]
    assert waiting[0] == 0, "the first one waits"
    assert len(waiting) < len(partitions.initializing)
    nothing = partitions.bitmap(range(one.ring.partitions))
    for member in (*LOCAL_PEERS, 2):
        one.node.on_control(member, GenerationStates([], nothing))
    one.advance(3 * ADOPTION_TIMEOUT_US)
    assert [*partitions.initializing] == waiting


def test_new_replica_is_catching_up_until_it_syncs_with_a_complete_replica() -> None:
    one = connected_node(is_whole=False)
    number = one.partition_of()
    assert one.node.partitions.get(number).awaited == (ANY_COMPLETE_REPLICA,)
    one.node.catch_up.on_synced(4, [number])  # The replica of member 4 is also incomplete.
    assert one.node.partitions.behind[number]
    one.node.catch_up.on_synced(4, [number], whole=[number])
    assert not one.node.partitions.behind[number]


def test_new_store_waits_for_a_complete_replica_after_learning_of_a_second_region() -> None:
    """The nodes start with the initial topology, which had only one region."""
    one = OneNode(adopts=False)
    joined = some_members(4, regions=("", "", "", "us"))[3]
    one.learn(successor_of(one.topology, 1, [*one.topology.members, joined]))
    assert all(
        ANY_COMPLETE_REPLICA in partition.awaited for partition in one.node.partitions.held()
    )


def test_catch_up_stops_waiting_for_a_region_that_is_declared_lost() -> None:
    one = connected_node(is_whole=False)
    lost = [
        replace(member, state="lost" * (member.region == "us")) for member in TWO_REGIONS.members
    ]
    one.learn(successor_of(TWO_REGIONS, 1, lost))
    one.sync()
    assert not one.node.catch_up.count


def test_owners_in_the_remote_region_do_not_count_toward_w() -> None:
    one = connected_node()
    one.put(w=2)
    remote_targets = [member for member in REMOTE_PEERS if one.asked(member)]
    assert len(remote_targets) == 1
    one.accepts(remote_targets[0])
    one.sync()
    assert not one.client.payloads
    one.accepts(3)
    assert one.client.stored()


def respond_catching_up(one: OneNode) -> None:
    """Let the other local owners respond that they have no record and are still catching up."""
    for member in LOCAL_PEERS:
        if one.asked(member):
            one.answers(member, NO_RECORD_CATCHING_UP)


def test_get_reads_from_remote_region_if_no_local_replica_is_complete() -> None:
    one = connected_node(is_whole=False)
    one.get(r=1)
    respond_catching_up(one)
    (remote_owner,) = [member for member in REMOTE_PEERS if one.asked(member)]
    assert [entry.op for entry in one.asked(remote_owner)] == [OP_GET]
    one.answers(remote_owner, a_record(RECORD))
    result = one.client.found()
    assert result.siblings
    assert result.may_miss_acknowledged


def test_get_without_complete_local_replica_is_refused_during_network_partition() -> None:
    one = connected_node(is_whole=False)
    for member in REMOTE_PEERS:
        one.disconnect(member)
    one.get(r=1)
    respond_catching_up(one)
    assert "no complete replica of the key yet" in one.client.refused().text


def test_fallback_node_refuses_get_if_no_complete_replica_is_reachable() -> None:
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


def test_cross_region_anti_entropy_pairs_owners_by_preference_list_position() -> None:
    one = connected_node()
    sessions = one.node.anti_entropy.sessions
    assert {*REMOTE_PEERS} & {*sessions}
    for member in {*REMOTE_PEERS} & {*sessions}:
        for number in sessions[member].partitions:
            remote_owners = entries_of(TWO_REGIONS, "us")[number].owners
            assert remote_owners.index(member) == one.ring.owners(number).index(1)


def test_last_remaining_node_initializes_its_new_replicas_alone() -> None:
    """All other members were declared lost before the node could learn any reap generation."""
    one = OneNode(topology=some_topology(2, 1, regions=("eu", "us")), adopts=False)
    assert one.node.partitions.not_ready
    lost = [replace(member, state="lost" * (member.id == 2)) for member in one.topology.members]
    one.learn(successor_of(one.topology, 1, lost))
    one.sync()
    assert not one.node.partitions.not_ready
    assert not one.node.catch_up.count


def test_last_remaining_node_initializes_its_new_replicas_after_a_crash() -> None:
    one = OneNode(topology=some_topology(2, 1, regions=("eu", "us")), adopts=False)
    lost = [replace(member, state="lost" * (member.id == 2)) for member in one.topology.members]
    one.sync()
    one.ring = Ring(
        successor_of(one.topology, 1, lost)
    )  # The new topology was stored on disk but not yet applied.
    one.restart(clean=False).advance(1)
    assert not one.node.partitions.not_ready


def test_members_of_an_entirely_unreachable_region_are_not_replaced_as_dead() -> None:
    one = OneNode(topology=TWO_REGIONS, config=NodeConfig(replace_after_s=1))
    one.advance(2_000_000)
    one.node.members.gone.update(dict.fromkeys(LOCAL_PEERS + REMOTE_PEERS))
    controller = one.node.feature(Rebalancing).controller
    assert controller.find_dead() == LOCAL_PEERS


def test_unreachable_region_is_not_replaced_even_if_some_members_are_never_probed() -> None:
    """In a large cluster, remote members without data may have no neighbor in this region."""
    one = OneNode(topology=TWO_REGIONS, config=NodeConfig(replace_after_s=1))
    one.advance(2_000_000)
    one.env.on_demand = {6: None}
    one.node.members.gone.update(dict.fromkeys((*LOCAL_PEERS, 2, 4)))
    assert one.node.feature(Rebalancing).controller.find_dead() == LOCAL_PEERS


def test_nodes_with_new_disks_can_declare_the_other_region_lost() -> None:
    """Nodes with new disks may not vote, so the recovery does not wait for any votes."""
    named = [replace(founder, disk="01") for founder in TWO_REGIONS.members]
    one = OneNode(topology=successor_of(TWO_REGIONS, 1, named)).connect()
    for member in REMOTE_PEERS:
        one.disconnect(member)
    one.client.take()
    one.question(RecoverQuery(1, [], ["us"]))
    for member in LOCAL_PEERS:
        one.node.on_control(member, MoveProgressReport(Word(2, [], [], "02")))
    one.sync()  # The first sync stores the decision.
    one.advance(1)
    one.sync()  # The second sync lets the new topology take effect.
    assert one.node.ring.topology.regions == ("eu",)
    assert one.node.ring.epoch == 2 + RECOVERY_EPOCH_JUMP + one.me


def test_clock_skew_is_measured_only_within_the_local_region() -> None:
    one = OneNode(topology=TWO_REGIONS)
    clocks = one.node.clocks
    hour = 3_600_000_000
    for member in (*LOCAL_PEERS, *REMOTE_PEERS):
        clocks.on_response(member, one.env.now, one.env.wall + hour * (member in REMOTE_PEERS))
    assert {*clocks.offsets} == {*LOCAL_PEERS}
    assert not clocks.ours_is_skewed


def test_tombstone_is_not_reaped_while_the_remote_region_is_unreachable() -> None:
    one = connected_node()
    one.put(w=1, durability=0, flags=TOMBSTONE, value=b"")
    for member in REMOTE_PEERS:
        one.disconnect(member)
    one.advance(200_000_000)
    blocked = one.node.feature(TombstoneReaper).reaping.blockers
    assert {*blocked} == {*REMOTE_PEERS}


def test_pending_probe_to_remote_region_does_not_schedule_frequent_sweeps() -> None:
    def sleeps(member: int) -> bool:
        one = OneNode(topology=TWO_REGIONS).connect(member)
        one.advance(2 * NodeConfig().probe_interval_ms * 1000 + 2 * SWEEP_INTERVAL_US)
        assert one.unanswered[(member, False)], "it was probed"
        return one.node.next_deadline() > one.env.now + SWEEP_INTERVAL_US

    assert sleeps(REMOTE_PEERS[0])
    assert not sleeps(LOCAL_PEERS[0])
