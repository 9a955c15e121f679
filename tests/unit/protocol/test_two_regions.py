"""Tests a node in a cluster with two regions: quorums, remote reads and catching up."""

import pytest
from msgspec.structs import replace

from kvorum.base.config import NodeConfig
from kvorum.base.durations import NEW_REGION_WAIT, REAP_REPORT_WAIT
from kvorum.errors import QUORUM_NOT_MET
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP, successor_of
from kvorum.features.tombstones.feature import TombstoneReaper
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Word
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.node import SWEEP_INTERVAL_US
from kvorum.protocol.replicas.partition_state import ANY_COMPLETE_REPLICA
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.wire.batch_client import (
    NO_RECORD_CATCHING_UP,
    OP_GET,
    RANGE_CHUNK,
    RECORD_INCOMPLETE,
    USE_LARGE_CONNECTION,
)
from kvorum.wire.client_frames import FORWARDED, READ_FIRST, REPORT_READ, TOMBSTONE
from kvorum.wire.messages.membership_changes import MoveProgressReport, RecoverQuery
from kvorum.wire.messages.ranges import (
    RangeAnswer,
    RangeChunkResponse,
    RangeQuery,
    encode_chunk_message,
)
from kvorum.wire.messages.reaping import GenerationStates
from tests.support.fakes.recording import OneNode, a_record
from tests.support.members import some_members, some_topology
from tests.support.records import BOOK, dot, record_of_dots

TWO_REGIONS = some_topology(6, 3, regions=("eu", "us"))  # Members 1, 3 and 5 are in the region eu.
LOCAL_PEERS, REMOTE_PEERS = (3, 5), (2, 4, 6)
RECORD = record_of_dots([dot(1, 1)], [dot(1, 1)])


def connected_node(is_whole: bool = True) -> OneNode:
    """Return member 1, connected to all members. Its replicas are complete if ``is_whole``."""
    harness = OneNode(topology=TWO_REGIONS)
    if is_whole:
        partitions = range(harness.ring.partitions)
        harness.node.catch_up.on_synced(2, list(partitions), whole=partitions)
    return harness.connect()


def after_first_seconds(harness: OneNode) -> OneNode:
    """Let the time pass in which a new region delays requests, and then connect all members."""
    harness.advance(NEW_REGION_WAIT.us)
    return harness.connect()


def test_new_replicas_wait_to_learn_of_tombstone_purges_from_the_remote_region() -> None:
    """Otherwise, during a network partition, they would start at generation one and be stale."""
    harness = OneNode(topology=TWO_REGIONS, adopts=False)
    nothing = harness.node.partitions.bitmap(range(harness.ring.partitions))
    for member in LOCAL_PEERS:
        harness.node.on_control(member, GenerationStates([], nothing))
    harness.advance(3 * REAP_REPORT_WAIT.us)
    assert harness.node.partitions.not_ready
    harness.node.on_control(4, GenerationStates([]))
    harness.advance(REAP_REPORT_WAIT.us)
    assert not harness.node.partitions.not_ready


def test_replica_initializes_without_waiting_for_other_replicas_to_initialize() -> None:
    topology = some_topology(6, 1, regions=("eu", "us"))
    harness = OneNode(topology=topology, adopts=False)
    partitions = harness.node.partitions
    waiting = [
        number
        for number in partitions.initializing
        if entries_of(topology, "us")[number].owners != (2,)
    ]
    assert waiting[0] == 0, "partition 0 must be among those waiting"
    assert len(waiting) < len(partitions.initializing)
    nothing = partitions.bitmap(range(harness.ring.partitions))
    for member in (*LOCAL_PEERS, 2):
        harness.node.on_control(member, GenerationStates([], nothing))
    harness.advance(3 * REAP_REPORT_WAIT.us)
    assert [*partitions.initializing] == waiting


