"""A trigger keeps an exact copy of a table through crashes and a join, on real nodes.

``KVORUM_TEST_CHANGES`` sets the number of changes. Run pytest with ``-s`` to see the counts.
"""

import os
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from kvorum import TEXT, Client, KvorumError
from tests.cluster.test_rebalancing import join, wait_until_settled
from tests.support.processes.cluster import KVORUM, ON_DISK, RunningCluster, running_cluster
from tests.support.waiting import wait_until

CHANGES: Final = int(os.environ.get("KVORUM_TEST_CHANGES", "2000"))
KEYS: Final = CHANGES // 2
CHUNK: Final = max(100, CHANGES // 100)  # The changes that are sent together.
TIMEOUT_SECONDS: Final = 60 + CHANGES / 200
HANDLER: Final = """
import sqlite3

database = sqlite3.connect("copy.db", timeout=600)
database.execute("PRAGMA synchronous = OFF")

def record(changes):
    with database:
        rows = [(change.key, change.value) for change in changes]
        database.executemany("INSERT INTO deliveries VALUES (?, ?)", rows)
"""


class Workload:
    """Makes random changes, and remembers the values that must remain. Each value is unique."""

    def __init__(self, client: Client) -> None:
        self.table = client.table("items", values=TEXT)
        self.expected: dict[str, str] = {}
        self.changes = 0
        self._random = Random(1)

    def run(self, percent: int) -> set[str]:
        """Make this percentage of all changes, and return the keys that they affect."""
        affected: set[str] = set()
        for _ in range(max(1, CHANGES * percent // 100 // CHUNK)):
            keys = [f"key {number}" for number in self._random.sample(range(KEYS), CHUNK)]
            values = {key: f"{key} at {self.changes}" for key in keys}
            first, second = CHUNK * 15 // 100, CHUNK * 25 // 100
            deleted, expiring, kept = keys[:first], keys[first:second], keys[second:]
            self._apply(deleted, self.table.delete_many)
            self._set({key: values[key] for key in expiring}, ttl_seconds=2)
            self._set({key: values[key] for key in kept})
            for key in deleted + expiring:
                self.expected.pop(key, None)
            self.expected.update((key, values[key]) for key in kept)
            self.changes += CHUNK
            affected.update(keys)
        return affected

    def _set(self, values: dict[str, str], **options: Any) -> None:
        def send(keys: list[str], **more: Any) -> Any:
            return self.table.set_many({key: values[key] for key in keys}, **options, **more)

        self._apply(list(values), send)

    def _apply(self, keys: list[str], send: Callable[..., Any]) -> None:
        def is_done() -> bool:
            results = zip(keys, send(keys, retry=True, return_exceptions=True), strict=True)
            keys[:] = [key for key, result in results if isinstance(result, KvorumError)]
            return not keys

        keys = list(keys)
        wait_until(is_done, "writes keep failing", TIMEOUT_SECONDS)


class Copy:
    """Replays the deliveries that the handler has recorded."""

    def __init__(self, database: sqlite3.Connection) -> None:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE deliveries (key, value)")
        self._database = database
        self.values: dict[str, str] = {}
        self.deliveries = 0
        self.repeated: set[str] = set()  # The keys with a delivery that changed nothing.

    def refresh(self) -> int:
        """Apply the new deliveries, and return the number of all deliveries."""
        query = "SELECT key, value FROM deliveries WHERE rowid > ? ORDER BY rowid"
        for key, value in self._database.execute(query, [self.deliveries]).fetchall():
            self.deliveries += 1
            if self.values.pop(key, None) == value:
                self.repeated.add(key)
            if value is not None:
                self.values[key] = value
        return self.deliveries


@contextmanager
def trigger(cluster: RunningCluster, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run the trigger, and end it with SIGKILL."""
    command = [*KVORUM, "trigger", "copy", "--table", "items", "--call", "handler:record"]
    command += ["--batch", "--values", "text", "--nodes", ",".join(cluster.addresses)]
    with subprocess.Popen(command, cwd=folder) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.timeout(2 * TIMEOUT_SECONDS)
def test_copy_equals_the_table_after_crashes_and_a_join(tmp_path: Path) -> None:
    (tmp_path / "handler.py").write_text(HANDLER)
    with (
        running_cluster(3, ON_DISK) as cluster,
        cluster.connect(timeout_seconds=60) as client,
        closing(sqlite3.connect(tmp_path / "copy.db", timeout=600)) as database,
    ):
        client.create_table("items", resolution="lww")
        workload, copy = Workload(client), Copy(database)

        def is_equal() -> bool:
            assert process.poll() is None, "the trigger has exited"
            copy.refresh()
            return copy.values == workload.expected

        def has_no_backlog() -> bool:
            (consumer,) = client.consumers("items")
            return consumer.is_exact and not consumer.backlog

        def wait_for_copy(step: str) -> None:
            wait_until(
                lambda: is_equal() and has_no_backlog() and is_equal(),
                f"the copy differs from the table after {step}",
                TIMEOUT_SECONDS,
            )
            sys.stdout.write(
                f"after {step}: {workload.changes} changes, {copy.deliveries} deliveries, "
                f"{len(copy.values)} keys, {len(copy.repeated)} keys delivered again\n"
            )

        workload.run(20)
        with trigger(cluster, tmp_path) as process:
            workload.run(10)
            seen = copy.refresh()
            workload.run(5)
            # Kill the trigger right after a delivery, when its batch is likely to be unconfirmed.
            wait_until(lambda: copy.refresh() > seen, "nothing is delivered", TIMEOUT_SECONDS)
        with trigger(cluster, tmp_path) as process:
            workload.run(20)
            wait_for_copy("a crash of the trigger")

            copy.repeated.clear()
            affected = workload.run(10)
            cluster.kill("b")
            affected |= workload.run(10)
            cluster.start_again("b")
            affected |= workload.run(5)
            wait_for_copy("a crash of a node")
            assert len(copy.repeated - affected) < len(copy.values) / 100
            # A slow machine can repeat the open batch, which is more than 1% of a small table.
            if CHANGES >= 100_000:
                assert len(copy.repeated) < len(copy.values) / 100

            copy.repeated.clear()
            join(cluster, "d")
            workload.run(20)
            wait_until_settled(cluster, "a", "b", "c", "d", timeout_seconds=TIMEOUT_SECONDS)
            wait_for_copy("a join")
        assert {key: found.value for key, found in workload.table.items()} == copy.values
