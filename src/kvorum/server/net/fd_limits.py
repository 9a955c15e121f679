"""Budgets the process's file descriptors, and evicts connections when they run short.

Each connection uses a file descriptor. If clients used all of them, the write-ahead log could not
create a segment, other nodes could not reconnect, and health checks would fail. Some descriptors
are therefore reserved, and client connections share the rest. When those are used up, the port with
the most connections closes the one that has been idle longest.
"""

from typing import Final, Protocol

import structlog

from kvorum.base.operating_system import raise_open_files_limit
from kvorum.errors import SettingsInvalid

# File descriptors reserved for the write-ahead log, the engine, the event loop, listening sockets
# and briefly opened files.
RESERVED_FILES: Final = 64
# File descriptors reserved for the connections to and from one other member.
MEMBER_FILES: Final = 10
# File descriptors reserved for each member to which this node connects only when needed.
ON_DEMAND_MEMBER_FILES: Final = 2
# A node refuses to start if its limit on open files leaves room for fewer client connections than
# this.
CONNECTIONS_MIN: Final = 16
HOW_TO_RAISE: Final = (
    "raise the hard limit on open files (with `LimitNOFILE=` in a systemd unit, `--ulimit "
    "nofile=` for a container, or `nofile` in /etc/security/limits.conf)"
)


class Port(Protocol):
    """A listening port whose client connections count against the shared budget."""

    @property
    def clients_open(self) -> int: ...

    def make_room(self, reason: str) -> None:
        """Close the least valuable connection."""


class OpenFiles:
    """The budget of file descriptors for client connections."""

    def __init__(self, limit: int, members: int, on_demand: int = 0) -> None:
        """Divide ``limit`` file descriptors between this node's own needs and its clients.

        ``members`` is the number of other members, and ``on_demand`` is how many of them are
        connected only on demand. Raises ``SettingsInvalid`` if too few descriptors remain for
        clients.
        """
        self.limit = limit
        free = (
            limit
            - RESERVED_FILES
            - MEMBER_FILES * (members - on_demand)
            - ON_DEMAND_MEMBER_FILES * on_demand
        )
        # Leave headroom for evicted connections that the event loop has not closed yet.
        self.connections_max = free * 7 // 8
        self._ports: list[Port] = []
        if self.connections_max < CONNECTIONS_MIN:
            raise SettingsInvalid(
                f"this process may open only {limit} files, too few for a node with {members} "
                f"peers: {HOW_TO_RAISE}"
            )

    def share(self, port: Port) -> None:
        """Count the connections of ``port`` against the budget, and allow them to be evicted."""
        self._ports.append(port)

    def make_room(self) -> None:
        """Evict connections until a new one fits. Called before each new connection is counted."""
        while (count := sum(port.clients_open for port in self._ports)) >= self.connections_max:
            fullest = max(self._ports, key=lambda port: port.clients_open)
            fullest.make_room(
                f"{count} connections are open, and no more file descriptors are available: "
                f"{HOW_TO_RAISE}"
            )


def open_files(members: int, clients_max: int, on_demand: int = 0) -> OpenFiles:
    """Raise the limit on open files as far as possible, and return the resulting budget.

    The usual soft limit of 1024 exists for programs that use ``select``. The systemd manual asks
    all other programs to raise it themselves.
    """
    limit = raise_open_files_limit()
    files = OpenFiles(limit, members, on_demand)
    if files.connections_max < clients_max:
        structlog.get_logger("kvorum").warning(
            "few_open_files",
            limit=limit,
            connections_max=files.connections_max,
            clients_max=clients_max,
            advice=HOW_TO_RAISE,
        )
    return files
