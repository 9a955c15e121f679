"""Prepares a pod's volume, which may be empty, a member's, or left over from a former member."""

import shutil
from contextlib import closing
from pathlib import Path

from kvorum.cli.node.settings import read_topology
from kvorum.errors import SettingsInvalid
from kvorum.features.rebalancing.transitions import next_member_id
from kvorum.model.cluster.topology import Topology, encode_topology
from kvorum.server.disk.atomic_write import write_atomically
from kvorum.server.disk.datadir import TOPOLOGY_FILE, has_data
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER
from kvorum.storage.identity import read_identity


class DataDirectory:
    """The data directory of the node ``name``."""

    def __init__(self, path: Path, name: str) -> None:
        self.path = path
        self.topology_file = path / TOPOLOGY_FILE
        self._name = name

    def owner(self) -> tuple[str, int] | None:
        """Return the ids of the directory's cluster and member, or None if it is unused."""
        if has_data(self.path):
            with closing(DiskFolder(str(self.path / STORE_FOLDER))) as folder:
                if identity := read_identity(folder):
                    return identity.cluster, identity.member
        if self.topology_file.exists():  # The node has joined, but has never started.
            topology = read_topology(self.topology_file)
            if member := topology.named(self._name):
                return topology.cluster_id.hex(), member.id
        return None

    def engine(self) -> str:
        """Return the engine that the directory has now, or "" if its node has never started."""
        if has_data(self.path):
            with closing(DiskFolder(str(self.path / STORE_FOLDER))) as folder:
                if identity := read_identity(folder):
                    return identity.engine
        return ""

    def was_removed_from(self, topology: Topology) -> bool:
        """Return whether the topology proves that the directory's member has been removed."""
        if (owner := self.owner()) is None:
            return False
        cluster, member_id = owner
        if cluster != topology.cluster_id.hex():
            raise SettingsInvalid(
                f"the volume of {self._name} belongs to cluster {cluster}, but the other pods "
                f"belong to cluster {topology.cluster_id.hex()}. Give this pod another volume"
            )
        # Ids are assigned in order, so a topology from before the join has not reached this id.
        is_recent = member_id < next_member_id(topology)
        return is_recent and all(member.id != member_id for member in topology.members)

    def assign(self, topology: Topology) -> None:
        """Make an unused directory that of the member with this name, so that it need not join."""
        write_atomically(self.topology_file, encode_topology(topology))

    def set_aside(self) -> Path:
        owner = self.owner()
        assert owner is not None
        number = owner[1]
        while (target := self.path.with_name(f"removed-{number}")).exists():
            number += 1
        return self.path.rename(target)

    def delete(self) -> None:
        # Rename the directory first, so that no node can start with a part of it.
        shutil.rmtree(self.set_aside())
