"""How the key commands pass their arguments to the client, and report missing values."""

from io import BytesIO, TextIOWrapper
from typing import Any

import pytest

import kvorum
from kvorum.client.results import Found
from kvorum.errors import QuorumNotMet
from kvorum.wire.client_frames import FALLBACK_READ, FOUND, MAY_MISS
from tests.support.command_line import Terminal
from tests.support.command_line import kvorum as typed

STANDARD_INPUT = bytes(range(256)) + b"\n"
Asked = list[tuple[tuple[Any, ...], dict[str, Any]]]


@pytest.fixture
def asked(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> Asked:
    """Record the arguments of every put and delete, and make each of them fail."""
    found: Asked = []

    def refuse(_: object, *given: Any, **options: Any) -> None:
        found.append((given, options))
        raise QuorumNotMet("remembered")

    for name in ("put", "delete"):
        monkeypatch.setattr(kvorum.Table, name, refuse)
    return found


@pytest.mark.parametrize("command", [["put", "k", "v"], ["delete", "k"]])
def test_a_write_may_be_sent_again_only_if_somebody_says_so(
    command: list[str], terminal: Terminal, asked: Asked
) -> None:
    for more in ([], ["--retry"], ["--sloppy"], ["--strict"]):
        assert terminal.run(*command, "--blind", *more) == 1
    assert [options["retry"] for _, options in asked] == [False, True, False, False]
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
def test_data_of_the_command_line_is_taken_as_it_stands(
    arguments: list[str],
    key: bytes,
    value: bytes,
    terminal: Terminal,
    asked: Asked,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(STANDARD_INPUT)))
    assert terminal.run("put", "--blind", *arguments) == 1
    assert [given for given, _ in asked] == [(key, value)]


@pytest.mark.parametrize(
    "arguments", [["get", "-x"], ["get", "--raw"], ["trace", "put", "k", "-v"]]
)
def test_who_gives_data_that_looks_like_an_option_is_told_where_it_goes(
    arguments: list[str],
) -> None:
    code, _, said = typed(*arguments, "--json")
    assert (code, "put arguments that begin with a dash after --" in said) == (2, True)


@pytest.mark.parametrize("command", ["get", "delete"])
@pytest.mark.parametrize("known", [0, FOUND])
def test_nothing_found_without_the_owners_is_not_told_as_nothing_there(
    command: str, known: int, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = Found([], b"", known | MAY_MISS | FALLBACK_READ, 4, (4, 5))
    monkeypatch.setattr(kvorum.Table, "get", lambda *_, **__: found)
    assert terminal.run(command, "k") == 3
    assert "a fallback node was read instead" in terminal.stderr
    assert "included a replica that is still catching up" in terminal.stderr
    assert "on the nodes that responded, but too few of the key's owners" in terminal.stderr


@pytest.mark.parametrize("command", ["get", "delete"])
def test_what_has_no_value_is_named_whole(command: str, terminal: Terminal) -> None:
    assert terminal.run(command, "alice", "--sort-key", "2026") == 3
    assert "'alice' with sort key '2026' has no value" in terminal.stderr
