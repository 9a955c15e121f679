"""The keys, range, export and import commands, run against a simulated cluster."""

import gzip
import json
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from kvorum.importer import writer
from tests.support.command_line import Terminal
from tests.support.mentions import assert_mentions

# A TTL in seconds. It is this long because an import checks expiry against the real clock.
CENTURY = "3000000000"


def test_keys_command_prints_one_key_per_line(terminal: Terminal) -> None:
    for key in ("list/b", "list/a", "list/two\nlines", "other"):
        assert terminal.run("put", key, "v") == 0
    assert terminal.run("keys", "--prefix", "list/") == 0
    assert sorted(terminal.stdout.splitlines()) == [b"list/a", b"list/b", b"list/two\\nlines"]
    assert terminal.run("keys", "--prefix", "list/t", "--json") == 0
    assert json.loads(terminal.stdout) == {"key": {"text": "list/two\nlines"}}
    assert terminal.run("keys", "--table", "no-such") == 1
    assert "no-such" in terminal.stderr


def test_range_prints_records_in_sort_key_order(terminal: Terminal) -> None:
    for month in ("2026-10", "2026-11", "2026-12"):
        assert terminal.run("put", "sensor", f"v {month}", "--sort-key", month) == 0
    assert terminal.run("range", "sensor", "--from", "2026-11", "--reverse") == 0
    assert terminal.stdout == b"2026-12\tv 2026-12\n2026-11\tv 2026-11\n"
    assert terminal.run("range", "sensor", "--to", "2026-12", "--limit", "1", "--json") == 0
    assert json.loads(terminal.stdout)["sort_key"] == "2026-10"
    assert terminal.run("table", "create", "orders", "--resolution", "map") == 0
    assert terminal.run("add", "ann", "pen=2", "--sort-key", "1", "--table", "orders") == 0
    assert terminal.run("range", "ann", "--table", "orders") == 0
    assert terminal.stdout == b'1\t{"pen": 2}\n'


def test_export_and_import_round_trip_a_table(terminal: Terminal, tmp_path: Path) -> None:
    for table in ("source", "copy"):
        assert terminal.run("table", "create", table) == 0
    source = ("--table", "source")
    for number in range(3):
        assert terminal.run("put", "cart", f"item {number}", "--blind", *source) == 0
    assert terminal.run("put", "note", "x", "--ttl", CENTURY, "--content-type", "a/b", *source) == 0
    assert terminal.run("put", "row", "=1", "--sort-key", "s", *source) == 0
    assert terminal.run("put", "gone", "x", *source) == 0
    assert terminal.run("delete", "gone", *source) == 0
    assert terminal.run("export", *source) == 0
    exported = sorted(terminal.stdout.splitlines())
    assert len(exported) == 3
    saved = tmp_path / "source.jsonl"
    assert terminal.run("export", str(saved), *source) == 0
    assert sorted(saved.read_bytes().splitlines()) == exported
    for _ in range(2):
        assert terminal.run("import", str(saved), "--table", "copy") == 0
        assert terminal.stdout == b"ok: 3 records written\n"
    assert terminal.run("export", "--table", "copy") == 0
    assert sorted(terminal.stdout.splitlines()) == exported, "to the microsecond"


def test_import_of_a_scan_without_its_last_page_is_partial(terminal, tmp_path):
    first, last = tmp_path / "1.json", tmp_path / "2.json"
    first.write_text('{"Items": [{"id": {"S": "page/1"}}], "Count": 1, "NextToken": "x"}')
    last.write_text('{"Items": [{"id": {"S": "page/2"}}], "Count": 1}')
    assert terminal.run("import", str(first), "--key", "id") == 1
    assert terminal.stdout.startswith(b"partial: 1 ")
    assert "NextToken" in terminal.stderr
    (other := tmp_path / "other.json").write_text('{"id": "page/0"}')
    assert terminal.run("import", str(first), str(other), "--key", "id") == 1
    for files in ((first, last), (last, first)):
        assert terminal.run("import", *map(str, files), "--key", "id") == 0
        assert terminal.stdout.startswith(b"ok: 2 ")
        assert_mentions(terminal.stderr, "1.json", "2.json", "segment")


