"""A foreign website cannot use the admin port through an operator's browser."""

import socket
from typing import cast

import pytest

from kvorum.admin.cluster_client import Cluster
from kvorum.admin.origin_check import required_right
from kvorum.admin.server import AdminPort
from kvorum.client.net.addresses import Address
from kvorum.model.users import EVERYTHING, MONITOR, AccessLevel
from kvorum.protocol.request_handlers import RequiredRight
from tests.support.fakes.admin import ask, idle_node
from tests.support.fakes.recording import OneNode
from tests.support.processes.http import HttpResponse

PORT = AdminPort(
    idle_node(OneNode().connect()), Address("db-1.internal", 7490), cast(Cluster, object())
)


def asked(path: str = "/health", method: str = "GET", **headers: str) -> HttpResponse:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return ask(PORT, path, method=method, headers=named)


def test_addresses_and_what_the_node_goes_by_pass_and_any_other_host_is_misdirected() -> None:
    for host in ("127.0.0.1:7490", "db-1.internal:7490", socket.gethostname()):
        assert asked("/api/about", host=host).status == 200
    answer = asked("/api/about", host="evil.example:7490")
    assert (answer.status, answer.json()["code"]) == (421, "forbidden")


def test_a_health_check_may_have_any_host_and_in_http_1_0_none() -> None:
    assert asked(host="").status == 400
    assert asked("/health/ready", host="name-of-a-cluster-in-envoy").status == 200
    assert asked("/api/about", host="name-of-a-cluster-in-envoy").status == 421
    assert ask(PORT, "/health", headers={"host": ""}, version="1.0").status == 200
    origin = {"host": "", "origin": "http://evil.example"}
    assert ask(PORT, "/health", headers=origin, version="1.0").status == 403


@pytest.mark.parametrize(
    "origin", ["http://evil.example", "null", "http://localhost:7490", "http://127.0.0.1:1", ""]
)
def test_a_foreign_origin_is_refused_and_none_at_all_is_no_browser(origin: str) -> None:
    assert asked(origin=origin).status == (403 if origin else 200)


def test_the_own_origin_passes() -> None:
    assert asked(origin="http://127.0.0.1:7490").status == 200
    assert asked(host="LOCALHOST:1", origin="http://localhost:1").status == 200


@pytest.mark.parametrize("site", ["cross-site", "same-site"])
def test_what_the_browser_says_another_site_asked_for_is_refused(site: str) -> None:
    assert asked("/api/status", sec_fetch_site=site).status == 403
    assert asked("/", sec_fetch_site=site, sec_fetch_mode="no-cors").status == 403
    assert asked("/", "POST", sec_fetch_site=site, sec_fetch_mode="navigate").status == 403


def test_a_link_elsewhere_may_lead_to_the_page_and_the_page_may_ask() -> None:
    assert asked("/", sec_fetch_site="cross-site", sec_fetch_mode="navigate").status == 200
    assert asked("/api/about", sec_fetch_site="same-origin").status == 200
    assert asked("/", sec_fetch_site="none").status == 200


def test_every_answer_forbids_to_load_from_elsewhere_and_to_be_framed() -> None:
    for answer in (asked(), asked("/", host="evil.example")):
        assert answer.headers["content-security-policy"].startswith("default-src 'none'; ")
        assert answer.headers["x-frame-options"] == "DENY"
        assert answer.headers["cache-control"] == "no-store"


@pytest.mark.parametrize("path", ["/api/key", "/api/explain", "/api/keys", "/api/records"])
def test_data_is_shown_to_those_who_may_read_its_table(path: str) -> None:
    assert required_right("GET", path, {"table": "carts", "key": "a"}) == RequiredRight(
        AccessLevel.READ, "carts"
    )
    assert required_right("GET", path, {}) == RequiredRight(AccessLevel.READ, "default")


@pytest.mark.parametrize("path", ["/api/key", "/api/delete", "/api/elements"])
def test_data_is_changed_by_those_who_may_write(path: str) -> None:
    assert required_right("POST", path, {}) == RequiredRight(AccessLevel.WRITE, EVERYTHING)


def test_the_rest_is_for_monitoring() -> None:
    assert (
        required_right("GET", "/browse", {})
        == required_right("GET", "/", {})
        == RequiredRight(AccessLevel.READ, MONITOR)
    )
