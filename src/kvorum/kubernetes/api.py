"""Sends requests to the Kubernetes API with the pod's service account."""

import json
import os
import re
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final

ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_SECONDS: Final = 10.0
# The resources that are not in the core API group.
GROUPS: Final = {
    "statefulsets": "/apis/apps/v1",
    "leases": "/apis/coordination.k8s.io/v1",
    "jobs": "/apis/batch/v1",
}
FIELD_MANAGER: Final = "kvorum"
MERGE: Final = "merge-patch+json"
APPLY: Final = "apply-patch+yaml"

Object = dict[str, Any]


class ApiError(Exception):
    """A request has failed. ``status`` is the HTTP status, or 0 if there was no response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Api:
    """A path such as ``pods/NAME`` refers to the pod's namespace, unless it begins with a slash."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace

    def get(self, path: str) -> Object:
        return self.request("GET", path)

    def find(self, path: str) -> Object | None:
        """Return an object, or None if it does not exist."""
        try:
            return self.get(path)
        except ApiError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return None
            raise

    def create(self, resource: str, body: Object) -> None:
        self.request("POST", resource, body)

    def update(self, path: str, version: str, changes: Object) -> Object:
        """Merge changes into an object, or fail if its resource version is not ``version``."""
        metadata = changes.get("metadata", {}) | {"resourceVersion": version}
        return self.request("PATCH", path, changes | {"metadata": metadata}, MERGE)

    def apply(self, path: str, kind: str, fields: Object) -> Object:
        """Become an owner of these fields by a server-side apply, which may create the object."""
        version = GROUPS[path.partition("/")[0]].removeprefix("/apis/")
        body = {"apiVersion": version, "kind": kind} | fields
        return self.request("PATCH", f"{path}?fieldManager={FIELD_MANAGER}", body, APPLY)

    def request(
        self, method: str, path: str, body: Object | None = None, media_type: str = "json"
    ) -> Object:
        if not path.startswith("/"):
            group = GROUPS.get(re.split("[/?]", path)[0], "/api/v1")
            path = f"{group}/namespaces/{self.namespace}/{path}"
        host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
        try:
            # Read the files for each request, because the kubelet replaces them.
            trust = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
            # Python 3.13 sets this flag, which rejects the CAs of many older Kubernetes clusters.
            trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
            headers = {
                "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
                "Content-Type": f"application/{media_type}",
            }
            with closing(
                HTTPSConnection(host, int(port), timeout=TIMEOUT_SECONDS, context=trust)
            ) as connection:
                connection.request(method, path, json.dumps(body) if body else None, headers)
                response = connection.getresponse()
                document: Object = json.load(response)
        except (OSError, HTTPException, ValueError) as error:
            raise ApiError(0, f"the Kubernetes API is unavailable: {error}") from None
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise ApiError(response.status, f"{method} {path}: {document.get('message')}")
        return document


def version_of(item: Object) -> str:
    return str(item["metadata"]["resourceVersion"])


def is_deleted(item: Object) -> bool:
    return "deletionTimestamp" in item["metadata"]


def annotations_of(item: Object) -> dict[str, str]:
    return item["metadata"].get("annotations") or {}
