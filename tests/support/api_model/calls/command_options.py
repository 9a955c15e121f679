"""The options of commands that no Python call has: input, output and the selection of keys."""

import json
from datetime import UTC, datetime

from tests.support.api_model.calls.own_tables import (
    contents_of,
    expect,
    new_name,
    own_table,
    undisturbed_step,
)
from tests.support.api_model.calls.transfers import UNDO_MARGIN_US, under_backup, wall_clock
from tests.support.api_model.model.history import SECOND

REFUSED, NOT_FOUND, HAS_SIBLINGS = 1, 3, 5
FAR_FUTURE = datetime(2100, 1, 1, tzinfo=UTC)


def _runner(c, table):
    """Return a function that runs a command on a table, and returns its exit code and output."""

    def run(*words, stdin=None):
        return c.program.run_command(*words, "--table", table.name, stdin=stdin)[:2]

    return run


@undisturbed_step(("siblings",))
def use_key_commands(c):
    table = own_table(c)
    run, too_many = _runner(c, table), str(c.program.above_n)
    run("put", b"k".hex(), "1", "--hex-key", "--sort-key", b"s".hex())
    record, as_hex = ("k", "--sort-key", "s"), (b"k".hex(), "--sort-key", b"s".hex(), "--hex-key")
    expect("get", run("get", *as_hex), (0, "1\n"))
    expect("get --raw", run("get", *record, "--raw"), (0, "1"))
    expect("get --one", run("get", *record, "--one"), (0, "1\n"))
    expect("touch", run("touch", *as_hex, "--ttl", "3600")[0], 0)
    expect("put with r above n", run("put", *record, "3", "--r", too_many)[0], REFUSED)
    expect("delete with r above n", run("delete", *record, "--r", too_many)[0], REFUSED)
    expect("range with r above n", run("range", "k", "--r", too_many)[0], REFUSED)
    expect("delete --blind", run("delete", *record, "--blind")[0], 0)
    run("put", *record, "2", "--blind")
    expect("get of siblings", run("get", *record), (HAS_SIBLINGS, "1\n2\n"))
    expect("get --one of siblings", run("get", *record, "--one"), (HAS_SIBLINGS, ""))
    expect("keys", run("keys"), (0, "k\n"))
    expect("range", run("range", "k"), (0, "s\t1\ns\t2\n"))
    expect("delete", run("delete", *as_hex)[0], 0)
    for command, *options in (["get"], ["touch", "--ttl", "forever"], ["delete"]):
        expect(f"{command} of a deleted key", run(command, *record, *options)[0], NOT_FOUND)
    _delete_several_keys(table, run)


def _delete_several_keys(table, run):
    table.set_many(dict.fromkeys(["a", ("a", "s"), "ab", "b", ("b", "s"), "bc"], 1))
    code, out = run("delete", "--prefix", "a", "--yes", "--json")
    expect("delete --prefix", (code, json.loads(out).get("records")), (0, 3))
    expect("delete --stdin", run("delete", "--stdin", "--yes", stdin=b"b\nab\n")[0], 0)
    expect("the table after deletes of several keys", contents_of(table), {("bc", ""): 1})


@undisturbed_step(("atomic",))
def add_to_hex_key(c):
    table = own_table(c)
    expect("add", _runner(c, table)("add", b"k".hex(), "-5", "--hex-key"), (0, "-5\n"))
    expect("the table after an add", contents_of(table), {("k", ""): -5})


# The contents of files, the options of their import, and the records that result.
IMPORTS = (
    (
        [b"id,day,n,text\nk,s,1,2\n", b"id,day,n,text\nk,t,3,4\n"],
        "--key id --sort-key day --numbers n",
        {("k", "s"): {"n": 1, "text": "2"}, ("k", "t"): {"n": 3, "text": "4"}},
    ),
    ([b'{"id": "k", "n": 1, "m": 2}\n{"id": "k", "n": 3}\n'], "--key id --value n", {("k", ""): 3}),
    ([b"id,n\n\xe9,1\n"], "--key id --value n --encoding latin-1", {("é", ""): 1}),
    ([b"id,n\nk,1\n"], "--key id --value n --format csv", {("k", ""): 1}),
    ([b"id,n\nk,\\N\n"], "--key id --escape mysql", {("k", ""): {"n": ""}}),
    (
        [b"id,n,end\nk,1,2100-01-01T00:00:00Z\nold,2,2001-01-01T00:00:00Z\n"],
        "--key id --value n --expires-at end",
        {("k", ""): 1},
    ),
)


