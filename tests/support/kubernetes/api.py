"""Administrator access to the tests' own API server."""

import json
import os
import ssl
import time
from base64 import b64decode
from collections.abc import Callable
from functools import cache
from http.client import HTTPResponse
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from tests.support.requirements import KUBERNETES_STATE

SERVER = "https://127.0.0.1:6443"
Object = dict[str, Any]


def state() -> Path:
    """Return the folder with the control plane's credentials, logs and volumes."""
    return Path(os.environ[KUBERNETES_STATE])


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


@cache
def _credentials() -> tuple[str, ssl.SSLContext]:
    token = (state() / "tokens.csv").read_text().partition(",")[0]
    return token, ssl.create_default_context(cafile=state() / "ca.crt")


def open_request(path: str, method: str = "GET", body: Object | None = None) -> HTTPResponse:
    token, trust = _credentials()
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {token}", "Content-Type": f"application/{kind}"}
    data = json.dumps(body).encode() if body else None
    return urlopen(Request(SERVER + path, data, headers, method=method), context=trust)


def call(path: str, method: str = "GET", body: Object | None = None) -> Object:
    """Send a request. Raises ``LookupError`` if the API server refuses it."""
    try:
        with open_request(path, method, body) as response:
            return json.load(response)
    except HTTPError as error:
        with error:
            raise LookupError(f"{method} {path}: {error.read().decode()}") from None


def secret(namespace: str, name: str) -> dict[str, str]:
    data = call(f"/api/v1/namespaces/{namespace}/secrets/{name}").get("data", {})
    return {key: b64decode(text).decode() for key, text in data.items()}


def watch(path: str, handle: Callable[[Object, bool], None]) -> None:
    """Call ``handle`` with each version of each object, and whether the object is gone."""
    while True:
        # With etcd 3.4, a watch without a resource version can fail.
        with open_request(f"{path}?watch=1&resourceVersion=0&timeoutSeconds=86400") as response:
            for event in map(json.loads, response):
                if event["type"] != "ERROR":
                    handle(event["object"], event["type"] == "DELETED")
