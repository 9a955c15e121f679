"""A cluster of LMDB nodes with flushed records, and the jobs that benchmarks run on it."""

import os
import shutil
import signal
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from string import ascii_lowercase
from typing import Final

import typer

import kvorum
from benchmarks.everyday.servers import DYNAMODB_PORT_OFFSET, SMALL_FLUSH_BYTES, DynamoDb, item
from benchmarks.everyday.session import HOST, Session, StepFailed
from benchmarks.harness.options import require_some
from benchmarks.latency.clients import VALUE
from kvorum.model.cluster.topology import DEFAULT_N

TABLE: Final = "ordinary"
NODES_MAX: Final = len(ascii_lowercase) - 1  # One more node joins.
POLL_SECONDS: Final = 0.15
BATCH_RECORDS: Final = 10_000
# A catch-up, a drop and an expiry each concern one record in this many of the main table.
PART: Final = 5
INDEXED_PART: Final = 50  # The same for the DynamoDB table that gets an index.
# The time for the restart between filling the table of the job ``expiry`` and the job itself.
EXPIRY_MARGIN_SECONDS: Final = 4.0


def select_jobs(names: Sequence[str], only: Sequence[str] | None) -> tuple[str, ...]:
    """Return the jobs that the option ``--only`` selects."""
    for text in only or ():
        require_some([job for job in names if text in job], [text])
    jobs = tuple(job for job in names if any(text in job for text in only or [""]))
    if ("join" in jobs) != ("leave" in jobs):
        raise typer.BadParameter("select join and leave together", param_hint="--only")
    return jobs


