"""``kvorum delete`` with ``--prefix`` and ``--stdin``, and its reports about missing elements."""

import io
import json
import os
from base64 import b64encode
from itertools import count

import pytest

import kvorum
from kvorum.cli.data import bulk_delete
from kvorum.cli.framework import output
from tests.support.mentions import assert_mentions
from tests.support.requirements import requires

NUMBERS = count()
KEYS = ("tmp:1", "tmp:2", "tmp:two words", "kept", "tmp")
NOT_FOUND, BAD_USAGE = 3, 2


class Table:
    """A new table with ``KEYS``. The key tmp:1 also has a record with a sort key."""

    def __init__(self, terminal, resolution="lww"):
        self.terminal, self.name = terminal, f"bulk{next(NUMBERS)}"
        assert terminal.run("table", "create", self.name, "--resolution", resolution) == 0
        command, value = {"map": ("add", "a=1"), "set": ("add", "a"), "counter": ("add", "1")}.get(
            resolution, ("put", "1")
        )
        for key in KEYS:
            assert self.run(command, key, value) == 0
        assert self.run(command, "tmp:1", value, "--sort-key", "s") == 0

    def run(self, *words):
        return self.terminal.run(*words, "--table", self.name)

    def listed_keys(self):
        assert self.run("keys") == 0
        return set(self.terminal.stdout.decode().splitlines())


def feed(monkeypatch, data):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic", "set", "map", "counter"])
def test_prefix_deletes_all_records_of_its_keys(terminal, monkeypatch, resolution):
    monkeypatch.setattr(bulk_delete, "BATCH_SIZE", 3)
    table = Table(terminal, resolution)
    assert table.run("delete", "--prefix", "tmp:", "--yes") == 0
    assert "3 keys with 4 records" in terminal.stderr
    assert table.listed_keys() == {"kept", "tmp"}
    assert table.run("delete", "--prefix", "tmp:", "--yes") == NOT_FOUND


def test_keys_from_standard_input_are_deleted_and_missing_ones_reported(terminal, monkeypatch):
    monkeypatch.setattr(bulk_delete, "BATCH_SIZE", 2)
    monkeypatch.setattr("kvorum.client.listing.PAGE_ROWS", 1)
    table = Table(terminal, "map")
    feed(monkeypatch, b"tmp:1\r\n\ntmp:two words\ntmp:1\n\xff\ntmp")
    assert table.run("delete", "--stdin", "--yes", "--json") == 0
    missing = [{"base64": "/w=="}]
    assert terminal.document() == {
        "outcome": "ok",
        "keys": 3,
        "records": 4,
        "missing": missing,
        "partial_read": False,
    }
    assert table.listed_keys() == {"tmp:2", "kept"}
    feed(monkeypatch, b"")
    assert table.run("delete", "--stdin", "--yes") == NOT_FOUND


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("is_hex", [False, True])
def test_file_with_a_byte_order_mark_is_read(terminal, monkeypatch, encoding, is_hex):
    table = Table(terminal)
    assert table.run("put", "Zürich\u010a", "1") == 0  # In UTF-16, it contains the byte of an LF.
    keys = [key.encode().hex() if is_hex else key for key in ("tmp:1", "Zürich\u010a", "tmp")]
    feed(monkeypatch, "\ufeff{}\r\n{}\r\n\ufeff{}\r\n".format(*keys).encode(encoding))
    assert table.run("delete", "--stdin", "--yes", "--json", *["--hex-key"] * is_hex) == 0
    assert terminal.document()["missing"] == []
    assert table.listed_keys() == {"tmp:2", "tmp:two words", "kept"}


@pytest.mark.parametrize(
    ("line", "other"),
    [(r"C:\new", "C:\new"), ("\ufeffid", "id"), ('{"key": {"text": "id"}}', "id")],
)
def test_line_that_can_mean_two_existing_keys_deletes_nothing(terminal, monkeypatch, line, other):
    table = Table(terminal)

    def delete(*lines):
        feed(monkeypatch, "\n".join(lines).encode())
        return table.run("delete", "--stdin", "--yes")

    def existing():
        return [key for key in (line, other, "kept") if table.run("get", key) == 0]

    for key in (line, other):
        assert table.run("put", key, "1") == 0
    assert delete("kept", line) == BAD_USAGE
    assert_mentions(terminal.stderr, "--json", "--hex-key")
    assert existing() == [line, other, "kept"]
    assert delete(json.dumps({"key": {"base64": b64encode(other.encode()).decode()}})) == 0
    assert existing() == [line, "kept"]
    assert delete(line) == 0
    assert existing() == ["kept"]


