"""How the key commands pass their arguments to the client, and report missing values."""

from io import BytesIO, TextIOWrapper
from typing import Any

import pytest

import kvorum
from kvorum.cli.data import delete, key_commands
from kvorum.client.results import Found
from kvorum.errors import QuorumNotMet
from kvorum.wire.client_frames import FALLBACK_READ, FOUND, MAY_MISS
from tests.support.command_line import Terminal
from tests.support.command_line import kvorum as typed
from tests.support.mentions import assert_mentions

STANDARD_INPUT = bytes(range(256)) + b"\n"
WriteCalls = list[tuple[tuple[Any, ...], dict[str, Any]]]


@pytest.fixture
def asked(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> WriteCalls:
    """Record the arguments of every put and delete, and make each of them fail."""
    calls: WriteCalls = []

    def refuse(_: object, *positional: Any, **options: Any) -> None:
        calls.append((positional, options))
        raise QuorumNotMet("remembered")

    for name in ("put", "delete"):
        monkeypatch.setattr(kvorum.Table, name, refuse)
    return calls


@pytest.mark.parametrize("command", [["put", "k", "v"], ["delete", "k"]])
def test_retry_and_sloppy_options_are_passed_to_the_client(
    command: list[str], terminal: Terminal, asked: WriteCalls
) -> None:
    for more in ([], ["--retry"], ["--sloppy", "--no-retry"], ["--strict"]):
        assert terminal.run(*command, "--blind", *more) == 1
    assert [options["retry"] for _, options in asked] == [None, True, False, None]
    assert [options["sloppy"] for _, options in asked] == [None, None, True, False]


@pytest.mark.parametrize(
    ("arguments", "key", "value"),
    [
        (["temp", "-5"], b"temp", b"-5"),
        (["-1", "-.5e3", "--table", "t"], b"-1", b"-.5e3"),
        (["--", "k", "-"], b"k", b"-"),
        (["k", "--", "-"], b"k", b"-"),
        (["--", "--json", "--"], b"--json", b"--"),
        (["-", "-"], b"-", STANDARD_INPUT),
        (["k", "-", "--"], b"k", STANDARD_INPUT),
        (["--sort-key", "--", "k", ""], b"k", b""),
        (["a\nb", "\udcff\n"], b"a\nb", b"\xff\n"),
        (["ff00", "v", "--hex-key"], b"\xff\x00", b"v"),
    ],
)
def test_keys_and_values_are_taken_literally_from_the_command_line(
    arguments: list[str],
    key: bytes,
    value: bytes,
    terminal: Terminal,
    asked: WriteCalls,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(STANDARD_INPUT)))
    assert terminal.run("put", "--blind", *arguments) == 1
    assert [positional for positional, _ in asked] == [(key, value)]


@pytest.mark.parametrize(
    "arguments", [["get", "-x"], ["get", "--raw"], ["trace", "put", "k", "-v"]]
)
def test_error_suggests_a_double_dash_for_data_that_looks_like_an_option(
    arguments: list[str],
) -> None:
    code, _, stderr = typed(*arguments, "--json")
    assert code == 2
    assert_mentions(stderr, "dash", "'--'")


@pytest.mark.parametrize("known", [0, FOUND])
def test_missing_key_message_warns_if_too_few_owners_responded(
    known: int, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = Found([], b"", known | MAY_MISS | FALLBACK_READ, 4, (4, 5))
    monkeypatch.setattr("kvorum.client.ops.requests.decode_found", lambda *_: found)
    assert terminal.run("get", "k", "--sloppy") == 3
    assert_mentions(terminal.stderr, "may be outdated", "too few", "owners")


@pytest.mark.parametrize(
    ("command", "value"), [(["put", "k", "mine"], b"mine"), (["delete", "k"], None)]
)
def test_only_a_given_context_makes_a_write_to_a_busy_atomic_key_fail(
    command: list[str], value: bytes | None, terminal: Terminal, cluster, monkeypatch
) -> None:
    client = cluster.client()
    client.create_table("busy", resolution="atomic")
    table, get = client.table("busy"), key_commands.read_before_write
    table.set("k", b"first")

    def get_and_be_overtaken(*arguments: Any, **options: Any) -> Found[bytes]:
        found = get(*arguments, **options)
        table.set("k", b"other")
        return found

    for module in (key_commands, delete):
        monkeypatch.setattr(module, "read_before_write", get_and_be_overtaken)
    outdated = table.get("k").context_text
    table.set("k", b"second")
    assert terminal.run(*command, "--table", "busy", f"--context={outdated}") == 1
    assert terminal.run(*command, "--table", "busy") == 0
    assert table.get("k").value == value


@pytest.mark.parametrize("command", ["get", "delete"])
def test_missing_key_message_includes_the_key_and_the_sort_key(
    command: str, terminal: Terminal
) -> None:
    assert terminal.run(command, "alice", "--sort-key", "2026") == 3
    assert_mentions(terminal.stderr, "'alice'", "sort key '2026'", "no value")
