"""DynamoDB's API on a port of its own.

Every request is a POST whose header ``X-Amz-Target`` names the operation. Without users, any access
key, region and account is taken, and all see the same tables.
"""

import socket
from collections.abc import Sequence
from typing import Final, Self

from kvorum.client.net.addresses import Address
from kvorum.config import NodeConfig
from kvorum.counters import DynamoCounts
from kvorum.dynamodb.api_call import ApiCall, Operation, Steps, error_response
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.items import batch, operations, query, transactions
from kvorum.dynamodb.leader_functions import encode
from kvorum.dynamodb.partiql import execute
from kvorum.dynamodb.stalls import StallDetector
from kvorum.dynamodb.store.catalog import Catalog
from kvorum.dynamodb.streams import operations as streams
from kvorum.dynamodb.tables import operations as tables
from kvorum.dynamodb.tables import tags, unsupported
from kvorum.dynamodb.tables.maintenance import Maintenance
from kvorum.errors import FAILURES
from kvorum.http.connection import HttpConnection
from kvorum.http.errors import HttpProblem
from kvorum.http.exchange import Answer, Exchange, Fixed
from kvorum.http.headers import Headers
from kvorum.http.server import HttpServer
from kvorum.model.cluster.host_checks import is_loopback
from kvorum.server.node_driver import Turns
from kvorum.server.process import RunningNode


def _describe_limits(call: ApiCall) -> Steps[bytes]:
    """DescribeLimits: return the default quotas of an AWS account."""
    yield from ()
    account_limits = {"AccountMaxReadCapacityUnits": 80_000, "AccountMaxWriteCapacityUnits": 80_000}
    return encode(
        account_limits | {"TableMaxReadCapacityUnits": 40_000, "TableMaxWriteCapacityUnits": 40_000}
    )


def _describe_endpoints(call: ApiCall) -> Steps[bytes]:
    """DescribeEndpoints: return the address to which the client sent this request."""
    yield from ()
    return encode({"Endpoints": [{"Address": call.host, "CachePeriodInMinutes": 1440}]})


def _unknown(call: ApiCall) -> Steps[bytes]:
    yield from ()
    name = call.operation_name
    text = (
        f"kvorum does not support the operation {name}"
        if name
        else ("The X-Amz-Target header is missing or does not name an operation")
    )
    raise Failure("UnknownOperationException", text)


OPERATIONS: Final[dict[bytes, Operation]] = {
    b"BatchExecuteStatement": execute.batch_execute_statement,
    b"BatchGetItem": batch.batch_get_item,
    b"BatchWriteItem": batch.batch_write_item,
    b"CreateTable": tables.create_table,
    b"DeleteItem": operations.delete_item,
    b"DeleteTable": tables.delete_table,
    b"DescribeEndpoints": _describe_endpoints,
    b"DescribeLimits": _describe_limits,
    b"DescribeTable": tables.describe_table,
    b"DescribeTimeToLive": tables.describe_time_to_live,
    b"ExecuteStatement": execute.execute_statement,
    b"ExecuteTransaction": execute.execute_transaction,
    b"GetItem": operations.get_item,
    b"ListTables": tables.list_tables,
    b"ListTagsOfResource": tags.list_tags_of_resource,
    b"PutItem": operations.put_item,
    b"Query": query.query,
    b"Scan": query.scan,
    b"TagResource": tags.tag_resource,
    b"TransactGetItems": transactions.transact_get_items,
    b"TransactWriteItems": transactions.transact_write_items,
    b"UntagResource": tags.untag_resource,
    b"UpdateItem": operations.update_item,
    b"UpdateTable": tables.update_table,
    b"UpdateTimeToLive": tables.update_time_to_live,
    **unsupported.OPERATIONS,
}
SERVICES: Final = {
    b"DynamoDB_20120810": OPERATIONS,
    b"DynamoDBStreams_20120810": streams.OPERATIONS,
}
# HTTP errors that are not the client's fault. They are reported so that SDKs retry.
TRANSIENT_PROBLEMS: Final = ("stopping", "overloaded", "request_timeout")
# The metric label for unknown operations and for requests that the HTTP layer rejects.
UNKNOWN_OPERATION: Final = "unknown"
REQUEST_ID_BYTES: Final = 25
PLAIN_TEXT: Final = b"Content-Type: text/plain\r\n"
CORS_HEADERS: Final = (
    b"Access-Control-Allow-Origin: %b\r\n"
    b"Access-Control-Expose-Headers: x-amzn-RequestId,x-amz-crc32,Date\r\n"
)
ORIGIN_REFUSED: Final = Answer(
    403,
    PLAIN_TEXT,
    b"The node's setting dynamodb_cors_origin names the origin whose web pages may call this port,"
    b" or * for all\n",
)
UNKNOWN_PATH: Final = Answer(404, PLAIN_TEXT, b"DynamoDB's API takes POST requests at /\n")


