"""Follows the runbook "Undo a bad write", and kills an undo, on real processes."""

import json
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from threading import Event

import pytest

import kvorum
from kvorum.backup.repository import now_in_utc
from tests.support.processes.bystanders import Bystanders
from tests.support.processes.cluster import KVORUM, ON_DISK, running_cluster
from tests.support.processes.runbooks import EU, Site, restorable_time
from tests.support.undo import Incident

pytestmark = pytest.mark.timeout(900)

RECORDS, DAMAGED = 100_000, 10_000


@contextmanager
def application(orders: kvorum.Table, written: dict[str, bytes]) -> Iterator[None]:
    """Keep changing and adding orders outside the damaged prefix, and note them in ``written``."""
    stop = Event()

    def write() -> None:
        for number in count():
            for key in (f"us-{RECORDS - 1 - number % 50}", f"us-new-{number}"):
                written[key] = b"update %d" % number
                orders.set(key, written[key])
            if stop.wait(0.05):
                return

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()


def test_one_undo_repairs_exactly_the_damaged_records_while_writes_continue(tmp_path: Path) -> None:
    keys = [f"{'eu' if number < 2 * DAMAGED else 'us'}-{number}" for number in range(RECORDS)]
    expected = {key: f"order {key}".encode() for key in keys}
    with Site(tmp_path) as site:
        site.install("new")
        site.create_cluster({"a": EU})
        with site.connect(EU) as client:
            client.create_table("orders")
            orders = client.table("orders")
            orders.put_many(expected)
            site.run("kvorum backup /backup --continuous")
            bystanders = Bystanders(site, has_backup=False)
            with application(orders, expected):
                since = restorable_time(site)
                orders.delete_many(keys[:DAMAGED])
                orders.put_many(dict.fromkeys(keys[: DAMAGED // 2], b"damaged"))
                until = restorable_time(site)
                # After the period, a customer changes a damaged order and an undamaged one.
                for key in (keys[0], keys[DAMAGED]):
                    expected[key] = b"changed later"
                    orders.set(key, expected[key])
                times = {"2026-12-20 14:31:59": since, "2026-12-20 14:40:00": until}
                site.follow("backup.md", "Find the moment")
                site.follow("backup.md", "Undo a bad write", times)
            bystanders.check()
            found = {key.decode(): record.value for key, record in orders.items()}
    assert found.items() ^ expected.items() == set()
    *lines, counts = map(json.loads, (tmp_path / "undo.jsonl").read_text().splitlines())
    assert {line["key"] for line in lines} == set(keys[:DAMAGED])
    assert (counts["already_reverted"], counts["conflict"]) == (DAMAGED - 1, 1)


def test_counters_are_reverted_once_by_an_undo_that_is_killed_and_repeated(tmp_path: Path) -> None:
    keys = [str(number) for number in range(1500)]
    with (
        running_cluster(1, ON_DISK, partitions=4) as cluster,
        cluster.connect() as client,
        closing(Incident(client, tmp_path, now_in_utc, 100_000)) as incident,
    ):
        client.create_table("stock", resolution="counter", durability="none")
        stock = client.counters("stock")
        for key in keys:
            stock[key].add(10)
        with incident.period():
            for key in keys:
                stock[key].add(1)
        nodes = "--nodes", cluster.addresses[0]
        words = incident.words("--table", "stock", "--yes", "--json", *nodes)
        # The command cannot finish, because its output does not fit into the pipe.
        with subprocess.Popen([*KVORUM, *words], stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            first = json.loads(process.stdout.readline())["key"]
            process.kill()
        assert set(stock.get_many(keys)) == {10, 11}
        stock[first].add(1)
        incident.undo("stock", "--skip-conflicts", *nodes)
        assert stock.get_many(keys) == [11 if key == first else 10 for key in keys]