@undisturbed_step(("lww",), weight=0.3)
def import_foreign_files(c):
    table, (contents, options, expected) = own_table(c), c.choose("files", IMPORTS)
    files = [c.program.folder / new_name(c) for _ in contents]
    for file, data in zip(files, contents, strict=True):
        file.write_bytes(data)
    if "--format" in options:
        as_json = ("import", str(files[0]), *options.replace("csv", "jsonl").split())
        expect("CSV as JSON is refused", _runner(c, table)(*as_json)[0] != 0, True)
    words = ("import", *map(str, files), *options.split(), "--table", table.name, "--json")
    report = json.loads(c.program.command(*words).out)
    expect(f"import {options}", (report["outcome"], contents_of(table)), ("ok", expected))
    if "--expires-at" in options:
        error = abs(table.get("k").expires_at - FAR_FUTURE).total_seconds()
        expect("the expiry time and the expired rows", (error < 1, report["expired"]), (True, 1))
    page = b'{"Items": [{"id": {"S": "page"}}], "Count": 1, "NextToken": "more"}'
    files[0].write_bytes(page)
    partial = "import", str(files[0]), "--key", "id"
    codes = [_runner(c, table)(*partial, *choice)[0] for choice in ((), ("--incomplete",))]
    expect("import of a scan without its last page", codes, [REFUSED, 0])


@undisturbed_step(("lww",))
def export_some_keys(c):
    table, file = own_table(c), c.program.folder / new_name(c)
    run = _runner(c, table)
    table.set_many({"a": 1, "ab": 2, "b": 3})
    rows = map(json.loads, run("export", "--prefix", "a", "--r", str(c.program.n))[1].splitlines())
    expect("export --prefix", sorted(row["key"] for row in rows), ["a", "ab"])
    expect("export with r above n", run("export", "--r", str(c.program.above_n))[0], REFUSED)
    report = json.loads(run("export", str(file), "--format", "csv", "--json")[1])
    expect("export --format csv", (report["records"], file.read_text("utf-8-sig")[:4]), (3, "key,"))


RECORDS = (("a", ""), ("a", "s"), ("ab", ""), ("b", ""))
# Each record had the value 0, and got the value 1 in the period. Then "b" got the value 2.
# These are the options of an undo, and the values of the records after it.
UNDOS = (
    ("--dry-run", (1, 1, 1, 2)),
    ("--yes --key a", (0, 0, 1, 2)),
    ("--yes --key 61 --sort-key 73 --hex-key", (1, 0, 1, 2)),
    ("--yes", (1, 1, 1, 2)),
    ("--yes --prefix ab --prefix b --skip-conflicts", (1, 1, 0, 2)),
    ("--yes --overwrite", (0, 0, 0, 0)),
    ("--yes --ignore-expiry --skip-conflicts", (0, 0, 0, 2)),
)


@undisturbed_step(("lww",), weight=0.03)
def undo_some_keys(c):
    tables = [own_table(c) for _ in UNDOS]

    def write(records, value, **options):
        for table in tables:
            table.set_many(dict.fromkeys(records, value), **options)
        c.program.sleep(UNDO_MARGIN_US)

    def write_and_undo(folder):
        write([("expired", "")], 0, ttl_seconds=3 * UNDO_MARGIN_US / SECOND)
        write(RECORDS, 0)
        since = wall_clock(c).isoformat()
        c.program.sleep(UNDO_MARGIN_US)
        write(RECORDS, 1)
        period = ["--since", since, "--until", wall_clock(c).isoformat()]
        c.program.sleep(2 * UNDO_MARGIN_US)
        write(RECORDS[-1:], 2)
        for table, (options, values) in zip(tables, UNDOS, strict=True):
            code, out = _runner(c, table)("undo", str(folder), *period, *options.split(), "--json")
            expected = dict(zip(RECORDS, values, strict=True))
            if "--ignore-expiry" in options:
                expected["expired", ""] = 0
            expect(f"undo {options}", contents_of(table), expected)
            expect(f"exit code of undo {options}", code, REFUSED if options == "--yes" else 0)
            if not code:
                is_dry_run = json.loads(out.splitlines()[-1])["dry_run"]
                expect("dry_run", is_dry_run, options == "--dry-run")

    under_backup(c, write_and_undo)
