"""Watches the nodes, the triggers and the backup service during a soak run."""

import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Self

import msgspec

from kvorum import KvorumError
from tests.support.internal_errors import InternalErrors
from tests.support.processes.cluster import RunningCluster
from tests.support.soak.chart import draw_chart
from tests.support.soak.deliveries import GrowingFile, StreamDeliveries
from tests.support.soak.faults import SURVIVOR
from tests.support.soak.handlers import COPY_FILE, STREAM_FILE
from tests.support.soak.journal import Journal
from tests.support.soak.load import Load
from tests.support.soak.resources import MB, Sample, disk_bytes, usage_of
from tests.support.soak.services import Service

BACKUP, STREAM_TRIGGER, COPY_TRIGGER = "backup", "stream-trigger", "copy-trigger"
NODE = f"node {SURVIVOR}"
SAMPLE_SECONDS = 5
SAMPLES_PER_REPORT = 6
# The exit of a service fails the run. It is restarted, so that the run can find further faults.
STARTS_MAX = 10


class Monitor:
    """Polls once a second inside its ``with`` block. It measures resources while the load runs."""

    def __init__(
        self,
        folder: Path,
        cluster: RunningCluster,
        services: dict[str, Service],
        load: Load,
        stream: StreamDeliveries,
        errors: InternalErrors,
        journal: Journal,
    ) -> None:
        self._folder = folder
        self._cluster = cluster
        self._services = services
        self._load = load
        self._stream = stream
        self._errors = errors
        self._journal = journal
        self._client = cluster.connect(SURVIVOR, timeout_seconds=2)
        self._stream_file = GrowingFile(folder / STREAM_FILE)
        self._copy_file = GrowingFile(folder / COPY_FILE)
        self._began = self._sample_due = time.monotonic()
        self._change_bytes = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.samples: list[Sample] = []
        self.copy: dict[str, object] = {}  # The last delivered value of each key.
        self.restorable_until = 0  # In Unix seconds.
        journal.expect_progress(*services)

    @property
    def minutes(self) -> float:
        return (time.monotonic() - self._began) / 60

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()
        self._client.close()
        self._write_chart()

    def _run(self) -> None:
        while not self._stopped.wait(1):
            with self._journal.reporting_exceptions("monitor"):
                self._check_processes()
                if self._journal.is_aborted:
                    return
                self._read_deliveries()
                with suppress(KvorumError):  # The node may be frozen.
                    self._read_status()
                if self._load.is_running and time.monotonic() >= self._sample_due:
                    self._sample_due = time.monotonic() + SAMPLE_SECONDS
                    self._sample()

    def _check_processes(self) -> None:
        if tracebacks := self._errors.take():
            self._journal.report("a node", [tracebacks])
        for name, service in self._services.items():
            self._journal.report(name, service.alarms())
            if service.exit_code is not None:
                problem = f"process {service.pid} exited with code {service.exit_code}"
                if service.starts < STARTS_MAX:
                    self._journal.report(name, [problem])
                    service.start()
                else:
                    self._journal.abort(name, problem)

    def _read_deliveries(self) -> None:
        for key, value in self._copy_file.new_lines():
            self.copy[key] = value
            self._journal.advance(COPY_TRIGGER)
        for record in self._stream_file.new_lines():
            self._stream.on_record(record)
            self._journal.advance(STREAM_TRIGGER)
        self._journal.report(STREAM_TRIGGER, self._stream.problems())

    def _read_status(self) -> None:
        status = self._client.status(SURVIVOR)
        # The files keep their size when partitions move away, so it is the peak that explains it.
        self._change_bytes = max(self._change_bytes, status.change_bytes)
        if status.restorable and status.restorable.latest > self.restorable_until:
            self.restorable_until = status.restorable.latest
            self._journal.advance(BACKUP)

    def _sample(self) -> None:
        journal, node = self._journal, self._cluster.processes[SURVIVOR]
        usage = {name: usage_of(each.pid) for name, each in {NODE: node, **self._services}.items()}
        disk, client_cpu = disk_bytes(node.data), self._load.cpu_seconds
        sample = Sample(self.minutes, journal.requests, client_cpu, usage, disk, self._change_bytes)
        self.samples.append(sample)
        with (self._folder / "samples.jsonl").open("ab") as file:
            file.write(msgspec.json.encode(sample) + b"\n")
        if len(self.samples) % SAMPLES_PER_REPORT == 0:
            self._write_chart()
            journal.say(
                f"{self.minutes:.1f} min: {journal.requests:,} requests, "
                f"{journal.errors.total():,} failed, {len(journal.violations)} violations; "
                f"{NODE} has {usage[NODE].memory_bytes / MB:.0f} MB of memory, "
                f"{usage[NODE].files} open files and {disk / MB:.0f} MB on disk"
            )

    def _write_chart(self) -> None:
        if len(self.samples) > 1:
            (self._folder / "resources.svg").write_text(draw_chart(self.samples))
