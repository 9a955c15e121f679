"""Backups, restores and undo, compared with reading or writing the same records."""

import hashlib
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from datetime import datetime
from functools import cache, partial
from typing import Final

from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair, Work
from benchmarks.sweep.processes import KVORUM, run, running
from benchmarks.sweep.sample_data import SIZES, keys_of, text_of

ADVANCE_TIMEOUT_SECONDS: Final = 120


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    command, records = lab.command_job, lab.records
    lab.fill("bulk")
    lab.meter.cost(lab.bulk_read)

    def back_up(folder: str) -> None:
        if not (lab.folder / folder).exists():
            run(KVORUM, "backup", lab.folder / folder)

    def change() -> None:
        back_up("backups")
        lab.write_documents("bulk", 10)

    ready = partial(back_up, "backups")
    yield Pair(command("backup backups", records), lab.bulk_read)
    yield Pair(
        command("backup backups", name="backup after 10 changes", setup=change, once=True),
        lab.python_start,
    )
    yield Pair(command("backup verify backups", records, setup=ready), lab.bulk_read)
    yield Pair(command("backup list backups", setup=ready), lab.python_start)
    yield Pair(
        command("restore backups -t bulk --as restored", records, setup=ready), lab.bulk_write
    )
    yield from continuous_backup_pairs(lab)
    megabytes, table = 100, lab.client.table("lww")
    items = dict.fromkeys(keys_of(10), text_of(SIZES["10 MB"]))
    hashing = Job("floor: sha256", lambda _: hashlib.sha256(text_of(SIZES["10 MB"])).digest(), 10)
    writing = Job("Python set_many", lambda _: table.set_many(items), megabytes, once=True)
    fill = partial(lab.meter.cost, writing)
    large = partial(command, units=megabytes, unit="MB")
    yield Pair(
        large("backup backups", name="backup of 10 MB values", setup=lambda: (ready(), fill())),
        hashing,
    )
    yield Pair(
        large("export large.jsonl -t lww", name="export of 10 MB values", setup=fill), hashing
    )
    again = partial(run, KVORUM, "backup", lab.folder / "backups")
    yield Pair(
        large(
            "restore backups -t lww --as large",
            name="restore of 10 MB values",
            setup=lambda: (fill(), again()),
        ),
        writing,
    )


def continuous_backup_pairs(lab: Lab) -> Iterator[Pair]:
    folder, count = lab.folder / "continuous", lab.records // 4
    period: list[str] = []

    def restorable_time() -> str:
        """Wait until the backup can restore a time after all earlier writes, and return it."""
        wanted = time.time() + 3
        while time.time() < wanted + ADVANCE_TIMEOUT_SECONDS:
            time.sleep(2)
            with suppress(RuntimeError):  # The folder has no backup yet.
                for line in run(KVORUM, "backup", "list", folder).splitlines():
                    if line.startswith("restorable"):
                        end = line.split("\t")[2]
                        if datetime.fromisoformat(end).timestamp() >= wanted:
                            return end
        raise RuntimeError("the continuous backup does not advance")

    with ExitStack() as stack:

        @cache
        def damage() -> None:
            stack.enter_context(running([KVORUM, "backup", str(folder), "--continuous"]))
            period.append(restorable_time())
            lab.client.table("bulk").set_many(dict.fromkeys(keys_of(count), b"damaged"))
            period.append(restorable_time())

        def undo(*options: str) -> Work:
            arguments = ["undo", folder, "-t", "bulk", *options]
            return lambda _: run(KVORUM, *arguments, "--since", period[0], "--until", period[1])

        def restore(_: int) -> None:
            run(KVORUM, "restore", folder, "--at", period[1], "-t", "bulk", "--as", "earlier")

        job = partial(Job, unit="record", setup=damage, once=True)
        history = partial(run, KVORUM, "backup", "history", folder)
        yield Pair(job("backup history", lambda _: history(), count), lab.bulk_read)
        yield Pair(job("undo --dry-run", undo("--dry-run"), count), lab.bulk_read)
        yield Pair(job("undo", undo("--yes"), count), lab.bulk_write)
        yield Pair(job("restore --at", restore, lab.records), lab.bulk_write)
