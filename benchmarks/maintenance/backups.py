"""Make more than a month of hourly backups with a fake clock, like ``--every 1h --keep 30d``.

The cluster is simulated, but the backup directory is real. A client writes and deletes keys, also
while a backup runs. A backup is correct if each key has the value from the start of the backup or a
value that was written during it. The newest, the oldest and one random backup are checked every
hour, and all backups every ten days and at the end. Finally, the oldest backup is restored into a
new cluster.
"""

import tempfile
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.options import Keys, Results
from benchmarks.harness.results import RESULTS, append, show
from kvorum.backup.create import make_backup
from kvorum.backup.repository import Backup, BackupRepository, backups_in
from kvorum.backup.restore import Restore
from kvorum.backup.retention import remove_older
from kvorum.model.records.record import alive_values
from kvorum.testing import Cluster

FIGURE: Final = "Hourly backups with a retention period"
BEGUN: Final = datetime(2026, 1, 1, tzinfo=UTC)
HOUR: Final = timedelta(hours=1)
ALL_READ_EVERY: Final = 240  # hours
DELETED_SHARE: Final = 0.1

Values = dict[bytes, bytes]  # by key


class Plan(NamedTuple):
    """The amount of data, and the duration and retention period of the backups."""

    hours: int = 35 * 24
    kept_hours: int = 30 * 24
    keys: int = 1000
    value_bytes: int = 1024
    changes: int = 10  # per hour, half of them during the backup


class WrongBackupContents(RuntimeError):
    """A backup is missing a key or contains a wrong value."""


class BackupHistory:
    """Writes to a cluster, backs it up, and tracks the expected contents of each backup."""

    def __init__(self, plan: Plan, client: kvorum.Client, folder: Path) -> None:
        self._plan = plan
        self._client = client
        self._random = Random(1)
        self.folder = folder
        self.values = {
            b"%d" % number: self._random.randbytes(plan.value_bytes) for number in range(plan.keys)
        }
        client.table("default").set_many(self.values)
        # The values at the start and at the end of each backup, by backup name.
        self._expected: dict[str, tuple[Values, Values]] = {}

    def _change(self, key: bytes) -> None:
        table = self._client.table("default")
        if self._random.random() < DELETED_SHARE:
            table.delete(key)
            self.values.pop(key, None)
        else:
            self.values[key] = self._random.randbytes(self._plan.value_bytes)
            table.set(key, self.values[key])

    def run_hour(self, hour: int) -> float:
        """Change keys, back up, and remove old backups. Return the CPU time of the removal."""
        plan = self._plan
        keys = [b"%d" % number for number in self._random.sample(range(plan.keys), plan.changes)]
        while len(keys) > plan.changes // 2:
            self._change(keys.pop())
        before = dict(self.values)

        def meanwhile(percent: int, records: int) -> None:
            if keys:
                self._change(keys.pop())

        def now() -> datetime:
            return BEGUN + hour * HOUR

        path, manifest = make_backup(self._client, self.folder, "bench", False, meanwhile, now)
        self._expected[path.name] = before, dict(self.values)
        while keys:
            self._change(keys.pop())
        began = time.process_time()
        with closing(BackupRepository(self.folder, manifest.cluster, now)) as target:
            remove_older(target, plan.kept_hours * HOUR)
        return time.process_time() - began

    def check(self, path: Path, contents: Values) -> None:
        """Raise ``WrongBackupContents`` unless ``contents`` is valid for the backup at ``path``."""
        before, after = self._expected[path.name]
        for key in {*before, *after, *contents}:
            if contents.get(key) not in (before.get(key), after.get(key)):
                raise WrongBackupContents(f"{path.name} has a wrong value for key {key.decode()}")

    def read(self, is_all: bool) -> int:
        """Check all retained backups, or up to three of them, and return how many were checked."""
        retained = backups_in(self.folder)
        chosen = retained if is_all else {retained[0], retained[-1], self._random.choice(retained)}
        for path in chosen:
            with closing(Backup(path)) as backup:
                rows = [row for content in backup.contents for row in backup.rows(content)]
            alive = [(row, value) for row in rows for value in alive_values(row.record, 0)]
            self.check(path, {row.partition_key: value.data for row, value in alive})
        return len(chosen)

    def size(self) -> int:
        """Return the total size of the backup directory in bytes."""
        return sum(path.stat().st_size for path in self.folder.rglob("*") if path.is_file())


def measure(plan: Plan, console: Console) -> dict[str, Any]:
    """Return the peak size of the backup directory, relative to the data and changes it retains."""
    read, ratio, removal = 0, 0.0, 0.0
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as temporary:
        with Cluster() as cluster:
            history = BackupHistory(plan, cluster.client(), Path(temporary, "backups"))
            for hour in range(plan.hours):
                removal = max(removal, history.run_hour(hour))
                read += history.read(hour + 1 == plan.hours or not (hour + 1) % ALL_READ_EVERY)
                values = plan.keys + plan.changes * min(hour + 1, plan.kept_hours)
                ratio = max(ratio, history.size() / (values * plan.value_bytes))
                if not hour % 24:
                    console.log(f"day {hour // 24 + 1} of {-(-plan.hours // 24)}")
        retained = backups_in(history.folder)
        with Cluster() as cluster, closing(Backup(retained[0])) as oldest:
            client = cluster.client()
            Restore(client, oldest).run()
            items = client.table("default").items()
            history.check(retained[0], {key: record.value for key, record in items})
        return {
            "figure": FIGURE,
            "made": plan.hours,
            "kept": len(retained),
            "read_whole": read,
            "megabytes": history.size() / 1e6,
            "times_data_and_changes": ratio,
            "longest_removal_s": removal,
        }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = [measure(plan, console)]
    show(FIGURE, rows, console)
    append("backups", rows, results)
    return rows


def command(
    days: Annotated[
        int, typer.Option(min=1, help="Days of hourly backups. The last 30 are kept.")
    ] = 35,
    keys: Keys = 1000,
    results: Results = RESULTS,
) -> None:
    """Check that weeks of hourly backups stay complete, and measure their size."""
    run(Plan(hours=24 * days, keys=keys), Console(), results)