def test_new_replica_is_catching_up_until_it_syncs_with_a_complete_replica() -> None:
    harness = connected_node(is_whole=False)
    number = harness.partition_of()
    assert harness.node.partitions.get(number).awaited == (ANY_COMPLETE_REPLICA,)
    harness.node.catch_up.on_synced(4, [number])  # The replica of member 4 is also incomplete.
    assert harness.node.partitions.behind[number]
    harness.node.catch_up.on_synced(4, [number], whole=[number])
    assert not harness.node.partitions.behind[number]


def test_new_node_waits_for_a_complete_replica_after_learning_of_a_second_region() -> None:
    """The nodes start with the initial topology, which had only one region."""
    harness = OneNode(adopts=False)
    joined = some_members(4, regions=("", "", "", "us"))[3]
    harness.learn(successor_of(harness.topology, 1, [*harness.topology.members, joined]))
    assert all(
        ANY_COMPLETE_REPLICA in partition.awaited for partition in harness.node.partitions.held()
    )


def test_catch_up_stops_waiting_for_a_region_that_is_declared_lost() -> None:
    harness = connected_node(is_whole=False)
    lost = [
        replace(member, state="lost" * (member.region == "us")) for member in TWO_REGIONS.members
    ]
    harness.learn(successor_of(TWO_REGIONS, 1, lost))
    harness.sync()
    assert not harness.node.catch_up.count


def test_owners_in_the_remote_region_do_not_count_toward_the_write_quorum() -> None:
    harness = connected_node()
    harness.put(w=2)
    remote_targets = [member for member in REMOTE_PEERS if harness.asked(member)]
    assert len(remote_targets) == 1
    harness.accepts(remote_targets[0])
    harness.sync()
    assert not harness.client.payloads
    harness.accepts(3)
    assert harness.client.stored()


def respond_catching_up(harness: OneNode) -> None:
    """Let the other local owners respond that they have no record and are still catching up."""
    for member in LOCAL_PEERS:
        if harness.asked(member):
            harness.answers(member, NO_RECORD_CATCHING_UP)


def test_get_reads_from_remote_region_if_no_local_replica_is_complete() -> None:
    harness = connected_node(is_whole=False)
    harness.get(r=1)
    respond_catching_up(harness)
    (remote_owner,) = [member for member in REMOTE_PEERS if harness.asked(member)]
    assert [entry.op for entry in harness.asked(remote_owner)] == [OP_GET]
    harness.answers(remote_owner, a_record(RECORD))
    result = harness.client.found()
    assert result.siblings
    assert result.may_miss_acknowledged


def test_get_without_complete_local_replica_is_refused_during_network_partition() -> None:
    harness = after_first_seconds(OneNode(topology=TWO_REGIONS))
    for member in REMOTE_PEERS:
        harness.disconnect(member)
    harness.get(r=1)
    respond_catching_up(harness)
    assert "no complete replica of the key yet" in harness.client.refused().text


def test_put_without_complete_local_replica_goes_ahead_during_network_partition() -> None:
    harness = after_first_seconds(OneNode(topology=TWO_REGIONS))
    for member in REMOTE_PEERS:
        harness.disconnect(member)
    harness.put(flags=READ_FIRST | REPORT_READ, durability=0)
    respond_catching_up(harness)
    harness.accepts(LOCAL_PEERS[0])
    assert harness.client.stored().partial_read


def test_first_complete_replica_needs_every_region_since_its_last_loss() -> None:
    node = OneNode(topology=some_topology(3, 1, regions=("eu", "us", "asia"))).node

    def is_behind_after_sync_with(member: int) -> bool:
        node.catch_up.on_synced(member, [0], regional=[0])
        return bool(node.partitions.behind[0])

    assert is_behind_after_sync_with(2)
    assert is_behind_after_sync_with(2)
    node.catch_up.on_record_lost(0)
    assert is_behind_after_sync_with(3)
    assert not is_behind_after_sync_with(2)


