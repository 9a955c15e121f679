"""``kvorum add`` stores an element as it was given or refuses it, and ``delete`` finds it again."""

import json

import pytest

import kvorum
from kvorum.testing import Cluster
from tests.support.command_line import Terminal
from tests.support.mentions import assert_mentions

# Stores the bytes of an element unchanged, as any earlier client may have written them.
STORED = kvorum.Codec[bytes](bytes, bytes, "application/json")


@pytest.fixture
def client(cluster: Cluster) -> kvorum.Client:
    client = cluster.client()
    for kind in ("set", "map", "counter"):
        client.create_table(kind, resolution=kind)
        client.table(kind).delete("k")
    return client


def shown(terminal: Terminal, table: str) -> str:
    terminal.run("get", "k", "-t", table)
    return terminal.stdout.decode().strip()


@pytest.mark.parametrize(
    "text",
    [
        "1.1", "2.0", "100", "0.00001", "1e-07", "12345678901234567.89", "9" * 40, '"1.10"',
        "[1.10, 1234e56]", "true",
    ],
)  # fmt: skip
def test_json_argument_is_printed_with_the_same_text(client, terminal: Terminal, text: str) -> None:
    assert terminal.run("add", "k", f"n={text}", "-t", "map") == 0
    assert shown(terminal, "map") == f'{{"n": {text}}}'
    if text == "12345678901234567.89":  # A set holds only numbers that fit into a float.
        assert terminal.run("add", "k", text, "-t", "set") == 2
    else:
        assert terminal.run("add", "k", text, "-t", "set") == 0
        assert shown(terminal, "set") == json.dumps([json.loads(text)])
        assert terminal.run("delete", "k", text, "-t", "set") == 0
    assert client.sets("set")["k"].read() == set()


@pytest.mark.parametrize("text", ["007", "1.2.30", "1234f56", "+1.10", "NaN", "1.", ""])
def test_argument_that_is_not_json_is_a_string(client, terminal: Terminal, text: str) -> None:
    assert terminal.run("add", "k", f"n={text}", "-t", "map") == 0
    assert client.maps("map")["k"].read() == {"n": text}


@pytest.mark.parametrize(
    "text", ["1.10", "3.00", "1234e56", "1E3", "0e12345", "123e4567", "-0", '{"a": 1, "a": 2}']
)
def test_argument_that_programs_would_read_differently_is_refused(
    client, terminal: Terminal, text: str
) -> None:
    for table, prefix in (("map", "n="), ("set", "")):
        assert terminal.run("add", "k", "-t", table, "--", "a=1", prefix + text) == 2
        assert_mentions(terminal.stderr, json.dumps(text))
        assert not client.table(table).get("k")


@pytest.mark.parametrize("options", [[], ["--blind"]])
@pytest.mark.parametrize(
    ("stored", "text", "left"),
    [
        (["12345678901234567.88"], "12345678901234567.89", ["12345678901234567.88"]),
        (["0.1", "0.1000000000000000001"], "0.1000000000000000001", ["0.1"]),
        (["1.1", "1.10", '"1.10"'], "1.10", ['"1.10"']),
        (['"123e4567"'], "123e4567", []),
        # Release 0.9.0 has stored these numbers as floats.
        (["1.1"], "1.10", []),
        (["1.234e+59"], "1234e56", []),
        (["1.2345678901234568e+16"], "12345678901234567.89", []),
    ],
)
def test_delete_takes_equal_numbers_and_those_that_an_earlier_release_rounded(
    client, terminal: Terminal, stored: list[str], text: str, left: list[str], options: list[str]
) -> None:
    elements = client.sets("set", values=STORED)["k"]
    elements.add(*map(str.encode, stored))
    assert terminal.run("delete", "k", text, "-t", "set", *options) == 0
    assert elements.read() == set(map(str.encode, left))
    assert (text in terminal.stderr) == (left == stored and not options)


def test_delete_prefers_a_string_to_a_number_with_another_text(client, terminal: Terminal) -> None:
    versions = client.sets("set")["k"]
    versions.add(1.1, "1.10")
    assert terminal.run("delete", "k", "1.10", "-t", "set") == 0
    assert versions.read() == {1.1}


@pytest.mark.parametrize(("stored", "text"), [(b"NaN", '"NaN"'), (b"1e999", "1e999")])
def test_number_that_is_not_finite_is_shown_and_can_be_removed(
    client, terminal: Terminal, stored: bytes, text: str
) -> None:
    client.sets("set", values=STORED)["k"].add(b"null", stored)
    assert shown(terminal, "set") == f"[null, {text}]"
    assert terminal.run("delete", "k", text, "-t", "set") == 0
    assert shown(terminal, "set") == "[null]"


def test_amount_for_a_counter_is_not_rounded(client, terminal: Terminal) -> None:
    for text in ("9007199254740993.5", "1.00000000000000000001", "1e-400", "1e999"):
        assert terminal.run("add", "k", text, "-t", "counter") == 1
    for text in ("9007199254740993.0", "1e3"):
        assert terminal.run("add", "k", text, "-t", "counter") == 0
    assert client.counters("counter")["k"].read() == 9007199254740993 + 1000


@pytest.mark.parametrize(
    "command",
    ["get k", "get k --json", "trace get k --json", "range k", "range k --json", "export -"],
)
def test_commands_print_all_digits_of_a_number(client, terminal: Terminal, command: str) -> None:
    client.maps("map", values=STORED)["k"]["total"] = b"12345678901234567.89"
    assert terminal.run(*command.split(), "-t", "map") == 0
    assert b'"total":12345678901234567.89' in terminal.stdout.replace(b" ", b"")


@pytest.mark.parametrize(
    "fields",
    [
        '"map": {"total": 12345678901234567.89}',
        # Release 0.9.0 has exported the map like this.
        '"map": {"total": 1.2345678901234568e16},'
        '"stored": [{"value": "12345678901234567.89", "name": "total"}]',
    ],
)
def test_import_keeps_all_digits_of_a_number(client, terminal: Terminal, tmp_path, fields) -> None:
    file = tmp_path / "rows.jsonl"
    file.write_text(f'{{"key": "k", {fields}}}\n')
    assert terminal.run("import", str(file), "-t", "map") == 0
    assert shown(terminal, "map") == '{"total": 12345678901234567.89}'
