"""The ports of one command that runs nodes: held against each other before anything starts.

Two listeners of one process, or of one local cluster, on one port are a mistake in the command
line and no other program's doing, so they are told as such and both are named.

The topology has the native ports. Those that ``kvorum up`` has chosen beside them are kept in its
folder, so that every node has the same ones again, whoever has joined or left.
"""

import errno
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from kvorum.cli.framework.output import out
from kvorum.cli.node.child_processes import NodePorts, NodeProcess, port_problem
from kvorum.cli.node.settings import write_whole
from kvorum.client.net.addresses import Address
from kvorum.errors import InUse, SettingsInvalid
from kvorum.model.cluster.topology import Member

ANY_HOST: Final = ("0.0.0.0", "::")
HTTP_DISTANCE: Final = 80  # of a node's HTTP port from its native one
ADMIN_DISTANCE: Final = 90  # and of its administration port
PORTS_FILE: Final = "ports.json"


class PortInUse(InUse):
    """Another process has a port of the cluster. Programs know the error by this name."""


class Listener(NamedTuple):
    """A port and what it is for; ``use`` is its name for people."""

    use: str
    address: Address


def check_apart(listeners: Iterable[Listener]) -> None:
    """Raise ``SettingsInvalid`` if two of them want the same port."""
    before: list[Listener] = []
    for one in listeners:
        for other in before:
            if other.address.port == one.address.port and _meet(other.address, one.address):
                raise SettingsInvalid(
                    f"{one.use} and {other.use} are both to listen on {one.address}"
                )
        before.append(one)


def _meet(one: Address, other: Address) -> bool:
    hosts = {"127.0.0.1" if each.host == "localhost" else each.host for each in (one, other)}
    return len(hosts) == 1 or not hosts.isdisjoint(ANY_HOST)


def check_native_ports(members: Sequence[Member]) -> None:
    """Raise ``PortInUse`` if a port of the cluster is another process's."""
    try:
        _check_free(members, [member.port for member in members])
    except PortInUse as error:
        if os.strerror(errno.EADDRINUSE) not in str(error):
            raise
        text = "is this cluster running already? Otherwise give --port and --data"
        raise PortInUse(f"{error}; {text}") from None


def _check_free(members: Sequence[Member], ports: Sequence[int]) -> None:
    """Raise ``PortInUse`` if a node could not listen on its port now."""
    for member, port in zip(members, ports, strict=True):
        if problem := port_problem(member.name, member.host, port):
            raise PortInUse(problem)


def usual_ports(port: int, nodes: int) -> tuple[int, int]:
    """Return the first node's HTTP port and administration port if nobody names any."""
    http = port + max(HTTP_DISTANCE, nodes)
    return http, max(port + ADMIN_DISTANCE, http + nodes)


def further_ports(
    folder: Path,
    members: Sequence[Member],
    port: int,
    http_port: int | None,
    admin_port: int | None,
    dynamodb_port: int,
) -> list[NodePorts]:
    """Return the ports of all nodes beside the native ones; those from port 0 on are not wanted.

    Those that nobody asked for are not worth failing for: if one is taken, there are none.
    """
    first_http, first_admin = usual_ports(port, len(members))
    kept = _kept_ports(folder)
    had = [kept.get(member.name, NodePorts()) for member in members]
    usual = {
        "http": [each.http or first_http + at for at, each in enumerate(had)],
        "admin": [each.admin or first_admin + at for at, each in enumerate(had)],
    }
    taken = _listeners(members, [member.port for member in members], "native port")
    chosen: dict[str, Sequence[int]] = {}
    for name, first in (("http", http_port), ("admin", admin_port), ("dynamodb", dynamodb_port)):
        if first == 0:
            continue
        ports = usual[name] if first is None else range(first, first + len(members))
        wanted = _listeners(members, ports, f"--{name}-port")
        try:
            check_apart([*taken, *wanted])
            _check_free(members, ports)
        except SettingsInvalid as error:
            if first is not None:
                raise
            out.note(f"none of the ports of --{name}-port, since {error}")
            continue
        taken += wanted
        chosen[name] = ports
    return [
        NodePorts(**{name: ports[at] for name, ports in chosen.items()})
        for at in range(len(members))
    ]


def _listeners(members: Sequence[Member], ports: Sequence[int], kind: str) -> list[Listener]:
    """Return one port of every node."""
    return [
        Listener(f"the {kind} of node {member.name}", Address(member.host, port))
        for member, port in zip(members, ports, strict=True)
    ]


def keep_ports(folder: Path, nodes: Iterable[NodeProcess]) -> None:
    """Keep the ports of these nodes for the next start."""
    ports = {node.name: node.ports for node in nodes}
    write_whole(folder / PORTS_FILE, msgspec.json.encode(ports))


def _kept_ports(folder: Path) -> dict[str, NodePorts]:
    try:
        return msgspec.json.decode((folder / PORTS_FILE).read_bytes(), type=dict[str, NodePorts])
    except (OSError, msgspec.DecodeError):
        return {}  # They are chosen anew.
