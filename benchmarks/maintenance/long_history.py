"""Measure recovery from a bucket with a long history, and the space that the history takes.

One LMDB node stores JSON documents and one DynamoDB item. A service makes a base, the item is
overwritten, and ``synthetic_history.py`` stretches the log. There are two histories:

- A tenth of the documents, and an idle log with a daily base that has not been merged. This has
  the most files.
- All documents, 1% of which change each day, with a merged log. This has the longest replay.

The bucket is a server on loopback that delays each request by 30 ms.
"""

import json
import socket
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from rich.console import Console

import kvorum
from benchmarks.harness.clusters import Cluster, ClusterFailed, kvorum_cluster
from benchmarks.harness.cpu_time import cpu_seconds, settle
from benchmarks.harness.delayed_bucket import URL, delayed_bucket
from benchmarks.harness.other_stores import NotInstalled, redis_command, redis_servers
from benchmarks.harness.results import append, show
from benchmarks.maintenance.continuous_backup_costs import GROWTH, Programs, Service, ratio_row
from benchmarks.maintenance.synthetic_history import FILES_PER_HOUR, SyntheticHistory
from kvorum.backup.continuous.base_schedule import has_outgrown
from kvorum.backup.continuous.log_reader import StoredLog
from kvorum.dynamodb.native_access import run_operation
from scripts import compiled

FIGURE: Final = "recovery with a long history"
DAYS: Final = 35
DAILY_SHARE: Final = 0.01
STEP: Final = 2_000
KEY: Final = {"id": {"S": "one"}}

Rows = list[dict[str, Any]]


class Plan(NamedTuple):
    """The amount of data, and the bucket's round trip."""

    records: int = 2_000_000
    is_compiled: bool = False
    files_per_day: int = 24 * FILES_PER_HOUR
    delay_seconds: float = 0.03
    partitions: int = 1024


def documents(numbers: range) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield orders of about 200 bytes in small groups, with their keys."""
    random = Random(numbers.start)

    def order(number: int) -> tuple[bytes, bytes]:
        fields = {
            "id": number,
            "customer": random.randbytes(8).hex(),
            "created": 1_760_000_000 + random.getrandbits(25),
            "status": random.choice(("open", "paid", "shipped", "returned")),
            "items": [
                {
                    "sku": f"A-{random.getrandbits(17)}",
                    "count": random.getrandbits(3),
                    "price": random.getrandbits(14) / 100,
                }
                for _ in range(2)
            ],
        }
        return b"order/%07d" % number, json.dumps(fields).encode()

    for first in range(0, len(numbers), STEP):
        yield [order(number) for number in numbers[first : first + STEP]]


def _one_node(programs: Programs) -> AbstractContextManager[Cluster]:
    data, options = (
        Path(tempfile.mkdtemp(dir=programs.folder)),
        ("--partitions", str(programs.partitions)),
    )
    return kvorum_cluster(
        "lmdb", None, data, 1, "--dynamodb", programs.source, init_options=options
    )


class Recovery(NamedTuple):
    """The node that is backed up and recovered."""

    programs: Programs
    cluster: Cluster
    client: kvorum.Client
    plan: Plan

    def create_tables(self) -> None:
        self.client.create_table("single")
        self.client.table("single").set("key", b"value")
        request = {
            "TableName": "items",
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "BillingMode": "PAY_PER_REQUEST",
        }
        run_operation(self.client, "CreateTable", request, writes=True)

    def _put_item(self, state: str) -> None:
        request = {"TableName": "items", "Item": KEY | {"state": {"S": state}}}
        run_operation(self.client, "PutItem", request, writes=True)

    def record(self, numbers: range) -> SyntheticHistory:
        """Add documents, make a base, and log a bad write."""
        for group in documents(numbers):
            self.client.table("default").put_many(group, retry=True)
        self._put_item("good")
        with self.programs.service(self.cluster) as service:
            service.wait_beyond(time.time())
            self._put_item("bad")
        return SyntheticHistory(service.location, self.client.learn_topology())

    def undo(self, history: SyntheticHistory, objects: dict[str, bytes]) -> tuple[float, float]:
        """Undo the bad write, and return the seconds and the megabytes that it took."""
        self._put_item("bad")
        words = "--table", "dynamodb.items", "--key", "one", "--overwrite", "--yes"
        with delayed_bucket(objects, self.plan.delay_seconds) as bucket:
            seconds, _ = self.programs.run(
                self.cluster,
                "undo",
                URL,
                "--since",
                history.since,
                "--until",
                history.until,
                *words,
            )
        request = {"TableName": "items", "Key": KEY, "ConsistentRead": True}
        if b"good" not in run_operation(self.client, "GetItem", request):
            raise ClusterFailed("the undo has not reverted the item")
        return seconds, bucket.sent_bytes / 1e6

    def measure_idle(self, history: SyntheticHistory) -> Rows:
        files = self.plan.files_per_day
        objects = history.unmerged(files, (DAYS - 1) * files)
        with delayed_bucket(objects, self.plan.delay_seconds):
            words = "--at", history.until, "--table", "single", "--as", "restored"
            restore_seconds, _ = self.programs.run(self.cluster, "restore", URL, *words)
            began = time.time()
            with self.programs.start(self.cluster, "backup", URL, "--continuous") as process:
                try:
                    Service(process, history.base.parent, self.client).wait_beyond(began)
                    start_seconds = time.time() - began
                finally:
                    process.terminate()
        return [
            ratio_row(
                "restore of one record after an idle day, s; the target", restore_seconds, 20.0, 1.0
            ),
            ratio_row(
                "undo of one item after an idle day, s; the target",
                self.undo(history, objects)[0],
                20.0,
                1.0,
            ),
            ratio_row(
                "service start to first restore point, s; the target", start_seconds, 5.0, 1.0
            ),
        ]

    def measure_changing(self, history: SyntheticHistory) -> Rows:
        files, writes = self.plan.files_per_day, round(DAILY_SHARE * self.plan.records)
        base = _megabytes(history.base_objects())
        _, first_day = self.undo(history, history.merged(files, writes))
        objects = history.merged(DAYS * files, DAYS * writes)
        seconds, last_day = self.undo(history, objects)
        # The history has one base. Count a full copy for each one that the service would add.
        space = _megabytes(objects)
        log: list[StoredLog] = []
        for name in filter(lambda name: name.startswith("log/"), objects):
            log.append(StoredLog(0, 0, len(objects[name])))
            if has_outgrown(log, history.manifest.bytes):
                space, log = space + base, []
        return [
            ratio_row("undo of one item on day 1, MB read; the base", first_day, base, 0.05),
            ratio_row(f"undo of one item on day {DAYS}, MB read; the base", last_day, base, 0.05),
            ratio_row(f"undo of one item on day {DAYS}, s; the target", seconds, 20.0, 1.0),
            ratio_row(f"space for {DAYS} days, MB; the base", space, base, 3.0),
        ]


def _megabytes(objects: dict[str, bytes]) -> float:
    return sum(map(len, objects.values())) / 1e6


def rdb_megabytes(folder: Path, numbers: range) -> float:
    """Return the size of Redis's snapshot of some documents. Raises ``NotInstalled``."""
    with (
        redis_servers(None, folder, replicas=0) as redis,
        socket.create_connection(("127.0.0.1", redis.ports[0])) as connection,
        connection.makefile("rb") as responses,
    ):
        commands = [
            (b"MSET", *(part for pair in group for part in pair)) for group in documents(numbers)
        ]
        for command in [*commands, (b"SAVE",)]:
            connection.sendall(redis_command(*command))
            if (response := responses.readline()) != b"+OK\r\n":
                raise ClusterFailed(f"Redis responded with {response!r}")
        return (folder / str(redis.ports[0]) / "dump.rdb").stat().st_size / 1e6


