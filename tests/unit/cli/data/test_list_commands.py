"""The commands that list a table, against a simulated cluster."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest

from kvorum.cli.importer import writer
from tests.support.command_line import Terminal

CENTURY = "3000000000"  # seconds; an import asks this machine's clock whether a value has expired


def test_keys_are_listed_a_line_each(terminal: Terminal) -> None:
    for key in ("list/b", "list/a", "list/two\nlines", "other"):
        assert terminal.types("put", key, "v") == 0
    assert terminal.types("keys", "--prefix", "list/") == 0
    assert sorted(terminal.said.splitlines()) == [b"list/a", b"list/b", b"list/two\\nlines"]
    assert terminal.types("keys", "--prefix", "list/t", "--json") == 0
    assert json.loads(terminal.said) == {"key": {"text": "list/two\nlines"}}
    assert terminal.types("keys", "--table", "no-such") == 1
    assert "no-such" in terminal.noted


def test_the_records_of_a_key_come_in_order(terminal: Terminal) -> None:
    for month in ("2026-10", "2026-11", "2026-12"):
        assert terminal.types("put", "sensor", f"v {month}", "--sort-key", month) == 0
    assert terminal.types("range", "sensor", "--from", "2026-11", "--reverse") == 0
    assert terminal.said == b"2026-12\tv 2026-12\n2026-11\tv 2026-11\n"
    assert terminal.types("range", "sensor", "--to", "2026-12", "--limit", "1", "--json") == 0
    assert json.loads(terminal.said)["sort_key"] == "2026-10"
    assert terminal.types("table", "create", "orders", "--resolution", "map") == 0
    assert terminal.types("add", "ann", "pen=2", "--sort-key", "1", "--table", "orders") == 0
    assert terminal.types("range", "ann", "--table", "orders") == 0
    assert terminal.said == b'1\t{"pen": 2}\n'


def test_a_table_goes_out_and_comes_in_whole(terminal: Terminal, tmp_path: Path) -> None:
    for table in ("source", "copy"):
        assert terminal.types("table", "create", table) == 0
    source = ("--table", "source")
    for number in range(3):
        assert terminal.types("put", "cart", f"item {number}", "--blind", *source) == 0
    assert (
        terminal.types("put", "note", "x", "--ttl", CENTURY, "--content-type", "a/b", *source) == 0
    )
    assert terminal.types("put", "row", "=1", "--sort-key", "s", *source) == 0
    assert terminal.types("put", "gone", "x", *source) == 0
    assert terminal.types("delete", "gone", *source) == 0
    assert terminal.types("export", *source) == 0
    exported = sorted(terminal.said.splitlines())
    assert len(exported) == 3
    saved = tmp_path / "source.jsonl"
    assert terminal.types("export", str(saved), *source) == 0
    assert sorted(saved.read_bytes().splitlines()) == exported
    for _ in range(2):
        assert terminal.types("import", str(saved), "--table", "copy") == 0
        assert terminal.said == b"ok: 3 records written\n"
    assert terminal.types("export", "--table", "copy") == 0
    assert sorted(terminal.said.splitlines()) == exported, "to the microsecond"


def test_an_interrupted_import_goes_on_where_it_stopped(
    terminal: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(writer, "GROUP_ROWS", 2)
    monkeypatch.setattr(writer, "STEP_SECONDS", 0)
    saved = tmp_path / "stock.csv"
    saved.write_text("key,value\n" + "".join(f"on/{number},v\n" for number in range(6)))
    write = writer.RowWriter.write

    def interrupt(loading: writer.RowWriter, rows: Any) -> bool:
        if loading.done.written == 4:
            raise KeyboardInterrupt
        return write(loading, rows)

    for changes, note in (("", "resuming after line 5"), ("x", "has changed")):
        with monkeypatch.context() as patched:
            patched.setattr(writer.RowWriter, "write", interrupt)
            assert terminal.types("import", str(saved)) == 130
        assert "again to resume the import" in terminal.noted
        assert terminal.types("delete", "on/0") == 0
        saved.write_text(saved.read_text().replace("on/0", "on/0" + changes))
        assert terminal.types("import", str(saved)) == 0
        assert terminal.said == b"ok: 6 records written\n"
        assert note in terminal.noted
        assert terminal.types("get", "on/0") == 3, "it was not written again"
    assert terminal.types("get", "on/0x") == 0


def test_rows_that_cannot_be_written_are_named(terminal: Terminal, tmp_path: Path) -> None:
    saved = tmp_path / "stock.csv"
    long_key = "k" * 5000
    saved.write_text(f"key,value\nstock/a,1\n,2\n{long_key},3\nstock/a,4\nstock/b,5\n")
    assert terminal.types("import", str(saved)) == 1
    assert (
        terminal.said == b"2 records written; 1 row was replaced by a later row with the same key\n"
    )
    assert "stock.csv, line 3: the key is empty" in terminal.noted
    assert "stock.csv, line 4: " in terminal.noted
    assert terminal.types("export", "--prefix", "stock/", "--format", "csv") == 0
    assert sorted(terminal.said.split())[1:] == [b"stock/a,,4,,,,", b"stock/b,,5,,,,"]
    assert terminal.types("import", str(saved), "--json") == 1
    document = terminal.document()
    assert (document["written"], document["failed"]) == (2, 2)


def test_a_file_of_own_columns_becomes_documents(terminal: Terminal, tmp_path: Path) -> None:
    saved = tmp_path / "stock.csv"
    saved.write_text("sku,name,price\nown/book,Book,12.5\nown/pen,Pencil,1\nown/pen,Pen,2\n")
    assert terminal.types("import", str(saved)) == 1
    assert "--key sku" in terminal.noted
    assert terminal.types("import", str(saved), "--key", "sku", "--numbers", "price") == 0
    assert (
        terminal.said
        == b"ok: 2 records written; 1 row was replaced by a later row with the same key\n"
    )
    assert terminal.types("get", "own/pen") == 0
    assert terminal.document() == {"name": "Pen", "price": 2}
    assert terminal.types("import", str(saved), "--key", "sku", "--value", "price", "--json") == 0
    assert terminal.document()["left_out"] == {"name": 3}
    assert terminal.types("get", "own/book") == 0
    assert terminal.said == b"12.5\n"


@pytest.mark.parametrize("form", ["csv", "jsonl"])
def test_counters_come_in_as_they_went_out(terminal: Terminal, tmp_path: Path, form: str) -> None:
    saved = tmp_path / f"views.{form}"
    views = ("--table", f"views.{form}")
    assert terminal.types("table", "create", views[1], "--resolution", "counter") == 0
    for key, amount in ("home", "5"), ("help", "7"):
        assert terminal.types("add", key, amount, *views) == 0
    assert terminal.types("export", str(saved), *views) == 0
    assert terminal.types("add", "home", "3", *views) == 0
    assert terminal.types("delete", "help", *views) == 0
    for _ in range(2):
        assert terminal.types("import", str(saved), *views) == 0
        assert terminal.said == b"ok: 2 records written\n"
    for key, count in ("home", b"5\n"), ("help", b"7\n"):
        assert terminal.types("get", key, *views) == 0
        assert terminal.said == count
    saved.write_text('{"key": "home", "value": "many"}')
    assert terminal.types("import", str(saved), "--format", "jsonl", *views) == 1
    assert "line 1: the value of a counter must be a single integer" in terminal.noted


def test_a_packed_export_is_imported(terminal: Terminal, tmp_path: Path) -> None:
    saved = tmp_path / "table.csv.gz"
    assert terminal.types("put", "packed", "+49 30") == 0
    assert terminal.types("export", str(saved), "--prefix", "packed") == 0
    assert b"\r\npacked,,'+49 30,,,,quoted\r\n" in gzip.decompress(saved.read_bytes())
    assert terminal.types("delete", "packed") == 0
    assert terminal.types("import", str(saved)) == 0
    assert terminal.types("get", "packed") == 0
    assert terminal.said == b"+49 30\n"


def test_an_export_into_a_file_that_is_named_like_a_table_says_how_to_export_the_table(
    terminal: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert terminal.types("table", "create", "seats.all") == 0
    for words, is_told in (("seats.all",), True), (("seats",), False), (("-t", "seats.all"), False):
        assert terminal.types("export", *words) == 0
        assert ("kvorum export --table seats.all" in terminal.noted) is is_told


def test_a_file_stays_as_it_was_until_an_export_is_whole(
    terminal: Terminal, tmp_path: Path
) -> None:
    saved = tmp_path / "table.csv"
    saved.write_text("old")
    assert terminal.types("put", "bytes/1", "v") == 0
    assert terminal.types("export", str(saved), "--table", "no-such") == 1
    assert [path.name for path in tmp_path.iterdir()] == ["table.csv"]
    assert saved.read_text() == "old"
    assert terminal.types("export", str(saved), "--prefix", "bytes/") == 0
    assert saved.read_bytes() == (
        b"\xef\xbb\xbfkey,sort_key,value,content_type,expires_at,sibling,encoding\r\n"
        b"bytes/1,,v,,,,\r\n"
    )
