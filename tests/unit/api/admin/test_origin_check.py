"""A foreign website cannot use the admin port through an operator's browser."""

import socket

import pytest

from kvorum.api.admin.server import AdminPort
from kvorum.client.net.addresses import Address
from tests.support.fakes.admin import ask, idle_node
from tests.support.fakes.recording import OneNode
from tests.support.processes.http import HttpResponse

PORT = AdminPort(idle_node(OneNode().connect()), Address("db-1.internal", 7490))


def send_request(path: str = "/health", method: str = "GET", **headers: str) -> HttpResponse:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return ask(PORT, path, method=method, headers=named)


def test_host_header_must_be_an_ip_address_or_a_name_of_the_node() -> None:
    for host in ("127.0.0.1:7490", "db-1.internal:7490", socket.gethostname()):
        assert send_request("/api/about", host=host).status == 200
    response = send_request("/api/about", host="evil.example:7490")
    assert (response.status, response.json()["code"]) == (421, "forbidden")


def test_health_check_accepts_any_host_header_or_none() -> None:
    assert send_request(host="").status == 400
    assert send_request("/health/ready", host="name-of-a-cluster-in-envoy").status == 200
    assert send_request("/api/about", host="name-of-a-cluster-in-envoy").status == 421
    assert ask(PORT, "/health", headers={"host": ""}, version="1.0").status == 200
    origin = {"host": "", "origin": "http://evil.example"}
    assert ask(PORT, "/health", headers=origin, version="1.0").status == 403


@pytest.mark.parametrize(
    "origin", ["http://evil.example", "null", "http://localhost:7490", "http://127.0.0.1:1", ""]
)
def test_foreign_origin_is_rejected_and_missing_origin_is_accepted(origin: str) -> None:
    assert send_request(origin=origin).status == (403 if origin else 200)


def test_same_origin_request_is_accepted() -> None:
    assert send_request(origin="http://127.0.0.1:7490").status == 200
    assert send_request(host="LOCALHOST:1", origin="http://localhost:1").status == 200


@pytest.mark.parametrize("site", ["cross-site", "same-site"])
def test_request_that_the_browser_marks_as_cross_site_is_rejected(site: str) -> None:
    assert send_request("/api/status", sec_fetch_site=site).status == 403
    assert send_request("/", sec_fetch_site=site, sec_fetch_mode="no-cors").status == 403
    assert send_request("/", "POST", sec_fetch_site=site, sec_fetch_mode="navigate").status == 403


def test_cross_site_navigation_and_same_origin_fetch_are_accepted() -> None:
    assert send_request("/", sec_fetch_site="cross-site", sec_fetch_mode="navigate").status == 200
    assert send_request("/api/about", sec_fetch_site="same-origin").status == 200
    assert send_request("/", sec_fetch_site="none").status == 200


def test_response_headers_set_a_strict_browser_security_policy() -> None:
    for response in (send_request(), send_request("/", host="evil.example")):
        assert response.headers["content-security-policy"].startswith("default-src 'none'; ")
        assert response.headers["x-frame-options"] == "DENY"
        assert response.headers["cache-control"] == "no-store"
