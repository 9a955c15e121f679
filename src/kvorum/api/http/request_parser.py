"""Parses the requests of one connection, enforcing each limit before memory is allocated.

httptools (llhttp) does the parsing. Anything doubtful that it accepts is rejected here, before the
request is executed. The node is never called from a parser callback, because a broken invariant
must end the process, and the parser would swallow the exception.

There are three kinds of limits. The head is limited in size and in its number of headers. The body
is limited per route, and in total across all connections. Chunk framing is limited relative to the
body, because a client can wrap each byte of the body in ten bytes of framing.
"""

import re
from io import BytesIO
from typing import TYPE_CHECKING, Final

import httptools

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import FixedExchange, HttpExchange
from kvorum.api.http.headers import Headers, without_authority

if TYPE_CHECKING:
    from kvorum.api.http.connection import HttpConnection

TARGET_BYTES_MAX: Final = 16_384
HEADERS_MAX: Final = 64
LINE_BYTES: Final = 4  # Bytes in a header line in addition to the name and the value.
HOSTS_KNOWN_MAX: Final = 64
# The body of a rejected request is read and discarded if it has at most this many bytes.
DISCARDED_BODY_BYTES_MAX: Final = 65_536
CLOSING_ERROR_CODES: Final = (
    "http_version",
    "unsupported",
    "too_large",
    "expectation_failed",
    "stopping",
)
NO_BODY: Final = "this request must not have a body"
# The framing of a chunked body is limited to FRAMING_BYTES, plus FRAMING_FACTOR bytes for each byte
# of the body.
FRAMING_BYTES: Final = 65_536
FRAMING_FACTOR: Final = 8
BODY_BYTES_PER_SECOND_MIN: Final = 16_384  # The minimum average rate at which a body must arrive.
REPEATABLE: Final = (b"accept", b"accept-encoding", b"if-none-match")
KNOWN_METHODS: Final = (b"GET", b"HEAD", b"POST", b"PUT", b"PATCH", b"DELETE", b"OPTIONS")
SINGLE: Final = (
    b"host", b"content-type", b"content-encoding", b"expect", b"content-length",
    b"transfer-encoding",
)  # fmt: skip


_request_line = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+) [^ \r\n]+ HTTP/1\.[01]\r\n").match