def test_get_is_refused_if_the_coordinator_catches_up_only_after_reading_its_replica():
    harness = after_first_seconds(OneNode(topology=TWO_REGIONS))
    for member in REMOTE_PEERS:
        harness.disconnect(member)
    harness.get(r=1)
    partitions = harness.node.partitions
    for partition in list(partitions.awaiting.values()):
        partitions.await_members(partition, ())
    respond_catching_up(harness)
    assert harness.client.refused().code == QUORUM_NOT_MET


def test_fallback_node_refuses_get_if_no_complete_replica_is_reachable() -> None:
    """The fallback node cannot know whether the owners' missing data is in another region."""
    harness = after_first_seconds(OneNode(topology=some_topology(8, 2, regions=("eu", "us"))))
    for member in (2, 4, 6, 8):
        harness.disconnect(member)
    key = next(key for key in map(b"%d".__mod__, range(99)) if 1 in harness.fallbacks_of(key))
    harness.get(key=key, r=1, flags=FORWARDED)
    for member in (3, 5, 7):
        if harness.asked(member):
            harness.answers(member, (RECORD_INCOMPLETE, b""))
    assert "no complete replica of the key yet" in harness.client.refused().text


def test_cross_region_anti_entropy_pairs_owners_by_preference_list_position() -> None:
    harness = connected_node()
    sessions = harness.node.anti_entropy.sessions
    assert {*REMOTE_PEERS} & {*sessions}
    for member in {*REMOTE_PEERS} & {*sessions}:
        for number in sessions[member].partitions:
            remote_owners = entries_of(TWO_REGIONS, "us")[number].owners
            assert remote_owners.index(member) == harness.ring.owners(number).index(1)


def test_last_remaining_node_initializes_its_new_replicas_alone() -> None:
    """All other members were declared lost before the node could learn any reap generation."""
    harness = OneNode(topology=some_topology(2, 1, regions=("eu", "us")), adopts=False)
    assert harness.node.partitions.not_ready
    lost = [replace(member, state="lost" * (member.id == 2)) for member in harness.topology.members]
    harness.learn(successor_of(harness.topology, 1, lost))
    harness.sync()
    assert not harness.node.partitions.not_ready
    assert not harness.node.catch_up.count


def test_last_remaining_node_initializes_its_new_replicas_after_a_crash() -> None:
    harness = OneNode(topology=some_topology(2, 1, regions=("eu", "us")), adopts=False)
    lost = [replace(member, state="lost" * (member.id == 2)) for member in harness.topology.members]
    harness.sync()
    harness.ring = Ring(
        successor_of(harness.topology, 1, lost)
    )  # The new topology was stored on disk but not yet applied.
    harness.restart(clean=False).advance(1)
    assert not harness.node.partitions.not_ready


def test_members_of_an_entirely_unreachable_region_are_not_replaced_as_dead() -> None:
    harness = OneNode(topology=TWO_REGIONS, config=NodeConfig(replace_after_s=1))
    harness.advance(2_000_000)
    harness.node.members.gone.update(dict.fromkeys(LOCAL_PEERS + REMOTE_PEERS))
    controller = harness.node.feature(Rebalancing).controller
    assert controller.find_dead() == LOCAL_PEERS


def test_unreachable_region_is_not_replaced_even_if_some_members_are_never_probed() -> None:
    """In a large cluster, remote members without data may have no neighbor in this region."""
    harness = OneNode(topology=TWO_REGIONS, config=NodeConfig(replace_after_s=1))
    harness.advance(2_000_000)
    harness.env.on_demand = {6: None}
    harness.node.members.gone.update(dict.fromkeys((*LOCAL_PEERS, 2, 4)))
    assert harness.node.feature(Rebalancing).controller.find_dead() == LOCAL_PEERS


