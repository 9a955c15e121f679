"""The commands that read and write data, run against a simulated cluster."""

import json
from datetime import datetime, timedelta
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

import kvorum
from kvorum.status.node_states import STARTUP_GRACE_US
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.mentions import assert_mentions


def test_get_with_wait_option_returns_when_the_value_changes(
    terminal: Terminal, cluster: Cluster
) -> None:
    def write(value: bytes) -> None:
        cluster.sleep(0.3)
        with kvorum.connect(cluster.addresses) as other:
            other.table("default").set("job", value)

    assert terminal.run("get", "job", "--wait", "0.1") == 3
    newest: list[str] = []
    for value in (b"10 %", b"20 %"):
        writing = Thread(target=write, args=(value,))
        writing.start()
        assert terminal.run("get", "job", "--wait", "60", "--json", *newest) == 0
        document = terminal.document()
        assert document["values"] == [{"text": value.decode()}]
        newest = ["--context", str(document["context"])]
        writing.join()
    assert terminal.run("get", "job", *newest) == 2
    assert "--wait" in terminal.stderr


def test_get_shows_all_siblings_and_put_replaces_them(terminal: Terminal) -> None:
    assert terminal.run("put", "cart", "book", "--blind") == 0
    assert terminal.run("put", "cart", "pen", "--blind") == 0
    for options in ([], ["--wait", "1"]):
        assert terminal.run("get", "cart", *options) == 5
        assert sorted(terminal.stdout.split()) == [b"book", b"pen"]
        assert "2 siblings" in terminal.stderr
    for options in (["--one"], ["--raw"], ["--one", "--json"]):
        assert (terminal.run("get", "cart", *options), terminal.stdout) == (5, b"")
    assert terminal.run("get", "cart", "--json") == 0
    assert len(terminal.document()["values"]) == 2
    assert terminal.run("put", "cart", "book,pen") == 0
    assert "replaced 2 siblings" in terminal.stderr
    assert terminal.run("get", "cart", "--one") == 0
    assert terminal.stdout == b"book,pen\n"


def test_context_from_json_output_is_accepted_by_put_and_delete(terminal: Terminal) -> None:
    terminal.run("put", "note", "1")
    assert terminal.run("get", "note", "--json") == 0
    context = str(terminal.document()["context"])
    terminal.run("put", "note", "2", "--blind")
    assert terminal.run("put", "note", "3", "--context", context) == 0
    terminal.run("get", "note")
    assert sorted(terminal.stdout.split()) == [b"2", b"3"]
    assert terminal.run("get", "other", "--json") == 3
    assert terminal.run("put", "other", "x", "--context", context) == 1
    assert "context" in terminal.stderr
    assert terminal.run("delete", "note", "--context", context) == 0


def test_malformed_context_is_rejected(terminal: Terminal) -> None:
    assert terminal.run("put", "k", "v", "--context", "AAAA") == 1
    assert terminal.run("put", "k", "v", "--context", "not base64") == 2


def test_empty_context_is_rejected_instead_of_writing_blindly(terminal: Terminal) -> None:
    terminal.run("put", "precious", "1")
    for command in (
        ["put", "precious", "2"],
        ["delete", "precious"],
        ["trace", "put", "precious", "2"],
    ):
        assert terminal.run(*command, "--context", "") == 2
        assert "--blind" in terminal.stderr
    terminal.run("get", "precious")
    assert terminal.stdout == b"1\n"


def test_binary_values_and_hex_keys_round_trip(terminal: Terminal, tmp_path: Path) -> None:
    file = tmp_path / "value"
    file.write_bytes(bytes(range(256)))
    assert terminal.run("put", "blob", "--file", str(file)) == 0
    assert terminal.run("get", "blob", "--raw") == 0
    assert terminal.stdout == bytes(range(256))
    assert terminal.run("get", "blob", "--json") == 0
    assert terminal.document()["values"] != []
    assert terminal.run("put", "00ff", "x", "--hex-key", "--sort-key", "01") == 0
    assert terminal.run("get", "00ff", "--hex-key", "--sort-key", "01") == 0
    assert terminal.run("get", "00ff", "--hex-key") == 3