class RequestReader:
    """The callbacks of the HTTP parser, which assemble the requests of one connection.

    Complete requests are appended to the connection's queue. All input is ignored after a request
    that closes the connection, whether the client asked for that or the request was invalid.
    """

    __slots__ = (
        "_connection", "_fresh", "_head_bytes", "_headers", "_in_head", "_parser", "_plain_head",
        "_raw_bytes", "_request", "_server", "_url", "began", "body", "body_bytes",
        "body_bytes_max", "continue_wanted", "ended", "in_message",
    )  # fmt: skip

    def __init__(self, connection: "HttpConnection") -> None:
        self._connection = connection
        self._server = connection.server
        self._parser: httptools.HttpRequestParser | None = httptools.HttpRequestParser(self)
        self.ended = False
        self.in_message = False  # Whether a request has been partly received.
        self.began = 0  # When the current request began to arrive.
        # Whether the client is waiting for "100 Continue" before it sends the body.
        self.continue_wanted = False
        self._in_head = False
        # Whether the current request began in the chunk of input that is being parsed.
        self._fresh = False
        # Bytes received for the current request, not counting the chunk of input in which it began.
        self._raw_bytes = 0
        self._head_bytes = 0
        self._url = b""
        self._headers: Headers = {}
        self._request: HttpExchange | None = None
        # If a request has both an Upgrade header and a body, its head is parsed a second time. This
        # is the head for that second pass, without the Upgrade header.
        self._plain_head = b""
        # A body that arrives in pieces is collected in a BytesIO, because a BytesIO can return its
        # content without copying.
        self.body: bytes | BytesIO = b""
        self.body_bytes = 0
        self.body_bytes_max = 0

    def feed(self, data: bytes) -> None:
        """Parse newly received bytes. Invalid input causes an error response, not an exception."""
        parser = self._parser
        assert parser is not None
        try:
            try:
                parser.feed_data(data)
            except httptools.HttpParserUpgrade as offer:
                self._ignore_upgrade(offer, data)
        except httptools.HttpParserCallbackError as error:
            raise error.__context__ or error from None
        except httptools.HttpParserError as error:
            request_line = _request_line(data)
            if (
                isinstance(error, httptools.HttpParserInvalidMethodError)
                and request_line is not None
                and request_line[1] not in KNOWN_METHODS
            ):
                method = request_line[1][:50].decode()
                self.fail(HttpProblem("unsupported", f"the method {method} is unknown"))
            else:
                self._on_malformed(str(error))
        if self.in_message and not self.ended:
            if self._fresh:
                # Do not count this chunk of input toward the request's size, because much of it may
                # belong to earlier requests.
                self._fresh = False
            else:
                self._raw_bytes += len(data)
                self._check_bounds()

    def _ignore_upgrade(self, offer: httptools.HttpParserUpgrade, data: bytes) -> None:
        """Continue parsing after an upgrade request, as if no upgrade had been requested.

        A server may ignore an Upgrade header (RFC 9110, section 7.8). However, the parser stops
        after the head, and assumes that the body belongs to the other protocol. A new parser is
        therefore given the head without the Upgrade header, followed by the body.
        """
        rest = memoryview(data)
        while not self.ended:
            rest = rest[offer.args[0] :]
            self._parser = parser = httptools.HttpRequestParser(self)
            if self._plain_head:
                head, began = self._plain_head, self.began
                self._plain_head = b""
                parser.feed_data(head)
                self.began = began
            try:
                parser.feed_data(rest)
            except httptools.HttpParserUpgrade as another:
                offer = another
            else:
                return

    def close(self) -> None:
        """Release the parser, to break the reference cycle between it and this object."""
        self.ended = True
        self._discard_request()
        self._parser = None

    def _on_malformed(self, text: str) -> None:
        if self.ended:
            return  # Ignore the input, because this connection accepts no more requests.
        connection = self._connection
        env = connection.driver.env
        env.counters.bad_frames += 1
        env.report("bad_frames", peer=connection.peer_name(), reason=text)
        self.fail(HttpProblem("malformed", text))

    def fail(self, problem: HttpProblem) -> None:
        """Reject the current request, and accept no more requests on this connection."""
        if self.ended:
            return
        refused = FixedExchange(self._connection, self._server.answer_problem(problem))
        if (request := self._request) is not None:
            refused.head_only = request.head_only
            refused.version_1_0 = request.version_1_0
        if b"origin" in self._headers:
            refused.cors_fields = self._server.cors_fields(self._headers[b"origin"])
        self._end_with(refused)

    def _end_with(self, request: HttpExchange) -> None:
        """Queue ``request`` as the last request of this connection."""
        request.close = True
        self.ended = True
        self._discard_request()
        self._connection.queue.append(request)

    def _discard_request(self) -> None:
        """Discard the partly received request, and release its share of the body memory limit."""
        self.in_message = False
        self.continue_wanted = False
        self._request = None
        self.body = b""
        self._server.release_body_bytes(self.body_bytes)
        self.body_bytes = 0

    def _check_bounds(self) -> None:
        """Limit the input that the parser buffers or skips without invoking a callback."""
        if self._in_head:
            limit = self._server.config.http_head_bytes_max
            if self._raw_bytes > limit:
                text = f"the request line and headers are longer than the limit of {limit} bytes"
                self.fail(HttpProblem("head_too_large", text))
        elif self._raw_bytes > FRAMING_BYTES + FRAMING_FACTOR * self.body_bytes:
            self.fail(
                HttpProblem(
                    "malformed",
                    "the chunked request body consists mostly of chunk headers or trailers; send "
                    "larger chunks",
                )
            )

    def is_late(self, now: int) -> bool:
        """Return whether the partly received request has exceeded its deadline."""
        timeout_us = self._server.config.http_request_timeout_ms * 1000
        return (
            now - self.began > timeout_us + self.body_bytes * 1_000_000 // BODY_BYTES_PER_SECOND_MIN
        )

    # Parser callbacks.

    def on_message_begin(self) -> None:
        self.in_message = self._in_head = self._fresh = True
        self._raw_bytes = self._head_bytes = 0
        self._url = b""
        self._headers = {}
        self.began = self._connection.driver.env.now

    def on_url(self, url: bytes) -> None:
        self._url = url if not self._url else self._url + url

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.ended or not self._in_head:
            return  # Trailers are ignored.
        name = name.lower()
        headers = self._headers
        self._head_bytes += len(name) + len(value) + LINE_BYTES
        limit = self._server.config.http_head_bytes_max
        if len(headers) >= HEADERS_MAX or self._head_bytes > limit:
            text = (
                f"the request has more than {HEADERS_MAX} headers, or more than {limit} bytes "
                "of headers"
            )
            self.fail(HttpProblem("head_too_large", text))
        elif name not in headers:
            headers[name] = value.strip()
        elif name in SINGLE or name in self._server.single_headers:
            self.fail(HttpProblem("bad_header", f"{name.decode()} is given twice"))
        elif name in REPEATABLE:
            headers[name] += b", " + value

    def on_headers_complete(self) -> None:
        self._in_head = False
        if self.ended:
            return
        parser = self._parser
        assert parser is not None
        headers = self._headers
        version = parser.get_http_version()
        method = parser.get_method()
        host = headers.setdefault(b"host", b"")
        if not self._url.startswith(b"/"):
            target_host, self._url = without_authority(self._url)
            if target_host:
                headers[b"host"] = host = target_host
        length = 0
        chunked = False
        if len(headers) > 1:
            length = int(headers.get(b"content-length", b"0"))
            chunked = b"transfer-encoding" in headers
        has_body = chunked or length > 0
        if has_body and parser.should_upgrade() and method != b"CONNECT":
            self._plain_head = self._head_without_upgrade(
                method, version, parser.should_keep_alive()
            )
            return
        request: HttpExchange
        is_last = False
        try:
            self._validate_head(version, method, host, chunked)
            request = self._server.exchange(self._connection, method, self._url, headers)
            if has_body:
                self.body_bytes_max = request.body_bytes_max
                if length:
                    self._check_length(length)
                self.continue_wanted = b"expect" in headers and version == "1.1"
        except HttpProblem as problem:
            answer = self._server.answer_rejection(problem, method, self._url, headers)
            request = FixedExchange(self._connection, answer)
            # Read and discard a small body, so that the connection can be reused.
            request.body_bytes_max = self.body_bytes_max = DISCARDED_BODY_BYTES_MAX
            is_last = problem.code in CLOSING_ERROR_CODES or (
                has_body and (length > DISCARDED_BODY_BYTES_MAX or b"expect" in headers)
            )
        request.head_only = method == b"HEAD"
        request.version_1_0 = version == "1.0"
        if b"origin" in headers:
            request.cors_fields = self._server.cors_fields(headers[b"origin"])
        if is_last:
            self._end_with(request)
        else:
            self._request = request
            request.close = not parser.should_keep_alive()

    def _head_without_upgrade(self, method: bytes, version: str, keep_alive: bool) -> bytes:
        """Rebuild the head that was just parsed, without its Upgrade header."""
        lines = [b"%b %b HTTP/%b" % (method, self._url, version.encode())]
        for name, value in self._headers.items():
            if name != b"connection" and name != b"upgrade":
                lines.append(b"%b: %b" % (name, value))
        lines.append(b"connection: keep-alive" if keep_alive else b"connection: close")
        return b"\r\n".join([*lines, b"", b""])

    def _validate_head(self, version: str, method: bytes, host: bytes, chunked: bool) -> None:
        """Reject requests that the parser accepts but that are ambiguous or unsupported."""
        headers = self._headers
        server = self._server
        if version != "1.1" and version != "1.0":
            raise HttpProblem("http_version", f"HTTP/{version}")
        if len(self._url) > TARGET_BYTES_MAX:
            text = f"the URL has {len(self._url)} bytes; the limit is {TARGET_BYTES_MAX}"
            raise HttpProblem("uri_too_long", text)
        if not host:
            if version == "1.1":
                raise HttpProblem("bad_header", "the Host header is missing")
        elif host not in server.hosts_known:
            self._check_host(host)
        if chunked and (version == "1.0" or headers[b"transfer-encoding"].lower() != b"chunked"):
            raise HttpProblem(
                "unsupported",
                "the only supported Transfer-Encoding is chunked, and it requires HTTP/1.1",
            )
        if method == b"CONNECT":
            raise HttpProblem("unsupported", "this node is not a proxy")
        if len(headers) > 1 and headers.get(b"expect", b"100-continue").lower() != b"100-continue":
            raise HttpProblem(
                "expectation_failed", "the only supported value of Expect is 100-continue"
            )
        if server.is_refusing:
            raise HttpProblem("stopping", "the node is stopping")

    def _check_host(self, host: bytes) -> None:
        server = self._server
        if not server.knows_host(host):
            if server.is_open(self._url):
                return
            shown = host[:100].decode("ascii", "backslashreplace")
            raise HttpProblem("misdirected", f"Host is {shown}, which the setting http_hosts lacks")
        if len(server.hosts_known) < HOSTS_KNOWN_MAX:
            server.hosts_known[host] = None

    def _check_length(self, length: int) -> None:
        limit = self.body_bytes_max
        if not limit:
            raise HttpProblem("bad_body", NO_BODY)
        if length > limit:
            text = f"the body has {length} bytes; the limit is {limit}"
            raise HttpProblem("too_large", text)

    def on_body(self, data: bytes) -> None:
        if self.ended:
            return
        size = self.body_bytes + len(data)
        if size > self.body_bytes_max:
            if not self.body_bytes_max:
                self.fail(HttpProblem("bad_body", NO_BODY))
                return
            text = f"the body has more than {self.body_bytes_max} bytes, which is the limit"
            self.fail(HttpProblem("too_large", text))
            return
        if not self._server.reserve_body_bytes(self._connection.tenant, len(data)):
            text = (
                "the node is receiving too much request data at once; nothing was written, "
                "so try again later"
            )
            self.fail(HttpProblem("overloaded", text))
            return
        if not self.body_bytes:
            self.body = data
        elif isinstance(self.body, BytesIO):
            self.body.write(data)
        else:
            first = self.body
            self.body = BytesIO()
            self.body.write(first)
            self.body.write(data)
        self.body_bytes = size

    def on_message_complete(self) -> None:
        if self.ended:
            return
        request = self._request
        if request is None:
            # This is an upgrade request, which ``_ignore_upgrade`` will parse again with its body.
            assert self._plain_head
            return
        if self.body_bytes:
            body = self.body
            request.body = body if isinstance(body, bytes) else body.getvalue()
            # The body's bytes are reserved against the server's memory limit. From now on the
            # request owns that reservation, and releases it on finishing.
            request.body_bytes = self.body_bytes
            self.body_bytes = 0
            self.body = b""
        self.continue_wanted = False
        self.in_message = False
        self._request = None
        self._connection.queue.append(request)
        if request.close:
            self.ended = True
