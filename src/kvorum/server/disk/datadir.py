"""Opens and locks a node's data directory.

``store/`` contains the lock, the identity file, the clean-stop marker and the write-ahead log. The
engine's files are in ``engine/`` (LMDB) or ``engine-NAME/``, and ``topology.json`` is the topology
of the last start. A directory that belongs to another node, another engine or a newer release is
rejected before anything is modified (``storage/identity.py``).
"""

import contextlib
import errno
import os
from pathlib import Path
from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import (
    copies_on_write,
    disable_copy_on_write,
    file_system_type,
    has_file_open,
    sync_directory,
)
from kvorum.errors import KvorumError, NotNow, SettingsInvalid
from kvorum.model.cluster.topology import Member, Topology, encode_topology
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.server.crash_marker import CrashMarker
from kvorum.server.disk.ballast import release_for_start
from kvorum.server.disk.engine_choice import record_choice
from kvorum.server.disk.engine_registry import (
    BUILT_IN,
    DEFAULT,
    VOLATILE,
    default_engine,
    find_engine,
    open_engine,
)
from kvorum.server.disk.filesystem import LOCK_FILE, DiskFolder, make_folder
from kvorum.server.disk.folders import STORE_FOLDER, engine_folder
from kvorum.server.disk.start_conversion import (
    Outcome,
    StartConversion,
    WatchConversion,
    remove_converted_files,
    unwatched,
)
from kvorum.storage.damage_report import DAMAGE_FILE, is_damage, read_damage_report
from kvorum.storage.engine import RECOVERY_ADVICE, Engine, EngineFailed, StorageError
from kvorum.storage.engines.error_classification import is_transient_at_start
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.flush import flushed_up_to
from kvorum.storage.identity import (
    IDENTITY_ADVICE,
    IDENTITY_FILE,
    DirectoryDamaged,
    DirectoryRefused,
    check_owner,
    read_identity,
)
from kvorum.storage.start_files import with_later_starts
from kvorum.storage.store import Store, first_position, open_store
from kvorum.storage.synced_position import SYNCED_FILE, read_synced_position

TOPOLOGY_FILE: Final = "topology.json"
NETWORK_FILE_SYSTEMS: Final = frozenset(("nfs", "nfs4", "cifs", "smb3"))


class DataDamaged(SettingsInvalid):
    """The node's own data directory is damaged. The message includes advice for the operator."""

    def __init__(self, data: Path, cause: str, engine: str) -> None:
        self.reason = cause.partition(RECOVERY_ADVICE)[0].partition(IDENTITY_ADVICE)[0].rstrip(". ")
        self.engine = engine
        advice = f". {RECOVERY_ADVICE}" if self.reason == cause else ""
        super().__init__(f"the data directory {data} cannot be used: {cause}{advice}")


class OpenedData:
    """An open store, together with its engine and its files."""

    def __init__(
        self,
        store: Store,
        engine: Engine,
        folder: DiskFolder | None = None,
        crash_marker: CrashMarker | None = None,
        corrupt_keys: tuple[bytes, ...] = (),
    ) -> None:
        self.store = store
        self.engine = engine
        self._corrupt_keys = corrupt_keys
        self._folder = folder
        self._crash_marker = crash_marker
        self._flushed = (0, 0)  # The engine's flush marker at the last check.

    @property
    def path(self) -> str:
        """The path of the data directory, or an empty string if the node runs in memory."""
        return self._folder.path if self._folder is not None else ""

    def quarantine_corrupt_rows(self) -> None:
        """Have the node repair the corrupt records that a conversion has met."""
        for key in self._corrupt_keys:
            # Unlike a get, a scan also finds out whether the key is corrupt. It reports its errors.
            with contextlib.suppress(EngineFailed):
                self.store.scan(key, key + b"\0", 1)

    def detect_loss(self) -> bool:
        """Stop the store from accepting writes if its directory was moved, removed or replaced.

        Returns True the first time that the loss is detected, and False otherwise.

        The open files of a removed directory still accept writes and syncs, but their data
        disappears when the process exits. The files of a moved directory survive, but the next
        start would not find them.
        """
        folder = self._folder
        if folder is None or self.store.closed or self.store.failed or folder.in_place:
            return False
        self.store.buffer.fail(
            f"the data directory {folder.path} was moved, removed or replaced while the node was "
            "running. If it was moved, stop the node, move the directory back, and start the "
            "node. If it was removed, this node's data will be lost when it stops, so first "
            "copy any data that you need"
        )
        return True

    def check_engine(self) -> bool:
        """Report damage if the engine's main file was deleted, or overwritten by an older copy.

        Return False if the engine has failed with an error, which damage may have caused.
        """
        buffer, kind = self.store.buffer, self.engine.capabilities
        if not kind.file or self.store.closed or self.store.failed or buffer.was_misled:
            return True
        folder = engine_folder(Path(self.path).parent, self.store.identity.engine)
        try:
            if not (folder / kind.file).exists() and folder.exists():
                buffer.report_damage(f"{folder / kind.file} was deleted")
            before, self._flushed = self._flushed, flushed_up_to(self.engine)
        except (EngineFailed, OSError) as error:
            buffer.on_engine_error(error)
            return False
        if self._flushed < before:
            buffer.report_wrong_result("the storage engine has lost writes that were flushed to it")
        return True

    def close(self, last_clock: int, checkpoint: bytes = b"") -> bool:
        """Close the store and the engine. Returns True if the shutdown was recorded as clean."""
        clean = self.store.close_clean(last_clock, checkpoint)
        self.engine.close()
        if self._crash_marker is not None:
            self._crash_marker.end()
        if self._folder is not None:
            self._folder.close()
        return clean


