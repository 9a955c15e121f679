"""The parameters of the ``large`` benchmark, and the check that each of its steps must pass."""

from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from kvorum.model.cluster.topology import DEFAULT_PARTITIONS
from kvorum.server.disk.engine_registry import default_engine


class Step(StrEnum):
    """A step that can be selected. The load always runs, because all other steps need its data."""

    LOAD = "load"
    RECOVERY = "recovery"
    EXPORT = "export"
    BACKUP = "backup"
    REFILL = "refill"
    REBOOT = "reboot"
    RESTORE = "restore"


class Plan(NamedTuple):
    """The numbers of records, and the steps to run for each."""

    sizes: tuple[int, ...] = (200_000, 2_000_000)  # in ascending order
    steps: frozenset[Step] = frozenset(Step)
    value_bytes: int = 200
    engine: str = default_engine()
    partitions: int = DEFAULT_PARTITIONS
    is_compiled: bool = False
    missed_writes: int = 30_000  # during the reboot
    calls: int = 1  # The number of concurrent ``put_many`` calls of the load.


class WrongCount(RuntimeError):
    """A step did not move all records, so its time means nothing."""


def check_count(where: str, found: int, expected: int) -> None:
    """Raise `WrongCount` unless ``where`` has the expected number of records."""
    if found != expected:
        raise WrongCount(f"{where} has {found:,} records instead of {expected:,}")


def check_export(file: Path, records: int, value_bytes: int) -> None:
    """Raise `WrongCount` unless an export has a line with a value for each key. Then delete it."""
    with file.open("rb") as lines:
        # The first comma of a line follows its key.
        keys = [line.partition(b",")[0] for line in lines if len(line) > value_bytes]
    check_count(file.name, len(keys), records)
    check_count(f"{file.name}, without duplicates,", len(set(keys)), records)
    file.unlink()