def test_delete_without_a_context_keeps_existing_values(terminal: Terminal) -> None:
    terminal.run("put", "seen by nobody", "book")
    assert terminal.run("delete", "seen by nobody", "--blind") == 0
    assert terminal.run("get", "seen by nobody", "--json") == 0
    document = terminal.document()
    assert document["values"] == [{"text": "book"}]
    assert document["deleted"] is False
    assert terminal.run("delete", "never was", "--blind") == 0, "nothing is read first"
    assert terminal.run("delete", "never was", "--blind", "--context", "AA") == 2


def test_put_stores_content_type_and_ttl(terminal: Terminal) -> None:
    options = ("--content-type", "text/plain", "--ttl", "3600")
    assert terminal.run("put", "dated", "v", *options) == 0
    terminal.run("get", "dated", "--json")
    (sibling,) = terminal.document()["siblings"]
    assert sibling["content_type"] == "text/plain"
    written, expires = (
        datetime.fromisoformat(sibling[name]) for name in ("written_at", "expires_at")
    )
    assert expires - written == timedelta(hours=1)


def test_write_commands_and_table_commands_can_print_json(terminal: Terminal) -> None:
    for command in (["put", "told", "v", "--w", "3"], ["delete", "told", "--w", "3"]):
        assert terminal.run(*command, "--json") == 0
        document = terminal.document()
        assert (document["outcome"], document["key"], document["w"]) == ("ok", "told", 3)
        acks = document["acks"]
        assert sorted(str(ack["node"]) for ack in acks) == ["a", "b", "c"]
        assert document["context"]
        assert len(str(document["put_id"])) == 32
        assert terminal.stderr == ""
    assert terminal.run("table", "create", "brief", "--r", "1", "--json") == 0
    created = terminal.document()
    assert terminal.run("table", "show", "brief", "--json") == 0
    assert terminal.document() == created
    assert (created["name"], created["r"], created["unreached"]) == ("brief", 1, [])
    assert terminal.run("table", "drop", "brief", "--yes", "--json") == 0
    assert terminal.document() == {"outcome": "ok", "dropped": "brief"}


def test_bad_requests_are_refused_with_the_reason(terminal: Terminal) -> None:
    for arguments, expected in (
        (("get", "k", "--table", "none"), "none"),
        (("get", "k", "--r", "9"), "r=9"),
        (("put", "k", "v", "--w", "9"), "w=9"),
        (("put", "", "v"), "key is empty"),
        (("put", "k" * 3000, "v"), "3000"),
        (("put", "k", "v", "--durability", "one"), "disk"),
        (("get", "k", "--table", "none", "--json"), '"kind": "UnknownTable"'),
    ):
        assert terminal.run(*arguments) == 1, arguments
        assert expected in terminal.stderr, arguments


def test_table_commands_manage_the_whole_life_cycle_of_a_table(terminal: Terminal) -> None:
    create = ("table", "create", "logs", "--resolution", "lww", "--r", "1", "--ttl", "60")
    assert terminal.run(*create) == 0
    assert terminal.run(*create) == 0
    assert terminal.run("table", "create", "logs", "--r", "2") == 1
    assert terminal.run("table", "list") == 0
    assert b"logs\t1\t2\tlww\tnone\tyes\t60\t\t\t0\t0 B\n" in terminal.stdout
    assert terminal.run("table", "set", "logs", "--w", "3", "--strict", "--json") == 0
    described = terminal.document()
    assert (described["r"], described["w"], described["sloppy"]) == (1, 3, False)
    assert terminal.run("put", "k", "v", "--table", "logs") == 0
    assert terminal.run("table", "show", "logs") == 0
    assert b"r, w\t1, 3 of n=3" in terminal.stdout
    assert terminal.run("table", "drop", "logs", "--yes") == 0
    assert terminal.run("table", "show", "logs") == 1
    assert terminal.run("get", "k", "--table", "logs") == 1
    assert terminal.run("table", "drop", "default", "--yes") == 1


