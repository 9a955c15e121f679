"""Carries out the conversions of ``storage/migrations/`` in a locked data directory."""

from contextlib import closing
from pathlib import Path

import msgspec

from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import disable_copy_on_write, sync_directory
from kvorum.model.merkle import MerkleTrees
from kvorum.protocol.replicas.record_summary import load_summary
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.server.disk.engine_registry import open_engine
from kvorum.server.disk.filesystem import make_folder
from kvorum.server.disk.folders import engine_folder
from kvorum.storage.engine import Engine, EngineDamaged, EngineFailed, StorageError
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import FORMAT_WITH_LAYOUT, Identity, Layout, replace_identity
from kvorum.storage.migrations.chunks import OnProgress, Progress
from kvorum.storage.migrations.engine_copy import Copied, copy_rows
from kvorum.storage.migrations.table_layout import move_to_table_keys
from kvorum.storage.migrations.verification import ExpectedRecords, verify_rows
from kvorum.storage.store import replay_to_summary


class CopyFailed(StorageError):
    """The new engine is unusable or incomplete. The store's own files are unchanged."""


class StoreConversion:
    """The conversions of one store. Any method can raise `StorageError` or `OSError`."""

    def __init__(
        self, data: Path, files: FileSystem, identity: Identity, engine: Engine, config: NodeConfig
    ) -> None:
        self._data = data
        self._files = files
        self._identity = identity
        self._engine = engine
        self._config = config
        self.corrupt_keys: list[bytes] = []  # The corrupt records that the last conversion has met.

    def read_expected(self, tolerates_damage: bool) -> ExpectedRecords:
        """Check that the engine and the write-ahead log fit together, and read the summary."""
        buffer, summary = replay_to_summary(
            self._files, self._engine, self._identity, tolerates_damage
        )
        if summary is None:
            return ExpectedRecords(None, buffer)
        trees = MerkleTrees()
        load_summary(summary, trees, TableStatsIndex())
        return ExpectedRecords(trees, buffer)

    def copy_to(self, name: str, on_progress: OnProgress) -> Copied:
        """Make a verified copy in another engine. The store goes on using its own engine.

        Raises `CopyFailed` for any problem of the copy, so that it cannot pass for damage.
        """
        expected = self.read_expected(tolerates_damage=False)
        progress = Progress(self._engine, 2, on_progress)
        original = verify_rows(self._engine, expected, progress)
        try:
            with closing(self._open_target(name)) as target:
                target.check_record(self._config.frame_bytes_max)
                copied = copy_rows(self._engine, target, self._identity, progress)
            # Reopening the engine shows that the rows have reached its files.
            with closing(self._open_target(name)) as target:
                if verify_rows(target, expected, progress) != original:
                    raise EngineDamaged("its rows differ from the original ones")
        except (EngineFailed, OSError) as error:
            raise CopyFailed(f"the copy in {name} has failed: {error}") from error
        self.corrupt_keys = original.corrupt_keys
        return copied

    def _open_target(self, name: str) -> Engine:
        folder = engine_folder(self._data, name)
        make_folder(str(folder))
        disable_copy_on_write(folder)
        engine = open_engine(name, str(folder), self._config.engine_url)
        try:
            sync_directory(folder)
        except OSError:
            engine.close()
            raise
        return engine

    def switch_to(self, name: str) -> None:
        """Make the store use the verified copy."""
        self._record(name, Layout.TABLE)

    def move_to_table_layout(self, on_progress: OnProgress, tolerates_damage: bool) -> str:
        """Convert the layout within the engine, and return the damage that was tolerated."""
        expected = self.read_expected(tolerates_damage)
        progress = Progress(self._engine, 1, on_progress)
        # Releases that know no table keys refuse the format.
        self._record(self._identity.engine, Layout.RING)
        move_to_table_keys(self._engine, progress)
        damage = ""
        try:
            self.corrupt_keys = verify_rows(self._engine, expected, progress).corrupt_keys
        except EngineDamaged as error:
            if not tolerates_damage:
                raise
            damage = str(error)
        self._record(self._identity.engine, Layout.TABLE)
        return damage

    def _record(self, engine: str, layout: Layout) -> None:
        identity = msgspec.structs.replace(
            self._identity, format=FORMAT_WITH_LAYOUT, engine=engine, layout=layout
        )
        if identity != self._identity:
            replace_identity(self._files, identity)
            self._identity = identity
