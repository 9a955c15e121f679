"""An S3 server on loopback that keeps one bucket in memory, and delays each response.

moto needs several milliseconds for a request, and sorts the bucket for each page of a listing, so
it would be measured instead of kvorum.
"""

import os
import threading
import time
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final
from unittest.mock import patch
from urllib.parse import parse_qsl, unquote, urlsplit

from kvorum.base.overrides import override

URL: Final = "s3://bucket"
PAGE_ENTRIES: Final = 1_000


class DelayedBucket(ThreadingHTTPServer):
    """The objects, and the number of bytes in all responses."""

    request_queue_size = 512

    def __init__(self, objects: dict[str, bytes], delay_seconds: float) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects = dict(objects)
        self.names = sorted(objects)
        self.delay_seconds = delay_seconds
        self.modified = datetime.now(UTC)  # Of all objects, so no lease expires.
        self.sent_bytes = 0
        self.mutex = threading.Lock()

    def page(self, query: dict[str, str]) -> bytes:
        prefix, time_text = query.get("prefix", ""), self.modified.isoformat()
        after = query.get("continuation-token") or query.get("start-after", prefix)
        entries: list[str] = []
        while len(entries) < PAGE_ENTRIES:
            index = bisect_right(self.names, after)
            if index == len(self.names) or not self.names[index].startswith(prefix):
                break
            after = self.names[index]
            folder, slash, _ = after.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                after = f"{prefix}{folder}/~"  # Subfolders are skipped.
            else:
                entries.append(
                    f"<Contents><Key>{after}</Key><LastModified>{time_text}</LastModified>"
                    f"<Size>{len(self.objects[after])}</Size></Contents>"
                )
        else:
            entries.append(f"<NextContinuationToken>{after}</NextContinuationToken>")
        return f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode()


class _Handler(BaseHTTPRequestHandler):
    server: DelayedBucket
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    @property
    def _name(self) -> str:
        return unquote(urlsplit(self.path).path).removeprefix("/bucket").lstrip("/")

    def do_GET(self) -> None:
        data = self.server.objects.get(self._name)
        if not self._name:
            with self.server.mutex:
                page = self.server.page(dict(parse_qsl(urlsplit(self.path).query)))
            self._respond(200, page)
        elif data is None:
            self._respond(404)
        elif wanted := self.headers["Range"]:
            start, end = map(int, wanted.removeprefix("bytes=").split("-"))
            part = data[start : end + 1]
            self._respond(
                206 if part else 416, part, f"{start}-{start + len(part) - 1}/{len(data)}"
            )
        else:
            self._respond(200, data)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        bucket, data = self.server, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with bucket.mutex:
            is_new = self._name not in bucket.objects
            if is_new:
                insort(bucket.names, self._name)
            if is_stored := is_new or "If-None-Match" not in self.headers:
                bucket.objects[self._name] = data
        self._respond(200 if is_stored else 412)

    def do_DELETE(self) -> None:
        with self.server.mutex:
            if self.server.objects.pop(self._name, None) is not None:
                self.server.names.pop(bisect_left(self.server.names, self._name))
        self._respond(204)

    def _respond(self, status: int, body: bytes = b"", byte_range: str = "") -> None:
        time.sleep(self.server.delay_seconds)
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Last-Modified", format_datetime(self.server.modified, usegmt=True))
        self.send_header("ETag", "0")
        if byte_range:
            self.send_header("Content-Range", f"bytes {byte_range}")
        self.end_headers()
        if self.command != "HEAD":
            with self.server.mutex:
                self.server.sent_bytes += len(body)
            self.wfile.write(body)

    @override
    def handle(self) -> None:
        with suppress(ConnectionError):  # A command may exit with requests in flight.
            super().handle()


@contextmanager
def delayed_bucket(objects: dict[str, bytes], delay_seconds: float) -> Iterator[DelayedBucket]:
    """Serve the objects, and point this process's environment to them and to no other server."""
    with DelayedBucket(objects, delay_seconds) as bucket:
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("AWS_") and not name.upper().endswith("_PROXY")
        } | {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{bucket.server_port}",
            "AWS_ACCESS_KEY_ID": "benchmark",
            "AWS_SECRET_ACCESS_KEY": "benchmark",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        }
        threading.Thread(target=bucket.serve_forever).start()
        try:
            with patch.dict(os.environ, environment, clear=True):
                yield bucket
        finally:
            bucket.shutdown()
