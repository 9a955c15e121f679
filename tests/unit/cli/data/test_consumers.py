"""``kvorum watch``, ``kvorum consumer`` and the consumers in ``kvorum status``."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from kvorum import Client, Overloaded
from kvorum.base.thresholds import CHANGES_PAGE_BYTES
from kvorum.features.follow import backlog
from kvorum.model.trigger_state import state_key
from kvorum.testing import Cluster
from kvorum.triggers import run_trigger
from kvorum.triggers.source_table import find_table
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.mentions import assert_mentions
from tests.unit.client.follow.test_follow import nodes


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A cluster for one test, because the commands list the consumers of all tables."""
    with Cluster() as running:
        connect_commands_to(running, monkeypatch)
        yield running


def watch(terminal: Terminal, table: str = "default", *options: str) -> list[str]:
    assert terminal.run("watch", "-t", table, "--name", "tail", "--timeout", "1", *options) == 0
    return sorted(terminal.stdout.decode().splitlines())


def test_watch_prints_existing_keys_and_then_only_changes(
    cluster: Cluster, terminal: Terminal
) -> None:
    table = cluster.client().table("default")
    table.set_many({"a": b"1", "b": b"1"})
    table.set("c", b"1", sort_key="x", ttl_seconds=60)
    assert watch(terminal) == ["a: 1", "b: 1", "c x: 1"]
    assert (watch(terminal), terminal.stderr) == ([], "")
    table.put("a", b"2", context=None)
    table.delete("b")
    cluster.later(120)
    assert watch(terminal) == ["a: (2 siblings) 1 | 2", "b: (deleted)", "c x: (deleted)"]
    (line,) = watch(terminal, "default", "--anew", "--json")
    assert json.loads(line)["siblings"] == [{"text": "1"}, {"text": "2"}]


@pytest.mark.parametrize(
    ("resolution", "write", "text", "state"),
    [
        ("lww", ("put", "k", "v"), "v", {"value": {"text": "v"}}),
        ("atomic", ("put", "k", "v"), "v", {"value": {"text": "v"}, "expired": False}),
        ("set", ("add", "k", "pen"), '["pen"]', {"elements": ["pen"]}),
        ("map", ("add", "k", "pen=2"), '{"pen": 2}', {"elements": {"pen": 2}}),
        ("counter", ("add", "k", "3"), "3", {"value": {"text": "3"}}),
    ],
)
def test_watch_prints_every_kind_of_table(
    terminal: Terminal, resolution: str, write: tuple[str, ...], text: str, state: dict[str, Any]
) -> None:
    assert terminal.run("table", "create", "things", "--resolution", resolution) == 0
    assert terminal.run(*write, "-t", "things") == 0
    assert watch(terminal, "things") == [f"k: {text}"]
    (document,) = map(json.loads, watch(terminal, "things", "--anew", "--json"))
    assert document.pop("index") > 0
    assert document == {"key": {"text": "k"}, "sort_key": {"text": ""}, "deleted": False} | state


def test_watch_needs_a_name_unless_the_table_is_atomic(terminal: Terminal) -> None:
    assert terminal.run("watch") == 1
    assert "Add --name" in terminal.stderr


def test_watch_fails_when_another_process_holds_the_consumer(
    cluster: Cluster, terminal: Terminal
) -> None:
    table = cluster.client().table("default")
    table.set("a", b"1")
    with table.follow("tail") as changes:
        next(changes)
        assert terminal.run("watch", "--name", "tail", "--timeout", "1") == 1
    assert terminal.stdout == b""
    assert_mentions(terminal.stderr, "another worker", "'tail'")


def test_list_and_status_show_an_exact_backlog(cluster: Cluster, terminal: Terminal) -> None:
    assert terminal.run("status") == 0
    assert b"consumer" not in terminal.stdout
    watch(terminal)
    cluster.client().table("default").set_many({"a": b"1", "b": b"1"})
    cluster.sleep(5)
    assert terminal.run("consumer", "list") == 0
    assert terminal.stdout.splitlines()[1] == b"default\ttail\t2\t5 s ago\t-\t-"
    assert terminal.run("status") == 0
    assert_mentions(terminal.stdout, "consumer tail", "table default", "backlog 2", "5 s ago")
    assert terminal.run("status", "--json") == 0
    (consumer,) = json.loads(terminal.stdout)["consumers"]
    assert (consumer["name"], consumer["backlog"], consumer["is_exact"]) == ("tail", 2, True)


def test_incomplete_count_is_shown_as_a_lower_bound(cluster: Cluster, terminal: Terminal) -> None:
    for node in nodes(cluster):
        node.config = replace(node.config, consumer_notes_max=2)
    watch(terminal)
    table = cluster.client().table("default")
    table.set_many({("key", str(number)): b"1" for number in range(50)})
    assert terminal.run("consumer", "list", "--table", "default") == 0
    assert b"\tat least " in terminal.stdout


