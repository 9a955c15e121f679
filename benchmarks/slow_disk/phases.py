"""The data set of the benchmark, and its phases. Each begins with a copy of the same disks."""

import asyncio
import gc
import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory
from typing import Final

import kvorum
from benchmarks.harness.clusters import ClusterFailed
from benchmarks.slow_disk.nodes import FOUNDERS, NAMES, NEWCOMER, Nodes

VALUE_BYTES: Final = 200
BATCH_BYTES: Final = 400_000
SMALL_TABLE_DIVISOR: Final = 50  # The listed table and the DynamoDB table are this much smaller.
UNFLUSHED_RECORDS: Final = 120_000  # These nearly fill a memtable.
REQUESTS_PER_SECOND: Final = 500  # Half are gets, and half are puts.
# A memtable of this size has eight chunks, and the requests fill it in half a minute.
SMALL_FLUSH_BYTES: Final = 4 << 20
BALLAST_VALUE_BYTES: Final = 100_000


class Phases:
    """Measures one build. ``seconds`` is the longest time for which latencies are sampled."""

    def __init__(self, nodes: Nodes, records: int, seconds: float) -> None:
        self._nodes, self._records, self._seconds = nodes, records, seconds
        self._small_records = records // SMALL_TABLE_DIVISOR
        self.figures: dict[str, float] = {}

    def load(self) -> None:
        """Create the cluster, and load it at full speed."""
        nodes = self._nodes
        (nodes.folder / "topology.json").unlink(missing_ok=True)
        members = [f"--node={name}={nodes.addresses[name]}" for name in FOUNDERS]
        nodes.command("init", "topology.json", "--n=3", "--partitions=1024", *members)
        for name in FOUNDERS:
            nodes.volumes[name].format()
        with nodes.mounted(is_slow=False):
            nodes.start_and_settle()
            with nodes.connect() as client:
                for table in ("large", "small", "ballast"):
                    client.create_table(table, resolution="lww")
            nodes.dynamodb.call(
                "CreateTable",
                TableName="items",
                BillingMode="PAY_PER_REQUEST",
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            )
            self._put_items(self._small_records)
            self._put("small", self._small_records)
            self._put("large", self._records)
            nodes.flush()
        for name in FOUNDERS:
            nodes.volumes[name].save("loaded")

    def run(self, phase: str) -> None:
        for name in FOUNDERS:
            self._nodes.volumes[name].restore("loaded")
        PHASES[phase](self)

    def _put(self, table: str, count: int, size: int = VALUE_BYTES) -> None:
        with self._nodes.connect() as client:
            for first in range(0, count, BATCH_BYTES // size):
                numbers = range(first, min(first + BATCH_BYTES // size, count))
                client.table(table).put_many([(f"k{n}", os.urandom(size)) for n in numbers])

    def _put_items(self, count: int) -> None:
        self._nodes.dynamodb.put_all(
            "items",
            (
                {"id": {"S": str(number)}, "data": {"S": os.urandom(VALUE_BYTES // 2).hex()}}
                for number in range(count)
            ),
        )

    @contextmanager
    def _timed(self, title: str) -> Iterator[None]:
        volume = self._nodes.volumes["c"]
        began, requests = time.monotonic(), volume.requests()
        yield
        self.figures[f"{title}: seconds"] = time.monotonic() - began
        self.figures[f"{title}: requests to one disk"] = volume.requests() - requests

    def _p99_ms(self, goes_on: Callable[[], bool] = lambda: True) -> float:
        """Send requests on a schedule while a condition holds, and return their p99."""
        latencies: list[float] = []

        async def send(table: kvorum.AsyncTable, is_put: bool, due: float) -> None:
            key = f"k{random.randrange(self._records)}"
            try:
                await (table.set(key, os.urandom(VALUE_BYTES)) if is_put else table.get(key))
                latencies.append(1000 * (time.monotonic() - due))
            except kvorum.KvorumError:
                latencies.append(float("inf"))

        async def watch() -> None:
            end = time.monotonic() + self._seconds
            while True:
                await asyncio.sleep(0.5)
                if time.monotonic() >= end or not await asyncio.to_thread(goes_on):
                    return

        async def send_all() -> None:
            client = await kvorum.aconnect(self._nodes.addresses["a"])
            async with client, asyncio.TaskGroup() as tasks:
                table, watcher = client.table("large"), tasks.create_task(watch())
                due = time.monotonic()
                while not watcher.done():
                    due += 1 / REQUESTS_PER_SECOND
                    await asyncio.sleep(due - time.monotonic())
                    tasks.create_task(send(table, random.random() < 0.5, due))

        gc.disable()  # Its pauses would count as latency.
        try:
            asyncio.run(send_all())
        finally:
            gc.enable()
        return sorted(latencies)[len(latencies) * 99 // 100]

    def _p99_at_rest_ms(self) -> float:
        self._p99_ms(lambda: False)  # Let the nodes notice that their cache is cold.
        return self._p99_ms()

    def _compare(self, title: str, at_rest_ms: float, goes_on: Callable[[], bool]) -> None:
        p99_ms = self.figures[f"{title}: p99 in ms"] = self._p99_ms(goes_on)
        self.figures[f"{title}: p99 relative to rest"] = p99_ms / at_rest_ms

    def _restart(self, title: str, is_clean: bool) -> None:
        """Restart the node c with a nearly full memtable, while the other nodes run."""
        nodes = self._nodes
        with nodes.mounted(is_slow=False):
            nodes.start_and_settle()
            self._put("large", min(UNFLUSHED_RECORDS, self._records))
            if not is_clean:
                nodes.kill("c")
            nodes.stop()
            nodes.start_and_settle("ab")
            nodes.stop()
        with nodes.mounted(is_slow=True):
            nodes.start_and_settle("ab")
            at_rest_ms = 0.0 if is_clean else self._p99_at_rest_ms()
            with self._timed(f"first answer after {title}"):
                nodes.start("c")
                nodes.wait_for(lambda: nodes.ask("c", lambda to_c: to_c.table("large").get("k1")))
            if is_clean:
                with self._timed("stopping again"):
                    nodes.stop()
            else:
                with self._timed("then catching up"):
                    self._compare("recovery", at_rest_ms, lambda: not nodes.is_at_rest())
                    nodes.wait_for(lambda: nodes.has_caught_up("c"))

    def restart(self) -> None:
        self._restart("a clean stop", is_clean=True)

    def crash(self) -> None:
        self._restart("kill -9", is_clean=False)

    def listing(self) -> None:
        with self._nodes.mounted(is_slow=True):
            self._nodes.start_and_settle()
            with self._nodes.connect() as client, self._timed("listing"):
                self._check_count(sum(1 for _ in client.table("small").items()))

    def _check_count(self, count: int) -> None:
        if count != self._small_records:
            raise ClusterFailed(f"{count} of {self._small_records} records were returned")

    def flush(self) -> None:
        nodes = self._nodes
        with nodes.mounted(is_slow=True):
            nodes.start_and_settle(KVORUM_FLUSH_BYTES=str(SMALL_FLUSH_BYTES))
            at_rest_ms = self._p99_at_rest_ms()
            with nodes.connect() as client:
                while not nodes.is_flushing():
                    keys = [f"k{number}" for number in random.sample(range(self._records), 50)]
                    client.table("large").put_many({key: os.urandom(VALUE_BYTES) for key in keys})
            self._compare("flush", at_rest_ms, nodes.is_flushing)

    def compaction(self) -> None:
        """Drop a table that has more than a fifth of the data, which makes the nodes compact."""
        nodes = self._nodes
        with nodes.mounted(is_slow=False):
            nodes.start_and_settle()
            self._put("ballast", max(self._records // 1000, 200), BALLAST_VALUE_BYTES)
            nodes.flush()
        with nodes.mounted(is_slow=True):
            nodes.start_and_settle()
            nodes.wait_for(lambda: not nodes.is_compacting())
            at_rest_ms = self._p99_at_rest_ms()
            with nodes.connect() as client:
                client.drop_table("ballast")
            nodes.wait_for(lambda: nodes.is_compacting() and not nodes.is_flushing())
            self._compare("compaction", at_rest_ms, nodes.is_compacting)

    def dynamodb(self) -> None:
        nodes = self._nodes
        with nodes.mounted(is_slow=True):
            nodes.start_and_settle()
            with self._timed("first DynamoDB writes"):
                self._put_items(self._small_records // 10)
            with self._timed("DynamoDB Scan"):
                page = nodes.dynamodb.call("Scan", TableName="items")
                count = page["Count"]
                while last := page.get("LastEvaluatedKey"):
                    page = nodes.dynamodb.call("Scan", TableName="items", ExclusiveStartKey=last)
                    count += page["Count"]
            self._check_count(count)

    def backup(self) -> None:
        nodes = self._nodes
        with nodes.mounted(is_slow=True), TemporaryDirectory(dir=nodes.folder) as target:
            nodes.start_and_settle()
            with self._timed("backup"):
                nodes.command("backup", target)

    def join(self) -> None:
        nodes = self._nodes
        nodes.volumes[NEWCOMER].format()
        with nodes.mounted(is_slow=True, names=NAMES):
            nodes.start_and_settle()
            with self._timed("join"):
                nodes.start(NEWCOMER)
                nodes.wait_for(lambda: nodes.ask(NEWCOMER, _owns_partitions))
                nodes.command("status", "--check", "--wait", "30min")


def _owns_partitions(client: kvorum.Client) -> bool:
    return client.status(NEWCOMER).partitions_owned > 0


PHASES: Final[dict[str, Callable[[Phases], None]]] = {
    "restart": Phases.restart,
    "crash": Phases.crash,
    "listing": Phases.listing,
    "flush": Phases.flush,
    "compaction": Phases.compaction,
    "dynamodb": Phases.dynamodb,
    "backup": Phases.backup,
    "join": Phases.join,
}
