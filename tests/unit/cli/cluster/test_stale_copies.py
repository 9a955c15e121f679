"""The ``kvorum aside`` commands, after a disk was rolled back to before tombstones were removed."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from kvorum.testing import Cluster
from tests.support.command_line import Terminal

DELETED_KEYS = [f"gone-{number}" for number in range(11)] + ["gone\x1b[2J"]
TABLES = ("default", "latest")
TOMBSTONE_REMOVAL_SECONDS = 300


@pytest.fixture(scope="module")
def _simulated() -> Iterator[Cluster]:
    """A cluster in which node c's disk predates the deletion of the keys and of
    their tombstones.
    """
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("latest", resolution="lww")
        for name in TABLES:
            client.table(name).put_many(
                ((key, f"{name} {key}".encode()) for key in DELETED_KEYS), w=3
            )
        machine = cluster._machine("c")
        assert machine.stop_clean()
        before = machine.snapshot()
        cluster.start("c")
        for name in TABLES:
            client.table(name).delete_many(DELETED_KEYS, w=3)
        cluster.sleep(TOMBSTONE_REMOVAL_SECONDS)
        assert machine.stop_clean()
        machine.restore(before)
        cluster.start("c")
        assert aside_at(cluster, "c") == 2 * len(DELETED_KEYS)
        yield cluster


def aside_at(cluster: Cluster, node: str) -> int:
    return cluster.client(node).status(node).records_aside


def test_stale_copies_are_listed_and_exported(terminal: Terminal, tmp_path: Path) -> None:
    assert terminal.run("aside", "list") == 0
    lines = [line.split("\t") for line in terminal.stdout.decode().splitlines()]
    assert lines[0] == ["node", "table", "key", "sort key", "values", "written at", "kept for"]
    listed = {(line[0], line[1], line[2], line[4]) for line in lines[1:]}
    shown = [*DELETED_KEYS[:-1], r"gone\x1b[2J"]
    assert listed == {("c", table, key, "1") for table in TABLES for key in shown}
    assert terminal.run("aside", "list", "--limit", "5") == 0
    assert len(terminal.stdout.splitlines()) == 6
    assert "more than 5" in terminal.stderr
    assert terminal.run("aside", "list", "--node", "a", "--json") == 0
    assert terminal.document() == {"copies": [], "more": False, "unanswered": {}}
    file = tmp_path / "copies.jsonl"
    assert terminal.run("aside", "export", str(file)) == 0
    assert terminal.stdout.startswith(b"%d copies written" % (2 * len(DELETED_KEYS)))
    documents = [json.loads(line) for line in file.read_text().splitlines()]
    values = {
        (document["table"], document["siblings"][0]["value"]["text"]) for document in documents
    }
    assert values == {(table, f"{table} {key}") for table in TABLES for key in DELETED_KEYS}


def test_restore_adds_stale_value_as_sibling_only_once(
    terminal: Terminal, cluster: Cluster
) -> None:
    key = DELETED_KEYS[0]
    table = cluster.client().table("default")
    assert table.get(key, r=3).values == (), "a copy that was set aside is served"
    table.put(key, b"new", w=3)
    for options, expected in ((["--keep"], "1 values restored, 0"), ([], "0 values restored, 1")):
        assert terminal.run("aside", "restore", key, *options) == 0
        assert terminal.stdout.decode() == f"ok: {expected} copies discarded\n"
        assert sorted(table.get(key, r=3).values) == [f"default {key}".encode(), b"new"]
    assert terminal.run("aside", "restore", key) == 3
    assert "no node has a stale copy" in terminal.stderr
    assert aside_at(cluster, "c") == 2 * len(DELETED_KEYS) - 1


def test_restore_does_not_overwrite_a_value_in_a_last_write_wins_table(
    terminal: Terminal, cluster: Cluster
) -> None:
    first, second = DELETED_KEYS[:2]
    table = cluster.client().table("latest")
    table.put(first, b"new", w=3)
    assert terminal.run("aside", "restore", first, "--table", "latest") == 1
    assert "the last write wins" in terminal.stderr
    assert table.get(first, r=3).values == (b"new",)
    assert terminal.run("aside", "restore", second, "-t", "latest") == 0
    assert table.get(second, r=3).values == (f"latest {second}".encode(),)


def test_unreachable_node_is_reported(terminal: Terminal, cluster: Cluster, tmp_path: Path) -> None:
    cluster.kill("b")
    for words, code in ((["list"], 0), (["export", str(tmp_path / "copies")], 1)):
        assert terminal.run("aside", *words, "--json") == code
        assert list(terminal.document()["unanswered"]) == ["b"]
    assert terminal.run("aside", "list", "--node", "b") == 1


def test_restore_fails_if_an_unreachable_node_may_have_more_copies(
    terminal: Terminal, cluster: Cluster
) -> None:
    cluster.kill("b")
    restore = "aside", "restore", DELETED_KEYS[9], "--keep"
    assert terminal.run(*restore) == 1
    assert terminal.run(*restore, "--node", "c") == 0


def test_command_does_not_claim_to_know_the_copies_of_an_unreachable_node(
    terminal: Terminal, cluster: Cluster
) -> None:
    cluster.kill("c")
    assert terminal.run("aside", "list") == 0
    assert b"nodes that responded" in terminal.stdout
    key = DELETED_KEYS[7]
    for words in (["discard", "--all", "--yes"], ["discard", key, "--yes"], ["restore", key]):
        assert terminal.run("aside", *words) == 1
        assert (terminal.stdout, "stale copies on c" in terminal.stderr) == (b"", True)


def test_export_leaves_no_partial_file_and_never_overwrites(
    terminal: Terminal, cluster: Cluster, tmp_path: Path
) -> None:
    """A partial file would block the next export, and could be mistaken for a complete one."""
    cluster.kill("b")
    file = tmp_path / "copies"
    assert terminal.run("aside", "export", str(file), "--node", "b") == 1
    assert not file.exists()
    file.write_text("precious")
    assert terminal.run("aside", "export", str(file)) == 2
    assert "exists" in terminal.stderr
    assert file.read_text() == "precious"


def test_discard_deletes_stale_copies_permanently(terminal: Terminal, cluster: Cluster) -> None:
    before = aside_at(cluster, "c")
    assert terminal.run("aside", "discard", DELETED_KEYS[5], "--yes") == 0
    assert terminal.stdout == b"ok: 1 copies discarded\n"
    assert terminal.run("aside", "list") == 0
    assert DELETED_KEYS[5].encode() in terminal.stdout, "that of the other table"
    # Without a terminal, the command cannot ask for confirmation.
    for words in ([DELETED_KEYS[6]], [], [DELETED_KEYS[6], "--all"]):
        assert terminal.run("aside", "discard", *words) == 2
    assert terminal.run("aside", "discard", "--all", "--yes", "--json") == 0
    assert terminal.document()["discarded"] == before - 1
    assert terminal.run("aside", "list") == 0
    assert terminal.stdout == b"no stale copies are set aside\n"
    assert aside_at(cluster, "c") == 0
