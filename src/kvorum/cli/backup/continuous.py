"""Runs ``kvorum backup --continuous``, and prints the events of the service."""

import signal
from contextlib import closing
from datetime import timedelta
from threading import Lock
from time import sleep
from typing import Final

import kvorum
from kvorum.backup.continuous.events import ServiceEvents
from kvorum.backup.continuous.log_file import Verdict
from kvorum.backup.continuous.log_saver import service_backoff
from kvorum.backup.continuous.losses import DataLoss
from kvorum.backup.continuous.periods import MICROSECOND, GapCause, local_text
from kvorum.backup.continuous.service import ContinuousBackup, Intervals
from kvorum.backup.formats.manifest import Manifest
from kvorum.backup.repository import now_in_utc
from kvorum.backup.stores.location import BackupPath
from kvorum.base.overrides import override
from kvorum.base.quantities import duration_text
from kvorum.cli.backup.losses import loss_document, show_loss
from kvorum.cli.backup.output import (
    service_start_errors,
    show_backup,
    show_failure,
    show_removed,
    show_repair,
    warn_about_clock,
)
from kvorum.cli.framework.common_options import connect_to
from kvorum.cli.framework.output import out
from kvorum.cli.framework.time_arguments import Duration
from kvorum.client.sync_client import Client
from kvorum.errors import TRANSIENT_ERRORS, KvorumError

STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


class _PrintedEvents(ServiceEvents):
    def __init__(self) -> None:
        self._lock = Lock()

    @override
    def on_nodes_without_log(self, cause: GapCause, nodes: tuple[str, ...]) -> None:
        out.note(f"some {cause.describe(nodes)}, so the failure of another node can cause a gap")

    @override
    def on_base(self, path: BackupPath, manifest: Manifest) -> None:
        with self._lock:
            show_backup(path, manifest)

    @override
    def on_repair(self, problems: list[str]) -> None:
        with self._lock:
            show_repair(problems)

    @override
    def on_coverage(self, verdict: Verdict) -> None:
        now, cause = now_in_utc(), verdict.shown_cause
        state = f"gap: {cause.describe(verdict.nodes)}" if cause else "saving restore points"
        with self._lock:
            document = {"restorable": cause is None, "cause": cause, "nodes": verdict.nodes}
            out.json(document | {"at": now.isoformat()})
            out.line(f"{local_text(now)}: {state}")

    @override
    def on_data_loss(self, loss: DataLoss) -> None:
        with self._lock:
            out.json({"data_loss": loss_document(loss), "at": now_in_utc().isoformat()})
            show_loss(loss)

    @override
    def on_wrong_clock(self, lead: timedelta) -> None:
        with self._lock:
            warn_about_clock(lead)

    @override
    def on_clock_jump(self, lead: timedelta) -> None:
        with self._lock:
            out.note(
                f"this machine's clock has jumped ahead by {duration_text(lead // MICROSECOND)}, "
                "so --keep keeps backups that much longer. If the new time is right, restart the "
                "service"
            )

    @override
    def on_pruned(self, backups: int) -> None:
        with self._lock:
            show_removed(backups)

    @override
    def on_failure(self, error: KvorumError) -> None:
        with self._lock:
            show_failure(error, now_in_utc())


def run_service(
    location: BackupPath,
    nodes: str,
    every: Duration | None,
    keep: Duration | None,
    incomplete: bool,
) -> None:
    """Back up continuously until Ctrl-C or SIGTERM. ``every`` is the interval between bases."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    intervals = Intervals() if every is None else Intervals(base_us=round(every * 1_000_000))
    try:
        with _connect(nodes) as client:
            with service_start_errors(location):
                service = ContinuousBackup(
                    client,
                    location,
                    f"kvorum {kvorum.__version__}",
                    None if keep is None else keep.delta,
                    intervals=intervals,
                    events=_PrintedEvents(),
                    allow_incomplete=incomplete,
                    use_threads=True,
                )
            with closing(service):
                _run_until_signal(service)
    except KeyboardInterrupt:
        out.note("stopped")


def _connect(nodes: str) -> Client:
    """Wait for the cluster, which may start later than the service."""
    backoff = service_backoff()
    while True:
        try:
            return connect_to(nodes)
        except TRANSIENT_ERRORS as error:
            now, seconds = now_in_utc(), backoff.next_pause_seconds(error)
            show_failure(error, now, now + timedelta(seconds=seconds))
            sleep(seconds)


def _run_until_signal(service: ContinuousBackup) -> None:
    """Finish the current step after a signal, and save a last point. A second signal interrupts."""

    def on_signal(*_: object) -> None:
        if service.is_stopping:
            raise KeyboardInterrupt
        service.request_stop()

    previous = {number: signal.signal(number, on_signal) for number in STOP_SIGNALS}
    try:
        while not service.is_stopping:
            service.step()
        service.stop()
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
    latest = service.reported
    out.note(
        f"stopped; the latest restorable time is {local_text(latest)}" if latest else "stopped"
    )
