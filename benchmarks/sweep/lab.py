"""The servers of one group, and the jobs that several groups use."""

import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Final

import psutil
import redis

import kvorum
from benchmarks.sweep.meter import Job, Meter, Work
from benchmarks.sweep.plan import Plan
from benchmarks.sweep.processes import HOST, KVORUM, run, running
from benchmarks.sweep.sample_data import document, drain, keys_of, text_of

RESOLUTIONS: Final = ("siblings", "lww", "atomic", "set", "map", "counter")
TIMEOUT_SECONDS: Final = 60
# Raft's followers apply the entries of a bulk write late, which must not count for the next job.
FOLLOWER_LAG_SECONDS: Final = 4
BULK_RECORDS: Final = 1000


class Lab:
    """Starts servers and clients, which run until ``stack`` is closed."""

    def __init__(self, plan: Plan, meter: Meter, folder: Path, stack: ExitStack) -> None:
        self.plan = plan
        self.meter = meter
        self.folder = folder
        self.stack = stack
        self.records = plan.records
        self.port = plan.port
        self.http_port = plan.port + 20
        self.admin_port = plan.port + 30
        self.dynamodb_port = plan.port + 40
        self.redis_port = plan.redis_port
        self._filled: set[str] = set()

    def up_command(self, data: Path, *more: str) -> list[str]:
        ports = {"": self.port, "http-": self.http_port, "admin-": self.admin_port}
        options = [f"--{name}port={port}" for name, port in ports.items()]
        return [KVORUM, "up", "--data", str(data), *options, *more]

    def start_nodes(self, *options: str) -> None:
        """Start three nodes. From now on, they and the group's Redis count as servers."""
        command = self.up_command(self.folder / "data", *options)
        up = self.stack.enter_context(running(command, "Ready"))
        nodes = [child.pid for child in psutil.Process(up.pid).children()]
        self.stack.enter_context(self.meter.watching([*nodes, *self.plan.redis_pids]))

    def start_cluster(self, *options: str) -> None:
        """Start three nodes, with one table for each resolution, which is also its name."""
        self.start_nodes(*options)
        for resolution in RESOLUTIONS:
            limit = {"max_siblings": 10_000} if resolution in ("set", "map") else {}
            self.client.create_table(resolution, resolution=resolution, **limit)

    def connect(self, address: str = "") -> kvorum.Client:
        client = kvorum.connect(address or f"{HOST}:{self.port}", timeout_seconds=TIMEOUT_SECONDS)
        return self.stack.enter_context(client)

    @cached_property
    def client(self) -> kvorum.Client:
        return self.connect()

    @cached_property
    def redis(self) -> Any:
        """A client that threads may share. Each running call has a connection of its own."""
        return self.stack.enter_context(redis.Redis(HOST, self.redis_port))

    def redis_write(self, *commands: Sequence[object]) -> list[Any]:
        """Send commands to Redis together, and wait until one replica has them."""
        with self.redis.pipeline(transaction=False) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
            return pipeline.wait(1, 10_000).execute()

    def fill(self, name: str, resolution: str = "lww", count: int = 0) -> None:
        """Create a table of documents, unless an earlier call has created it."""
        if name not in self._filled:
            self._filled.add(name)
            count = count or self.records
            self.client.create_table(name, resolution=resolution)
            self.write_documents(name, count)
            if resolution == "atomic" and count >= BULK_RECORDS:
                time.sleep(FOLLOWER_LAG_SECONDS)

    def write_documents(self, name: str, count: int) -> None:
        documents = map(document, range(count))
        self.client.table(name, values=kvorum.JSON).set_many({one["id"]: one for one in documents})

    def fill_range(self, name: str, count: int) -> None:
        rows = {(f"range{count}", key): text_of(100) for key in keys_of(count)}
        self.client.table(name).set_many(rows)

    def command_job(self, line: str, units: float = 1, name: str = "", **options: Any) -> Job:
        """Return a job that runs ``kvorum LINE``. With several units, it runs once."""
        if units > 1:
            options = {"unit": "record", "once": True, **options}
        work = partial(run, KVORUM, *line.split(), cwd=self.folder)
        return Job(name or line, lambda _: work(), units, **options)

    @cached_property
    def bulk_write(self) -> Job:
        return Job(
            "Python set_many",
            lambda _: self.write_documents("bulk-write", self.records),
            self.records,
            "record",
            setup=partial(self.client.create_table, "bulk-write", resolution="lww"),
            once=True,
        )

    @cached_property
    def bulk_read(self) -> Job:
        table, fill = self.client.table("bulk"), partial(self.fill, "bulk")
        return Job(
            "Python records()", lambda _: drain(table.records()), self.records, "record", fill
        )

    @cached_property
    def python_start(self) -> Job:
        return Job("floor: python -c pass", lambda _: run(sys.executable, "-c", "pass"))


def on_redis(name: str, work: Work, units: float = 1, **options: Any) -> Job:
    return Job(f"Redis {name}", work, units, **options)
