"""Commands for a single key point to ``kvorum range`` if the key has only sort keys."""

import json

import pytest

from kvorum.cli.data.missing_values import SORT_KEYS_NOTE
from kvorum.errors import NotAllowed, Throttled
from kvorum.features.ranges.range_read import RangeReads
from kvorum.testing import Cluster
from tests.support.command_line import Terminal
from tests.support.mentions import assert_mentions

COMMANDS = pytest.mark.parametrize("command", ["get", "touch --ttl 60", "delete", "trace get"])


@COMMANDS
@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_key_with_only_sort_keys_points_to_the_range_command(
    command: str, resolution: str, terminal: Terminal, cluster: Cluster
) -> None:
    client = cluster.client()
    table = client.table(client.create_table(resolution, resolution=resolution).name)
    key = f"for {command}"
    table.set(key, b"book", sort_key="2026")
    cluster.sleep(1)  # The check reads a single replica.
    assert terminal.run(*command.split(), key, "--table", resolution) == 3
    assert_mentions(terminal.stderr, key, "no value", "kvorum range", "--sort-key")
    assert table.get(key, sort_key="2026").value == b"book"


@COMMANDS
@pytest.mark.parametrize("arguments", [["nobody"], ["gone"], ["alice", "--sort-key", "2025"]])
def test_other_missing_records_do_not_point_to_the_range_command(
    command: str, arguments: list[str], terminal: Terminal, cluster: Cluster
) -> None:
    table = cluster.client().table("default")
    for key in ("alice", "gone"):
        table.set(key, b"book", sort_key="2026")
    table.delete("gone", sort_key="2026")
    cluster.sleep(1)
    assert terminal.run(*command.split(), *arguments) == 3
    assert "kvorum range" not in terminal.stderr


@pytest.mark.parametrize("options", [[], ["--json"]])
def test_sort_keys_change_neither_standard_output_nor_json(
    options: list[str], terminal: Terminal, cluster: Cluster
) -> None:
    key = f"ben{len(options)}"
    assert terminal.run("get", key, *options) == 3
    stdout, stderr = terminal.stdout, terminal.stderr
    cluster.client().table("default").set(key, b"book", sort_key="2026")
    cluster.sleep(1)
    assert terminal.run("get", key, *options) == 3
    if options:
        assert terminal.stderr == stderr
        any_nodes = {"coordinator": "", "replicas": []}  # Other nodes can serve the second read.
        assert terminal.document() | any_nodes == json.loads(stdout) | any_nodes
    else:
        assert (terminal.stdout, terminal.stderr) == (stdout, f"{stderr}{SORT_KEYS_NOTE}\n")


@pytest.mark.pure
@pytest.mark.parametrize("refusal", [NotAllowed("no"), Throttled("no", 5000), None], ids=repr)
def test_refused_or_unanswered_check_neither_delays_nor_changes_the_error(
    refusal: Exception | None, terminal: Terminal, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    queries = []

    def fail(*arguments: object) -> None:
        queries.append(arguments)
        if refusal is not None:
            raise refusal

    monkeypatch.setattr(RangeReads, "advance" if refusal is None else "_check", fail)
    client = cluster.client()
    client.table("default").set("alice", b"book", sort_key="2026")
    started_us = client.runtime.now()
    assert terminal.run("get", "alice") == 3
    assert queries
    assert client.runtime.now() - started_us < 300_000
    assert_mentions(terminal.stderr, "'alice'", "no value")
    assert "kvorum range" not in terminal.stderr
