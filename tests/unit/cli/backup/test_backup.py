"""Back up a cluster during writes, and restore the backup into a cluster of another size."""

import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path

import pytest

from kvorum.backup.repository import Backup, find_backup
from kvorum.backup.restoring.restore import Restore
from kvorum.client.sync_client import Client
from kvorum.errors import Conflict
from kvorum.model.records.causal_context import context_clock, context_dots
from kvorum.testing import Cluster
from tests.support.command_line import Terminal, connect_commands_to

KEYS = 100
TABLES = ("default", "carts", "latest")


@pytest.fixture(scope="module")
def _simulated() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


def fill(client: Client) -> None:
    """Write records of every kind: siblings, deletes, expiry, content types, sort keys."""
    client.create_table("carts", w=3, max_siblings=7)
    client.create_table("latest", w=3, resolution="lww")
    for name in TABLES:
        table = client.table(name)
        table.set_many([(f"{name}-{number}", b"%d" % number) for number in range(KEYS)], w=3)
        table.put("siblings", b"one", w=3)
        table.put("siblings", b"two", context=None, w=3, content_type="text/plain")
        table.set("expires", b"late", w=3, ttl_seconds=100_000)
        table.set("gone", b"soon", w=3)
        table.delete("gone", w=3)
        table.set("sorted", b"below", sort_key="at", w=3)
    client.create_table("seats", resolution="atomic")
    seats = client.table("seats")
    seats.put("12A", b"ann", ttl_seconds=100_000)
    seats.add("stock", 5)
    seats.put("gone", b"soon")
    seats.delete("gone")


def check_seats(client: Client, name: str, expires_at: object) -> None:
    """Check that an atomic table has the values that ``fill`` wrote, and accepts further writes."""
    seats = client.table(name)
    with pytest.raises(Conflict) as refused:
        seats.put("12A", b"ben", if_absent=True)
    assert (refused.value.found.value, seats.get("12A").expires_at) == (b"ann", expires_at)
    assert seats.add("stock", -1).value == b"4"
    assert seats.put("gone", b"back", if_absent=True).index > 0


def contents(client: Client, name: str) -> dict[object, object]:
    """Return the siblings of every record in a table, with the dots and clock of its context."""
    records: dict[object, object] = {}
    for row in client.table(name).records():
        seen = context_dots(row.found.context).runs, context_clock(row.found.context)
        records[row.key, row.sort_key] = (row.found.siblings, seen)
    return records


@contextmanager
def writing(cluster: Cluster) -> Iterator[None]:
    """Write continuously to a separate table in a background thread."""
    stopped = threading.Event()
    busy = cluster.client("b").table("busy")

    def write() -> None:
        for number in count():
            if stopped.is_set():
                return
            busy.set_many([(f"{place}", b"%d" % number) for place in range(20)])

    cluster.client().create_table("busy")
    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        stopped.set()
        writer.join()


def interrupt(records: int) -> None:
    """Simulate Ctrl-C at the first progress report of a restore."""
    raise KeyboardInterrupt


@pytest.mark.long
def test_restore_into_a_smaller_cluster_preserves_records_and_table_settings(
    terminal: Terminal, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    client, folder = cluster.client(), str(tmp_path / "backups")
    fill(client)
    expected = {name: contents(client, name) for name in TABLES}
    expires_at = client.table("seats").get("12A").expires_at
    assert len(expected["carts"]) == KEYS + 3
    reports = []
    with writing(cluster):
        for _ in range(2):
            assert terminal.run("backup", folder, "--json") == 0
            reports.append(terminal.document())
    assert [report["partitions_short"] for report in reports] == [0, 0]
    assert reports[1]["copied_bytes"] < reports[1]["bytes"] / 2, (
        "only what has changed is copied again"
    )

    monkeypatch.setattr("kvorum.testing.cluster.DEFAULT_N", 2)
    with Cluster(2) as smaller:
        connect_commands_to(smaller, monkeypatch)
        client = smaller.client()
        client.set_table("default", max_siblings=9)
        with pytest.raises(KeyboardInterrupt), closing(Backup(find_backup(Path(folder)))) as backup:
            Restore(client, backup, interrupt).run()
        assert "carts" not in [table.name for table in client.tables()], "half of it is there"
        assert terminal.run("restore", folder) == 0
        for name in TABLES:
            assert contents(client, name) == expected[name]
            assert not client.table(name).get("gone")
        tables = {table.name: table for table in client.tables()}
        assert {*tables} == {"busy", "seats", *TABLES}
        check_seats(client, "seats", expires_at)
        assert tables["default"].max_siblings == 100
        assert (tables["carts"].w, tables["carts"].max_siblings) == (2, 7)
        for name in ("carts", "seats"):
            options = ("--table", name, "--as", f"{name}-old")
            assert terminal.run("restore", folder, *options) == 0
        assert contents(client, "carts-old") == expected["carts"]
        check_seats(client, "seats-old", expires_at)
        for options in ((), ("--table", "carts")):
            assert terminal.run("restore", folder, *options) == 2
