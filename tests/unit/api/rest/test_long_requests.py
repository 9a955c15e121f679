"""The guards of the HTTP port also hold for event streams, long polls and slow uploads."""

import pytest

from kvorum.model.users import OWNER, AccessLevel
from kvorum.protocol.connections.client_watch import OLD_KEY, PLAIN_CLIENT, TLS_CLIENT
from kvorum.wire.messages.user_admin import UserChange
from tests.support.fakes.http_node import code_of, request
from tests.support.fakes.secure_node import SecureNode, basic

SECOND_US = 1_000_000
KEY = "/tables/default/keys/k"
WRITE = f"{KEY}?durability=none"
SHOP = {"Authorization": basic("shop")}
EVENT_SOURCE = {"Accept": "text/event-stream", "Cache_Control": "no-cache"}
LONG_REQUESTS = pytest.mark.parametrize(
    "path", ["/tables/seats/changes", "/tables/default/keys/absent?wait=300"]
)


@pytest.fixture
def node():
    node = SecureNode()
    client = node.client()
    client.ask("PUT", "/tables/seats", b'{"resolution": "atomic"}')
    client.connection.abort()
    node.change_user("shop", {"default": AccessLevel.WRITE, "seats": AccessLevel.READ})
    return node


def noted_in_ten_seconds(node, kind):
    before = node.access.clients.counts[kind]
    for _ in range(10):
        node.advance(SECOND_US)
    return node.access.clients.counts[kind] - before


@LONG_REQUESTS
def test_open_request_is_counted_once_its_key_has_a_successor(node, path):
    client = node.client().send(request("GET", path, **SHOP, **EVENT_SOURCE))
    assert noted_in_ten_seconds(node, OLD_KEY) == 0
    node.change_user("shop", {}, "key")
    assert [noted_in_ten_seconds(node, OLD_KEY) for _ in range(3)] == [1, 1, 1]
    assert {line["user"] for line in node.reports(OLD_KEY)} == {"shop.1"}
    client.connection.abort()
    assert noted_in_ten_seconds(node, OLD_KEY) == 0


@LONG_REQUESTS
@pytest.mark.parametrize("kind", [PLAIN_CLIENT, TLS_CLIENT])
def test_open_request_without_credentials_is_counted_while_tls_is_optional(node, path, kind):
    node.client().send(request("GET", path, **EVENT_SOURCE))
    assert [noted_in_ten_seconds(node, kind) for _ in range(3)] == [1, 1, 1]


def revoke_the_key(node):
    node.change_user("shop", {}, "key")
    node.native(OWNER).ask(UserChange(1, "shop", "end", serial=1))


@LONG_REQUESTS
@pytest.mark.parametrize("is_revoked", [False, True])
def test_write_that_is_pipelined_behind_a_wait_needs_its_key_when_it_starts(node, path, is_revoked):
    path = path.partition("?")[0] + "?wait=30"
    waiting = request("GET", path, **SHOP, **EVENT_SOURCE)
    client = node.client().send(waiting + request("PUT", WRITE, b"late", **SHOP))
    node.advance(SECOND_US)
    if is_revoked:
        revoke_the_key(node)
    noted_in_ten_seconds(node, OLD_KEY)
    node.advance(30 * SECOND_US)
    assert client.take()[1].status == (403 if is_revoked else 204)
    assert node.client().ask("GET", KEY).status == (404 if is_revoked else 200)


def test_slow_upload_needs_its_key_when_its_body_is_complete(node):
    put = request("PUT", WRITE, b"late", **SHOP)
    client = node.client().send(put[:-1])
    revoke_the_key(node)
    node.advance(SECOND_US)
    assert code_of(*client.send(put[-1:]).take()) == "not_allowed"
    assert node.client().ask("GET", KEY).status == 404


@LONG_REQUESTS
def test_wait_gives_way_to_a_new_connection_before_an_older_upload_does(node, path):
    node.api.connections_max = node.api.clients_open + 2
    put = request("PUT", KEY, b"x", **SHOP)
    writer = node.client().send(put[:-1])
    node.advance(1000)
    reader = node.client().send(request("GET", path, **SHOP, **EVENT_SOURCE))
    node.client()
    assert (writer.ended, reader.ended) == (False, True)
