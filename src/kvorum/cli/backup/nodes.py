"""Keeps the backup service connected to its cluster, even if all nodes are replaced."""

from contextlib import suppress
from time import monotonic
from typing import Final

from kvorum.cli.framework.common_options import connect_to
from kvorum.cli.framework.output import out
from kvorum.client.net.credentials import (
    format_connection_url,
    is_connection_url,
    read_connection_config,
)
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError, SettingsInvalid
from kvorum.model.cluster.topology import Topology

REFRESH_SECONDS: Final = 20.0


class ClusterTracker:
    """Connects to the configured nodes or, if that fails, to the cluster's last known members."""

    def __init__(self, nodes: str) -> None:
        self._configured_nodes = nodes
        self._topology: Topology | None = None
        self._tried_at = monotonic()
        self._has_warned = False

    def connect(self) -> Client:
        """Return a new client. If no node responds, raise the error for the
        configured addresses.
        """
        self._tried_at = monotonic()
        failure: KvorumError | None = None
        for nodes in self._candidates():
            try:
                client = self._connect_to(nodes)
            except KvorumError as error:
                failure = failure or error
                continue
            if failure is not None and not self._has_warned:
                self._has_warned = True
                out.note(
                    "the nodes in --nodes or KVORUM_NODES cannot be used, so the backup service "
                    f"connects to the cluster's other members: {_addresses(client.topology)}. If "
                    "the configured nodes were removed permanently, update --nodes or "
                    "KVORUM_NODES before you restart the service"
                )
            self._topology = client.topology
            return client
        assert failure is not None
        raise failure

    def refresh(self) -> None:
        """Update the list of members, because the cluster's nodes can change between backups."""
        if monotonic() - self._tried_at >= REFRESH_SECONDS:
            # Ignore errors here. If the cluster stays unreachable, the next backup reports that.
            with suppress(KvorumError):
                self.connect().close()

    def _candidates(self) -> list[str]:
        if self._topology is None:
            return [self._configured_nodes]
        members = _addresses(self._topology)
        if is_connection_url(self._configured_nodes):
            login = read_connection_config(self._configured_nodes)
            members = format_connection_url(members, login.ca, login.user, login.key)
        return [self._configured_nodes, members]

    def _connect_to(self, nodes: str) -> Client:
        client = connect_to(nodes)
        if self._topology is not None and client.topology.cluster_id != self._topology.cluster_id:
            addresses = _addresses(client.topology)
            client.close()
            raise SettingsInvalid(f"the nodes at {addresses} now belong to a different cluster")
        return client


def _addresses(topology: Topology) -> str:
    return ",".join(member.address for member in topology.members)
