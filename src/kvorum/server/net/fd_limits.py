"""How many files the process may open, and which connection goes when they run short.

A connection is an open file. If clients had all that the process may have, the log could begin no
new segment, members could not come back, and health checks would find nobody. So some files are
kept for these, and connections of clients share the rest: when it is used up, the port that has
most of them ends the one that has been idle longest.
"""

from typing import Final, Protocol

import structlog

from kvorum.errors import SettingsInvalid
from kvorum.operating_system import raise_open_files_limit

OWN_FILES: Final = 64  # log, engine, loop, listening sockets, and a few for a copy or a module
MEMBER_FILES: Final = 10  # connections with one other member, in both directions
ON_CALL_FILES: Final = 2  # the same where they are opened when they are needed
CONNECTIONS_LEAST: Final = 16  # with fewer for clients, a node is of no use
HOW_TO_RAISE: Final = (
    "raise the hard limit (LimitNOFILE= of a systemd unit, --ulimit nofile= of a container, "
    "nofile in /etc/security/limits.conf)"
)


class Port(Protocol):
    """One port's part of the connections that clients share."""

    @property
    def clients_open(self) -> int: ...

    def make_room(self, reason: str) -> None:
        """End the connection that is missed least."""


class OpenFiles:
    """The share of a process's files that connections of clients may have."""

    def __init__(self, limit: int, members: int, on_call: int = 0) -> None:
        """``limit`` files in all; ``members`` is how many other nodes there are.

        To ``on_demand`` of them connections are opened when they are needed.

        Raises ``SettingsInvalid`` if that leaves next to nothing for clients.
        """
        self.limit = limit
        free = limit - OWN_FILES - MEMBER_FILES * (members - on_call) - ON_CALL_FILES * on_call
        # The rest is for those that have made room, until the loop has closed them.
        self.connections_max = free * 7 // 8
        self._ports: list[Port] = []
        if self.connections_max < CONNECTIONS_LEAST:
            raise SettingsInvalid(
                f"this process may open {limit} files, too few for a node with {members} others: "
                f"{HOW_TO_RAISE}"
            )

    def share(self, port: Port) -> None:
        """Count the connections of ``port`` too, and have it end some when there are too many."""
        self._ports.append(port)

    def make_room(self) -> None:
        """Called for each connection that comes, before it is counted."""
        while (count := sum(port.clients_open for port in self._ports)) >= self.connections_max:
            fullest = max(self._ports, key=lambda port: port.clients_open)
            fullest.make_room(
                f"{count} connections are open, and no more files are left for them: {HOW_TO_RAISE}"
            )


def open_files(members: int, clients_max: int, on_call: int = 0) -> OpenFiles:
    """Raise the limit of open files as far as it goes, and share out what that is.

    The usual soft limit of 1024 is for programs that use ``select``; systemd's manual asks all
    others to raise it themselves.
    """
    limit = raise_open_files_limit()
    files = OpenFiles(limit, members, on_call)
    if files.connections_max < clients_max:
        structlog.get_logger("kvorum").warning(
            "few_open_files",
            limit=limit,
            connections_max=files.connections_max,
            clients_max=clients_max,
            advice=HOW_TO_RAISE,
        )
    return files
