"""The interface through which a session reports events, since the core does not log directly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kvorum.client.core.node_connection import NodeConnection
    from kvorum.client.ops.requests import Request
    from kvorum.model.cluster.topology import Topology


class SessionObserver:
    """Ignores all events. ``client/telemetry/log.py`` has the subclass that logs them.

    No method is called for a request that succeeds at its first attempt. The methods run inside the
    session, so they must not call back into it.
    """

    def on_connected(self, connection: NodeConnection) -> None:
        """Called when a handshake has succeeded."""

    def on_disconnected(self, connection: NodeConnection, cause: str) -> None:
        """Called when a connection or an attempt to open it has failed, before it is reset."""

    def on_retry(self, request: Request[Any], connection: NodeConnection, reason: str) -> None:
        """Called when an attempt on ``connection`` has failed, and the request will be retried.

        ``reason`` never contains a node's message, because that can quote keys and values.
        """

    def on_topology(self, topology: Topology) -> None:
        """Called when the session has learned a newer topology."""
