"""Sends HTTP requests to the admin port of an idle node, without sockets.

port = AdminPort(idle_node(OneNode()), ADDRESS, cluster)
response = ask(port, "/health")
"""

import asyncio
from types import SimpleNamespace
from typing import Any, Final, cast

from prometheus_client import generate_latest

from kvorum.api.admin.metrics.catalog import begin_scrape
from kvorum.api.admin.metrics.encoder import MetricsEncoder
from kvorum.api.admin.server import AdminPort
from kvorum.base.counters import OperationCounts
from kvorum.client.net.addresses import Address
from kvorum.server.environment import Event
from kvorum.server.http_ports import RunningNode
from kvorum.server.net.fd_limits import OpenFiles
from kvorum.status.consumers import NO_CONSUMERS, ConsumerState
from tests.support.fakes.http_node import FakeTransport, FakeTurns, parse_replies
from tests.support.fakes.recording import OneNode
from tests.support.processes.http import HttpResponse

ADDRESS: Final = Address("127.0.0.1", 7490)


def idle_node(
    one: OneNode, *, path: str = "", stopping: bool = False, events: tuple[Event, ...] = ()
) -> RunningNode:
    """Return the admin port's view of a node, with stubs for the event loop and the connections."""
    member = one.ring.member(one.me)
    assert member is not None
    env = one.env
    driver = cast(Any, FakeTurns(one))
    driver.lags = OperationCounts().durations
    driver.env = SimpleNamespace(
        events=events, wall=env.wall, now=env.now, counters=env.counters, report=env.report
    )
    driver.accepted = SimpleNamespace(
        access=None, client_count=2, open={1: None, 2: None, 3: None}, closing=stopping
    )
    opened = SimpleNamespace(store=one.store, engine=one.engine, path=path)
    files = OpenFiles(1024, members=0)
    return RunningNode(member, one.config, driver, cast(Any, opened), files)


def scraped_text(node: RunningNode, stored: ConsumerState = NO_CONSUMERS) -> str:
    return b"".join(MetricsEncoder().parts(begin_scrape(node, stored), generate_latest)).decode()


def ask(
    port: AdminPort,
    target: str,
    *,
    method: str = "GET",
    headers: dict[str, str] | None = None,
    body: bytes = b"",
    version: str = "1.1",
) -> HttpResponse:
    """Send one request and return the response.

    ``Host`` defaults to ``127.0.0.1:7490``. A header with an empty value is omitted.
    """
    all_headers = {"host": "127.0.0.1:7490", **(headers or {})}
    if body:
        all_headers.setdefault("content-length", str(len(body)))
    lines = [f"{method} {target} HTTP/{version}"]
    lines += [f"{name}: {value}" for name, value in all_headers.items() if value]
    sent = "\r\n".join([*lines, "", ""]).encode("latin-1") + body
    transport = FakeTransport()

    async def run() -> None:
        connection = port.accept()
        connection.connection_made(cast(Any, transport))
        connection.data_received(sent)
        async with asyncio.timeout(5):
            while not transport.written:
                cast(FakeTurns, port.driver).end()
                await asyncio.sleep(0)

    asyncio.run(run())
    (reply,), _ = parse_replies(transport.written, method == "HEAD")
    return HttpResponse(*reply)
