"""The HTTP server of the admin port, which routes and authorizes requests.

The server runs on the node's own event loop. Handlers can therefore read the node's state without
locks, and ``/health/live`` responds if and only if the event loop is running. The port stays open
until the node has stopped, so that health checks also work during a shutdown.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import ClassVar, Final
from urllib.parse import unquote

import structlog

from kvorum.api.admin.cluster_client import Cluster
from kvorum.api.admin.handlers import Api
from kvorum.api.admin.origin_check import SECURITY_HEADERS, known_names, refuse_other_sites
from kvorum.api.admin.routes import ROUTES, AdminOperation, query_of
from kvorum.api.admin.schemas import BODY_BYTES_MAX, Request, answer_problem, body_of, problem_of
from kvorum.api.http.basic_auth import admit, credentials_in
from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import FixedExchange, HttpExchange, HttpResponse
from kvorum.api.http.headers import Headers, accepts_gzip, host_of
from kvorum.api.http.host_check import is_listed_host
from kvorum.api.http.request_parser import DISCARDED_BODY_BYTES_MAX
from kvorum.api.http.server import HttpServer
from kvorum.base.overrides import override
from kvorum.client.net.addresses import Address
from kvorum.errors import KvorumError
from kvorum.model.cluster.host_checks import is_loopback
from kvorum.model.rate_limits import BYTES, WORK
from kvorum.model.users import MONITOR, AccessLevel
from kvorum.protocol.internal_errors import report_error
from kvorum.protocol.request_handlers import ANY_USER, RequiredRight
from kvorum.server.http_ports import RunningNode
from kvorum.wire.messages.handshake import ADMIN_PORT_SOFTWARE

CONNECTIONS_MAX: Final = 200
# The path of the health checks. It needs no authentication, because orchestrators and load
# balancers have no credentials.
HEALTH: Final = "/health"
MONITORING: Final = RequiredRight(AccessLevel.READ, MONITOR)


class CoroutineExchange(HttpExchange):
    """A request that is handled by a coroutine, which must not raise.

    At most one such request starts in each iteration of the event loop, in order of arrival, so
    that a burst of admin requests does not delay client requests. While one request waits for other
    nodes, the next ones can start.
    """

    def __init__(
        self,
        connection: HttpConnection,
        answer: Callable[[bytes], Awaitable[HttpResponse]],
        start_lock: asyncio.Lock,
    ) -> None:
        """Requests that share the lock ``start_lock`` start one after the other."""
        super().__init__(connection)
        self._answer = answer
        self._start_lock = start_lock
        self._task: asyncio.Task[None] | None = None
        self.body_bytes_max = DISCARDED_BODY_BYTES_MAX

    @override
    def begin(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._work())

    async def _work(self) -> None:
        async with self._start_lock:
            await asyncio.sleep(0)
        if self.connection.closed:
            return
        answer = await self._answer(self.body)
        # Send the response only if the client is still connected. A write takes effect either way.
        if not self.connection.closed:
            self.connection.driver.begin()
            self.finish(answer)


class AdminPort(HttpServer):
    """The administration port of one node."""

    single_headers: tuple[bytes, ...] = (b"authorization", b"origin", b"sec-fetch-site")
    event: ClassVar[str] = "administration_port"
    port_name: ClassVar[str] = "admin"
    outlasts_requests: ClassVar[bool] = True

    def __init__(self, node: RunningNode, address: Address, cluster: Cluster | None = None) -> None:
        super().__init__(node.driver, node.config, is_loopback(address.host))
        self.connections_max = CONNECTIONS_MAX
        core = node.driver.node
        software = f"{core.software}{ADMIN_PORT_SOFTWARE}{core.name}"
        self._cluster = cluster or Cluster(node.member.address, software, node.security)
        members = core.ring.topology.members
        self._names = known_names([address.host, *(member.host for member in members)])
        self._api = Api(node, address, self._cluster)
        core.admin_address = str(address)
        self._start_lock = asyncio.Lock()
        # Health checks do not queue behind other requests. Serving a few hundred metrics requests
        # can take a second, and an orchestrator may restart a node whose health check takes that
        # long.
        self._health_start_lock = asyncio.Lock()

    @override
    async def close(self) -> None:
        await super().close()
        await self._api.consumer_monitor.close()
        await self._cluster.close()

    @override
    def knows_host(self, host: bytes) -> bool:
        return is_listed_host(host, self.config) or host_of(host) in self._names

    @override
    def is_open(self, url: bytes) -> bool:
        # Accept any Host header for health checks, because proxies send them with host names of
        # their own.
        return url.startswith(HEALTH.encode())

    @override
    def answer_problem(self, problem: HttpProblem) -> HttpResponse:
        return self._with_security_headers(answer_problem(problem))

    @override
    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> HttpExchange:
        target, _, encoded = url.partition(b"?")
        path = unquote(target.decode("latin-1"))
        route_method = "GET" if method == b"HEAD" else method.decode("latin-1")
        refuse_other_sites(route_method, path, headers)
        is_health = path.startswith(HEALTH)
        operation = ROUTES.get(path, {}).get(route_method)
        query = {} if operation is None else query_of(path, operation, encoded)
        credentials = None if is_health else self._log_in(connection, headers, operation)
        if operation is None:
            return self._answer_other(connection, route_method, path)
        request = Request(headers, query, credentials=credentials)
        start_lock = self._health_start_lock if is_health else self._start_lock
        exchange = CoroutineExchange(
            connection, partial(self._answer, operation, request), start_lock
        )
        exchange.gzip = accepts_gzip(headers.get(b"accept-encoding"))
        if operation.takes is not None:
            exchange.body_bytes_max = BODY_BYTES_MAX
        return exchange

    def _log_in(
        self, connection: HttpConnection, headers: Headers, operation: AdminOperation | None
    ) -> tuple[str, str] | None:
        """Admit a request, and return its credentials, if any. Raises ``HttpProblem``."""
        if self.access is None:
            return None
        if operation is not None and operation.acts_as_user:
            # The native port checks the rights and counts the requests. A user who has exceeded
            # another limit is refused here already, because a listing would wait for the limit.
            caller = admit(self.access, connection, headers, ANY_USER, (BYTES, WORK))
        else:
            caller = admit(self.access, connection, headers, MONITORING)
        return None if caller is None else credentials_in(headers[b"authorization"])

    def _answer_other(self, connection: HttpConnection, method: str, path: str) -> HttpExchange:
        """Respond to OPTIONS, and refuse unknown paths and methods."""
        if path != "*" and path not in ROUTES:
            raise HttpProblem("not_found", "this URL path does not exist on the admin port")
        known = ["GET", "POST"] if path == "*" else [*ROUTES[path]]
        if "GET" in known:
            known.append("HEAD")
        if method != "OPTIONS":
            text = "this path does not support that HTTP method"
            raise HttpProblem("method_not_allowed", text, ", ".join(known))
        allowed = ", ".join(sorted([*known, "OPTIONS"]))
        return FixedExchange(
            connection,
            self._with_security_headers(HttpResponse(204, b"Allow: %b\r\n" % allowed.encode())),
        )

    async def _answer(
        self, operation: AdminOperation, request: Request, body: bytes
    ) -> HttpResponse:
        try:
            if operation.takes is not None:
                request = request._replace(body=body_of(request.headers, body, operation.takes))
            return self._with_security_headers(await operation.answer(self._api, request))
        except HttpProblem as problem:
            return self.answer_problem(problem)
        except KvorumError as error:
            return self.answer_problem(problem_of(error))
        except Exception as error:
            structlog.get_logger("kvorum").error(
                "admin_failed", operation=operation.name, error=repr(error), exc_info=error
            )
            # Even a failed assertion is no reason to stop, because the admin API changes the
            # node's state only as a client.
            text = report_error(self.driver.node, "the admin API", error)
            return self.answer_problem(HttpProblem("failed", text))

    def _with_security_headers(self, answer: HttpResponse) -> HttpResponse:
        return answer._replace(fields=answer.fields + SECURITY_HEADERS)
