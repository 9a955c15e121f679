"""Checks the ports of a node or a local cluster for conflicts before anything starts.

If two listeners of one process or one local cluster have the same port, the command line is wrong
and no other program is to blame. The error says so, and names both listeners.

The topology contains only the native ports. ``kvorum up`` saves the other ports in its directory,
so that every node keeps its ports across restarts, even after other nodes have joined or left.
"""

import errno
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from kvorum.cli.framework.output import out
from kvorum.client.net.addresses import Address
from kvorum.errors import InUse, SettingsInvalid
from kvorum.local.child_processes import NodePorts, NodeProcess, port_problem
from kvorum.model.cluster.topology import Member
from kvorum.server.disk.atomic_write import write_atomically

ANY_HOST: Final = ("0.0.0.0", "::")
HTTP_PORT_OFFSET: Final = 80  # The default offset of a node's HTTP port from its native port.
ADMIN_PORT_OFFSET: Final = 90  # The default offset of a node's admin port from its native port.
PORTS_FILE: Final = "ports.json"


class PortInUse(InUse):
    """Another process is using a port of the cluster. The class name appears in JSON errors."""


class Listener(NamedTuple):
    """An address to listen on. ``use`` describes its purpose in error messages."""

    use: str
    address: Address


def check_no_port_conflicts(listeners: Iterable[Listener]) -> None:
    """Raise ``SettingsInvalid`` if two listeners need the same port."""
    checked: list[Listener] = []
    for listener in listeners:
        for other in checked:
            if other.address.port == listener.address.port and hosts_overlap(
                other.address, listener.address
            ):
                raise SettingsInvalid(
                    f"{listener.use} and {other.use} cannot both listen on {listener.address}"
                )
        checked.append(listener)


def hosts_overlap(first: Address, second: Address) -> bool:
    """Return whether two listeners on these hosts cannot have the same port."""
    hosts = {
        "127.0.0.1" if address.host == "localhost" else address.host for address in (first, second)
    }
    return len(hosts) == 1 or not hosts.isdisjoint(ANY_HOST)


def check_native_ports(members: Sequence[Member]) -> None:
    """Raise ``PortInUse`` if another process is using one of the members' native ports."""
    advice = (
        "; is this cluster already running? To start another cluster, use a different "
        "--port and --data"
    )
    _check_free(members, [member.port for member in members], advice)


def _check_free(members: Sequence[Member], ports: Sequence[int], advice: str = "") -> None:
    """Raise ``PortInUse`` if a node cannot listen on its port, with ``advice`` if it is taken."""
    for member, port in zip(members, ports, strict=True):
        if problem := port_problem(member.name, member.host, port):
            is_taken = problem.errno == errno.EADDRINUSE
            raise PortInUse(f"{problem.strerror}{advice if is_taken else ''}")


def default_ports(port: int, nodes: int) -> tuple[int, int]:
    """Return the default HTTP port and the default admin port of the first node."""
    http = port + max(HTTP_PORT_OFFSET, nodes)
    return http, max(port + ADMIN_PORT_OFFSET, http + nodes)


def further_ports(
    folder: Path,
    members: Sequence[Member],
    port: int,
    http_port: int | None,
    admin_port: int | None,
    dynamodb_port: int,
) -> list[NodePorts]:
    """Choose the HTTP, admin and DynamoDB ports of all nodes.

    A service is disabled if its port for the first node is 0. If one of a service's default ports
    is in use, the service is disabled on all nodes, and a note is printed. A port in use is an
    error only if it was explicitly requested.
    """
    first_http, first_admin = default_ports(port, len(members))
    saved = _saved_ports(folder)
    previous = [saved.get(member.name, NodePorts()) for member in members]
    defaults = {
        "http": [
            node_ports.http or first_http + index for index, node_ports in enumerate(previous)
        ],
        "admin": [
            node_ports.admin or first_admin + index for index, node_ports in enumerate(previous)
        ],
    }
    taken = _listeners(members, [member.port for member in members], "native port")
    chosen: dict[str, Sequence[int]] = {}
    for name, first in (("http", http_port), ("admin", admin_port), ("dynamodb", dynamodb_port)):
        if first == 0:
            continue
        ports = defaults[name] if first is None else range(first, first + len(members))
        wanted = _listeners(members, ports, f"--{name}-port")
        try:
            check_no_port_conflicts([*taken, *wanted])
            _check_free(members, ports)
        except SettingsInvalid as error:
            if first is not None:
                raise
            out.note(f"--{name}-port is disabled, because {error}")
            continue
        taken += wanted
        chosen[name] = ports
    return [
        NodePorts(**{name: ports[index] for name, ports in chosen.items()})
        for index in range(len(members))
    ]


def _listeners(members: Sequence[Member], ports: Sequence[int], kind: str) -> list[Listener]:
    """Return one listener for each node, on the corresponding port."""
    return [
        Listener(f"the {kind} of node {member.name}", Address(member.host, port))
        for member, port in zip(members, ports, strict=True)
    ]


def save_ports(folder: Path, nodes: Iterable[NodeProcess]) -> None:
    """Save the ports of these nodes for the next start."""
    ports = {node.name: node.ports for node in nodes}
    write_atomically(folder / PORTS_FILE, msgspec.json.encode(ports))


def _saved_ports(folder: Path) -> dict[str, NodePorts]:
    try:
        return msgspec.json.decode((folder / PORTS_FILE).read_bytes(), type=dict[str, NodePorts])
    except (OSError, msgspec.DecodeError):
        return {}  # No usable ports were saved, so the caller chooses new ones.