def test_finished_segments_of_a_parallel_scan_do_not_hide_an_unfinished_one(terminal, tmp_path):
    page = '{"Items": [{"id": {"S": "segment"}}], "Count": 1%s}\n'
    earlier, last = page % ', "NextToken": "x"', page % ""
    files = [tmp_path / f"{number}.json" for number in range(3)]
    for file, pages in zip(files, (earlier + last, earlier, last), strict=True):
        file.write_text(pages)
    words = "import", *map(str, files), "--key", "id"
    assert terminal.run(*words) == 1
    assert_mentions(terminal.stderr, "1.json", "NextToken", "segment")
    files[1].write_text(earlier + last)
    assert (terminal.run(*words), terminal.stderr) == (0, "")


def test_import_leaves_out_etcd_keys_with_a_lease(terminal, tmp_path):
    leases = {"etcd/none": {}, "etcd/zero": {"lease": "0"}, "etcd/lock": {"lease": 7}}
    pairs = [{"key": b64encode(key.encode()).decode()} | lease for key, lease in leases.items()]
    (file := tmp_path / "etcd.json").write_text(json.dumps({"header": {}, "kvs": pairs}))
    assert terminal.run("import", str(file)) == 1
    assert_mentions(terminal.stderr, "etcd/lock", "lease", "--incomplete")
    assert terminal.run("keys", "--prefix", "etcd/") == 0
    assert sorted(terminal.stdout.split()) == [b"etcd/none", b"etcd/zero"]


@pytest.mark.parametrize(
    ("text", "options", "code"),
    [
        (",key,value\n0,row,1\n", "", 0),
        (",key,value\nMazda,row,1\n", "", 1),
        ("key,value,at,note\nrow,1,2,x\n", "--sort-key at", 1),
        ("key,value,at,note\nrow,1,2,x\n", "--sort-key at --value value", 0),
        ("key,value,expires_at\nrow,1,2001-01-01T00:00:00Z\n", "", 0),
    ],
)
def test_import_fails_only_if_it_drops_data_unasked(terminal, tmp_path, text, options, code):
    (file := tmp_path / "rows.csv").write_text(text)
    assert terminal.run("table", "create", name := f"dropped{len(text)}{len(options)}") == 0
    assert terminal.run("import", str(file), "--table", name, *options.split()) == code


@pytest.mark.parametrize("text", ["", "\n", "key,value\n", "[]"])
def test_import_warns_about_a_file_without_records(terminal, tmp_path, text):
    (empty := tmp_path / "empty.csv").write_text(text)
    assert terminal.run("import", str(empty)) == 0
    assert_mentions(terminal.stderr, "empty.csv", "no records")


def test_import_takes_the_way_of_escaping_quotes_as_an_option(terminal, tmp_path):
    (file := tmp_path / "paths.csv").write_text("key,value\npath,a\\\\b\n")
    for options, expected in (((), rb"a\\b"), (("--escape", "backslash"), rb"a\b")):
        assert terminal.run("import", str(file), *options) == 0
        assert terminal.run("get", "path") == 0
        assert terminal.stdout.strip() == expected


