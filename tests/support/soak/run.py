"""The phases of a soak run: the setup, the load with faults, the final reads and the restore."""

import os
import subprocess
import time
import warnings
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest

import kvorum
from kvorum.server.environment import ERROR_FILE_VARIABLE
from kvorum.server.tls.certificates import new_cluster
from kvorum.simulator.workloads.dynamodb_calls import STREAMED
from tests.support.internal_errors import InternalErrors
from tests.support.processes.cluster import KVORUM, RunningCluster
from tests.support.processes.shim import Shim
from tests.support.s3_server import s3_server
from tests.support.soak import dynamodb, handlers, native
from tests.support.soak.connections import USER, Connections
from tests.support.soak.deliveries import StreamDeliveries
from tests.support.soak.expectations import differences
from tests.support.soak.faults import Faults, secure_cluster, wait_until_ready
from tests.support.soak.journal import TIMEOUT_SECONDS, Journal
from tests.support.soak.load import Load
from tests.support.soak.monitor import BACKUP, COPY_TRIGGER, STREAM_TRIGGER, Monitor
from tests.support.soak.resources import JUDGED_FROM_MINUTES, growth_problems
from tests.support.soak.services import Service
from tests.support.soak.transactions import Transactions
from tests.support.soak.workloads import retrying
from tests.support.waiting import wait_for

ROOT = Path(__file__).parents[3]
COPIED_TABLE = "lww"
NODES = 4  # One more than the replication factor, so that there is a fallback node.
# Long enough for the other nodes to declare a node down, and for all requests to time out.
PAUSE_SECONDS_MAX = 15
# A restore to a time has the writes that were acknowledged more than two seconds earlier.
RESTORE_MARGIN_SECONDS = 3


