"""Moves HTTP clients to other nodes before a clean shutdown begins.

Native clients retry on another node by themselves. HTTP clients rely on a load balancer, which
passes a refusal on to them. The node therefore keeps working normally through two phases:

1. It fails its readiness check, and ends each response with ``Connection: close``. If a load
   balancer has been using that check, the node waits for ``stop_drain_ms``.
2. It stops listening, and waits briefly for requests in transit. Even a load balancer without
   health checks can safely send a request to another node if its connection is refused.
"""

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import structlog

if TYPE_CHECKING:
    from kvorum.api.http.server import HttpServer
    from kvorum.server.process import RunningNode

# The limit on the second phase. Long polls keep a port busy until the shutdown itself ends them.
IN_TRANSIT_US: Final = 1_500_000


async def drain_http(node: "RunningNode", servers: Sequence["HttpServer"]) -> None:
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


def time_until_idle_us(ports: Sequence["HttpServer"], at_most_us: int) -> int:
    """Return when to look at the ports again, because no event says that a client has gone idle."""
    return min([at_most_us, *(left for port in ports if (left := port.time_until_idle_us()))])


def is_behind_load_balancer(node: "RunningNode", ports: Sequence["HttpServer"]) -> bool:
    """Return whether waiting would let a load balancer move clients to other nodes."""
    now, config = node.driver.env.now, node.config
    return (
        len(node.driver.node.ring.topology.members) > 1
        and node.readiness_checked_at is not None
        # A check that is much rarer than this would not notice the wait.
        and now - node.readiness_checked_at < 2 * config.stop_drain_ms * 1000
        and any(port.has_had_clients(now - config.http_idle_timeout_ms * 1000) for port in ports)
    )