def restore_cpu_us(programs: Programs, history: SyntheticHistory) -> float:
    """Return the CPU time that a new node needs for each restored record."""
    with _one_node(programs) as cluster:
        settle(cluster.pids)
        before = cpu_seconds(cluster.pids)
        programs.run(cluster, "restore", str(history.base), "--table", "default", "--as", "new")
        settle(cluster.pids)
        return 1e6 * (cpu_seconds(cluster.pids) - before) / history.manifest.records


def run(plan: Plan, console: Console, results: Path) -> Rows:
    """Run the benchmark, print and save the results, and return them."""
    source, tenth = (
        compiled.folder() if plan.is_compiled else compiled.SOURCE,
        plan.records // GROWTH,
    )
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        programs = Programs(Path(folder), source, plan.partitions)
        with (
            _one_node(programs) as cluster,
            kvorum.connect(
                f"127.0.0.1:{cluster.ports[0]}", secure="", timeout_seconds=60
            ) as client,
        ):
            recovery = Recovery(programs, cluster, client, plan)
            recovery.create_tables()
            console.log("an idle history")
            rows = recovery.measure_idle(small := recovery.record(range(tenth)))
            console.log("a history with changes")
            rows += recovery.measure_changing(large := recovery.record(range(tenth, plan.records)))
        console.log("restores")
        cpu_us = restore_cpu_us(programs, large), restore_cpu_us(programs, small)
        rows.append(
            ratio_row("node CPU per restored record, µs; a tenth of the data", *cpu_us, 1.2)
        )
        try:
            sizes = _megabytes(small.base_objects()), rdb_megabytes(Path(folder), range(tenth))
        except NotInstalled as error:
            console.log(f"the base is not compared with Redis: {error}")
        else:
            rows.append(ratio_row("base of a tenth of the data, MB; Redis's RDB", *sizes, 0.8))
    show(FIGURE, rows, console)
    append("continuous", [row | {"figure": FIGURE} | plan._asdict() for row in rows], results)
    return rows
