"""``kvorum status`` for machines that run several nodes."""

import json
from contextlib import nullcontext
from typing import Any
from unittest.mock import create_autospec

import pytest
from msgspec.structs import replace

from kvorum.cli.cluster import status
from kvorum.cli.framework.output import out
from kvorum.client.sync_client import Client
from kvorum.errors import NoNodeReachable
from kvorum.model.cluster.topology import Topology
from kvorum.status.consumers import NO_CONSUMERS
from kvorum.testing import Cluster
from kvorum.wire.messages import PeerStatus, StatusAnswer
from tests.support.command_line import kvorum
from tests.support.machine_topologies import (
    grown_from_single_nodes,
    machines_topology,
    placed_by_node,
)
from tests.support.mentions import assert_mentions
from tests.unit.status.test_fault_tolerance import ATOMIC, PLAIN

THREE = machines_topology(3, 4, ("north", "south", "west"))
M3 = ("m3-1", "m3-2", "m3-3", "m3-4")
RESTART = "kvorum serve --name m3 --data /data"
HOUR_US = 3_600_000_000


@pytest.fixture(scope="module")
def healthy() -> StatusAnswer:
    """The status of a node without problems."""
    with Cluster() as cluster:
        cluster.sleep(30)
        return cluster.client().status("a")


