"""Creates the topology for ``kvorum up``, or checks an existing one against the options."""

import os
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvorum.base.file_errors import using
from kvorum.cli.node.settings import read_topology
from kvorum.errors import SettingsInvalid
from kvorum.local.child_processes import TOPOLOGY_FILE, local_members, node_name
from kvorum.model.cluster.regions import region_from_text, region_name
from kvorum.model.cluster.topology import (
    DEFAULT_N,
    ENTROPY_BYTES,
    MAX_MEMBER_ID,
    MEMBER_NAME,
    Member,
    Topology,
    make_topology,
)
from kvorum.model.quorum import Durability
from kvorum.server.disk.datadir import has_data

DEFAULT_NODE_COUNT: Final = 3
FIRST_PORT: Final = 7401
HOST: Final = "127.0.0.1"


def region_names(text: str) -> list[str]:
    """Parse a list of regions such as ``eu,us``. Raises ``ValueError`` if it is invalid."""
    names = text.split(",") if text else []
    for name in names:
        if MEMBER_NAME.fullmatch(name) is None:
            raise ValueError(
                "must be a comma-separated list of names. Each name must begin with a letter or "
                "digit, and can contain only lowercase letters, digits, '_', '.' and '-'"
            )
    if len(names) > len(set(names)):
        raise ValueError("must not name a region twice")
    return [region_from_text(name) for name in names]


def local_topology(
    data: Path,
    nodes: int | None,
    engine: str,
    port: int,
    partitions: int,
    regions: Sequence[str] = (),
) -> Topology:
    """Read the topology in ``data``, or create the directory and return a new topology.

    ``nodes`` is the number of nodes in each region.
    """
    if data.exists() and not data.is_dir():
        raise SettingsInvalid(f"{data} is a file, not a directory. Choose a directory with --data")
    file = data / TOPOLOGY_FILE
    if file.exists():
        topology = read_topology(file)
        _check_options(file, topology, nodes, engine, port, regions)
        return topology
    _check_new(data)
    node_regions = [
        region for region in regions or ("",) for _ in range(nodes or DEFAULT_NODE_COUNT)
    ]
    if port + len(node_regions) - 1 > MAX_MEMBER_ID:
        raise SettingsInvalid(
            f"--port {port}: too high; the cluster needs {len(node_regions)} consecutive ports"
        )
    members = tuple(
        Member(index + 1, node_name(index), HOST, port + index, region=region)
        for index, region in enumerate(node_regions)
    )
    topology = make_topology(
        members,
        # The replication factor. If there are fewer nodes, each node stores all data until more
        # nodes join.
        DEFAULT_N,
        partitions,
        os.urandom(ENTROPY_BYTES),
        default_durability=Durability.NONE if engine == "memory" else Durability.QUORUM,
    )
    with using(data):
        data.mkdir(parents=True, exist_ok=True)
    return topology


def _check_options(
    file: Path,
    topology: Topology,
    nodes: int | None,
    engine: str,
    port: int,
    regions: Sequence[str],
) -> None:
    """Raise ``SettingsInvalid`` if the existing cluster does not match the options."""
    if regions and sorted(regions) != [*topology.regions]:
        known = ", ".join(map(region_name, topology.regions))
        raise SettingsInvalid(
            f"{file} describes an existing cluster with the regions {known}. Omit --regions, or "
            "choose another directory with --data. To add a region to this cluster, use `kvorum "
            "serve --region`"
        )
    nodes_per_region = Counter(member.region for member in local_members(topology, file.parent))
    present = max(nodes_per_region.values())
    if nodes not in (None, present):
        raise SettingsInvalid(
            f"{file} describes an existing cluster of {present} nodes, not {nodes}. Use --nodes "
            f"{present}, or choose another directory with --data. To resize the cluster once it "
            f"is running, use `kvorum up --scale {nodes}`"
        )
    if topology.members[0].port != port:
        raise SettingsInvalid(
            f"{file} describes an existing cluster whose first port is "
            f"{topology.members[0].port}, not {port}. Use --port {topology.members[0].port}, or "
            "choose another directory with --data"
        )
    if engine == "memory" and topology.default_durability != Durability.NONE:
        raise SettingsInvalid(
            f"{file} describes an existing cluster that stores writes on disk, so it cannot run "
            "with `--engine memory`. Choose another directory with --data"
        )


def _check_new(data: Path) -> None:
    """Refuse to create a cluster in a directory that contains the data of another cluster."""
    orphans = (
        sorted(child.name for child in data.iterdir() if has_data(child)) if data.is_dir() else []
    )
    if orphans:
        raise SettingsInvalid(
            f"{data / TOPOLOGY_FILE} is missing, but {data} contains data of the nodes "
            f"{', '.join(orphans)}, and these nodes cannot start without the missing file. "
            "Restore the file, or choose another directory with --data"
        )