@pytest.mark.parametrize(
    ("line", "code"),
    [
        (rb"\x6bept", NOT_FOUND),  # ``kvorum keys`` never escapes a printable key.
        (b'{"key": {"text": "kept"}, "sort_key": {"text": "s"}}', NOT_FOUND),
        (b"kept\rtmp", NOT_FOUND),
        (b"kept\n" + b"k" * 5000, 1),
        (b"\xff\xfek\0e\0p\0t\0\n\0x", BAD_USAGE),
    ],
    ids=["other escapes", "other JSON", "lone CR", "key too long", "invalid UTF-16"],
)
def test_other_forms_of_a_key_delete_nothing(terminal, monkeypatch, line, code):
    table = Table(terminal)
    feed(monkeypatch, line)
    assert table.run("delete", "--stdin", "--yes") == code
    assert table.listed_keys() == set(KEYS)


def test_ambiguous_or_unconfirmed_delete_deletes_nothing(terminal, monkeypatch):
    table = Table(terminal)
    for words in (
        ("--prefix", "", "--yes"),
        ("--prefix", "tmp", "--prefix", "", "--yes"),
        ("--prefix", " ", "--hex-key", "--yes"),
        ("--prefix", "tmp", "kept", "--yes"),
        ("--prefix", "tmp", "--stdin", "--yes"),
        ("--prefix", "tmp", "--sort-key", "s", "--yes"),
        ("--stdin", "--blind", "--yes"),
        ("--stdin", "--hex-key", "--yes"),
        ("--yes",),
        ("--stdin",),
        ("--prefix", "tmp:"),
    ):
        feed(monkeypatch, b"kept\n")
        assert table.run("delete", *words) == BAD_USAGE, words
    assert_mentions(terminal.stderr, "3 keys", "--yes")
    assert table.run("delete", "tmp:1", "tmp:2") == 1
    assert "--stdin" in terminal.stderr
    assert table.listed_keys() == set(KEYS)


@requires("linux")
@pytest.mark.parametrize(("answer", "code"), [(b"n\n", 1), (b"y\n", 0)])
def test_keys_from_a_pipe_are_confirmed_on_the_terminal(terminal, monkeypatch, answer, code):
    table = Table(terminal)
    keyboard, device = os.openpty()
    with open(keyboard, "wb", buffering=0) as typed, open(device, "rb"):
        monkeypatch.setattr(output, "TERMINAL_DEVICE", os.ttyname(device))
        monkeypatch.setattr("sys.stderr.isatty", lambda: True)
        typed.write(answer)
        feed(monkeypatch, b"kept\ny\n")
        assert table.run("delete", "--stdin") == code
    assert "Delete 1 key" in terminal.stderr
    assert ("kept" in table.listed_keys()) == bool(code)


def test_failed_delete_says_how_far_it_got(terminal, monkeypatch):
    table, delete_many = Table(terminal), kvorum.Table.delete_many

    def fail_last(self, keys, **options):
        return [*delete_many(self, keys[:-1], **options), kvorum.OutcomeUnknown("no response")]

    monkeypatch.setattr(kvorum.Table, "delete_many", fail_last)
    assert table.run("delete", "--prefix", "tmp:", "--yes") == 1
    assert_mentions(terminal.stderr, "3 of 4", "no response")


@pytest.mark.parametrize("resolution", ["set", "map"])
def test_missing_elements_are_reported(terminal, resolution):
    table = Table(terminal, resolution)
    assert table.run("delete", "tmp:1", "tmp:2") == 0
    assert_mentions(terminal.stderr, "'tmp:2'", "--stdin")
    assert table.run("delete", "kept", "a", "--retry") == BAD_USAGE
    assert table.run("delete", "kept", "a", "--context", "AQID") == BAD_USAGE
    assert table.run("delete", "kept", "a", "b", "--json") == 0
    assert terminal.document()["missing"] == ["b"]
    assert table.run("delete", "tmp", "a", "--blind") == 0
    assert table.listed_keys() == set(KEYS) - {"kept", "tmp"}