def test_interrupted_import_resumes_where_it_stopped(
    terminal: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(writer, "GROUP_ROWS", 2)
    monkeypatch.setattr(writer, "STEP_SECONDS", 0)
    saved = tmp_path / "stock.csv"
    saved.write_text("key,value\n" + "".join(f"on/{number},v\n" for number in range(6)))
    write = writer.RowWriter.write

    def interrupt(row_writer: writer.RowWriter, rows: Any) -> bool:
        if row_writer.done.written == 4:
            raise KeyboardInterrupt
        return write(row_writer, rows)

    for changes, note in (("", "resuming after line 5"), ("x", "has changed")):
        with monkeypatch.context() as patched:
            patched.setattr(writer.RowWriter, "write", interrupt)
            assert terminal.run("import", str(saved)) == 130
        assert "again to resume the import" in terminal.stderr
        assert terminal.run("delete", "on/0") == 0
        saved.write_text(saved.read_text().replace("on/0", "on/0" + changes))
        assert terminal.run("import", str(saved)) == 0
        assert terminal.stdout == b"ok: 6 records written\n"
        assert note in terminal.stderr
        assert terminal.run("get", "on/0") == 3, "it was not written again"
    assert terminal.run("get", "on/0x") == 0


def test_import_reports_line_numbers_of_rejected_rows(terminal: Terminal, tmp_path: Path) -> None:
    saved = tmp_path / "stock.csv"
    long_key = "k" * 5000
    saved.write_text(f"key,value\nstock/a,1\n,2\n{long_key},3\nstock/a,4\nstock/b,5\n")
    assert terminal.run("import", str(saved)) == 1
    assert terminal.stdout.startswith(b"2 records written")
    assert_mentions(terminal.stdout, "1 row", "replaced")
    assert "stock.csv, line 3: the key is empty" in terminal.stderr
    assert "stock.csv, line 4: " in terminal.stderr
    assert terminal.run("export", "--prefix", "stock/", "--format", "csv") == 0
    assert sorted(terminal.stdout.split())[1:] == [b"stock/a,,4,,,,", b"stock/b,,5,,,,"]
    assert terminal.run("import", str(saved), "--json") == 1
    document = terminal.document()
    assert (document["written"], document["failed"]) == (2, 2)


def test_import_turns_custom_csv_columns_into_json_documents(
    terminal: Terminal, tmp_path: Path
) -> None:
    saved = tmp_path / "stock.csv"
    saved.write_text("sku,name,price\nown/book,Book,12.5\nown/pen,Pencil,1\nown/pen,Pen,2\n")
    assert terminal.run("import", str(saved)) == 1
    assert "--key sku" in terminal.stderr
    assert terminal.run("import", str(saved), "--key", "sku", "--numbers", "price") == 0
    assert_mentions(terminal.stdout, "ok: 2 records written", "1 row", "replaced")
    assert terminal.run("get", "own/pen") == 0
    assert terminal.document() == {"name": "Pen", "price": 2}
    assert terminal.run("import", str(saved), "--key", "sku", "--value", "price", "--json") == 0
    assert terminal.document()["left_out"] == {"name": 3}
    assert terminal.run("get", "own/book") == 0
    assert terminal.stdout == b"12.5\n"


@pytest.mark.parametrize("form", ["csv", "jsonl"])
def test_export_and_import_round_trip_counters(
    terminal: Terminal, tmp_path: Path, form: str
) -> None:
    saved = tmp_path / f"views.{form}"
    views = ("--table", f"views.{form}")
    assert terminal.run("table", "create", views[1], "--resolution", "counter") == 0
    for key, amount in ("home", "5"), ("help", "7"):
        assert terminal.run("add", key, amount, *views) == 0
    assert terminal.run("export", str(saved), *views) == 0
    assert terminal.run("add", "home", "3", *views) == 0
    assert terminal.run("delete", "help", *views) == 0
    for _ in range(2):
        assert terminal.run("import", str(saved), *views) == 0
        assert terminal.stdout == b"ok: 2 records written\n"
    for key, count in ("home", b"5\n"), ("help", b"7\n"):
        assert terminal.run("get", key, *views) == 0
        assert terminal.stdout == count
    saved.write_text('{"key": "home", "value": "many"}')
    assert terminal.run("import", str(saved), "--format", "jsonl", *views) == 1
    assert_mentions(terminal.stderr, "line 1", "counter", "integer")


def test_export_and_import_round_trip_a_gzip_file(terminal: Terminal, tmp_path: Path) -> None:
    saved = tmp_path / "table.csv.gz"
    assert terminal.run("put", "packed", "+49 30") == 0
    assert terminal.run("export", str(saved), "--prefix", "packed") == 0
    assert b"\r\npacked,,'+49 30,,,,quoted\r\n" in gzip.decompress(saved.read_bytes())
    assert terminal.run("delete", "packed") == 0
    assert terminal.run("import", str(saved)) == 0
    assert terminal.run("get", "packed") == 0
    assert terminal.stdout == b"+49 30\n"


def test_export_to_a_file_named_like_a_table_suggests_the_table_option(
    terminal: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert terminal.run("table", "create", "seats.all") == 0
    for words, expects_hint in (
        (("seats.all",), True),
        (("seats",), False),
        (("-t", "seats.all"), False),
    ):
        assert terminal.run("export", *words) == 0
        assert ("kvorum export --table seats.all" in terminal.stderr) is expects_hint


def test_failed_export_leaves_the_existing_file_unchanged(
    terminal: Terminal, tmp_path: Path
) -> None:
    saved = tmp_path / "table.csv"
    saved.write_text("old")
    assert terminal.run("put", "bytes/1", "v") == 0
    assert terminal.run("export", str(saved), "--table", "no-such") == 1
    assert [path.name for path in tmp_path.iterdir()] == ["table.csv"]
    assert saved.read_text() == "old"
    assert terminal.run("export", str(saved), "--prefix", "bytes/") == 0
    assert saved.read_bytes() == (
        b"\xef\xbb\xbfkey,sort_key,value,content_type,expires_at,sibling,encoding\r\n"
        b"bytes/1,,v,,,,\r\n"
    )
