"""Commands that accept a machine in place of a node."""

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import ANY, create_autospec

import pytest

from kvorum.cli.cluster import clear_rollback, members, placement
from kvorum.cli.cluster.removal_checks import with_state
from kvorum.cli.framework.output import out
from kvorum.client.sync_client import Client
from kvorum.errors import NoNodeReachable
from kvorum.model.cluster.topology import Topology, decode_topology
from tests.support.command_line import kvorum
from tests.support.disk_statuses import statuses_with
from tests.support.machine_topologies import grown_from_single_nodes, machines_topology
from tests.support.mentions import assert_mentions

THREE, FOUR = machines_topology(3, 2), machines_topology(4, 2)
GROWN = grown_from_single_nodes(FOUR)


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The client of all commands, which records the changes that they request."""
    monkeypatch.setattr(out, "as_json", False)  # Later tests must not inherit --json.
    fake = create_autospec(Client)
    fake.change_member.return_value = fake.recover_topology.return_value = 7
    for module in (clear_rollback, members, placement):
        monkeypatch.setattr(module, "connect_to", lambda *_, **__: nullcontext(fake))
    monkeypatch.setattr(members, "tables_of", lambda *_: [])
    return fake


def serve(client: Any, topology: Topology, *down: str, used_gb: int = 1) -> None:
    client.topology = client.learn_topology.return_value = topology
    silent = dict.fromkeys(down, NoNodeReachable("down"))
    client.statuses.return_value = statuses_with(topology, used_gb, 100 - used_gb) | silent


def changes(client: Any) -> list[tuple[str, str]]:
    return [call.args for call in client.change_member.call_args_list]


def test_init_lists_the_nodes_of_each_machine(tmp_path: Path) -> None:
    file = tmp_path / "topology.json"
    machines = ["m1=10.0.0.1:7401,cores=2,zone=x", "m2=10.0.0.2:9000,zone=y,weight=2,cores=2"]
    words = [f"--machine={text}" for text in [*machines, "c=10.0.0.3:7401,cores=1,zone=z"]]
    assert kvorum("init", str(file), *words, "--partitions", "16").code == 0
    listed = decode_topology(file.read_bytes()).members
    assert [(m.id, m.name, m.address, m.zone, m.weight) for m in listed] == [
        (1, "m1-1", "10.0.0.1:7401", "x", 1),
        (2, "m1-2", "10.0.0.1:7402", "x", 1),
        (3, "m2-1", "10.0.0.2:9000", "y", 2),
        (4, "m2-2", "10.0.0.2:9001", "y", 2),
        (5, "c", "10.0.0.3:7401", "z", 1),
    ]


@pytest.mark.parametrize(
    "rest", ["1,cores=0", "1,cores", "1,cores=257", "1,cores=2,cores=2", "65535,cores=2"]
)
def test_init_refuses_an_invalid_number_of_cores(rest: str, tmp_path: Path) -> None:
    assert kvorum("init", str(tmp_path / "t"), f"--node=m=10.0.0.1:{rest}").code == 2
    assert not (tmp_path / "t").exists()


@pytest.mark.parametrize("names", [["m4"], ["10.0.0.4"], ["m4-1", "m4-2"], ["m4-1", "m4"]])
def test_all_nodes_of_a_machine_leave_together(client: Any, names: list[str]) -> None:
    serve(client, FOUR)
    result = kvorum("leave", *names, "--no-wait", "--json")
    assert json.loads(result.out)["nodes"] == ["m4-1", "m4-2"]
    assert changes(client) == [("m4-1", "leave"), ("m4-2", "leave")]


def test_interrupted_leave_of_a_machine_can_be_continued_or_undone(client: Any) -> None:
    serve(client, with_state(FOUR, FOUR.members[6:7], "leaving"))
    assert kvorum("leave", "m4", "--no-wait").code == kvorum("leave", "m4", "--undo").code == 0
    assert changes(client) == [("m4-2", "leave"), ("m4-1", "stay")]


@pytest.mark.parametrize(
    ("topology", "used_gb", "words", "expected"),
    [
        (THREE, 1, ["m3"], ["2 machines", "--fewer-copies"]),
        (THREE, 1, ["m2", "m3"], ["n=3", "--fewer-copies"]),
        (THREE, 1, ["m1", "m2", "m3", "--fewer-copies"], ["no node"]),
        (FOUR, 60, ["m4"], ["kvorum leave m4 --ignore-disk-space"]),
        (FOUR, 1, ["m4", "m5"], ["'m5'", "m1, m2, m3, m4"]),
        (FOUR, 1, ["m4", "--undo"], ["not leaving"]),
    ],
)
def test_refused_leave_changes_no_node(client: Any, topology, used_gb, words, expected) -> None:
    serve(client, topology, used_gb=used_gb)
    result = kvorum("leave", *words, "--no-wait")
    assert (result.code, changes(client)) == (1, [])
    assert_mentions(result.err, *expected)


def test_third_machine_leaves_only_with_consent_but_one_of_its_nodes_needs_none(client) -> None:
    serve(client, THREE)
    assert_mentions(kvorum("plan", "--leave", "m3").err, "3 replicas", "2 machines")
    assert kvorum("leave", "m3-2", "--no-wait") == (0, ANY, "")
    result = kvorum("leave", "m3", "--no-wait", "--fewer-copies")
    assert (result.code, len(changes(client))) == (0, 3)
    assert_mentions(result.err, "2 machines")


def test_machine_is_removed_only_if_none_of_its_nodes_responds(client: Any) -> None:
    serve(client, FOUR, "m4-1")
    refused = kvorum("remove", "m4", "--lost")
    assert (refused.code, changes(client)) == (1, [])
    assert_mentions(refused.err, "m4-2", "kvorum leave m4")
    serve(client, FOUR, "m4-1", "m4-2")
    assert json.loads(kvorum("remove", "m4", "--lost", "--json").out)["machine"] == "m4"
    assert changes(client) == [("m4-1", "lose"), ("m4-2", "lose")]


def test_other_membership_commands_accept_a_machine(client: Any) -> None:
    serve(client, FOUR)
    assert kvorum("set-node", "m2", "--zone", "south").code == 0
    assert changes(client) == [("m2-1", "set"), ("m2-2", "set")]
    assert kvorum("topology", "recover", "--without", "m1", "--yes").code == 0
    client.recover_topology.assert_called_once_with(["m1-1", "m1-2"])
    plan = kvorum("plan", "--leave", "m1", "--join", "m5=10.0.0.5:7401,cores=2,zone=m5", "--json")
    shares = [share["name"] for share in json.loads(plan.out)["then"]["shares"]]
    assert shares == [f"m{machine}-{core}" for machine in (2, 3, 4, 5) for core in (1, 2)]


@pytest.mark.parametrize(
    "command",
    ["leave m4", "leave m3-2 m4", "remove m4 --lost", "topology recover --without m4 --yes"],
)
def test_removal_refuses_a_name_of_both_a_node_and_its_machine(client: Any, command: str) -> None:
    serve(client, GROWN, "m4", "m4-2")
    result = kvorum(*command.split())
    assert (result.code, changes(client), client.recover_topology.called) == (1, [], False)
    assert_mentions(result.err, "m4-2", "10.0.0.4", "10.0.0.4:7401")


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("leave 10.0.0.4 --no-wait", ["m4", "m4-2"]),
        ("leave m4 m4-2 --no-wait", ["m4", "m4-2"]),
        ("leave 10.0.0.4:7401 --no-wait", ["m4"]),
        ("leave m4-2 --no-wait", ["m4-2"]),
        ("set-node m4 --zone south", ["m4", "m4-2"]),
        ("set-node 10.0.0.4:7401 --weight 2", ["m4"]),
    ],
)
def test_grown_machine_and_its_first_node_can_each_be_named(client, command, expected) -> None:
    serve(client, GROWN)
    document = json.loads(kvorum(*command.split(), "--json").out)
    assert document["nodes"] == [name for name, _ in changes(client)] == expected
    assert ("node" in document) == ("10.0.0.4 " not in command)


def test_force_removal_checks_the_disks_of_the_survivors(client: Any) -> None:
    serve(client, THREE, "m3-1", "m3-2", used_gb=50)
    refused = kvorum("remove", "m3", "--lost")
    assert (refused.code, changes(client)) == (1, [])
    assert_mentions(refused.err, "75%", "kvorum remove m3 --lost --ignore-disk-space")
    assert kvorum("remove", "m3", "--lost", "--ignore-disk-space").code == 0
    serve(client, THREE, "m3-1", "m3-2", used_gb=40)
    assert kvorum("remove", "m3", "--lost").code == 0


def test_rollback_warnings_of_a_machine_are_cleared_together(client: Any) -> None:
    serve(client, THREE)
    statuses = client.statuses.return_value
    client.status.side_effect = statuses.get
    for name in ("m1-1", "m2-1", "m2-2"):
        statuses[name].rollback_detected = 1
    assert json.loads(kvorum("clear-rollback", "m2", "--json").out)["cleared"]
    assert [call.args for call in client.clear_rollback.call_args_list] == [("m2-1",), ("m2-2",)]