class DynamoApi(HttpServer):
    """DynamoDB's API at one node."""

    event = "listening_dynamodb"
    single_headers = (b"authorization", b"x-amz-target")

    def __init__(self, turns: Turns, config: NodeConfig, loopback: bool) -> None:
        super().__init__(turns, config, loopback)
        self.catalog = Catalog(turns)
        self.maintenance = Maintenance(self)
        self.stalls = StallDetector(turns)
        # Number of running calls that continue even if their clients disconnect.
        self.uninterruptible_calls = 0
        self.access = turns.accepted.access  # None if the cluster has no users.
        # The calls in ``ApiCall.run_exclusively``. The first is running and the others are waiting.
        self.exclusive_calls: list[ApiCall] = []
        # The request id counter starts at a random value, so that ids differ between nodes and
        # restarts.
        self.last_request_id = int.from_bytes(turns.env.entropy(REQUEST_ID_BYTES))
        # CORS header lines that are added to every response, so that the allowed web pages can read
        # it.
        self.cors_headers = b""
        if config.dynamodb_cors_origin:
            self.cors_headers = CORS_HEADERS % config.dynamodb_cors_origin.encode()

    @classmethod
    def of_node(cls, node: RunningNode, address: Address) -> Self:
        """Create the API server of a running node, which will listen on ``address``."""
        return cls(node.turns, node.config, is_loopback(address.host))

    async def open(
        self, node: RunningNode, address: Address, listening: Sequence[socket.socket]
    ) -> None:
        await super().open(node, address, listening)
        self.turns.begin()
        self.stalls.start()
        self.maintenance.start()

    @property
    def busy(self) -> bool:
        return self.uninterruptible_calls > 0 or super().busy

    def answer_problem(self, problem: HttpProblem) -> Answer:
        failure, status = self.failure_for(problem)
        self._counts_of(UNKNOWN_OPERATION).add(failure.outcome, failure.name)
        return error_response(self, failure, status)

    def failure_for(self, problem: HttpProblem) -> tuple[Failure, int]:
        """Translate an HTTP error into a DynamoDB error and a status, which is 0
        for the default.
        """
        name = (
            "ServiceUnavailable" if problem.code in TRANSIENT_PROBLEMS else "SerializationException"
        )
        kind = FAILURES[problem.code]
        text = f"{kind.title}: {problem.detail}"
        if problem.code == "misdirected":
            text += f". {kind.action}"
        return Failure(name, text), kind.status if kind.status == 413 else 0

    def _counts_of(self, operation: str) -> DynamoCounts:
        by_operation = self.turns.env.counters.dynamodb
        counts = by_operation.get(operation)
        if counts is None:
            counts = by_operation[operation] = DynamoCounts()
        return counts

    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> Exchange:
        if method in (b"GET", b"HEAD"):
            host = headers.get(b"host", b"")
            if url != b"/":
                return Fixed(connection, UNKNOWN_PATH)
            return Fixed(connection, Answer(200, PLAIN_TEXT, b"healthy: %b" % host))
        if method == b"OPTIONS" and b"origin" in headers:
            return Fixed(connection, self._preflight_response(headers))
        service, _, name = headers.get(b"x-amz-target", b"").partition(b".")
        operation = SERVICES.get(service, {}).get(name)
        call = ApiCall(self, connection, headers, operation or _unknown)
        call.counts = self._counts_of(UNKNOWN_OPERATION if operation is None else name.decode())
        return call

    def _preflight_response(self, headers: Headers) -> Answer:
        """Respond to a CORS preflight request, which asks whether a web page may call this port."""
        if self.config.dynamodb_cors_origin not in ("*", headers[b"origin"].decode("latin-1")):
            return ORIGIN_REFUSED
        fields = self.cors_headers + b"Access-Control-Max-Age: 172800\r\n"
        for kind in (b"Method", b"Headers", b"Private-Network"):
            requested = headers.get(b"access-control-request-" + kind.lower())
            if requested is not None:
                plural = b"s" if kind == b"Method" else b""
                fields += b"Access-Control-Allow-%b%b: %b\r\n" % (kind, plural, requested)
        return Answer(200, fields)
