"""What a node's process and its HTTP ports need of each other, and how the ports are drained.

Before a clean shutdown, HTTP clients are moved to other nodes. Native clients retry on another node
by themselves. HTTP clients rely on a load balancer, which passes a refusal on to them. The node
therefore keeps working normally through two phases:

1. It fails its readiness check, and ends each response with ``Connection: close``. If a load
   balancer has been using that check, the node waits for ``stop_drain_ms``.
2. It stops listening, and waits briefly for requests in transit. Even a load balancer without
   health checks can safely send a request to another node if its connection is refused.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple, Protocol

import structlog

from kvorum.base.config import NodeConfig
from kvorum.client.net.addresses import Address
from kvorum.model.cluster.topology import Member
from kvorum.server.disk.datadir import OpenedData
from kvorum.server.net.fd_limits import OpenFiles
from kvorum.server.node_driver import NodeDriver
from kvorum.wire.messages import StatusAnswer

if TYPE_CHECKING:
    from kvorum.server.tls.node_identity import Security

# The limit on the second phase. Long polls keep a port busy until the shutdown itself ends them.
IN_TRANSIT_US: Final = 1_500_000


@dataclass(slots=True)
class RunningNode:
    """The components of a running node that its HTTP services need."""

    member: Member
    config: NodeConfig
    driver: NodeDriver
    opened: OpenedData
    files: OpenFiles
    security: "Security | None" = None  # None if TLS is not configured.
    is_draining: bool = False  # Whether HTTP clients are being moved away before a shutdown.
    readiness_checked_at: int | None = None  # When the readiness check was last requested.

    def guarded(self, accept: Callable[[], object]) -> Callable[[], object]:
        """Wrap the connections of an HTTP port in TLS, if the node uses TLS."""
        return accept if self.security is None else self.security.guard(accept)

    def status(self) -> StatusAnswer:
        """Return the node's status as of its last event loop iteration."""
        return self.driver.node.status(0)

    @property
    def stopping(self) -> bool:
        return self.is_draining or self.driver.accepted.closing


class HttpPort(Protocol):
    """The life cycle of a port. ``api/http/server.py`` implements and documents it."""

    outlasts_requests: ClassVar[bool]
    closing: bool

    @property
    def busy(self) -> bool: ...
    async def open(
        self, node: RunningNode, address: Address, listening: Sequence[socket.socket]
    ) -> None: ...
    def has_had_clients(self, since: int) -> bool: ...
    def time_until_idle_us(self) -> int: ...
    def stop_listening(self) -> None: ...
    def close_idle(self) -> None: ...
    def refuse(self) -> None: ...
    async def close(self) -> None: ...


class Service(NamedTuple):
    """An additional port of the node, and the API that is served on it.

    The port is bound before the node's data is opened, so that a port conflict is reported
    immediately. The service starts after the native protocol's port has started, and stops after
    the node has finished its last request.
    """

    address: Address
    make: Callable[[RunningNode, Address], HttpPort]


async def drain_http(node: RunningNode, servers: Sequence[HttpPort]) -> None:
    """Run both phases. This takes no time on a node without HTTP clients."""
    driver = node.driver
    ports = [server for server in servers if not server.outlasts_requests]
    node.is_draining = True
    for port in ports:
        port.closing = True
    driver.begin()
    if is_behind_load_balancer(node, ports):
        seconds = node.config.stop_drain_ms / 1000
        structlog.get_logger("kvorum").info("draining", seconds=seconds)
        await asyncio.sleep(seconds)
    for port in ports:
        port.stop_listening()
    driver.begin()
    deadline = driver.env.now + IN_TRANSIT_US
    while any(port.busy for port in ports) and driver.env.now < deadline:
        timeout_us = time_until_idle_us(ports, deadline - driver.env.now)
        await driver.waits.until(lambda: not any(port.busy for port in ports), timeout_us / 1e6)
        driver.begin()
    for port in ports:
        port.close_idle()


def time_until_idle_us(ports: Sequence[HttpPort], at_most_us: int) -> int:
    """Return when to look at the ports again, because no event says that a client has gone idle."""
    return min([at_most_us, *(left for port in ports if (left := port.time_until_idle_us()))])


def is_behind_load_balancer(node: RunningNode, ports: Sequence[HttpPort]) -> bool:
    """Return whether waiting would let a load balancer move clients to other nodes."""
    now, config = node.driver.env.now, node.config
    return (
        len(node.driver.node.ring.topology.members) > 1
        and node.readiness_checked_at is not None
        # A check that is much rarer than this would not notice the wait.
        and now - node.readiness_checked_at < 2 * config.stop_drain_ms * 1000
        and any(port.has_had_clients(now - config.http_idle_timeout_ms * 1000) for port in ports)
    )
