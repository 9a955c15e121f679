"""The states and problems that the status reports for each node."""

import msgspec

from kvorum.errors import NoNodeReachable
from kvorum.features.rebalancing.transitions import successor_of
from kvorum.model.cluster.topology import Member
from kvorum.status.node_states import STARTUP_GRACE_US, faults_of, problems_of, states_of
from kvorum.status.rebalance_progress import moves_of
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions


def test_long_durations_are_shown_in_days() -> None:
    """A node that has been down for three days must not be shown as "dead, for 259200 s"."""
    status = OneNode().connect().node.status(0)
    days = 3 * 86_400_000_000
    peer = msgspec.structs.replace(
        status.peers[0], belief="dead", believed_for=days, hints=2, hints_waiting=days
    )
    problems = problems_of(msgspec.structs.replace(status, peers=[peer]))
    [down] = [problem for problem in problems if " down " in problem]
    assert_mentions(down, f"node {peer.name}", "3 d 0 h")
    [hints] = [problem for problem in problems if "hinted writes" in problem]
    assert_mentions(hints, f"node {peer.name}", "3 d 0 h", "2 waiting")


def test_node_is_not_blamed_for_missing_connections_to_unreachable_peers() -> None:
    harness = OneNode()  # This node has no connections to its peers.
    status = msgspec.structs.replace(harness.node.status(0), uptime=STARTUP_GRACE_US)
    assert faults_of(status, ["b"]) == ["is not connected to node c"]
    assert faults_of(status, ["b", "c"]) == []
    assert "is not connected to node b" in problems_of(status)


def test_missing_connections_are_not_a_problem_during_the_startup_grace_period() -> None:
    change = msgspec.structs.replace
    alone = change(OneNode().node.status(0), partitions_behind=0, partitions_not_ready=0)
    healthy = change(
        OneNode().connect().node.status(0),
        partitions_behind=0,
        partitions_not_ready=0,
        uptime=STARTUP_GRACE_US,
    )
    missing = change(healthy, peers=[change(healthy.peers[0], connected=False), *healthy.peers[1:]])
    name = healthy.peers[0].name
    statuses = {"a": missing, "b": healthy, "c": healthy, name: alone}
    assert set(states_of(some_topology(3), statuses).values()) == {"up"}
    late = change(alone, uptime=STARTUP_GRACE_US)
    states = states_of(some_topology(3), {**statuses, name: late})
    assert states == {"a": "up", "b": "has trouble", "c": "up"}, "only b is cut off"


def test_joining_or_catching_up_node_is_not_reported_as_faulty() -> None:
    first = some_topology(3, partitions=8)
    joined = successor_of(first, 1, (*first.members, Member(4, "d", "127.0.0.1", 7404)))
    change = msgspec.structs.replace
    healthy = change(
        OneNode().connect().node.status(0), partitions_behind=0, partitions_not_ready=0
    )
    coming = change(healthy, partitions_owned=0, partitions_coming=6, partitions_behind=6)
    statuses = {"a": healthy, "b": change(healthy, partitions_behind=3), "c": healthy}
    silent = NoNodeReachable("Connection refused")
    up = {"a": "up", "b": "catches up", "c": "up"}
    assert states_of(joined, {**statuses, "d": silent}) == {**up, "d": "joins"}
    assert states_of(joined, {**statuses, "d": coming}) == {**up, "d": "joins"}
    [problem] = problems_of(coming)
    assert_mentions(problem, "receiving", "6", "0 records")
    dead = change(healthy.peers[0], name="d", belief="dead")
    believed = {**statuses, "a": change(healthy, peers=[dead]), "d": silent}
    assert states_of(joined, believed)["d"] == "no answer"


def test_new_cluster_reports_no_missing_replicas() -> None:
    topology = some_topology(3, partitions=8)
    status = OneNode().connect().node.status(0)
    new = msgspec.structs.replace(
        status, start_count=1, partitions_owned=8, partitions_behind=8, partitions_coming=0
    )
    assert moves_of(topology, dict.fromkeys("abc", new)).missing == 0
    restarted = msgspec.structs.replace(new, start_count=2)
    assert moves_of(topology, dict.fromkeys("abc", restarted)).missing == 24
