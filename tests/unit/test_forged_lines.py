"""A name or key stays on its line, in the status, in errors and in logs."""

import json
import logging
import pickle

import pytest

import kvorum
from kvorum.base.terminal_text import joined_lines
from kvorum.cli.framework.error_handling import report
from kvorum.cli.framework.output import out
from kvorum.client.ops import requests
from kvorum.client.telemetry.log import SessionLog
from kvorum.errors import CommandFailed
from kvorum.local.node_failure import NodeFailed
from kvorum.testing import Cluster
from tests.support import command_line

# The characters at which ``str.splitlines`` begins a line.
SEPARATORS = "\n\r\v\f\x1c\x1d\x1e\x85\u2028\u2029"
NAME = "ключ" + "".join(f"{separator}forged" for separator in SEPARATORS)


def assert_one_line(text):
    (line,) = [line for line in text.splitlines() if "forged" in line]
    assert "ключ" in line


@pytest.fixture
def cluster(monkeypatch):
    with Cluster() as cluster:
        command_line.connect_commands_to(cluster, monkeypatch)
        yield cluster


@pytest.fixture
def client(cluster):
    return cluster.client()


@pytest.fixture
def orders(client):
    client.create_table("orders", resolution="atomic")
    client.table("orders").set("first", b"1")
    return client.table("orders")


@pytest.mark.parametrize("kind", [kvorum.BadRequest, kvorum.Conflict, kvorum.OutcomeUnknown])
def test_error_message_has_one_line(kind):
    error = kind(f"key {NAME}")
    assert_one_line(str(error))
    assert str(pickle.loads(pickle.dumps(error))) == str(error)


@pytest.mark.parametrize("show", [out.line, out.note])
def test_line_of_a_command_has_one_line_and_keeps_its_tabs(show, capsys):
    show(f"worker\t{NAME}")
    text = "".join(capsys.readouterr())
    assert_one_line(text)
    assert "\t" in text


def test_message_of_several_lines_keeps_only_its_own_line_feeds(capsys):
    lines = joined_lines(["cannot reach https://ann:secret@host:", f"  {NAME}"])
    error = pickle.loads(pickle.dumps(CommandFailed(lines)))
    for show in (lambda: report(error, as_json=False), lambda: out.note(lines)):
        show()
        text = capsys.readouterr().err
        assert_one_line(text)
        assert len(text.splitlines()) == 2
        assert "secret" not in text


def test_failure_of_a_local_node_keeps_the_lines_of_its_log():
    assert str(NodeFailed("a has exited\nits log")).splitlines() == ["a has exited", "its log"]


@pytest.mark.parametrize("key", [NAME, "ключ\0forged"])
def test_node_escapes_the_key_in_a_conflict(orders, key, monkeypatch):
    monkeypatch.setattr("kvorum.errors.escaped_message", str)  # Clients of 0.9.0 do not escape.
    orders.set(key, b"taken")
    with pytest.raises(kvorum.Conflict) as raised:
        orders.put(key, b"mine", if_absent=True)
    assert_one_line(str(raised.value))
    assert raised.value.value == b"taken"


def test_client_log_has_one_line_for_a_retry(client, caplog):
    request = requests.make_get("default", "key", b"", None, None)
    with caplog.at_level(logging.DEBUG, "kvorum.client"):
        SessionLog().on_retry(request, client.runtime.routes.connections[0], NAME)
    assert_one_line(caplog.text)


def test_name_of_a_feed_stays_on_its_line_in_every_command(orders):
    assert len(list(orders.changes(NAME, timeout_seconds=0.1))) == 1
    assert not list(orders.changes(NAME, timeout_seconds=0.1))
    assert len(list(orders.changes(NAME, anew=True, timeout_seconds=0.1))) == 1

    assert_one_line(command_line.kvorum("status").out)
    assert_one_line(command_line.kvorum("consumer", "list").out)
    (listed,) = json.loads(command_line.kvorum("consumer", "list", "--json").out)
    assert listed["name"] == f"feed/{NAME}"

    dropped = command_line.kvorum("consumer", "drop", listed["name"], "-t", "orders", "--yes")
    assert_one_line(dropped.out)
    assert_one_line(dropped.err)
    assert json.loads(command_line.kvorum("consumer", "list", "--json").out) == []
