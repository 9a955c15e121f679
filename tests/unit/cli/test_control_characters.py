"""No command sends the control characters of stored text to a terminal.

``top`` and ``aside list`` need clusters in special states, so their own tests cover such keys.
"""

import io
import json
import sys
import unicodedata
from contextlib import closing, redirect_stderr, redirect_stdout
from datetime import UTC, datetime, timedelta
from functools import partial
from unittest.mock import patch

import pytest

from kvorum import JSON
from kvorum.cli import main
from kvorum.cli.backup.undo import command as undo_command
from kvorum.dynamodb.native_access import run_operation
from kvorum.simulator.plans.plan import Plan
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.fakes.dynamodb import table as dynamodb_table
from tests.support.undo import Incident

pytestmark = pytest.mark.long

# The commands truncate long texts, so this one is short.
TEXT = "MARK\x1b[2J\x07\x9b\x7f\u202e\r\nforged"
HANDLER = "def fail(change):\n    raise ValueError(f'unknown product {change.value}')\n"

# Each line must print ``TEXT``. The word TEXT stands for it.
COMMANDS = [
    *(
        f"{name} TEXT -t {table}"
        for name in ("get", "range", "explain")
        for table in ("lww", "set", "map")
    ),
    "get TEXT --sort-key TEXT -t dynamodb.items",
    *(
        f"{name} -t {table}"
        for name in ("keys", "export")
        for table in ("lww", "map", "dynamodb.items")
    ),
    "range TEXT -t dynamodb.items",
    "export -t lww --format csv",
    "touch TEXT -t default --ttl 1",
    "add TEXT TEXT -t map",
    "trace get TEXT -t default",
    "delete TEXT other -t set",
    "delete --prefix MARK -t lww",
    "watch -t atomic --anew --timeout 0.1",
    "watch -t map --name NEW --timeout 0.1",
    "trigger NEW -t atomic --call control_handler:fail --until-idle",
    "dead-letters list -t atomic --name failed",
    "backup history backup -t map --key TEXT",
    "undo backup -t lww --since SINCE --until UNTIL --dry-run",
    "import columns.csv",
]


class Screen(io.TextIOWrapper):
    def __init__(self):
        super().__init__(io.BytesIO(), "utf-8", newline="", write_through=True)

    def isatty(self):
        return True


def on_terminal(*words):
    """Run a command, and return everything that it has sent to the terminal."""
    screen = Screen()
    with redirect_stdout(screen), redirect_stderr(screen), patch("sys.stdin", io.StringIO()):
        main.run(words)
    return screen.buffer.getvalue().decode().replace("\r\x1b[K", "\n")  # This erases the progress.


@pytest.fixture(scope="module")
def placeholders(tmp_path_factory):
    """Store ``TEXT`` as keys, sort keys, values, elements, names of fields and handlers' errors."""
    folder = tmp_path_factory.mktemp("control")
    (folder / "control_handler.py").write_text(HANDLER)
    (folder / "columns.csv").write_text(f"{TEXT.splitlines()[0]},b\n1,2\n")
    with patch("kvorum.testing.cluster.Plan", partial(Plan, dynamodb=True)):
        cluster = Cluster(nodes=1)
    with cluster, pytest.MonkeyPatch.context() as monkeypatch:

        def now():
            return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(microseconds=cluster.now)

        connect_commands_to(cluster, monkeypatch)
        monkeypatch.chdir(folder)
        monkeypatch.setattr(sys, "path", sys.path[:])
        monkeypatch.setattr(undo_command, "now_in_utc", now)
        monkeypatch.setenv("NO_COLOR", "1")
        monkeypatch.setenv("COLUMNS", "500")
        client = cluster.client()
        for resolution in ("lww", "atomic", "set", "map"):
            client.create_table(resolution, resolution=resolution)
        run_operation(client, "CreateTable", dynamodb_table("items", "id at"), writes=True)
        item = {name: {"S": TEXT} for name in ("id", "at", TEXT)}
        with closing(Incident(client, folder / "backup", now, 1_000_000)) as incident:
            with incident.period():
                run_operation(client, "PutItem", {"TableName": "items", "Item": item}, writes=True)
                client.table("lww").set_many({TEXT: TEXT.encode(), (TEXT, TEXT): TEXT.encode()})
                client.table("atomic", values=JSON).set(TEXT, TEXT)
                client.sets("set")[TEXT].add(TEXT)
                client.maps("map")[TEXT].update({TEXT: TEXT})
            kvorum(
                "trigger",
                "failed",
                "-t",
                "atomic",
                "--call",
                "control_handler:fail",
                "--until-idle",
            )
            incident.save()
            yield {
                "TEXT": TEXT,
                "SINCE": incident.since.isoformat(),
                "UNTIL": incident.until.isoformat(),
            }
    del sys.modules["control_handler"]


@pytest.fixture(autouse=True)
def _usual_nodes():
    """Keep the addresses of this module's cluster."""


@pytest.mark.parametrize("form", ["text", "json"])
@pytest.mark.parametrize("line", COMMANDS)
def test_control_characters_do_not_reach_the_terminal(placeholders, line, form):
    words = [(placeholders | {"NEW": f"new-{form}"}).get(word, word) for word in line.split()]
    shown = on_terminal(*words, *["--json"] * (form == "json"))
    assert "MARK" in shown
    controls = {char for char in shown if unicodedata.category(char) in ("Cc", "Cf")}
    assert controls <= {"\n", "\t"}, shown
    if (line, form) == ("get TEXT -t lww", "text"):  # A whole value keeps its lines.
        assert shown == r"MARK\x1b[2J\x07\u009b\u007f\u202e\r" + "\nforged\n"
    elif "csv" not in line:  # A CSV cell can have several lines.
        assert "\nforged" not in shown


def test_json_has_the_same_meaning_on_a_terminal(placeholders):
    assert json.loads(on_terminal("keys", "-t", "lww", "--json")) == {"key": {"text": TEXT}}
    assert json.loads(on_terminal("get", TEXT, "-t", "map")) == {TEXT: TEXT}


def test_data_in_a_pipe_is_unchanged(placeholders, capfdbinary, monkeypatch):
    def piped(*words):
        assert main.run(words) == 0
        return capfdbinary.readouterr().out.decode()

    assert piped("get", TEXT, "-t", "lww") == f"{TEXT}\n"
    assert piped("keys", "-t", "lww") == r"MARK\x1b[2J\x07\xc2\x9b\x7f\xe2\x80\xae\r\nforged" + "\n"
    assert json.loads(piped("get", TEXT, "-t", "map")) == {TEXT: TEXT}
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert f'"{TEXT}"' in piped("export", "-t", "lww", "--format", "csv")
    letter = piped("dead-letters", "list", "-t", "atomic", "--name", "failed", "--json")
    assert json.loads(letter)["error"].endswith(TEXT)