def has_data(folder: Path) -> bool:
    """Return whether a folder is a node's data directory, even a damaged one."""
    names = (IDENTITY_FILE, SYNCED_FILE, DAMAGE_FILE)
    return any((folder / STORE_FOLDER / name).exists() for name in names)


def check_unlocked(data: Path) -> None:
    """Raise ``InUse``, with the process id, if a running node has locked the data directory."""
    if not (data / STORE_FOLDER / LOCK_FILE).exists():
        return
    # An inaccessible directory is not reported as being in use.
    with (
        contextlib.suppress(OSError),
        contextlib.closing(DiskFolder(str(data / STORE_FOLDER))) as folder,
    ):
        folder.lock()


def holder_of(data: Path) -> int:
    """Return the id of the process that uses a data directory, or 0 if there is none.

    After a crash, the lock file still contains a process id, and an unrelated process may now have
    that id. The process therefore counts only if it has the lock file open. This function does not
    try to take the lock, because doing so could lock out a node that is just starting.
    """
    file = data / STORE_FOLDER / LOCK_FILE
    try:
        pid = int(file.read_text())
    except (OSError, ValueError):
        return 0
    return pid if has_file_open(pid, file) else 0


def check_engine_options(data: Path | None, engine: str) -> None:
    """Raise ``SettingsInvalid`` if the engine is unknown or lacks a required data directory."""
    if engine == VOLATILE:
        return
    if data is None:
        raise SettingsInvalid(
            f"the {engine or DEFAULT} engine needs a data directory: give --data DIR"
        )
    if engine:
        find_engine(engine)


def check_data_options(data: Path | None, engine: str) -> None:
    """Raise what ``open_data`` would for a wrong engine or a directory that is in use.

    This reads only, so a node can call it before it changes the cluster's topology.
    """
    check_engine_options(data, engine)
    if data is None:
        return
    try:
        if not has_data(data):
            find_engine(engine or _engine_without_identity(data))
            return
        if engine == VOLATILE:
            raise _ignored_data_error(data)
        check_unlocked(data)
        with (
            contextlib.suppress(DirectoryDamaged),  # The node may be able to repair it.
            contextlib.closing(DiskFolder(str(data / STORE_FOLDER))) as folder,
        ):
            find_engine(_choose_engine(data, folder, engine, read_damage_report(folder).engine))
    except (StorageError, OSError) as error:
        raise cannot_use(data, error) from error


def _ignored_data_error(data: Path) -> SettingsInvalid:
    return SettingsInvalid(
        f"{data} contains a node's data, which --engine memory would neither read nor "
        "update. Omit --engine to use this data, or omit --data to run in memory"
    )


