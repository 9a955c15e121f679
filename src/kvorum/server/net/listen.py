"""Opens a node's listening sockets, one for each local address of its host name.

Python's own servers do the same. For example, ``localhost`` resolves to both 127.0.0.1 and ::1 on
most machines, and clients may connect to either.
"""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import Final, cast

import structlog

from kvorum.base.operating_system import bind_server_socket, enable_keepalive
from kvorum.client.net.addresses import Address
from kvorum.errors import InUse, NotNow, SettingsInvalid
from kvorum.model.cluster.host_checks import is_loopback, is_wildcard
from kvorum.model.cluster.topology import Member
from kvorum.server.net.fd_limits import OpenFiles

BACKLOG: Final = 1024
# Errors for an address that no interface has yet, or whose family this machine does not support.
MISSING: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
UNRESOLVED: Final = (socket.EAI_AGAIN, socket.EAI_NONAME, socket.EAI_NODATA)


def listen(wanted: Address, node: str) -> list[socket.socket]:
    """Return listening sockets for every address of ``wanted`` that this machine has.

    Raises ``InUse`` if another program is listening on one of them. Raises ``NotNow`` if there is
    no such address yet, because an interface, a VPN or the name server may come up later than the
    node.
    """
    sockets: list[socket.socket] = []
    missing: list[str] = []
    try:
        for family, address in _resolve(wanted):
            try:
                sockets.append(_listen(family, address))
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    text = f"port {wanted.port} on {wanted.host} is in use by another program"
                    raise InUse(
                        f"{text}; stop that program, or give node {node} another port"
                    ) from error
                if error.errno not in MISSING:
                    raise SettingsInvalid(f"cannot listen on {wanted}: {error}") from error
                missing.append(str(address[0]))
        if not sockets:
            raise NotNow(
                f"cannot listen on {wanted} yet: no interface of this machine has the address "
                f"{' or '.join(missing)}. Check the address, or start the node again when the "
                "interface is up"
            )
    except BaseException:
        for sock in sockets:
            sock.close()
        raise
    _warn_of_loopback(wanted, [sock.getsockname()[0] for sock in sockets])
    return sockets


def check_reachable(members: Sequence[Member]) -> None:
    """Raise ``SettingsInvalid`` if local-only addresses are mixed with remote addresses."""
    local_only = [
        member for member in members if is_loopback(member.host) or is_wildcard(member.host)
    ]
    for member in members if local_only else ():
        if member not in local_only and not _is_ours(member.host):
            local = local_only[0]
            raise SettingsInvalid(
                f"only programs on the same machine can reach node {local.name} at "
                f"{local.address}, but {member.name} is on another machine. Give {local.name} an "
                "address that other nodes and clients can reach"
            )


def _is_ours(host: str) -> bool:
    """Return whether an address is one of this machine's."""
    try:
        for family, address in _resolve(Address(host, 0)):
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.bind(address)
    except (OSError, NotNow, SettingsInvalid):
        return False
    return True


async def serve(
    accept: Callable[[], object], sockets: Iterable[socket.socket], files: OpenFiles
) -> list[asyncio.Server]:
    """Accept connections, closing existing ones if file descriptors run short."""

    def accept_one() -> asyncio.BaseProtocol:
        files.make_room()
        # The cast is only for the type checker, because kvorum's connections do not inherit from
        # asyncio.Protocol.
        return cast(asyncio.BaseProtocol, accept())

    loop = asyncio.get_running_loop()
    return [await loop.create_server(accept_one, sock=sock, backlog=BACKLOG) for sock in sockets]


def stop_listening(server: asyncio.Server, listening: socket.socket) -> list[socket.socket]:
    """Close a server, and return the connections that were still waiting in its backlog.

    Otherwise the kernel would reset those connections, and a client that had already sent a request
    would not know whether the request was executed.
    """
    waiting: list[socket.socket] = []
    with contextlib.suppress(OSError):  # The backlog is empty, or a client has disconnected.
        while len(waiting) < BACKLOG:
            waiting.append(listening.accept()[0])
    server.close()
    return waiting


def _resolve(wanted: Address) -> list[tuple[int, tuple[object, ...]]]:
    """Resolve a host name to distinct (family, socket address) pairs.

    A socket address starts with the host and the port. Its other fields depend on the family.
    """
    try:
        results = socket.getaddrinfo(wanted.host, wanted.port, type=socket.SOCK_STREAM)
    except OSError as error:
        # This can be transient, for example if the name server starts after the node.
        if error.errno in UNRESOLVED:
            raise NotNow(f"cannot listen on {wanted} yet: {error.strerror}") from error
        raise SettingsInvalid(f"cannot listen on {wanted}: {error}") from error
    return list(dict.fromkeys((family, address) for family, _, _, _, address in results))


def _listen(family: int, address: tuple[object, ...]) -> socket.socket:
    """Bind a socket to an address, and start listening at once.

    Listening reserves the address. Until then, Linux lets other sockets bind the same address.
    """
    listening = socket.socket(family, socket.SOCK_STREAM)
    try:
        enable_keepalive(listening)  # Accepted connections inherit this option.
        bind_server_socket(listening, address)
        listening.listen(BACKLOG)
    except OSError:
        listening.close()
        raise
    return listening


def _warn_of_loopback(wanted: Address, addresses: list[str]) -> None:
    """Warn if a host name resolves only to loopback addresses.

    On Debian, for example, this is the case for the machine's own name.
    """
    if is_loopback(wanted.host) or not all(map(is_loopback, addresses)):
        return
    structlog.get_logger("kvorum").warning(
        "only_this_machine_reaches_it",
        address=str(wanted),
        resolved=", ".join(addresses),
        advice=(
            f"give {wanted.host} its network address in /etc/hosts, or configure the node "
            "with that address instead of the host name"
        ),
    )
