"""Stands in for Prometheus and its adapter, by scraping the pods whenever the autoscaler asks."""

import json
import logging
import re
import ssl
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from tests.support.kubernetes import api

GROUP, VERSION, PORT = "custom.metrics.k8s.io", "v1beta2", 4443
ROOT = f"/apis/{GROUP}/{VERSION}"


def https(credentials: dict[str, str], url: str, body: bytes | None = None) -> bytes:
    """Send a GET, or a PUT with a body, as the user of one of the chart's Secrets."""
    login = b64encode("{username}:{password}".format_map(credentials).encode()).decode()
    request = Request(url, body, {"Authorization": f"Basic {login}"})
    request.method = "PUT" if body else "GET"
    trust = ssl.create_default_context(cadata=credentials["ca.pem"])
    with urlopen(request, timeout=30, context=trust) as response:
        return response.read()


def scrape(namespace: str, query: str, metric: str) -> list[api.Object]:
    items = []
    for pod in api.call(f"/api/v1/namespaces/{namespace}/pods?{query}")["items"]:
        name, app = pod["metadata"]["name"], pod["metadata"]["labels"]["app"]
        try:
            url = f"https://{pod['status']['podIP']}:7490/metrics"
            text = https(api.secret(namespace, f"{app}-user-prometheus"), url).decode()
            value = float(re.findall(rf"^{metric} (.*)", text, re.MULTILINE)[0])
        except (OSError, LookupError) as error:
            logging.info("%s.%s has no %s: %r", namespace, name, metric, error)
            continue
        ratios = re.findall(r"^kvorum_(?:load|busy)_ratio.*", text, re.MULTILINE)
        logging.info("%s.%s %s", namespace, name, ratios)
        items.append(
            {
                "describedObject": {"kind": "Pod", "namespace": namespace, "name": name},
                "metric": {"name": metric},
                "timestamp": api.now(),
                "value": f"{value * 1000:.0f}m",
            }
        )
    return items


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        url, version = urlsplit(self.path), f"{GROUP}/{VERSION}"
        if match := re.fullmatch(rf"{ROOT}/namespaces/(.+)/pods/.+/(\w+)", url.path):
            items = scrape(match[1], url.query, match[2])
            body = {"kind": "MetricValueList", "apiVersion": version, "items": items}
        else:
            resource = {"name": "pods/metric", "namespaced": True, "kind": "MetricValueList"}
            body = {"kind": "APIResourceList", "groupVersion": version, "resources": [resource]}
        self.send_response_only(200 if url.path.startswith(ROOT) else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


def serve() -> None:
    server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(api.state() / "ca.crt", api.state() / "key.pem")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    service = {"type": "ExternalName", "externalName": "localhost"}
    api.call(
        "/api/v1/namespaces/kube-system/services",
        "POST",
        {"metadata": {"name": "metrics"}, "spec": service},
    )
    registration = {
        "group": GROUP,
        "version": VERSION,
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
        "insecureSkipTLSVerify": True,
        "service": {"namespace": "kube-system", "name": "metrics", "port": PORT},
    }
    api.call(
        "/apis/apiregistration.k8s.io/v1/apiservices",
        "POST",
        {"metadata": {"name": f"{VERSION}.{GROUP}"}, "spec": registration},
    )
    server.serve_forever()
