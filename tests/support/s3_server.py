"""moto's S3 server on loopback, with faults, and an environment that points only to it."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BytesIO
from itertools import count

import pytest
from moto.server import create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import WSGIRequestHandler, make_server
from werkzeug.test import Client

SECRET = "c2VjcmV0LW9mLXRoZS10ZXN0"
_numbers = count()

# A fault returns the response to a request, or None to let the server handle the request.
Fault = Callable[[Request], Response | None]


def error_response(status: int, code: str, message: str = "") -> Response:
    """Return an error that quotes a secret, as S3 does with a session token."""
    fields = f"<Code>{code}</Code><Message>{message}</Message><Token>{SECRET}</Token>"
    return Response(f"<Error>{fields}</Error>", status)


class _Handler(WSGIRequestHandler):
    def log(self, *arguments: object) -> None:
        """Keep requests out of the output that tests examine."""


class S3Server:
    def __init__(self, tls: tuple[str, str] | None) -> None:
        self.fault: Fault | None = None
        self.requests: list[Request] = []
        self._moto = create_backend_app("s3")
        self._mutex = threading.Lock()  # moto is not thread-safe.
        self.http = make_server(
            "127.0.0.1",
            0,
            Request.application(self._respond),
            True,
            request_handler=_Handler,
            ssl_context=tls,
        )
        self.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{self.http.port}"

    def _respond(self, request: Request) -> Response:
        request.get_data()
        self.requests.append(request)
        return (self.fault and self.fault(request)) or self.handle(request)

    def handle(self, request: Request) -> Response:
        request.environ["wsgi.input"] = BytesIO(request.get_data())
        with self._mutex:
            return Response.from_app(self._moto, request.environ, buffered=True)

    def new_bucket(self, monkeypatch: pytest.MonkeyPatch) -> str:
        """Create a bucket, put the settings for it into the environment, and return a URL."""
        self.fault = None
        self.requests.clear()
        for name in [*os.environ]:
            is_proxy = name.upper().endswith("_PROXY")
            if is_proxy or name.startswith(("AWS_", "AZURE_", "GOOGLE_", "KVORUM_BUCKET_")):
                monkeypatch.delenv(name)
        # Even a bug must not make a test contact a provider or a metadata service.
        endpoints = ("AWS_ENDPOINT_URL", "GOOGLE_BASE_URL", "AZURE_STORAGE_ENDPOINT")
        for name in (
            *endpoints,
            "AWS_METADATA_ENDPOINT",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            "AZURE_MSI_ENDPOINT",
            "IDENTITY_ENDPOINT",
        ):
            monkeypatch.setenv(name, self.endpoint)
        for name in ("GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"):
            monkeypatch.setenv(name, self.endpoint.partition("://")[2])
        for name in ("HOME", "BOTO_CONFIG"):
            monkeypatch.setenv(name, os.devnull)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
        name = f"bucket-{next(_numbers)}"
        assert Client(self._moto).put(f"/{name}").status_code == 200
        return f"s3://{name}/kvorum"


@contextmanager
def s3_server(tls: tuple[str, str] | None = None) -> Iterator[S3Server]:
    """``tls`` has the paths of a certificate and its key."""
    server = S3Server(tls)
    thread = threading.Thread(target=server.http.serve_forever, args=(0.05,))
    thread.start()
    try:
        yield server
    finally:
        server.http.shutdown()
        thread.join()