class Soak:
    """One run, which keeps its files in ``folder`` and reports violations to the journal."""

    def __init__(self, folder: Path, journal: Journal, minutes: float, seed: int) -> None:
        self._folder = folder
        self._journal = journal
        self._minutes = minutes
        self._seed = seed
        self._cluster_file = folder / "cluster.pem"
        self._errors = InternalErrors(folder / "internal-errors.log")
        self._shim = Shim(folder)
        self._stream = StreamDeliveries()
        self._workloads = [
            native.Siblings("siblings", journal),
            native.LastWriteWins(COPIED_TABLE, journal),
            native.Sets("sets", journal),
            native.Maps("maps", journal),
            native.Counters("counters", journal),
            native.AtomicCounters("atomic", journal),
            native.AtomicOverHttp("http", journal),
            native.TimeSeries("series", journal),
            native.Cache("cache", journal),
            dynamodb.JobQueue("queue", journal),
            dynamodb.WideUpdates("wide", journal),
            dynamodb.Votes("votes", journal),
            dynamodb.Sessions("sessions", journal),
            Transactions("transactions", journal, self._stream),
        ]

    def run(self) -> None:
        warnings.simplefilter("error", kvorum.IncompleteReadWarning)
        self._cluster_file.touch(0o600)
        self._cluster_file.write_bytes(new_cluster().encode())
        with pytest.MonkeyPatch.context() as environment, s3_server() as server:
            bucket = server.new_bucket(environment)
            server.fault = lambda _: server.requests.clear()  # Do not keep every upload in memory.
            for name in [name for name in os.environ if name.startswith("KVORUM_")]:
                environment.delenv(name)
            environment.setenv(ERROR_FILE_VARIABLE, str(self._errors.file))
            environment.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
            with (
                self._shim.loaded(),
                secure_cluster(self._folder / "nodes", NODES, self._cluster_file) as cluster,
            ):
                with cluster.connect(timeout_seconds=TIMEOUT_SECONDS) as owner:
                    key = owner.change_user(USER, "add", rights={"*": "admin"}).key
                with closing(Connections(cluster, key)) as api:
                    contents, moment = self._exercise(cluster, api, bucket)
            self._restore(bucket, moment, key, contents)
        if tracebacks := self._errors.take():
            self._journal.report("a node", [tracebacks])

    def _exercise(
        self, cluster: RunningCluster, api: Connections, bucket: str
    ) -> tuple[dict[str, object], int]:
        """Return the final contents of the tables, and a restorable time with those contents."""
        for workload in self._workloads:
            retrying(workload.create, api)
        load = Load(self._workloads, api, self._seed)
        with ExitStack() as stack:
            services = self._start_services(stack, api, bucket)
            monitor = Monitor(
                self._folder, cluster, services, load, self._stream, self._errors, self._journal
            )
            stack.enter_context(monitor)
            with load:
                self._inject_faults(cluster, monitor)
            self._journal.raise_if_aborted()
            self._journal.say("reading all tables")
            wait_for(
                "the delivery of all hints",
                lambda: not any(retrying(api.client.status, n).hints for n in cluster.processes),
                TIMEOUT_SECONDS,
            )
            idle_since = time.time()
            contents = self._read_tables(api)
            self._check_triggers(api, monitor)
            wait_for(
                "a restore point after the last write",
                lambda: monitor.restorable_until > idle_since + RESTORE_MARGIN_SECONDS,
                TIMEOUT_SECONDS,
            )
            wait_until_ready(cluster)  # This fails if a node has exited.
            return contents, monitor.restorable_until

    def _start_services(
        self, stack: ExitStack, api: Connections, bucket: str
    ) -> dict[str, Service]:
        call = f"--call {handlers.__name__}"
        commands = {
            BACKUP: f"backup {bucket} --continuous --keep 5min",
            STREAM_TRIGGER: f"trigger stream --table dynamodb.{STREAMED} {call}:on_stream_event "
            "--format lambda",
            COPY_TRIGGER: f"trigger copy --table {COPIED_TABLE} {call}:on_change",
        }
        services = {}
        for name, command in commands.items():
            log, words = self._folder / f"{name}.log", [*command.split(), "--nodes", api.url]
            ready_text = "ok:" if name == BACKUP else "active:"
            services[name] = stack.enter_context(Service(log, words, ready_text))
        for name, service in services.items():
            wait_for(f"the start of {name}", service.is_ready, TIMEOUT_SECONDS)
        return services

    def _inject_faults(self, cluster: RunningCluster, monitor: Monitor) -> None:
        journal = self._journal
        pause_seconds = min(3 * self._minutes, PAUSE_SECONDS_MAX)
        faults = Faults(cluster, self._shim, journal, Random(self._seed), pause_seconds)
        journal.wait_for_progress()
        cycle_minutes = 0.0
        while not faults.counts or monitor.minutes + cycle_minutes < self._minutes:
            began = monitor.minutes
            faults.run_cycle()
            journal.wait_for_progress()
            cycle_minutes = monitor.minutes - began
        time.sleep(max(60 * (self._minutes - monitor.minutes), 0))
        journal.say(f"faults: {dict(faults.counts)}")
        journal.say(f"progress: {journal.progress}")
        journal.say(f"failed requests: {dict(journal.errors)}")
        if self._minutes >= JUDGED_FROM_MINUTES:
            journal.report("resources", growth_problems(monitor.samples, monitor.minutes))
        else:
            journal.say(f"resource growth is not judged in less than {JUDGED_FROM_MINUTES} minutes")

    def _read_tables(self, api: Connections) -> dict[str, object]:
        """Check all tables against the clients' histories, and return their contents."""
        contents = {}
        for workload in self._workloads:
            workload.verify(api)
            for key, value in retrying(workload.dump, api).items():
                contents[f"{workload.name}/{key}"] = value
        return contents

    def _check_triggers(self, api: Connections, monitor: Monitor) -> None:
        table = api.client.table(COPIED_TABLE, values=kvorum.JSON)
        values = retrying(lambda: {key: found.value for key, found in table.items(r=3)})

        def undelivered() -> list[str]:
            awaited = [f"records of {key} are missing" for key in list(self._stream.awaited)]
            return [*awaited, *differences(values, dict(monitor.copy))]

        with self._journal.reporting_exceptions("triggers"):
            self._journal.wait_until_solved(undelivered)

    def _restore(self, bucket: str, moment: int, key: str, contents: dict[str, object]) -> None:
        self._journal.say("restoring the backup into a new cluster")
        subprocess.run([*KVORUM, "backup", "verify", bucket], check=True)
        with secure_cluster(self._folder / "restored", 3, self._cluster_file) as cluster:
            at = datetime.fromtimestamp(moment, UTC).isoformat()
            owner = {"KVORUM_NODES": ",".join(cluster.addresses), "KVORUM_SECURE": cluster.secure}
            restore = [*KVORUM, "restore", bucket, "--at", at, "--keep-keys"]
            subprocess.run(restore, env=os.environ | owner, check=True)
            with closing(Connections(cluster, key)) as api:
                self._journal.report("restore", differences(contents, self._read_tables(api)))
        self._journal.say(f"compared {len(contents)} restored records and index entries")
