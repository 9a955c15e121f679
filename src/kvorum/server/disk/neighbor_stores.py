"""Finds the other stores on a stopped node's disk, which a conversion must leave room for.

Running nodes tell each other about their disks (``protocol/disk/sharing.py``), but the nodes of a
machine restart together. Their directories are therefore looked for where ``kvorum serve --cores``,
``kvorum up`` and the systemd unit put them. For a copy to RocksDB, a member with the same host
whose directory is not found is assumed to be on this disk too, and to be as large as this node.
"""

from contextlib import closing, suppress
from itertools import chain
from pathlib import Path

from kvorum.model.cluster.topology import Member, Topology
from kvorum.server.disk.engine_choice import has_former_default
from kvorum.server.disk.engine_files import engine_bytes
from kvorum.server.disk.engine_registry import DEFAULT
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER, engine_folder
from kvorum.storage.engine import StorageError
from kvorum.storage.identity import (
    CLEAN_STOP_FILE,
    FIRST_ENGINE,
    IDENTITY_FILE,
    Identity,
    Layout,
    read_identity,
)
from kvorum.storage.migrations.room import StoreSize, growth_of_move


def neighbor_sizes(data: Path, own: StoreSize, topology: Topology, me: Member) -> list[StoreSize]:
    """Return the sizes of the other stores, whose rows are assumed to compress like these."""
    data = data.resolve()
    device = engine_folder(data, FIRST_ENGINE).stat().st_dev
    unseen = {one.id for one in topology.members if one.host == me.host} - {me.id}
    sizes = []
    for folder in sorted(_nearby_directories(data) - {data}):
        # A directory that this user cannot read counts as not found.
        with suppress(OSError, StorageError), closing(_store_folder(folder)) as files:
            identity = read_identity(files)
            if identity is None or identity.cluster != topology.cluster_id.hex():
                continue
            if identity.member not in unseen:
                continue
            if engine_folder(folder, identity.engine).stat().st_dev == device:
                sizes.append(_size_of(folder, identity.engine, own))
            unseen.remove(identity.member)
    return sizes + [StoreSize(0, own.result, True)] * len(unseen)


def needed_for_earlier_moves(data: Path, me: Identity) -> int:
    """Return the free bytes that other stopped nodes on this disk need to convert the ring layout.

    Only nodes with a lower id count. If the disk has no room for all conversions at once, the first
    nodes thus go ahead, and the others follow when their service manager starts them again.
    """
    data, needed = data.resolve(), 0
    device = engine_folder(data, me.engine).stat().st_dev
    for folder in _nearby_directories(data) - {data}:
        with suppress(OSError, StorageError), closing(_store_folder(folder)) as files:
            other = read_identity(files)
            if other is None or other.cluster != me.cluster or other.member >= me.member:
                continue
            # The marker of a clean stop stays during a conversion, and a running node has none.
            is_pending = other.layout is not Layout.TABLE and CLEAN_STOP_FILE in files.names()
            if is_pending and engine_folder(folder, other.engine).stat().st_dev == device:
                size = engine_bytes(folder, other.engine)
                needed += growth_of_move(size, has_compactions=other.engine == DEFAULT)
    return needed


def _store_folder(data: Path) -> DiskFolder:
    return DiskFolder(str(data / STORE_FOLDER))


def _nearby_directories(data: Path) -> set[Path]:
    identity = f"{STORE_FOLDER}/{IDENTITY_FILE}"
    found: set[Path] = set()
    with suppress(OSError):
        for file in chain(
            data.glob(f"*/{identity}"),
            data.parent.glob(identity),
            data.parent.glob(f"*/{identity}"),
        ):
            found.add(file.parent.parent.resolve())
    return found


def _size_of(data: Path, engine: str, own: StoreSize) -> StoreSize:
    files = engine_bytes(data, engine)
    if not has_former_default(data, engine):
        return StoreSize(files, files, False)
    result = files * own.result // max(own.files, 1)
    return StoreSize(files, result, True, engine_bytes(data, DEFAULT))
