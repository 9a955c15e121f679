"""The request handlers of the admin port: health checks, metrics and the JSON API."""

import asyncio
from contextlib import suppress
from functools import partial
from io import BytesIO
from time import perf_counter
from typing import Any, Final

import msgspec
from prometheus_client.exposition import choose_encoder

from kvorum.api.admin.cluster_client import Cluster
from kvorum.api.admin.data_page import item_browser
from kvorum.api.admin.metrics.catalog import begin_scrape
from kvorum.api.admin.metrics.encoder import MetricsEncoder
from kvorum.api.admin.schemas import (
    NUMBER_MAX,
    Health,
    Live,
    Ready,
    Request,
    answer_of,
    check_shown_size,
    json_response,
    requested_key,
)
from kvorum.api.admin.scrape_targets import ScrapeTargets
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.query_string import int_parameter
from kvorum.base.counters import DURATION_BOUNDS, MEANINGS
from kvorum.client.follow.requests import make_list_request
from kvorum.client.follow.results import describe_consumers
from kvorum.client.inspection_results import describe_tables
from kvorum.client.net.addresses import Address
from kvorum.client.ops.control_requests import make_list_tables
from kvorum.errors import KvorumError
from kvorum.model.cluster.machines import failure_domains
from kvorum.model.dynamodb_names import PREFIX
from kvorum.model.quorum import Resolution
from kvorum.model.tables import CONSUMERS, DEAD_LETTERS, LEASES, LEGACY_CONSUMERS, option_of
from kvorum.protocol.core import Core
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.inspection.status import summary_of
from kvorum.protocol.internal_errors import report_error
from kvorum.protocol.replicas.actions import WRITE
from kvorum.server.environment import Event
from kvorum.server.http_ports import RunningNode
from kvorum.status.consumers import (
    NO_CONSUMERS,
    ConsumerMonitor,
    ConsumerState,
    async_consumer_state,
)
from kvorum.status.explain import explain_document
from kvorum.status.hot_keys import KEYS_DEFAULT, KEYS_MAX, LIVE_SECONDS, Measurement
from kvorum.status.json_views import found_document, table_document
from kvorum.status.node_states import status_document
from kvorum.status.overview import About, overview_document, topology_document
from kvorum.status.repairs import repairs_document
from kvorum.status.request_history import INTERVAL, history_document

# The longest measurement of the busiest keys. It continues if the HTTP client disconnects.
TOP_SECONDS_MAX: Final = 5
SCRAPE_STEP_SECONDS: Final = 0.001  # A scrape lets other work run after this time.


def _is_machine_cut_off(node: Core) -> bool:
    """Return whether other machines own partitions, but this node is connected to none of them."""
    ring = node.ring
    machine_of = failure_domains(ring.topology.members)
    own = machine_of.get(node.me)
    links = [link for link in node.env.permanent_links if machine_of.get(link.peer) != own]
    if any(link.connected for link in links):
        return False
    return any(machine_of[owner] != own for entry in ring.entries for owner in entry.owners)