def test_table_rate_limit_applies_until_removed(terminal: Terminal, cluster: Cluster) -> None:
    assert terminal.run("table", "create", "busy", "--limit", "9000/s", "--limit", "1B/s") == 0
    assert b"limits\t9000/s and 1B/s at each node\n" in terminal.stdout
    at_one_node = ("--table", "busy", "--via", "--nodes", cluster.addresses[0])
    assert terminal.run("get", "k", *at_one_node) == 3
    assert terminal.run("get", "k", *at_one_node) == 1
    assert_mentions(terminal.stderr, "table busy", "limit", "1B/s", "retry")
    assert terminal.run("table", "set", "busy", "--limit", "0B/s", "--json") == 0
    assert terminal.document()["limits"] == {"requests": 9000}
    assert terminal.run("put", "k", "v", *at_one_node) == 0
    assert terminal.run("table", "drop", "busy", "--yes") == 0


def test_explain_shows_what_each_owner_holds(terminal: Terminal) -> None:
    terminal.run("put", "where", "here", "--w", "3")
    assert terminal.run("explain", "where") == 0
    text = terminal.stdout.decode()
    assert text.count("\tcurrent\t") == 3 or text.count("\tcurrent") == 3
    assert "all owners are up to date" in text
    assert terminal.run("explain", "where", "--json") == 0
    document = terminal.document()
    assert sorted(str(owner) for owner in document["owners"]) == ["a", "b", "c"]
    assert terminal.run("explain", "nothing here") == 0
    assert_mentions(terminal.stdout, "none of the replicas")


def test_status_lists_the_nodes_and_partitions(terminal: Terminal) -> None:
    assert terminal.run("status", "--counters") == 0
    text = terminal.stdout.decode()
    assert_mentions(text, "16 partitions: 16", "all", "3 owners")
    assert "puts and deletes that this node coordinated" in text
    assert terminal.run("status", "--json") == 0
    assert terminal.document()["partitions_by_owners_up"] == [0, 0, 0, 16]


def test_status_can_show_how_each_node_sees_its_peers(terminal: Terminal) -> None:
    assert terminal.run("status", "--members") == 0
    lines = terminal.stdout.decode().splitlines()
    believed = [line.split("\t")[:3] for line in lines if "\talive\t" in line]
    assert believed == [[one, two, "alive"] for one in "abc" for two in "abc" if one != two]


def test_put_without_write_quorum_reports_unknown_outcome(
    terminal: Terminal, cluster: Cluster
) -> None:
    cluster.partition("a", "bc", at_once=True)
    at_a = ("--via", "--nodes", cluster.address("a"))
    assert terminal.run("put", "k", "2", "--blind", "--json", *at_a) == 4
    said = json.loads(terminal.stderr)
    assert said["error"] == "outcome unknown"
    assert len(said["put_id"]) == 32


def test_table_create_reports_unreachable_nodes(terminal: Terminal, cluster: Cluster) -> None:
    cluster.pause("c")
    at_a = ("--nodes", cluster.address("a"))
    assert terminal.run("table", "create", "carts", "--json", *at_a) == 0
    assert terminal.document()["unreached"] == ["c"]
    cluster.pause("b")
    assert terminal.run("table", "create", "orders", *at_a) == 1
    assert_mentions(terminal.stderr, "not created", "voters", "b, c")


