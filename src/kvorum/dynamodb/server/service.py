"""The HTTP front end of the DynamoDB API, which listens on its own port.

Every API request is a POST whose ``X-Amz-Target`` header names the operation. If the cluster has
no users, any access key, region and account is accepted, and all clients see the same tables.
"""

import socket
from collections.abc import Sequence
from typing import Final, Self

from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.cors import preflight_permissions
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import FixedExchange, HttpExchange, HttpResponse
from kvorum.api.http.headers import Headers
from kvorum.api.http.server import HttpServer
from kvorum.base.config import NodeConfig
from kvorum.base.counters import DynamoCounts
from kvorum.base.overrides import override
from kvorum.client.net.addresses import Address
from kvorum.dynamodb.operations.api_call import Operation
from kvorum.dynamodb.operations.api_state import ApiState
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.routes import SERVICES, unknown_operation
from kvorum.dynamodb.operations.tables.maintenance import Maintenance
from kvorum.dynamodb.server.exchange import DynamoExchange, error_response
from kvorum.dynamodb.server.runtime import ServerRuntime
from kvorum.errors import FAILURES
from kvorum.model.cluster.host_checks import is_loopback
from kvorum.server.http_ports import RunningNode
from kvorum.server.node_driver import NodeDriver

# HTTP errors that are not the client's fault. They are translated to errors that AWS SDKs retry.
TRANSIENT_PROBLEMS: Final = ("stopping", "overloaded", "request_timeout")
REQUEST_ID_BYTES: Final = 25
CORS_HEADERS: Final = (
    b"Access-Control-Allow-Origin: %b\r\n"
    b"Access-Control-Expose-Headers: x-amzn-RequestId,x-amz-crc32,Date\r\n"
)
# The metric label for unknown operations and for requests that the HTTP layer rejects.
UNKNOWN_OPERATION: Final = "unknown"
PLAIN_TEXT: Final = b"Content-Type: text/plain\r\n"
ORIGIN_REFUSED: Final = HttpResponse(
    403,
    PLAIN_TEXT,
    b"Web pages from this origin may not call this port. To allow them, set the node's"
    b" dynamodb_cors_origin setting to their origin, or to * for all origins\n",
)
UNKNOWN_PATH: Final = HttpResponse(
    404, PLAIN_TEXT, b"The DynamoDB API accepts only POST requests to /\n"
)


class DynamoApi(HttpServer):
    """One node's DynamoDB API server, which routes requests and runs the background work."""

    event = "listening_dynamodb"
    port_name = "DynamoDB"
    single_headers = (b"authorization", b"x-amz-target")

    def __init__(self, driver: NodeDriver, config: NodeConfig, loopback: bool) -> None:
        super().__init__(driver, config, loopback)
        self.runtime = ServerRuntime(driver)
        self.state = ApiState(self.runtime)
        self.maintenance = Maintenance(self.state, lambda: self.closing)
        # The request id counter starts at a random value, so that ids differ between nodes and
        # restarts.
        self.last_request_id = int.from_bytes(driver.env.entropy(REQUEST_ID_BYTES))
        # The CORS header lines that are added to every response, so that web pages from the allowed
        # origins can read the response.
        self.cors_headers = b""
        if config.dynamodb_cors_origin:
            self.cors_headers = CORS_HEADERS % config.dynamodb_cors_origin.encode()

    @property
    @override
    def busy(self) -> bool:
        return self.state.uninterruptible_calls > 0 or super().busy

    def failure_for(self, problem: HttpProblem) -> tuple[Failure, int]:
        """Translate an HTTP error into a DynamoDB error and a status (0 for the default)."""
        name = (
            "ServiceUnavailable" if problem.code in TRANSIENT_PROBLEMS else "SerializationException"
        )
        kind = FAILURES[problem.code]
        text = f"{kind.title}: {problem.detail}"
        if problem.code == "misdirected":
            text += f". {kind.action}"
        return Failure(name, text), kind.status if kind.status == 413 else 0

    @classmethod
    def of_node(cls, node: RunningNode, address: Address) -> Self:
        """Create the API server of a running node, which will listen on ``address``."""
        return cls(node.driver, node.config, is_loopback(address.host))

    @override
    async def open(
        self, node: RunningNode, address: Address, listening: Sequence[socket.socket]
    ) -> None:
        await super().open(node, address, listening)
        self.driver.begin()
        self.state.stalls.start()
        self.maintenance.start()

    @override
    def end_all(self) -> None:
        super().end_all()
        self.runtime.close()

    @override
    def answer_problem(self, problem: HttpProblem) -> HttpResponse:
        failure, status = self.failure_for(problem)
        self._counts_of(UNKNOWN_OPERATION).add(failure.outcome, failure.name)
        return error_response(self, failure, status)

    def _counts_of(self, operation: str) -> DynamoCounts:
        by_operation = self.driver.env.counters.dynamodb
        counts = by_operation.get(operation)
        if counts is None:
            counts = by_operation[operation] = DynamoCounts()
        return counts

    @override
    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> HttpExchange:
        if method in (b"GET", b"HEAD"):
            host = headers.get(b"host", b"")
            if url != b"/":
                return FixedExchange(connection, UNKNOWN_PATH)
            return FixedExchange(connection, HttpResponse(200, PLAIN_TEXT, b"healthy: %b" % host))
        if method == b"OPTIONS" and b"origin" in headers:
            return FixedExchange(connection, self._preflight_response(headers))
        service, _, name = headers.get(b"x-amz-target", b"").partition(b".")
        operation = self.operation(service, name)
        counts = self._counts_of(UNKNOWN_OPERATION if operation is None else name.decode())
        return DynamoExchange(self, connection, headers, operation or unknown_operation, counts)

    def operation(self, service: bytes, name: bytes) -> Operation | None:
        """Return the operation that a request names, if there is one. The emulator extends this."""
        return SERVICES.get(service, {}).get(name)

    def _preflight_response(self, headers: Headers) -> HttpResponse:
        """Respond to a CORS preflight request, which asks whether a web page may call this port."""
        if self.config.dynamodb_cors_origin not in ("*", headers[b"origin"].decode("latin-1")):
            return ORIGIN_REFUSED
        fields = self.cors_headers + b"Access-Control-Max-Age: 172800\r\n"
        return HttpResponse(200, fields + preflight_permissions(headers))