class Api:
    """Handles requests from the node's own state, or by querying the cluster."""

    def __init__(self, node: RunningNode, address: Address, cluster: Cluster) -> None:
        self._node = node
        self.cluster = cluster
        self.software = node.driver.node.software
        self.consumer_monitor = ConsumerMonitor(
            cluster.client, partial(report_error, node.driver.node, "the metrics of triggers")
        )
        self._targets = ScrapeTargets(node.member, address)
        self._encoder = MetricsEncoder()
        self._scrape_lock = asyncio.Lock()  # The steps of concurrent scrapes must not add up.

    # Health checks and metrics.

    async def live(self, request: Request) -> HttpResponse:
        """Always succeed. Any response proves that the node's event loop is running."""
        return json_response(Live(True))

    async def ready(self, request: Request) -> HttpResponse:
        problem_text = self._why_not_ready()
        return json_response(Ready(not problem_text, problem_text), 503 if problem_text else 200)

    async def health(self, request: Request) -> HttpResponse:
        problem_text = self._why_not_ready()
        document = Health(True, not problem_text, problem_text, self._node.member.name)
        return json_response(document, 503 if problem_text else 200)

    def _why_not_ready(self) -> str:
        """Return the reason why clients should use another node, or "" if this node is ready."""
        self._node.readiness_checked_at = self._node.driver.env.now
        if self._node.stopping:
            return "the node is stopping"
        node = self._node.driver.node
        region = tuple(member.id for member in node.ring.view.members)
        machines = len(set(failure_domains(node.ring.view.members).values()))
        # If most machines are full, they must stay in the load balancer for reads and deletes.
        is_needed = node.space.lacks_quorum(region, machines // 2 + 1, region)
        if node.conditions.find(WRITE, excused=Condition.DISK_FULL if is_needed else None):
            return f"the node refuses writes: {node.conditions.reason()}"
        status = summary_of(node)
        if status.peers and not any(peer.connected for peer in status.peers):
            return "the node is not connected to any other node"
        if _is_machine_cut_off(node):
            return "the node is not connected to any other machine"
        return ""

    async def metrics(self, request: Request) -> HttpResponse:
        accepted = request.headers.get(b"accept", b"").decode("latin-1")
        encode, content_type = choose_encoder(accepted)
        body = BytesIO()
        async with self._scrape_lock:
            step_began = perf_counter()
            scrape = begin_scrape(self._node, self._scrape_consumers())
            for part in self._encoder.parts(scrape, encode):
                body.write(part)
                if perf_counter() - step_began >= SCRAPE_STEP_SECONDS:
                    await asyncio.sleep(0)
                    step_began = perf_counter()
            await asyncio.sleep(0)  # Sending a large response is a step of its own.
        return answer_of(content_type, body.getvalue())

    async def targets(self, request: Request) -> HttpResponse:
        # Without statuses, the ports that are already known are still the best list.
        with suppress(KvorumError):
            self._targets.learn(*await self.cluster.statuses())
        return json_response(self._targets.groups(self._node.driver.node.ring.topology))

    def _scrape_consumers(self) -> ConsumerState:
        """Return the consumers' stored state as it was last read, and start to read it again.

        Only one node of each region reports it, so that the region's metrics can be added up.
        """
        core = self._node.driver.node
        stores = (CONSUMERS, DEAD_LETTERS, LEASES, LEGACY_CONSUMERS)
        if core.me in core.ring.owners(0)[:1] and any(map(core.registry.by_name, stores)):
            self.consumer_monitor.refresh(core.env.wall)
        else:
            self.consumer_monitor.latest = NO_CONSUMERS
        return self.consumer_monitor.latest

    # Requests about this node.

    async def about(self, request: Request) -> HttpResponse:
        node = self._node.driver.node
        return json_response(About(node.name, node.software, MEANINGS, DURATION_BOUNDS))

    async def events(self, request: Request) -> HttpResponse:
        after = int_parameter("after", request.query, 0, NUMBER_MAX, 0)
        events = [event for event in self._node.driver.env.events if event.number > after]
        return json_response([event_document(event) for event in events])

    # Requests about the cluster.

    async def status(self, request: Request) -> HttpResponse:
        return json_response(status_document(*await self.cluster.statuses()))

    async def overview(self, request: Request) -> HttpResponse:
        topology, statuses = await self.cluster.statuses()
        own, wall = self._node.status(), self._node.driver.env.wall
        tables = self._node.driver.node.registry.tables()
        return json_response(overview_document(topology, statuses, own, wall, tables))

    async def history(self, request: Request) -> HttpResponse:
        after = int_parameter("after", request.query, 0, NUMBER_MAX, 0)
        answers = await self.cluster.samples(after // INTERVAL)
        return json_response(await history_document(answers, self._node.driver.env.wall))

    async def repairs(self, request: Request) -> HttpResponse:
        _, statuses = await self.cluster.statuses()
        return json_response(repairs_document(statuses, self._node.driver.env.wall))

    async def topology(self, request: Request) -> HttpResponse:
        return json_response(topology_document(self._node.driver.node.ring.topology))

    @property
    def cluster_time_us(self) -> int:
        """The Unix time by which this node decides whether a value has expired."""
        return self._node.driver.node.peer_clocks.wall

    def sloppy_for(self, table: str) -> bool | None:
        """Return the ``sloppy`` argument that keeps a read exact, also with ``sloppy_reads``.

        Operators edit and delete what the page shows, so it must not show an outdated record.
        """
        settings = self._node.driver.node.registry.by_name(table)
        return False if settings is not None and option_of(settings, "sloppy_reads") else None

    def resolution_of(self, table: str) -> Resolution:
        """Return a table's conflict resolution, or ``SIBLINGS`` if the table does not exist."""
        settings = self._node.driver.node.registry.by_name(table)
        return Resolution.SIBLINGS if settings is None else settings.resolution

    def means_dynamodb_table(self, name: str) -> bool:
        """Return whether a name has the form ``dynamodb.carts`` and is not a native
        table's name.
        """
        return name.startswith(PREFIX) and self._node.driver.node.registry.by_name(name) is None

    async def tables(self, request: Request) -> HttpResponse:
        client = await self.cluster.client()
        tables = describe_tables(await client.runtime.run(make_list_tables()))
        tables += item_browser.under_own_names(tables)
        return json_response([table_document(table, client.topology) for table in tables])

    async def consumers(self, request: Request) -> HttpResponse:
        client = await self.cluster.client()
        response = await client.runtime.run(make_list_request(None, with_backlog=True))
        followers = describe_consumers(response.consumers)
        state = await async_consumer_state(client, self._node.driver.env.wall)
        return json_response(state.with_followers(followers))

    async def top(self, request: Request) -> HttpResponse:
        seconds = int_parameter("seconds", request.query, 1, TOP_SECONDS_MAX, LIVE_SECONDS)
        limit = int_parameter("limit", request.query, 1, KEYS_MAX, KEYS_DEFAULT)
        client = await self.cluster.client(request.credentials)
        measurement = Measurement(client.topology, seconds, limit)
        call: Any = client.runtime.new_call()
        client.runtime.submit(measurement.requests, call)
        await client.runtime.wait(call, measurement.requests)
        return json_response(measurement.report(client.topology))

    async def explain(self, request: Request) -> HttpResponse:
        requested = requested_key(request)
        client = await self.cluster.client(request.credentials)
        answer = await client.explain(requested.table, requested.key, sort_key=requested.sort_key)
        return json_response(explain_document(requested.shown, client.topology, answer))

    async def key(self, request: Request) -> HttpResponse:
        requested = requested_key(request)
        client = await self.cluster.client(request.credentials)
        found = await client.table(requested.table).get(
            requested.key, sort_key=requested.sort_key, sloppy=self.sloppy_for(requested.table)
        )
        check_shown_size(max(map(len, found.values), default=0))
        return json_response(found_document(requested.shown, found, client.topology))


class ShownEvent(msgspec.Struct, forbid_unknown_fields=True):
    """An event from a node's log."""

    number: int
    at_us: int
    warning: bool
    name: str
    detail: dict[str, str | int | bool]


def event_document(event: Event) -> ShownEvent:
    """Return the JSON view of a log event."""
    detail = {key: _shown(value) for key, value in event.detail.items()}
    return ShownEvent(event.number, event.wall, event.warning, event.name, detail)


def _shown(value: object) -> str | int | bool:
    return value if isinstance(value, str | int | bool) else str(value)
