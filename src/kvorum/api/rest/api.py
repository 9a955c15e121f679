"""The HTTP server of the REST API: authenticates requests and dispatches them to routes.

Each HTTP request is translated into the frame that a native client would send, and is passed to the
node in the same event loop iteration. The response frame is translated back into HTTP. Both ports
therefore follow the same rules, and the node implements only the native protocol.
"""

from functools import partial
from typing import Final, Self

import msgspec

from kvorum.api.http.basic_auth import admit, raise_if_refused
from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import FixedExchange, HttpExchange, HttpResponse
from kvorum.api.http.headers import Headers
from kvorum.api.http.request_parser import DISCARDED_BODY_BYTES_MAX
from kvorum.api.rest.change_stream import reconnect_response
from kvorum.api.rest.headers import SINGLE_HEADERS
from kvorum.api.rest.port import RestPort
from kvorum.api.rest.routes import ROUTES, allowed, need_of, openapi
from kvorum.api.rest.tables import JSON_FIELDS
from kvorum.api.rest.url_parsing import CHANGES, INDEX, OPENAPI, TABLE, RequestHead, parse_target
from kvorum.api.rest.web_pages import WebPages
from kvorum.base.config import NodeConfig
from kvorum.base.overrides import override
from kvorum.client.net.addresses import Address
from kvorum.model.cluster.host_checks import is_loopback
from kvorum.model.rate_limits import LIMITS, USER_LIMITS
from kvorum.protocol.request_handlers import NO_RIGHT, RequiredRight
from kvorum.server.http_ports import RunningNode
from kvorum.server.node_driver import NodeDriver

# The response to a DynamoDB client that connects to this port by mistake. It has DynamoDB's error
# format, so that the AWS SDKs display the message.
WRONG_PORT_FOR_DYNAMODB: Final = HttpResponse(
    400,
    JSON_FIELDS,
    b'{"__type":"UnknownOperationException","message":"This port serves the REST API of kvorum, '
    b"not the DynamoDB API. Set your endpoint to the DynamoDB port, which is 8000 unless the node "
    b'was started with another port in --dynamodb."}\n',
)


class RestApi(RestPort):
    """The REST API of one node."""

    def __init__(self, driver: NodeDriver, config: NodeConfig, loopback: bool) -> None:
        super().__init__(driver, config, loopback)
        self.single_headers = (
            SINGLE_HEADERS if self.access is None else (*SINGLE_HEADERS, b"authorization")
        )
        self._pages = WebPages(config.http_origins)
        index = {"kvorum": driver.node.software, "node": driver.node.name, "api": "/openapi.json"}
        self.fixed = {
            route: HttpResponse(200, JSON_FIELDS, msgspec.json.encode(document) + b"\n")
            for route, document in ((INDEX, index), (OPENAPI, openapi(config)))
        }

    @classmethod
    def of_node(cls, node: RunningNode, address: Address) -> Self:
        """Create the API for a running node. ``address`` is where the API listens."""
        return cls(node.driver, node.config, is_loopback(address.host))

    @override
    def answer_rejection(
        self, problem: HttpProblem, method: bytes, url: bytes, headers: Headers
    ) -> HttpResponse:
        return reconnect_response(problem, method, url, headers) or self.answer_problem(problem)

    @override
    def cors_fields(self, origin: bytes) -> bytes:
        return self._pages.cors_fields(origin)

    @override
    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> HttpExchange:
        if b"origin" in headers or b"sec-fetch-dest" in headers:
            # A preflight has no credentials. It succeeds for any path, so that the page can read
            # the error of the actual request.
            preflight = self._pages.check(method, headers)
            if preflight is not None:
                return FixedExchange(connection, preflight)
        head = parse_target(url)
        head.api, head.connection = self, connection
        head.method, head.headers = method, headers
        access = self.access
        if access is not None and (need := need_of(head)) != NO_RIGHT:
            if head.route == TABLE and method == b"PUT":
                need = access.right_to_create(need.tables)
            # A feed waits for the limit on work, because an error would end an EventSource.
            limits = LIMITS if head.route == CHANGES else USER_LIMITS
            # Every request is authenticated separately, because a proxy may send requests of
            # several users over one connection.
            head.caller = caller = admit(access, connection, headers, need, limits)
            if caller is not None and head.key:
                raise_if_refused(access.key_refusal(caller, need, head.key))
        route = ROUTES[head.route]
        operation = route.operations.get(b"GET" if method == b"HEAD" else method)
        if operation is None:
            allow = allowed(route)
            if method == b"OPTIONS":
                return FixedExchange(
                    connection, HttpResponse(204, b"Allow: %b\r\n" % allow.encode())
                )
            if b"x-amz-target" in headers:
                rejection = FixedExchange(connection, WRONG_PORT_FOR_DYNAMODB)
                rejection.body_bytes_max = DISCARDED_BODY_BYTES_MAX
                return rejection
            shown = method.decode("latin-1")
            raise HttpProblem(
                "method_not_allowed",
                f"the method {shown} is not allowed for this path; use one of {allow}",
                allow,
            )
        exchange = operation.make(head)
        if access is not None and head.caller is not None:
            exchange.pay = partial(access.count_bytes, head.caller)
            if connection.queue or connection.paused or exchange.body_bytes_max:
                # The request starts only after the earlier ones, such as an event stream, and once
                # its body has arrived. That can take any length of time.
                exchange.recheck = partial(self._recheck, head, need, self.driver.env.now)
        return exchange

    def _recheck(self, head: RequestHead, need: RequiredRight, admitted_at: int) -> None:
        access, caller = self.access, head.caller
        if access is not None and caller is not None and self.driver.env.now != admitted_at:
            raise_if_refused(access.refusal(caller, need))
            if head.key:
                raise_if_refused(access.key_refusal(caller, need, head.key))
