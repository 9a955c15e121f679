"""One DynamoDB call over HTTP: its headers, signature, compression and response."""

import re
import zlib
from collections.abc import Callable
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Final

import msgspec

from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import STATUS_LINES, HttpExchange, HttpResponse
from kvorum.api.http.headers import Headers
from kvorum.base.counters import DynamoCounts
from kvorum.base.overrides import override
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.node_call import LARGE_WORK_BYTES
from kvorum.dynamodb.operations.runtime import DEFAULT_REGION, ApiClient, Steps
from kvorum.dynamodb.server.sigv4 import signature_of
from kvorum.errors import Overloaded
from kvorum.protocol.connections.authorization import WRONG_LOGIN, Access
from kvorum.protocol.tenancy.tenants import user_tenant

if TYPE_CHECKING:
    from kvorum.dynamodb.server.service import DynamoApi

BODY_BYTES_MAX: Final = 16 << 20
GZIP_WINDOW: Final = 31  # The ``wbits`` value that makes zlib expect a gzip stream.
# The attempt's number in the header ``amz-sdk-request``, where a field ``ttl`` may precede it.
ATTEMPT: Final = re.compile(rb"attempt=(\d+)")
JSON_TYPE: Final = b"application/x-amz-json-1.0"
INVALID_TOKEN: Final = "The security token included in the request is invalid"
_REGION: Final = re.compile(rb"Credential=[^ ,]*/[0-9]+/([a-z0-9-]+)/dynamodb/")


class DynamoExchange(HttpExchange, ApiClient):
    """An HTTP request that runs a DynamoDB operation."""

    __slots__ = ("_api", "_began", "_call", "_counts", "_error_status", "_headers", "_operation")

    def __init__(
        self,
        api: "DynamoApi",
        connection: HttpConnection,
        headers: Headers,
        operation: Operation,
        counts: DynamoCounts,
    ) -> None:
        super().__init__(connection)
        self.body_bytes_max = BODY_BYTES_MAX
        self._api = api
        self._headers = headers
        self._operation = operation
        self._counts = counts
        self._began = 0
        # The running call. None before it has begun, and after its response or a disconnection.
        self._call: ApiCall | None = None
        # If nonzero, replaces the usual HTTP status of an error response.
        self._error_status = 0

    @override
    def begin(self) -> None:
        call = self._call = ApiCall(self._api.state, self._operation, self, self.body)
        self._began = call.env.now
        # The signature is checked only after admission, so the connection's last user stands in.
        call.tenant = self.connection.tenant
        is_plain = self._api.access is None and b"content-encoding" not in self._headers
        call.begin_when_admitted(None if is_plain else self._prepare_and_run(call))

    def _prepare_and_run(self, call: ApiCall) -> Steps[bytes]:
        """Authenticate the caller, decompress the body, and run the operation."""
        access, connection = self._api.access, self.connection
        # While a cluster is being switched to TLS, its nodes also accept unencrypted requests, and
        # do not authenticate those requests.
        if access is not None and connection.proven_name() is not None:
            if b"authorization" in self._headers or access.is_required:
                yield from self._authenticate(call, access)
            access.note_client(call.caller, connection.peer_name())
        encoding = self._headers.get(b"content-encoding", b"identity").lower()
        if encoding != b"identity":
            try:
                call.body = decompress_body(encoding, call.body)
            except HttpProblem as problem:
                failure, self._error_status = self._api.failure_for(problem)
                raise failure from None
        return (yield from self._operation(call))

    def _authenticate(self, call: ApiCall, access: Access) -> Steps[None]:
        def digest() -> str:
            return sha256(call.body).hexdigest()

        is_large = len(call.body) > LARGE_WORK_BYTES
        hashed = (yield from call.in_thread(digest)) if is_large else digest()
        now = self.connection.driver.env.wall / 1_000_000
        login, is_by = signature_of(self._headers, hashed, now)
        try:
            caller = access.authenticate(login, is_by, self.connection.peer_name())
        except Overloaded as error:
            raise Failure("ServiceUnavailable", str(error)) from None
        if caller is None:
            raise Failure("UnrecognizedClientException", f"{INVALID_TOKEN}: {WRONG_LOGIN}")
        self.connection.tenant = call.tenant = user_tenant(caller.user)
        call.set_caller(caller)
        if early := access.count(caller):
            raise Failure("ThrottlingException", str(early))
        self.pay = partial(access.count_bytes, caller)

    @override
    def cancel(self) -> None:
        super().cancel()
        call, self._call = self._call, None
        if not self.done:
            self._counts.add("disconnected")
        if call is not None:
            call.on_disconnect()

    @override
    def on_success(self, body: bytes) -> None:
        if self._call is not None:
            self._end("ok")
            self._respond(build_response(self._api, 200, body))

    @override
    def on_failure(self, failure: Failure) -> None:
        if self._call is not None:
            self._end(failure.outcome, failure.name)
            self._respond(error_response(self._api, failure, self._error_status))

    def _end(self, outcome: str, error: str = "") -> None:
        self._call = None
        self._counts.add(outcome, error, self.connection.driver.env.now - self._began)

    def _respond(self, response: HttpResponse) -> None:
        try:
            self.finish(response)
        except Exception as error:
            self.connection.on_fault(error)

    @override
    def send_parts(
        self, parts: list[bytes], count_work: Callable[[int], Steps[None]]
    ) -> Steps[bytes]:
        """Write a large response in parts, yielding to the event loop in between."""
        size = checksum = 0
        for part in parts:
            size += len(part)
            checksum = zlib.crc32(part, checksum)
            yield from count_work(len(part))
        if self.version_1_0 or self._api.closing:
            self.close = True
        connection = self.connection
        connection.write(
            b"%b%b%bContent-Length: %d\r\n%b\r\n"
            % (
                STATUS_LINES[200],
                self._api.date_line(),
                response_headers(self._api, checksum),
                size,
                b"Connection: close\r\n" if self.close else b"",
            )
        )
        for part in parts:
            connection.write(part)
            yield from count_work(len(part))
        self._end("ok")
        self.done = True
        if not connection.advancing:
            connection.advance()
        return b""

    @override
    def invocation_id(self) -> bytes:
        # The SDKs for PHP and Android begin the names of their headers with "aws".
        headers = self._headers
        return headers.get(b"amz-sdk-invocation-id") or headers.get(b"aws-sdk-invocation-id", b"")

    @override
    def is_retry(self) -> bool:
        if attempt := ATTEMPT.search(self._headers.get(b"amz-sdk-request", b"")):
            return attempt[1] != b"1"
        # This header has the number of retries so far, a slash, and the delay before this one.
        return self._headers.get(b"aws-sdk-retry", b"0").partition(b"/")[0] != b"0"

    @override
    def identifies_retries(self) -> bool:
        headers = self._headers
        has_attempt = b"amz-sdk-request" in headers or b"aws-sdk-retry" in headers
        return has_attempt and self.invocation_id() != b""

    @override
    def operation_name(self) -> str:
        return self._headers.get(b"x-amz-target", b"").partition(b".")[2].decode("latin-1")

    @override
    def header(self, name: bytes) -> bytes:
        return self._headers.get(name, b"")

    @override
    def host(self) -> str:
        return self._headers.get(b"host", b"").decode("latin-1")

    @override
    def region(self) -> str:
        match = _REGION.search(self._headers.get(b"authorization", b""))
        return match[1].decode() if match is not None else DEFAULT_REGION


