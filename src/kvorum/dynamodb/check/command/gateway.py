"""The endpoint of a test command, which forwards each request to the node of its test worker.

The gateway also applies ``check/table_mistakes.py`` to the tables that the tests create. A run and
a check must accept the same tables, because users compare their results.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from threading import Thread
from typing import Any, Final

import msgspec

from kvorum.base.overrides import override
from kvorum.dynamodb.check.command.calls import call_of
from kvorum.dynamodb.check.command.forwarding import Connection, Request, Response, Send, end_to_end
from kvorum.dynamodb.check.command.worker_nodes import NO_WORKER, WorkerNodes
from kvorum.dynamodb.check.table_mistakes import TableMistake, corrected
from kvorum.errors import InUse, KvorumError

HOST: Final = "127.0.0.1"
WORKER_HEADER: Final = "x-kvorum-worker"
JAVASCRIPT_SDKS: Final = ("aws-sdk-js/", "aws-sdk-nodejs/")  # In the header User-Agent.
STOP_POLL_SECONDS: Final = 0.05

# Responds to a DynamoDB request of a worker, with the help of a function that reaches its node.
Interceptor = Callable[[Request, str, Send], Response]


class LenientTables:
    """``correct`` may be called from any thread."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.mistakes: list[TableMistake] = []

    def correct(self, request: Request) -> Request:
        if request.operation != "CreateTable":
            return request
        try:
            call = call_of(request, {}, self._root)
        except msgspec.DecodeError:
            return request  # The header with the lines is not that of the preload.
        # A call without a line may be a test's own. The program's mistakes must fail as in AWS.
        if call.lines and not call.is_exempt:
            return request
        body, mistakes = corrected(request.body)
        self.mistakes.extend(mistakes)
        return request._replace(body=body)


class Gateway(ThreadingTCPServer):
    """An HTTP server on the loopback interface, with a thread for each connection."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024  # An SDK may open a connection for each of many concurrent calls.

    def __init__(
        self, port: int, nodes: WorkerNodes, tables: LenientTables, interceptor: Interceptor | None
    ) -> None:
        """The ``port`` 0 selects a free one. Raises ``InUse``."""
        try:
            super().__init__((HOST, port), _Handler)
        except OSError as error:
            raise InUse(f"cannot listen on port {port} of {HOST}: {error.strerror}") from None
        self.endpoint_url = f"http://{HOST}:{self.server_address[1]}"
        self._nodes = nodes
        self._tables = tables
        self._interceptor = interceptor
        self.has_calls = False
        self.lacks_preload = False  # Whether a JavaScript SDK has called without ``preload.cjs``.
        self.errors: set[str] = set()  # The reasons for which requests could not be forwarded.

    @contextmanager
    def serving(self) -> Iterator[None]:
        Thread(target=self.serve_forever, args=(STOP_POLL_SECONDS,), daemon=True).start()
        try:
            yield
        finally:
            self.shutdown()

    def respond(self, request: Request, connections: dict[str, Connection]) -> Response:
        """``connections`` are those of the calling thread, by their endpoint."""
        try:
            return self._forward(request, connections)
        except (KvorumError, OSError, HTTPException) as error:
            self.errors.add(message := f"a request did not reach its node: {error}")
            body = msgspec.json.encode({"__type": "InternalServerError", "message": message})
            return Response(500, {"content-type": "application/x-amz-json-1.0"}, body)

    def _forward(self, request: Request, connections: dict[str, Connection]) -> Response:
        worker = request.headers.get(WORKER_HEADER, NO_WORKER)
        endpoint = self._nodes.node_of(worker).endpoint_url
        if endpoint not in connections:
            connections[endpoint] = Connection(endpoint)
        send = connections[endpoint].send
        if (request.method, request.path.rstrip("/")) == ("POST", "/kvorum/reset"):
            return self._nodes.reset(worker, request, send)
        if not request.operation:
            return send(request)
        self.has_calls = True
        agent = request.headers.get("user-agent", "")
        if WORKER_HEADER not in request.headers and any(sdk in agent for sdk in JAVASCRIPT_SDKS):
            self.lacks_preload = True
        # A redirected request still has the path of its client's own endpoint or proxy.
        request = self._tables.correct(request._replace(path="/"))

        def send_call(call: Request) -> Response:
            response = send(call)
            if response.status == 200:
                self._nodes.on_success(worker, call)
            return response

        if self._interceptor is None:
            return send_call(request)
        return self._interceptor(request, worker, send_call)


class _Handler(BaseHTTPRequestHandler):
    """One connection of the command."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Gateway

    @override
    def handle(self) -> None:
        self._connections: dict[str, Connection] = {}
        try:
            with suppress(ConnectionError):  # A test process may exit at any time.
                super().handle()
        finally:
            for connection in self._connections.values():
                connection.close()

    def _respond(self) -> None:
        try:
            body = self._read_body()
        except ValueError:
            self.send_error(400, "The length of the body is invalid")
            return
        request = Request(self.command, self.path, end_to_end(self.headers.items()), body)
        response = self.server.respond(request, self._connections)
        self.send_response_only(response.status)
        for name, value in response.headers.items():
            self.send_header(name, value)
        self.send_header("content-length", str(len(response.body)))
        self.end_headers()
        self.wfile.write(response.body)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = do_OPTIONS = _respond

    def _read_body(self) -> bytes:
        if self.headers.get("transfer-encoding", "").lower() != "chunked":
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        chunks = []
        while size := int(self.rfile.readline().partition(b";")[0], 16):
            chunks.append(self.rfile.read(size))
            self.rfile.readline()
        while self.rfile.readline().strip():
            pass  # Trailers have no meaning for the node.
        return b"".join(chunks)

    @override
    def log_message(self, format: str, *arguments: Any) -> None:
        """Keep the command's output free of messages that its clients receive as responses."""
