"""Reads which node a data directory belongs to, without locking or changing the directory.

These functions ignore missing and damaged files, which the node reports or repairs when it starts.
"""

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

from kvorum.model.cluster.topology import Topology, TopologyInvalid, decode_topology
from kvorum.server.disk.damaged_files import MEMBERS_FILE
from kvorum.server.disk.datadir import TOPOLOGY_FILE, has_data
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER
from kvorum.storage.engine import StorageError
from kvorum.storage.identity import Identity, read_identity


def stored_identity(data: Path) -> Identity | None:
    """Return the identity in a data directory, or None if it has no readable one."""
    with suppress(OSError, StorageError):
        if has_data(data):
            with closing(DiskFolder(str(data / STORE_FOLDER))) as folder:
                return read_identity(folder)
    return None


def stored_topologies(data: Path) -> Iterator[Topology]:
    """Yield the topology of the node's last start, and the newest one that it has saved since."""
    for file in (data / TOPOLOGY_FILE, data / STORE_FOLDER / MEMBERS_FILE):
        try:
            topology = decode_topology(file.read_bytes())
        except (OSError, TopologyInvalid):
            continue
        yield topology