class Jobs:
    """A cluster of one build. ``run`` calls the public methods below it by name."""

    def __init__(self, session: Session, rest_seconds: float, nodes: int = 3) -> None:
        self.session, self._rest_seconds = session, rest_seconds
        self._names, self._newcomer = ascii_lowercase[:nodes], ascii_lowercase[nodes]
        self._part = max(session.records // PART, 1)
        self._began = 0.0  # A job that needs preparation moves this time forward.
        self._expires_at = 0.0
        self._serves_dynamodb = False
        members = [f"--node={name}={HOST}:{self._port(name)}" for name in self._names]
        session.run("init", "topology.json", *members)
        with self._flushing_often() as client:
            client.create_table(TABLE, resolution="lww")
            began = time.monotonic()
            self._fill(client, TABLE, session.records)
            self._fill_seconds = time.monotonic() - began

    def prepare(self, jobs: Sequence[str]) -> None:
        """Fill the tables that these jobs use up. This restarts the nodes, so no client may run."""
        if not {"drop", "index", "expiry"} & set(jobs):
            return
        self._serves_dynamodb = "index" in jobs
        self.session.stop(*self._names)
        began = time.monotonic()
        with self._flushing_often() as client:
            start_seconds = time.monotonic() - began
            if "index" in jobs:
                self._fill_dynamodb_table()
            if "drop" in jobs:
                client.create_table("dropped", resolution="lww")
                self._fill(client, "dropped", self._part)
            if "expiry" in jobs:
                assert jobs.index("expiry") <= 1, "the records would expire during other jobs"
                client.create_table("expiring", resolution="lww")
                needed_seconds = self._fill_seconds / PART + start_seconds + self._rest_seconds
                self._expires_at = time.monotonic() + 2 * needed_seconds + EXPIRY_MARGIN_SECONDS
                self._fill(client, "expiring", self._part, self._expires_at)

    def _port(self, name: str) -> int:
        return self.session.port + ascii_lowercase.index(name)

    def _start(self, names: str, **variables: str) -> None:
        session = self.session
        for name in names:
            port = self._port(name)
            options = ["--topology", "topology.json"]
            if name == self._newcomer:
                options = ["--join", session.addresses, "--listen", f"{HOST}:{port}"]
            if self._serves_dynamodb:
                options += ["--dynamodb", f"{HOST}:{port + DYNAMODB_PORT_OFFSET}"]
            session.start(name, "serve", "--name", name, "--data", name, *options, **variables)
        for name in names:
            session.wait_for_port(self._port(name))

    @contextmanager
    def _flushing_often(self) -> Iterator[kvorum.Client]:
        """Start the nodes with small memtables, and afterwards restart them with the defaults."""
        self._start(self._names, KVORUM_FLUSH_BYTES=str(SMALL_FLUSH_BYTES))
        self.session.wait_until_healthy()
        with kvorum.connect(self.session.addresses, timeout_seconds=60) as client:
            yield client
        self.session.stop(*self._names)
        self._start(self._names)
        self.session.wait_until_healthy()

    def _fill(self, client: kvorum.Client, table: str, count: int, expires_at: float = 0) -> None:
        for first in range(0, count, BATCH_RECORDS):
            numbers = range(first, min(first + BATCH_RECORDS, count))
            ttl_seconds = max(expires_at - time.monotonic(), 1) if expires_at else None
            records = {f"key {number}": VALUE for number in numbers}
            client.table(table).put_many(records, ttl_seconds=ttl_seconds, retry=True)

    def _dynamodb(self) -> closing[DynamoDb]:
        return closing(DynamoDb(self.session.port + DYNAMODB_PORT_OFFSET))

    def _fill_dynamodb_table(self) -> None:
        with self._dynamodb() as api:
            if api.call("ListTables")["TableNames"]:
                api.call("DeleteTable", TableName="indexed")
                self.session.wait_until(lambda: not api.call("ListTables")["TableNames"])
            api.create_table("indexed")
            numbers = range(max(self.session.records // INDEXED_PART, 1))
            api.write("indexed", [item(f"key {number}") for number in numbers])

    def _wait_until(self, is_done: Callable[[kvorum.Client], bool]) -> None:
        def poll() -> bool:
            with suppress(kvorum.KvorumError):  # A node that is starting may not respond yet.
                return is_done(client)
            return False

        with kvorum.connect(self.session.addresses) as client:
            self.session.wait_until(poll, POLL_SECONDS)

    def _wait_for_owners(self, count: int) -> None:
        def has_moved(client: kvorum.Client) -> bool:
            partitions = client.learn_topology().partitions
            owners = {owner for partition in partitions for owner in partition.owners}
            return len(owners) == count and not any(partition.others for partition in partitions)

        self._wait_until(has_moved)

    def _restart_victim(self) -> None:
        """Start node c, and wait until it has caught up."""

        def has_caught_up(client: kvorum.Client) -> bool:
            status = client.status("c")
            is_behind = status.partitions_behind or status.partitions_not_ready
            return bool(status.records) and not is_behind

        self._start("c")
        self._began = time.monotonic()
        self._wait_until(has_caught_up)

    def _wait_for_removal(self, begin: Callable[[kvorum.Client], object]) -> None:
        """Call ``begin``, and wait until the nodes have removed a table's records."""

        def stored(client: kvorum.Client) -> int:
            return sum(client.status(name).records for name in self._names)

        with kvorum.connect(self.session.addresses) as client:
            # The nodes' counts are approximate.
            remaining = stored(client) - DEFAULT_N * self._part * 95 // 100
            begin(client)
        self._wait_until(lambda client: stored(client) <= remaining)

    def _command(self, policy: int, *words: str) -> None:
        self.session.start("job", *words)
        process = self.session.process("job")
        os.sched_setscheduler(process.pid, policy, os.sched_param(0))
        if process.wait():
            raise StepFailed(f"kvorum {words[0]} has failed:\n{self.session.output('job')[-2000:]}")

    def run(self, jobs: Iterable[str]) -> dict[str, tuple[float, float]]:
        """Run jobs with pauses between them. Return the ``time.monotonic`` period of each."""
        periods = {}
        for name in jobs:
            time.sleep(self._rest_seconds / 5)
            self._began = time.monotonic()
            getattr(self, name)()
            periods[name] = self._began, time.monotonic()
        time.sleep(self._rest_seconds / 5)
        return periods

    def rest(self) -> None:
        time.sleep(self._rest_seconds)

    def backup(self, policy: int = os.SCHED_OTHER) -> None:
        self._command(policy, "backup", "backup")
        shutil.rmtree(self.session.folder / "backup")

    def backup_nodes_only(self) -> None:
        self.backup(os.SCHED_IDLE)

    def export(self, policy: int = os.SCHED_OTHER) -> None:
        self._command(policy, "export", "--table", TABLE, "export.jsonl")
        (self.session.folder / "export.jsonl").unlink()

    def export_nodes_only(self) -> None:
        self.export(os.SCHED_IDLE)

    def refill(self) -> None:
        self.session.run("topology", "--write", "topology.json")
        self.session.process("c").kill()
        self.session.stop("c")
        shutil.rmtree(self.session.folder / "c")
        self._restart_victim()

    def catch_up(self) -> None:
        self.session.stop("c")
        with kvorum.connect(self.session.addresses, timeout_seconds=60) as client:
            self._fill(client, TABLE, self._part)
        self._restart_victim()

    def join(self) -> None:
        shutil.rmtree(self.session.folder / self._newcomer, ignore_errors=True)
        self._start(self._newcomer)
        self._began = time.monotonic()
        self._wait_for_owners(len(self._names) + 1)

    def leave(self) -> None:
        self._command(os.SCHED_OTHER, "leave", self._newcomer)
        self._wait_for_owners(len(self._names))
        self.session.process(self._newcomer).wait()

    def drop(self) -> None:
        self._wait_for_removal(lambda client: client.drop_table("dropped"))

    def expiry(self) -> None:
        def wait_for_deadline(client: kvorum.Client) -> None:
            if time.monotonic() > self._expires_at:
                raise StepFailed("the records have expired too early, because the machine is busy")
            time.sleep(self._expires_at - time.monotonic())
            self._began = self._expires_at

        self._wait_for_removal(wait_for_deadline)

    def index(self) -> None:
        def is_active() -> bool:
            table = api.call("DescribeTable", TableName="indexed")["Table"]
            return bool(table["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE")

        index = {
            "IndexName": "by-city",
            "KeySchema": [{"AttributeName": "city", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }
        with self._dynamodb() as api:
            api.call(
                "UpdateTable",
                TableName="indexed",
                AttributeDefinitions=[{"AttributeName": "city", "AttributeType": "S"}],
                GlobalSecondaryIndexUpdates=[{"Create": index}],
            )
            self.session.wait_until(is_active, POLL_SECONDS)

    def conversion(self) -> None:
        """Convert the store of node c to the layout that it does not have."""

        def is_converted(client: kvorum.Client) -> bool:
            status = client.status("c")
            return status.converted_percent < 0 and status.layout == layout

        with kvorum.connect(self.session.addresses) as client:
            layout = "ring" if client.status("c").layout == "table" else "table"
            client.convert_layout("c", layout)
        self._wait_until(is_converted)

    def freeze(self) -> None:
        process = self.session.process("c")
        process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(self._rest_seconds / 3)
        finally:
            process.send_signal(signal.SIGCONT)
