"""Decides whether a node starts from its ``--topology`` file, or from what the cluster knows.

Service files pass the cluster's original topology file at every start. Since that file was written,
a node that it lists may have been removed and added again, or may have moved to another address.
With ``--join``, the running cluster therefore overrides the file. The file still applies if no
node responds, because the nodes of a new or stopped cluster must be able to start.
"""

from pathlib import Path

from kvorum.cli.framework.common_options import connect_to
from kvorum.cli.framework.output import out
from kvorum.cli.node.settings import read_address
from kvorum.client.net.addresses import Address
from kvorum.errors import KvorumError, SettingsInvalid
from kvorum.model.cluster.lost_regions import is_active
from kvorum.model.cluster.topology import Topology
from kvorum.server.disk.stored_node import stored_topologies


def starts_from_file(
    file: Topology,
    name: str,
    join: str | None,
    listen: str | None,
    data: Path | None,
    secure: Path | None,
) -> bool:
    """Return whether the node takes its identity and address from ``file``.

    Otherwise it uses the topology in its data directory, or joins. A node that restarts at an
    unchanged address contacts no other node here. Raises ``SettingsInvalid``.
    """
    listed = file.named(name)
    if listed is None:
        return not join  # Without --join, the node reports that its name is unknown.
    stored = [
        member
        for topology in (stored_topologies(data) if data is not None else ())
        if topology.cluster_id == file.cluster_id and (member := topology.named(name)) is not None
    ]
    if stored and stored[0].id > listed.id:
        return False  # The file lists an earlier member of this name.
    if not join:
        return True
    address = Address(listed.host, listed.port)
    has_listed_address = listen is None or read_address("--listen", listen) == address
    if stored and has_listed_address:
        return True
    if stored and stored[0].address != listed.address:
        return False  # The node has already moved away from the address in the file.
    running = _running_topology(join, secure)
    if running is None:
        return True
    if running.cluster_id != file.cluster_id:
        raise SettingsInvalid(
            f"the --topology file lists {name} in cluster {file.cluster_id.hex()}, but the --join "
            f"address belongs to cluster {running.cluster_id.hex()}. Correct one of the two options"
        )
    return has_listed_address and is_active(running, listed.id)


def _running_topology(join: str, secure: Path | None) -> Topology | None:
    """Return the topology of the cluster at the ``--join`` addresses, or None if none responds."""
    try:
        with connect_to(join, secure=str(secure or ""), region="") as client:
            return client.learn_topology()
    except KvorumError as error:
        out.note(f"starting from the --topology file, because --join reached no cluster: {error}")
        return None