def test_write_command_explains_why_its_preliminary_read_failed(
    terminal: Terminal, cluster: Cluster
) -> None:
    cluster.kill("bc")
    at_a = ("--nodes", cluster.address("a"))
    for command in (["put", "k", "v"], ["trace", "put", "k", "v"]):
        assert terminal.run(*command, "--w", "1", *at_a) == 0
        assert_mentions(terminal.stderr, "too few", "may survive")
        assert terminal.run(*command, "--w", "1", "--r", "2", *at_a) == 1
        assert_mentions(terminal.stderr, "read before the write", "too few")
        assert "--blind to write without reading first" in terminal.stderr
    assert terminal.run("delete", "k", *at_a) == 1
    assert "--context CONTEXT to delete without reading first" in terminal.stderr
    assert terminal.run("put", "k", "v", "--w", "1", "--blind", *at_a) == 0
    assert terminal.run("put", "k", "v2", "--w", "1", "--r", "1", *at_a) == 0
    assert terminal.run("delete", "k", "--w", "1", "--r", "1", *at_a) == 0
    cluster.sleep(STARTUP_GRACE_US / 1e6)  # Status excuses the connections of a starting node.
    assert terminal.run("status", *at_a) == 0
    told = terminal.stdout.decode().splitlines()
    assert "up, see below" in told[1]
    assert any(line.startswith("a: ") for line in told), "below is where the pipe ends too"


def test_status_and_explain_commands_report_an_unreachable_node(
    terminal: Terminal, cluster: Cluster
) -> None:
    cluster.kill("b")
    assert terminal.run("put", "k", "v") == 0
    assert terminal.run("status") == 0
    assert f"b\t{cluster.address('b')}\tno answer" in terminal.stdout.decode()
    assert terminal.run("explain", "k") == 0
    assert b"no response: b" in terminal.stdout


def test_fallback_nodes_satisfy_a_sloppy_quorum_but_not_a_strict_one(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(4, engine="memory") as larger:
        connect_commands_to(larger, monkeypatch)
        at_a = ("--nodes", larger.address("a"), "--json")
        assert terminal.run("explain", "k", *at_a) == 0
        owners = terminal.document()["owners"]
        larger.kill(next(name for name in owners if name != "a"))
        for command in (
            ["put", "k", "v", "--blind", "--w", "3"],
            ["get", "k", "--r", "3"],
            ["delete", "k", "--blind", "--w", "3"],
        ):
            assert terminal.run(*command, "--sloppy", *at_a) == 0
            assert terminal.run(*command, "--strict", *at_a) == 1
            assert json.loads(terminal.stderr)["kind"] == "QuorumNotMet"


def test_trace_shows_steps_of_put_and_get_on_replicas(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster() as durable:
        connect_commands_to(durable, monkeypatch)
        assert terminal.run("trace", "put", "alice", "book", "--json") == 0
        put = terminal.document()
        assert put["outcome"]["outcome"] == "ok"
        coordinator = put["coordinator"]
        steps = [(event["node"], event["what"]) for event in put["events"]]
        assert steps[:2] == [(coordinator, "taken"), (coordinator, "written")]
        assert {(coordinator, "on disk"), (coordinator, "answered")} <= {*steps}
        for name in {*"abc"} - {coordinator}:
            assert [what for node, what in steps if node == name] == ["asked", "ok", "on disk"]
        times = [event["at_us"] for event in put["events"]]
        assert times == sorted(times)

        assert terminal.run("trace", "get", "alice", "--json") == 0
        get = terminal.document()
        assert get["outcome"]["values"] == [{"text": "book"}]
        assert "record" in [event["what"] for event in get["events"]]
        assert terminal.run("trace", "get", "alice") == 0
        assert b"responded after" in terminal.stdout


def test_bench_drops_its_table_if_interrupted_during_creation(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = SimulatedClient.create_table

    def create_and_interrupt(client: SimulatedClient, name: str, **settings: Any) -> None:
        create(client, name, **settings)
        raise KeyboardInterrupt

    monkeypatch.setattr(SimulatedClient, "create_table", create_and_interrupt)
    assert terminal.run("bench") == 130
    assert terminal.run("table", "show", "bench") == 1
