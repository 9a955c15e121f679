"""Logs a session's connections, retries and topology changes to the logger ``kvorum.client``.

Messages contain addresses and the names of nodes and tables, but no keys, values or credentials.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.overrides import override
from kvorum.base.terminal_text import escaped_line
from kvorum.client.core.observer import SessionObserver
from kvorum.client.telemetry.operation_names import operation_name

if TYPE_CHECKING:
    from logging import Logger

    from kvorum.client.core.node_connection import NodeConnection
    from kvorum.client.ops.requests import Request
    from kvorum.model.cluster.topology import Topology

LOGGER_NAME: Final = "kvorum.client"
# The levels of ``logging``, which this module does not import.
DEBUG: Final = 10
INFO: Final = 20
WARNING: Final = 30


@cache
def _logger() -> Logger:
    """Return the logger, and look it up only once.

    ``getLogger`` takes a global lock, which stays locked if Ctrl-C strikes at the wrong moment. The
    next thread to log an event would then block, and it holds the session's mutex while it logs.
    """
    logger: Logger = sys.modules["logging"].getLogger(LOGGER_NAME)
    return logger


def _log(level: int, message: str, *arguments: object) -> None:
    # Importing ``logging`` would slow down the start of every script. If the application has not
    # imported it, or another thread is still importing it, then no handler can exist.
    if hasattr(sys.modules.get("logging"), "getLogger"):
        logger = _logger()
        # Without a handler, Python would print warnings to stderr.
        if logger.hasHandlers():
            # A reason can be a node's text, which may quote a name.
            shown = [escaped_line(each) if isinstance(each, str) else each for each in arguments]
            logger.log(level, message, *shown, stacklevel=2)


class SessionLog(SessionObserver):
    """Logs the events of one session."""

    @override
    def on_connected(self, connection: NodeConnection) -> None:
        _log(INFO, "connected to %s", str(connection.address))

    @override
    def on_disconnected(self, connection: NodeConnection, cause: str) -> None:
        address = str(connection.address)
        if connection.ready:
            _log(WARNING, "lost the connection to %s: %s", address, cause)
        else:
            # The attempts are repeated for as long as a node is down.
            level = DEBUG if connection.failures else INFO
            _log(level, "cannot connect to %s: %s", address, cause)

    @override
    def on_retry(self, request: Request[Any], connection: NodeConnection, reason: str) -> None:
        name = operation_name(request)
        if request.table:
            name += f" on table {request.table!r}"
        _log(DEBUG, "retrying %s after an attempt at %s: %s", name, str(connection.address), reason)

    @override
    def on_topology(self, topology: Topology) -> None:
        names = ", ".join(member.name for member in topology.members)
        _log(
            INFO,
            "learned version %d of the cluster topology, with the nodes %s",
            topology.epoch,
            names,
        )