def decompress_body(encoding: bytes, body: bytes) -> bytes:
    """Decompress a request body. Raises ``Failure`` or ``HttpProblem`` if that is impossible."""
    if encoding != b"gzip":
        raise Failure(
            "SerializationException", "Unsupported Content-Encoding: only gzip is supported"
        )
    decompressor = zlib.decompressobj(GZIP_WINDOW)
    try:
        decompressed = decompressor.decompress(body, BODY_BYTES_MAX + 1)
    except zlib.error as error:
        raise Failure("SerializationException", f"The body is not valid gzip: {error}") from None
    if len(decompressed) > BODY_BYTES_MAX:
        raise HttpProblem(
            "too_large", f"the decompressed body is larger than {BODY_BYTES_MAX} bytes"
        )
    if not decompressor.eof:
        raise Failure("SerializationException", "The gzip data in the request body is truncated")
    return decompressed


def build_response(api: "DynamoApi", status: int, body: bytes) -> HttpResponse:
    """Build a response with the headers that AWS SDKs check."""
    return HttpResponse(status, response_headers(api, zlib.crc32(body)), body)


def response_headers(api: "DynamoApi", checksum: int) -> bytes:
    """Return the header lines of a response whose body has the given CRC-32."""
    api.last_request_id += 1
    return b"x-amzn-RequestId: %052X\r\nx-amz-crc32: %d\r\n%bContent-Type: %b\r\n" % (
        api.last_request_id,
        checksum,
        api.cors_headers,
        JSON_TYPE,
    )


def error_response(api: "DynamoApi", failure: Failure, status: int = 0) -> HttpResponse:
    """Build the error response for a failure. A nonzero ``status`` overrides its HTTP status."""
    return build_response(api, status or failure.status, msgspec.json.encode(failure.document()))
