"""Decides which conversion a store needs when its node starts (see ``storage/migrations/``).

A store that has LMDB only because that used to be the default is copied to RocksDB, which detects
more disk faults. This is optional: after any obstacle, the node runs on LMDB and reports why.
A store that still has the ring layout after that is converted within its engine. This is required,
because no other code can read that layout.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import free_disk_bytes
from kvorum.errors import NotNow
from kvorum.model.cluster.topology import Member, Topology
from kvorum.server.disk.engine_choice import has_former_default
from kvorum.server.disk.engine_files import engine_bytes, remove_engine_files, remove_other_engines
from kvorum.server.disk.engine_registry import DEFAULT, package_problem
from kvorum.server.disk.folders import engine_folder
from kvorum.server.disk.neighbor_stores import needed_for_earlier_moves, neighbor_sizes
from kvorum.server.disk.store_conversion import CopyFailed, StoreConversion
from kvorum.storage.damage_report import RepairStage, is_damage, read_damage_report
from kvorum.storage.engine import Engine, EngineFailed, EngineFull, StorageError
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import FIRST_ENGINE, Identity, read_clean_stop
from kvorum.storage.migrations.chunks import OnProgress
from kvorum.storage.migrations.engine_copy import finish_copy, is_recent_copy
from kvorum.storage.migrations.room import (
    PLANNED_PERCENT,
    UNCOMPACTED_PERCENT,
    StoreSize,
    estimate_copy_bytes,
    missing_for_copies,
    needed_for_move,
)
from kvorum.storage.migrations.table_layout import needs_table_layout
from kvorum.storage.space import default_reserve

TABLE_LAYOUT: Final = "table layout"
DAMAGED: Final = "its files are damaged; restart it when the repair has finished"

# Accompanies a conversion, which is named by its goal: ``DEFAULT`` or ``TABLE_LAYOUT``.
WatchConversion = Callable[[str], AbstractContextManager[OnProgress]]


def unwatched(goal: str) -> AbstractContextManager[OnProgress]:
    return nullcontext(lambda done, total: None)


class ConversionPostponed(StorageError):
    """Ends the copy to RocksDB. The text is the reason, as in `Outcome.obstacle`."""


class Outcome(NamedTuple):
    """What a start has done about the store's engine and layout."""

    engine: str  # The engine that the store has now.
    obstacle: str = ""  # Why the store has not moved to RocksDB, and what the operator can do.
    damage: str = ""  # Damage that was found and tolerated.
    corrupt_keys: tuple[bytes, ...] = ()