def test_backlog_that_cannot_be_counted_is_unknown(
    cluster: Cluster, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.client().table("default").follow("tail").close()
    monkeypatch.setattr(backlog.Backlog, "_begin_scan", lambda *_: False)
    assert terminal.run("consumer", "list") == 0
    assert terminal.stdout.splitlines()[1] == b"default\ttail\tunknown\tunknown\t-\t-"
    assert terminal.run("consumer", "list", "--json") == 0
    assert json.loads(terminal.stdout)[0]["backlog"] is None


def test_trigger_on_an_atomic_table_is_listed_with_its_unhandled_changes(
    cluster: Cluster, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = cluster.client()
    client.create_table("jobs", resolution="atomic")
    jobs = client.table("jobs")
    jobs["a"] = b"0"
    run_trigger(jobs, "mail", lambda change: None, until_idle=True)

    def listed(*options: str) -> list[bytes]:
        assert terminal.run("consumer", "list", *options) == 0
        return [line.rsplit(b"\t", 2)[0] for line in terminal.stdout.splitlines()[1:]]

    assert listed() == [b"jobs\ttrigger/mail\t0\tunknown"]
    for value in (b"1", b"2", b"3"):
        jobs["a"] = value
    cluster.sleep(1)
    assert terminal.run("status") == 0
    assert b"consumer trigger/mail of table jobs: backlog 3," in terminal.stdout
    assert listed("--table", "default") == []
    with monkeypatch.context() as patch:
        patch.setattr(CHANGES_PAGE_BYTES, "value", 1)
        assert listed("--table", "jobs") == [b"jobs\ttrigger/mail\tat least 1\tunknown"]
    key = state_key(find_table(client, "jobs").id)
    client.table("kvorum.leases").set(key, b"not a position", sort_key="mail/")
    assert listed() == [b"jobs\ttrigger/mail\tunknown\tunknown"]
    assert terminal.run("consumer", "drop", "trigger/mail", "--table", "jobs", "--yes") == 0
    assert listed() == []


@pytest.mark.parametrize(("resolution", "name"), [("lww", "mail"), ("atomic", "trigger/mail")])
def test_dead_letters_are_shown_although_the_backlog_is_empty(
    cluster: Cluster, terminal: Terminal, resolution: str, name: str
) -> None:
    def send(change: Any) -> None:
        if change.key.startswith(b"bad"):
            raise ValueError("the address is invalid")

    client = cluster.client()
    client.create_table("jobs", resolution=resolution)
    client.table("jobs").set_many(dict.fromkeys(("bad 1", "good", "bad 2"), b"1"))
    for trigger, handler in (("mail", send), ("log", lambda change: None)):
        run_trigger(client.table("jobs"), trigger, handler, until_idle=True, retry_for_seconds=1)
    cluster.sleep(5)

    def counts() -> dict[str, tuple[int, int]]:
        assert terminal.run("consumer", "list", "--json") == 0
        listed = json.loads(terminal.stdout)
        return {one["name"]: (one["backlog"], one["dead_letters"]) for one in listed}

    assert counts() == {name: (0, 2), name.replace("mail", "log"): (0, 0)}
    assert terminal.run("status") == 0
    assert terminal.stdout.count(b"dead letter") == terminal.stdout.count(b", 2 dead letters") == 1
    assert terminal.run("dead-letters", "discard", "-t", "jobs", "--name", "mail", "--yes") == 0
    cluster.sleep(1)
    assert counts()[name] == (0, 0)


def test_named_feed_is_listed_until_it_is_dropped(cluster: Cluster, terminal: Terminal) -> None:
    client = cluster.client()
    client.create_table("jobs", resolution="atomic")
    client.table("jobs").set("a", b"1")
    assert watch(terminal, "jobs") == ["a: 1"]
    client.table("jobs").set("a", b"2")
    cluster.sleep(1)
    assert terminal.run("status") == 0
    assert_mentions(terminal.stdout, "consumer feed/tail of table jobs", "backlog 1,", "lag")
    drop = ("consumer", "drop", "feed/tail", "--table", "jobs")
    assert terminal.run(*drop) == 2
    assert terminal.run(*drop, "--yes") == 0
    assert terminal.run("consumer", "list", "--json") == 0
    assert json.loads(terminal.stdout) == []
    assert terminal.run(*drop, "--yes") == 1


def test_status_works_if_the_consumers_cannot_be_listed(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(client: Client) -> None:
        raise Overloaded("too busy")

    monkeypatch.setattr(Client, "consumers", refuse)
    assert terminal.run("status") == 0
    assert b"consumers: unknown (too busy)" in terminal.stdout
    assert terminal.run("status", "--json") == 0
    assert json.loads(terminal.stdout)["consumers"] is None


def test_drop_says_what_is_lost_and_needs_confirmation(
    cluster: Cluster, terminal: Terminal
) -> None:
    client = cluster.client()
    watch(terminal)
    client.table("default").set("a", b"1")
    drop = ("consumer", "drop", "tail", "--table", "default")
    assert terminal.run(*drop) == 2
    assert "permanently deletes its saved progress (backlog: 1;" in terminal.stderr
    assert len(client.consumers()) == 1
    assert terminal.run(*drop, "--yes") == 0
    assert client.consumers() == []
    assert client.table("default")["a"] == b"1"
    assert terminal.run(*drop, "--yes") == 1
    assert "has no consumer 'tail'" in terminal.stderr