def test_nodes_with_new_disks_can_declare_the_other_region_lost() -> None:
    """Nodes with new disks may not vote, so the recovery does not wait for any votes."""
    named = [replace(founder, disk="01") for founder in TWO_REGIONS.members]
    harness = OneNode(topology=successor_of(TWO_REGIONS, 1, named)).connect()
    for member in REMOTE_PEERS:
        harness.disconnect(member)
    harness.client.take()
    harness.question(RecoverQuery(1, [], ["us"]))
    for member in LOCAL_PEERS:
        harness.node.on_control(member, MoveProgressReport(Word(2, [], [], "02")))
    harness.sync()  # The first sync stores the decision.
    harness.advance(1)
    harness.sync()  # The second sync lets the new topology take effect.
    assert harness.node.ring.topology.regions == ("eu",)
    assert harness.node.ring.epoch == 2 + RECOVERY_EPOCH_JUMP + harness.me


def test_clock_skew_is_measured_only_within_the_local_region() -> None:
    harness = OneNode(topology=TWO_REGIONS)
    clocks = harness.node.peer_clocks
    hour = 3_600_000_000
    for member in (*LOCAL_PEERS, *REMOTE_PEERS):
        clocks.on_response(
            member, harness.env.now, harness.env.wall + hour * (member in REMOTE_PEERS)
        )
    assert {*clocks.offsets} == {*LOCAL_PEERS}
    assert not clocks.ours_is_skewed


@pytest.mark.long
def test_tombstone_is_not_purged_while_the_remote_region_is_unreachable() -> None:
    harness = connected_node()
    harness.put(w=1, durability=0, flags=TOMBSTONE, value=b"")
    for member in REMOTE_PEERS:
        harness.disconnect(member)
    harness.advance(200_000_000)
    blocked = harness.node.feature(TombstoneReaper).reaping.blockers
    assert {*blocked} == {*REMOTE_PEERS}


def test_pending_probe_to_a_remote_region_does_not_cause_frequent_wakeups() -> None:
    def sleeps(member: int) -> bool:
        harness = OneNode(topology=TWO_REGIONS).connect(member)
        harness.advance(2 * NodeConfig().probe_interval_ms * 1000 + 2 * SWEEP_INTERVAL_US)
        assert harness.unanswered[(member, False)], "it was probed"
        return harness.node.next_deadline() > harness.env.now + SWEEP_INTERVAL_US

    assert sleeps(REMOTE_PEERS[0])
    assert not sleeps(LOCAL_PEERS[0])


def fallback_node_without_owners() -> tuple[OneNode, bytes]:
    """Return a fallback node and a key whose owners in the node's region are all down."""
    harness = OneNode(topology=some_topology(8, 2, regions=("eu", "us"))).connect()
    key = next(key for key in map(b"%d".__mod__, range(99)) if 1 in harness.fallbacks_of(key))
    for owner in harness.owners_of(key):
        harness.disconnect(owner)
    return harness, key


def test_range_read_from_another_region_takes_one_round_trip() -> None:
    harness, key = fallback_node_without_owners()
    harness.question(RangeQuery(5, DEFAULT_TABLE_ID, key, b"", None, False, 9, True, 1, 1))
    assert not any(harness.asked(member) for member in (2, 4, 6, 8))
    (owner,) = [member for member in (2, 4, 6, 8) if harness.asked(member, large=True)]
    start = harness.key(key)
    chunk = RangeChunkResponse(start, end_of_key(start), False, [], [(b"row", BOOK)])
    harness.answers(owner, (RANGE_CHUNK, encode_chunk_message(chunk)), large=True)
    assert [sort_key for sort_key, _ in harness.client.message(RangeAnswer).rows] == [b"row"]


@pytest.mark.parametrize("arrives", [True, False])
def test_fallback_node_does_not_report_a_large_remote_record_as_missing(arrives: bool) -> None:
    harness, key = fallback_node_without_owners()
    harness.get(key=key, r=1, flags=FORWARDED)
    (owner,) = [member for member in (2, 4, 6, 8) if harness.asked(member)]
    harness.answers(owner, USE_LARGE_CONNECTION)
    if arrives:
        harness.answers(owner, a_record(RECORD), large=True)
        assert harness.client.found().siblings
    else:
        harness.advance(harness.config.request_timeout_ms * 1000 + SWEEP_INTERVAL_US)
        assert "did not arrive in time" in harness.client.refused().text