class StartConversion:
    """Converts one store. Its directory must be locked, and its engine open."""

    def __init__(
        self,
        data: Path,
        files: FileSystem,
        identity: Identity,
        engine: Engine,
        topology: Topology,
        member: Member,
        config: NodeConfig,
    ) -> None:
        self._data = data
        self._files = files
        self._identity = identity
        self._engine = engine
        self._topology = topology
        self._member = member
        self._conversion = StoreConversion(data, files, identity, engine, config)

    def run(self, watch: WatchConversion, is_chosen: bool, tolerates_damage: bool) -> Outcome:
        """Raises ``NotNow`` if the layout cannot be converted, `StorageError` or `OSError`."""
        name, obstacle, damage = self._identity.engine, "", ""
        if not is_chosen and has_former_default(self._data, name):
            try:
                self._copy(watch)
            except (ConversionPostponed, CopyFailed) as error:
                obstacle = str(error)
            except StorageError as error:
                if not (tolerates_damage and is_damage(error)):
                    raise
                obstacle, damage = DAMAGED, str(error)
            else:
                return Outcome(DEFAULT, corrupt_keys=tuple(self._conversion.corrupt_keys))
        if name == FIRST_ENGINE and engine_bytes(self._data, DEFAULT) and self._has_two_folders:
            self._discard_copy()
        if needs_table_layout(self._engine, self._identity):
            damage = self._move(watch, tolerates_damage) or damage
        return Outcome(name, obstacle, damage, tuple(self._conversion.corrupt_keys))

    # The engine.

    def _copy(self, watch: WatchConversion) -> None:
        self._check_preconditions()
        files = engine_bytes(self._data, FIRST_ENGINE)
        copied = engine_bytes(self._data, DEFAULT)
        self._check_room(StoreSize(files, estimate_copy_bytes(self._engine), True, copied))
        reserve = default_reserve(self._free_bytes + files + copied)
        with watch(DEFAULT) as on_progress:
            self._conversion.copy_to(DEFAULT, partial(self._on_copy_progress, reserve, on_progress))
            copied = engine_bytes(self._data, DEFAULT)  # The estimate may have been too low.
            result = copied * PLANNED_PERCENT // UNCOMPACTED_PERCENT
            self._check_room(StoreSize(files, result, False, copied))
            self._conversion.switch_to(DEFAULT)

    def _check_preconditions(self) -> None:
        if problem := package_problem(DEFAULT):
            raise ConversionPostponed(f"the package {problem.text}; {problem.remedy}")
        if read_damage_report(self._files).stage is not RepairStage.DONE:
            raise ConversionPostponed(DAMAGED)
        if read_clean_stop(self._files, self._identity) is None:
            raise ConversionPostponed("its last stop was not clean; restart it")
        old, new = (engine_folder(self._data, name) for name in (FIRST_ENGINE, DEFAULT))
        if not self._has_two_folders:
            raise ConversionPostponed(f"{new} is the same folder as {old}; separate them")
        if not new.exists() and old.stat().st_dev != self._data.stat().st_dev:
            raise ConversionPostponed(
                f"{old} has a disk of its own; mount a disk at {new}, or create that folder to "
                "use the disk of the data directory, and restart it"
            )

    @property
    def _has_two_folders(self) -> bool:
        old, new = (engine_folder(self._data, name).resolve() for name in (FIRST_ENGINE, DEFAULT))
        return old != new

    @property
    def _free_bytes(self) -> int:
        folder = engine_folder(self._data, DEFAULT)
        return free_disk_bytes(folder if folder.exists() else self._data)

    def _check_room(self, own: StoreSize) -> None:
        stores = [own, *neighbor_sizes(self._data, own, self._topology, self._member)]
        old, new = (engine_folder(self._data, name) for name in (FIRST_ENGINE, DEFAULT))
        if new.exists() and new.stat().st_dev != old.stat().st_dev:
            stores = [store._replace(files=0) for store in stores]  # They free another disk.
        if missing := missing_for_copies(stores, self._free_bytes):
            shared = f" for its {len(stores)} nodes" if len(stores) > 1 else ""
            raise ConversionPostponed(
                f"its disk needs {missing:,} more free bytes{shared}; enlarge the disk or delete "
                "data, and restart it"
            )

    def _on_copy_progress(
        self, reserve: int, on_progress: OnProgress, done: int, total: int
    ) -> None:
        if self._free_bytes < reserve:  # Other nodes may be running on this disk.
            raise ConversionPostponed(
                "its disk became full during the conversion; enlarge the disk or delete data, "
                "and restart it"
            )
        on_progress(done, total)

    def _discard_copy(self) -> None:
        """Remove an unfinished copy, which is outdated as soon as the node runs."""
        try:
            self._conversion.read_expected(tolerates_damage=False)
        except StorageError as error:
            if not is_damage(error):
                raise
            # The identity file may be an old one, in which case the other files are the data.
        else:
            remove_engine_files(self._data, DEFAULT)

    # The layout.

    def _move(self, watch: WatchConversion, tolerates_damage: bool) -> str:
        folder = engine_folder(self._data, self._identity.engine)
        needed = needed_for_move(self._engine)
        others = needed_for_earlier_moves(self._data, self._identity) if needed else 0
        if needed and (free := free_disk_bytes(folder)) < needed + others:
            problem = f"That needs {needed + others:,} bytes of free disk space"
            if others:
                problem += f", or {needed:,} once other stopped nodes on this disk are converted"
            raise self._no_room_error(f"{problem}, but only {free:,} are free. Nothing was changed")
        try:
            with watch(TABLE_LAYOUT) as on_progress:
                return self._conversion.move_to_table_layout(on_progress, tolerates_damage)
        except EngineFull as error:
            raise self._no_room_error(
                f"The conversion was interrupted, and no record is lost: {error}"
            ) from error

    def _no_room_error(self, problem: str) -> NotNow:
        return NotNow(
            f"{self._data} has the ring layout, which must be converted before the node can start. "
            f"{problem}. Enlarge the disk and start the node again, or run it with release 0.8.0 "
            "and use that release's `kvorum convert-layout --to table`, which needs less space"
        )


def remove_converted_files(data: Path, name: str, engine: Engine) -> None:
    """Remove the old files if the open store has just moved to the engine ``name``."""
    try:
        if is_recent_copy(engine):
            remove_other_engines(data, name)
            finish_copy(engine)
    except (EngineFailed, OSError) as error:  # The next start tries again.
        structlog.get_logger("kvorum").warning("old_engine_files_kept", reason=str(error))