def open_data(
    topology: Topology,
    member: Member,
    data: Path | None,
    engine_name: str,
    config: NodeConfig,
    tolerates_damage: bool = True,
    watch: WatchConversion = unwatched,
) -> OpenedData:
    """Open a node's store. Raises ``SettingsInvalid``, ``DataDamaged``, ``InUse`` or ``NotNow``.

    If neither ``engine_name`` nor the settings name an engine, the directory's existing engine is
    used. A store of an earlier release may be converted first (``start_conversion.py``).
    """
    name = engine_name or config.engine
    if name == VOLATILE:
        if data is not None and has_data(data):
            raise _ignored_data_error(data)
        memory = MemoryEngine()
        return OpenedData(_open(topology, member, None, memory, config), memory)
    check_engine_options(data, name)  # Validate the choice of engine before any files are created.
    assert data is not None
    folder = _locked_folder(data)
    engine: Engine | None = None
    crash_marker = CrashMarker(folder.path)
    try:
        report = read_damage_report(folder)
        if report.is_unusable:
            raise DataDamaged(data, report.reason, report.engine)
        if report.is_in_place and not tolerates_damage:
            raise DirectoryDamaged(report.reason)
        name = _choose_engine(data, folder, name, report.engine)
        # Check the owner first, because opening an engine can write to its files.
        if identity := read_identity(folder):
            check_owner(identity, topology.cluster_id, member.id, member.name)
        _prepare_files(data, name, crash_marker, report.is_in_place)
        engine = _open_engine(data, name, folder, config.engine_url)
        engine.check_record(config.frame_bytes_max)
        outcome, is_chosen = Outcome(name), bool(engine_name or config.engine)
        if identity is not None:
            identity = with_later_starts(folder, identity)
            conversion = StartConversion(data, folder, identity, engine, topology, member, config)
            outcome = conversion.run(watch, is_chosen, tolerates_damage)
        if outcome.engine != name:
            engine.close()
            engine, name = None, outcome.engine  # The old engine must not be closed twice.
            engine = _open_engine(data, name, folder, config.engine_url)
        if is_chosen:
            record_choice(folder, name)
        store = _open(topology, member, folder, engine, config, tolerates_damage)
        store.conversion_obstacle = outcome.obstacle
        if outcome.damage:
            store.buffer.report_damage(outcome.damage)
        remove_converted_files(data, name, engine)
        _save_topology(data, topology)
        return OpenedData(store, engine, folder, crash_marker, outcome.corrupt_keys)
    except BaseException as error:  # For example, a signal can end a long conversion.
        if engine is not None:
            engine.close()
        crash_marker.end()
        with contextlib.closing(folder):
            if isinstance(error, StorageError) and is_damage(error):
                raise _damage_error(data, folder, topology, member, error) from error
        if isinstance(error, KvorumError) or not isinstance(error, StorageError | OSError):
            raise
        raise cannot_use(data, error) from error


def _locked_folder(data: Path) -> DiskFolder:
    try:
        release_for_start(data / STORE_FOLDER)
        folder = DiskFolder(str(data / STORE_FOLDER))
        folder.lock()
    except OSError as error:
        raise cannot_use(data, error) from error
    return folder


def _prepare_files(data: Path, name: str, crash_marker: CrashMarker, is_damaged: bool) -> None:
    """Prepare the folders of an engine, and check its files if they could crash the process."""
    # With copy-on-write, every overwrite needs free space, so deletes would fill the disk.
    # Folders that are created later inherit the attribute.
    for path in (data, data / STORE_FOLDER, engine_folder(data, name)):
        disable_copy_on_write(path)
    crash_marker.check_after_crash(find_engine(name), str(engine_folder(data, name)))
    if is_damaged and engine_folder(data, name).is_dir():
        find_engine(name).check_files(str(engine_folder(data, name)))
    crash_marker.begin()


def _damage_error(
    data: Path, folder: DiskFolder, topology: Topology, member: Member, error: Exception
) -> KvorumError:
    """Return ``DataDamaged`` only if the directory provably belongs to this node."""
    try:
        with contextlib.suppress(DirectoryDamaged):
            if identity := read_identity(folder):
                check_owner(identity, topology.cluster_id, member.id, member.name)
                return DataDamaged(data, str(error), identity.engine)
        synced = read_synced_position(folder)
    except (DirectoryRefused, OSError) as refusal:
        return cannot_use(data, refusal)
    engines = [name for name in BUILT_IN if engine_folder(data, name).is_dir()]
    is_own = synced and (synced.cluster_id, synced.member) == (topology.cluster_id, member.id)
    if is_own and len(engines) == 1:
        return DataDamaged(data, str(error), engines[0])
    return cannot_use(data, error)


def _save_topology(data: Path, topology: Topology) -> None:
    """Save the topology that the node was started with, so that a restart needs no other file."""
    document = encode_topology(topology)
    try:
        with contextlib.closing(DiskFolder(str(data))) as folder:
            if TOPOLOGY_FILE not in folder.names() or folder.read(TOPOLOGY_FILE) != document:
                folder.replace(TOPOLOGY_FILE, document)
    except OSError as error:
        # Tolerate a permission error, because the node may have write access only to the subfolders
        # of the data directory. The node can still run, but its next start will need the original
        # topology file again.
        if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS):
            raise


def used_folder(data: Path, name: str) -> Path:
    """Return the folder of an engine that should already have data.

    Raises ``FileNotFoundError`` if the engine's data file is missing.
    """
    folder = engine_folder(data, name)
    file = find_engine(name).capabilities.file
    if file and not (folder / file).exists():
        raise FileNotFoundError(f"{folder / file} is missing")
    return folder


