"""Tests for the headers that decide what web pages can do with the REST API."""

import pytest

from kvorum.base.config import NodeConfig
from tests.support.fakes.http_node import HttpNode, code_of, request
from tests.support.fakes.secure_node import SecureNode

SHOP, OTHER = "https://shop.example", "https://other.example"
ALLOWED = f"http://localhost:3000, {SHOP}"
KEY = "/tables/default/keys/k"
WRITE = f"{KEY}?durability=none"
ALLOW_ORIGIN = "access-control-allow-origin"
PREFLIGHT = {
    "Access_Control_Request_Method": "PUT",
    "Access_Control_Request_Headers": "authorization,if-match",
}


def node_allowing(origins):
    return HttpNode(config=NodeConfig(http_cors_origins=origins, value_bytes_max=2000))


@pytest.mark.parametrize(("setting", "granted"), [(ALLOWED, SHOP), ("*", "*")])
def test_allowed_origin_can_read_every_kind_of_response(setting, granted):
    http = node_allowing(setting)
    http.client().ask("PUT", "/tables/seats", b'{"resolution": "atomic"}')
    http.client().send(request("PUT", "/tables/seats/keys/1A", b""))  # Elects a leader.
    http.one.advance(1_000_000)
    stored = http.client().ask("PUT", WRITE, b"x" * 1500, Origin=SHOP)
    chunked = {"Transfer_Encoding": "chunked"}
    replies = [
        stored,
        *(
            http.client().ask(method, path, body, Origin=SHOP, **headers)
            for method, path, body, headers in [
                ("GET", KEY, None, {"Accept_Encoding": "gzip"}),
                ("GET", KEY, None, {"If_None_Match": stored.headers["etag"]}),
                ("GET", "/tables/default/keys?key=k", None, {}),
                ("GET", "/tables/seats/changes", None, {"Accept": "text/event-stream"}),
                ("GET", "/tables/none/keys/k", None, {}),
                ("GET", "/nowhere", None, {}),
                ("PUT", WRITE, b"x" * 2001, {}),
                ("PUT", WRITE, b"", chunked),
            ]
        ),
    ]
    assert [reply.status for reply in replies] == [204, 200, 304, 200, 200, 404, 404, 413, 400]
    for reply in replies:
        assert reply.headers[ALLOW_ORIGIN] == granted
        assert reply.headers["access-control-expose-headers"] == "*"
        assert "Origin" in reply.headers["vary"]
        assert "access-control-allow-credentials" not in reply.headers
    assert ALLOW_ORIGIN not in http.client().ask("GET", KEY).headers


def test_preflight_needs_no_credentials_and_the_page_can_read_a_refused_login():
    node = SecureNode(http_cors_origins=ALLOWED)
    node.access.is_required = True
    preflight = node.client().ask("OPTIONS", KEY, Origin=SHOP, **PREFLIGHT)
    assert (preflight.status, preflight.headers[ALLOW_ORIGIN]) == (204, SHOP)
    assert preflight.headers["access-control-allow-methods"] == "PUT"
    assert preflight.headers["access-control-allow-headers"] == "authorization,if-match"
    refused = node.client().ask("PUT", WRITE, b"x", Origin=SHOP)
    assert (refused.status, refused.headers[ALLOW_ORIGIN]) == (401, SHOP)


@pytest.mark.parametrize("origin", [OTHER, "null", f"{SHOP}.other.example", "http://shop.example"])
def test_other_origin_is_refused_and_writes_nothing(origin):
    client = node_allowing(ALLOWED).client()
    for method, body, headers in [
        ("OPTIONS", None, PREFLIGHT),
        ("PUT", b"x", {}),
        ("GET", None, {}),
    ]:
        reply = client.ask(method, WRITE if body else KEY, body, Origin=origin, **headers)
        assert code_of(reply) == "page_not_allowed"
        assert ALLOW_ORIGIN not in reply.headers
    assert client.ask("GET", KEY).status == 404


def test_without_the_setting_no_origin_gets_permission():
    client = HttpNode().client()
    for reply in (
        client.ask("OPTIONS", KEY, Origin=SHOP, **PREFLIGHT),
        client.ask("GET", KEY, Origin=SHOP),
    ):
        assert not [name for name in reply.headers if name.startswith("access-control")]
    # A browser sends this request without a preflight.
    batch = b'{"requests": [{"op": "put", "key": "k", "value": "x", "durability": "none"}]}'
    reply = client.ask(
        "POST", "/tables/default/batch", batch, Origin=SHOP, Content_Type="text/plain"
    )
    assert (reply.status, client.ask("GET", KEY).status) == (415, 404)


@pytest.mark.parametrize(
    ("setting", "headers"),
    [
        ("", {"Origin": OTHER}),
        (ALLOWED, {"Origin": OTHER, "Sec_Fetch_Site": "same-origin"}),
        (ALLOWED, {"Origin": "http://localhost"}),
    ],
)
def test_page_behind_its_own_proxy_can_write(setting, headers):
    assert node_allowing(setting).client().ask("PUT", WRITE, b"x", **headers).status == 204


@pytest.mark.parametrize(
    ("content_type", "is_embeddable"),
    [
        ("text/html", True),
        ("image/svg+xml", True),
        ("image/png", True),
        ("Text/JavaScript", False),
        ("text/plain, application/ecmascript", False),
        ("text/css", False),
    ],
)
def test_value_is_sandboxed_and_keeps_its_content_type(content_type, is_embeddable):
    client = HttpNode().client()
    etag = client.ask("PUT", WRITE, b"1", Content_Type=content_type).headers["etag"]
    found, cached = client.ask("GET", KEY), client.ask("GET", KEY, If_None_Match=etag)
    assert (found.headers["content-type"], cached.status) == (content_type, 304)
    for reply in (found, cached):
        assert reply.headers["content-security-policy"].startswith("sandbox")
        assert ("cross-origin-resource-policy" not in reply.headers) == is_embeddable
    client.ask("PUT", f"{WRITE}&replace=false", b"2", Content_Type=content_type)
    siblings = client.ask("GET", KEY)
    assert siblings.status == 409
    assert siblings.headers["content-security-policy"].startswith("sandbox")


def test_value_is_not_served_as_a_script_even_to_an_allowed_origin():
    client = node_allowing("*").client()
    client.ask("PUT", WRITE, b"1", Content_Type="text/javascript")
    for destination in ("script", "worker", "serviceworker"):
        assert code_of(client.ask("GET", KEY, Sec_Fetch_Dest=destination)) == "page_not_allowed"
    for destination in ("empty", "document", "image"):
        assert client.ask("GET", KEY, Sec_Fetch_Dest=destination).body == b"1"