@pytest.fixture
def client(healthy: StatusAnswer, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(out, "as_json", False)  # Later tests must not inherit --json.
    fake = create_autospec(Client)
    fake.status.return_value = healthy
    fake.tables.return_value = [PLAIN, ATOMIC]
    fake.consumers.return_value = []
    monkeypatch.setattr(status, "connect_to", lambda *_: nullcontext(fake))
    monkeypatch.setattr(status, "tables_of", lambda *_: fake.tables())
    monkeypatch.setattr(status, "consumer_state", lambda *_: NO_CONSUMERS)
    return fake


def serve(client: Any, topology: Topology, apart: tuple[str, ...] = (), respond: bool = False):
    """Let the nodes in ``apart`` and all others consider each other dead."""
    statuses = {
        member.name: replace(client.status(""), member=member.id, name=member.name)
        for member in topology.members
    }
    healthy = client.status("").peers[0]
    dead = replace(healthy, connected=False, belief="dead", believed_for=HOUR_US, hints=5)

    def peers_of(node: str) -> list[PeerStatus]:
        return [
            replace(
                dead if (node in apart) != (peer in apart) else healthy,
                name=peer,
                member=answer.member,
            )
            for peer, answer in statuses.items()
            if peer != node
        ]

    client.topology = client.learn_topology.return_value = topology
    client.statuses.return_value = {
        name: replace(
            answer,
            uptime=HOUR_US,
            topology_epoch=topology.epoch,
            peers=peers_of(name),
            commands=dict.fromkeys(apart, RESTART),
        )
        if respond or name not in apart
        else NoNodeReachable("10.0.0.3:7401: Connection refused")
        for name, answer in statuses.items()
    }


def messages() -> list[str]:
    """Return the lines of the status that are about a node or a machine."""
    lines = kvorum("status").out.splitlines()
    return [line for line in lines if line.startswith(("m1", "m2", "m3")) and ": " in line]


def test_dead_machine_is_one_message(client: Any) -> None:
    serve(client, THREE, M3)
    [message] = messages()
    assert_mentions(message, "m3", "4 nodes", "Connection refused", "1 h", RESTART)
    rows = [line.split("\t") for line in kvorum("status").out.splitlines()]
    assert ["m1", "10.0.0.1", "north", "4", "up"] in rows
    assert ["m3", "10.0.0.3", "west", "4", "no answer"] in rows
    assert [row[:3] for row in rows if row[1:2] == ["m3"]] == [
        ["m1", "m3", "80"],
        ["m2", "m3", "80"],
    ]
    assert [row[-1] for row in rows if row[0] == "m3-4"] == ["west"]
    assert len(json.loads(kvorum("status", "--json").out)["nodes"]["m1-1"]["problems"]) >= 4


def test_dead_node_is_one_message_that_does_not_suggest_starting_its_machine(client: Any) -> None:
    serve(client, THREE, ("m3-2",))
    [message] = messages()
    assert message.startswith("m3-2: ")
    assert RESTART not in message


@pytest.mark.wording("the sentence that summarizes a network partition")
@pytest.mark.parametrize("cores", [1, 2, 4])
def test_cut_off_machine_is_one_line_and_the_others_are_healthy(client: Any, cores: int) -> None:
    topology = grown_from_single_nodes(machines_topology(3, cores))
    serve(client, topology, tuple(one.name for one in topology.members[cores:-cores]), respond=True)
    result = kvorum("status")
    assert (messages(), result.out.count("m2 is cut off from m1 and m3")) == ([], 1)
    assert_mentions(result.out, "16 with 2 of 3 owners up")
    assert_mentions(result.err, "remain available", "one more")
    rows = [line.split("\t") for line in result.out.splitlines()]
    troubled = {row[0][:2] for row in rows if "up, see below" in row or "cut off" in row}
    assert troubled == {"m2"}
    document = json.loads(kvorum("status", "--json").out)
    reasons = json.loads(kvorum("status", "--check", "--json").out)["reasons"]
    assert document["network_partitions"] == reasons == ["m2 is cut off from m1 and m3"]


def test_two_separated_survivors_are_an_outage_also_for_reads(client: Any) -> None:
    serve(client, THREE, M3, respond=True)
    client.statuses.return_value |= {f"m1-{core}": NoNodeReachable("down") for core in (1, 2, 3, 4)}
    for answer in client.statuses.return_value.values():
        for peer in getattr(answer, "peers", ()):
            if peer.name.startswith("m1"):
                peer.connected = False
    result = kvorum("status")
    assert_mentions(result.out, "Outage", "m2 is cut off from m3")
    assert_mentions(result.err, "cannot be read")


def test_postponed_tombstone_removal_does_not_mark_a_machine(client: Any) -> None:
    serve(client, THREE)
    client.statuses.return_value["m1-1"].reaping_blocked = {"m3-1": 5}
    [message] = messages()
    assert_mentions(message, "tombstones", "m3-1")
    assert "m1\t10.0.0.1\tnorth\t4\tup\n" in kvorum("status").out


def test_status_asks_for_a_machine_if_there_are_too_few(client: Any) -> None:
    serve(client, machines_topology(2, 4))
    assert_mentions(kvorum("status").err, "3 replicas", "2 machines", "Add a machine")


def test_check_answers_for_the_named_machine(client: Any) -> None:
    serve(client, THREE)
    assert kvorum("status", "--check", "m2") == (0, "ok: it is safe to restart machine m2\n", "")
    assert_mentions(kvorum("status", "--check").out, "ok", "one machine")
    assert kvorum("status", "--check", "m9").code == 1
    assert kvorum("status", "m2").code == 2
    serve(client, THREE, M3)
    refused = kvorum("status", "--check", "m2")
    assert (refused.code, len(refused.out.splitlines())) == (1, 2)


def test_cluster_of_two_machines_can_spare_a_node_but_no_machine(client: Any) -> None:
    serve(client, machines_topology(2, 4))
    assert kvorum("status", "--check", "m2-1").code == 0
    assert kvorum("status", "--check", "m2").code == 1
    unnamed = kvorum("status", "--check")
    assert unnamed.code == 0
    assert_mentions(unnamed.out, "one node", "note", "machine m1")


@pytest.mark.parametrize("name", [[], ["m1"]])
def test_check_fails_and_names_the_remedy_if_replicas_share_a_machine(client: Any, name) -> None:
    serve(client, placed_by_node(machines_topology(3, 2, ("",))))
    refused = kvorum("status", "--check", *name)
    assert refused.code == 1
    assert_mentions(refused.out, "machine m1", "16 partitions", "kvorum spread")
    assert kvorum("status", "--check", "m1-1").code == 0