def file_system_warning(data: Path, name: str) -> str:
    """Return why the file system is a risk for a data directory with this engine, or ""."""
    engine, file = engine_folder(data, name), find_engine(name).capabilities.file
    types = {file_system_type(folder) for folder in (data / STORE_FOLDER, engine)}
    if shares := types & NETWORK_FILE_SYSTEMS:
        return (
            f"{data} is on a network share ({min(shares)}), where locks, syncs and memory-mapped "
            "files may not work as the node expects. Use a block device with ext4 or XFS"
        )
    if "zfs" in types:
        return (
            f"{data} is on ZFS, where every overwrite needs free space, so the node may not "
            "recover from a full disk. Keep the dataset from filling up, or use ext4 or XFS"
        )
    # RocksDB never overwrites its files.
    if file and name != "rocksdb" and copies_on_write(engine / file):
        return (
            f"btrfs copies {engine / file} on write, so overwrites and deletes can fill the disk "
            "and crash the node. See 'File systems' in the manual for how to convert the file"
        )
    return ""


def _choose_engine(data: Path, folder: DiskFolder, wanted: str, replaced: str) -> str:
    """Return the directory's existing engine, or the requested engine for a new directory.

    ``replaced`` is the engine whose damaged files were set aside, if any.
    """
    identity = read_identity(folder)
    if identity is None:
        return wanted or replaced or _engine_without_identity(data)
    if wanted and wanted != identity.engine:
        raise SettingsInvalid(
            f"{data} has its data in the engine {identity.engine}, not {wanted}. To keep using "
            f"{identity.engine}, omit both --engine and the 'engine' setting. To switch engines, "
            f"run `kvorum migrate-engine {data} --to {wanted}`"
        )
    return identity.engine


def _engine_without_identity(data: Path) -> str:
    # If an engine's files exist, the store's folder may only be unmounted. Opening that engine
    # detects this, whereas another engine would start empty beside the data.
    for name in BUILT_IN:
        if any(map(Path.is_file, engine_folder(data, name).glob("*"))):
            return name
    return default_engine()


def _open_engine(data: Path, name: str, folder: DiskFolder, url: str) -> Engine:
    """Open the engine, creating missing files only if the write-ahead log has all their data."""
    file = find_engine(name).capabilities.file
    engine_path = engine_folder(data, name)
    if not file or ((engine_path / file).exists() and (engine_path / file).stat().st_size):
        return open_engine(name, str(engine_path), url)
    first = first_position(folder)
    # A disk that is not mounted leaves an empty folder, or none.
    if engine_path.is_dir() and any(map(Path.is_file, engine_path.iterdir())) and first > 1:
        raise DirectoryDamaged(
            f"{engine_path / file} is missing or empty. {RECOVERY_ADVICE} If you put the file back "
            "instead, no data is lost."
        )
    if first > 1:
        raise DirectoryRefused(
            f"{engine_path / file} is missing, and the write-ahead log only goes back to entry "
            f"{first}. The file therefore cannot be rebuilt from the log. If you put the file "
            "back or mount its disk, no data is lost. If the file is lost, move the whole data "
            "directory away: the node then starts empty, and copies its data from the other "
            "replicas, if there are any"
        )
    make_folder(str(engine_path))
    engine = open_engine(name, str(engine_path), url)
    sync_directory(str(engine_path))
    return engine


def _open(
    topology: Topology,
    member: Member,
    folder: DiskFolder | None,
    engine: Engine,
    config: NodeConfig,
    tolerates_damage: bool = True,
) -> Store:
    engine.limit_cache(config.rocksdb_cache_bytes)
    return open_store(
        folder,
        engine,
        cluster_id=topology.cluster_id,
        member_id=member.id,
        member_name=member.name,
        draw=os.urandom,
        freeze_bytes=min(config.flush_bytes, config.overlay_bytes_max // 2),
        limit_bytes=config.overlay_bytes_max,
        update_summary=update_summary,
        tolerates_damage=tolerates_damage,
    )


def cannot_use(data: Path, error: Exception) -> KvorumError:
    """Return ``NotNow`` if ``error`` is transient, and otherwise ``SettingsInvalid``."""
    text = f"the data directory {data} cannot be used: {error}"
    if isinstance(error, PermissionError):
        text += (
            ". Run the command as the node's user. If another user, such as root, has run a node "
            "in the directory, give the files back with `chown -R`"
        )
    return NotNow(text) if is_transient_at_start(error) else SettingsInvalid(text)
