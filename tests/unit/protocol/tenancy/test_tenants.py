"""At a shared limit, the tenant that holds the most gives way, and is named."""

from functools import partial

import pytest

from kvorum.errors import OVERLOADED
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.model.users import OWNER, AccessLevel
from kvorum.protocol.requests.call_limit import INITIAL_LIMIT, CallLimit
from kvorum.protocol.tenancy.tenants import SHOWN_US
from kvorum.status.node_states import problems_of
from kvorum.wire.messages import ReachedLimit, Reject, Welcome
from kvorum.wire.messages.activity import ActivityQuery
from kvorum.wire.messages.changes import NOW, ChangesQuery, WaitQuery
from kvorum.wire.messages.listing import KeysQuery
from tests.support.fakes.http_node import code_of, request
from tests.support.fakes.secure_node import SecureNode, basic
from tests.support.mentions import assert_mentions

KEY = "/tables/default/keys/k"


def two_teams(**settings):
    node = SecureNode(**settings)
    for name in ("shop", "billing"):
        node.change_user(name, {"*": AccessLevel.WRITE})
    return node


def still_open(clients):
    return sum(not client.transport.closed for client in clients)


@pytest.mark.parametrize(
    ("leaker", "other", "tenant"),
    [
        (("shop",), ("billing",), "user shop"),
        (("", "127.0.0.2"), ("", "127.0.0.3"), "address 127.0.0.2"),
    ],
)
def test_one_tenant_can_use_all_connections_until_another_needs_its_share(leaker, other, tenant):
    node = two_teams(clients_max=10)
    leaked = [node.native(*leaker) for _ in range(12)]
    assert still_open(leaked[:10]) == 10
    assert_mentions(leaked[-1].reply.text, "clients_max", tenant)
    others = [node.native(*other) for _ in range(8)]
    assert isinstance(node.native(*leaker).reply, Reject), "evicted clients must not evict in turn"
    assert (still_open(leaked), still_open(others)) == (5, 5)
    status = node.one.node.status(1)
    assert status.limits_reached == [ReachedLimit("client connections", 10, tenant, 10)]
    assert_mentions(" ".join(problems_of(status)), tenant)
    assert [report["tenant"] for report in node.reports("limit_reached")] == [tenant]
    assert status.counters["overloads"] == 11
    node.one.env.now += SHOWN_US
    assert node.one.node.status(1).limits_reached == []


def test_administrator_gets_in_even_if_nobody_has_more_than_one_connection():
    node = two_teams(clients_max=2)
    node.change_user("operator", {"*": AccessLevel.ADMIN})
    node.native("shop"), node.native("billing")
    assert isinstance(node.native().reply, Reject)
    for user in ("operator", OWNER):
        assert isinstance(node.native(user).reply, Welcome)
    assert node.listener.client_count == 2


@pytest.mark.parametrize("user", ["", OWNER])
def test_command_gets_in_although_its_own_tenant_leaks(user):
    node = two_teams(clients_max=20)
    assert still_open([node.native(user) for _ in range(25)][:20]) == 20
    assert isinstance(node.native(user, software="kvorum command", revision=1).reply, Welcome)


def test_failed_login_evicts_nobody():
    node = two_teams(clients_max=3)
    clients = [node.native("shop") for _ in range(3)]
    assert node.native("unknown").reply.code == "login"
    assert still_open(clients) == 3


def test_largest_tenant_gives_way_when_file_descriptors_run_out():
    node = two_teams()
    oldest, leaked = node.native("billing"), [node.native("shop") for _ in range(3)]
    node.listener.make_room("no descriptors")
    assert (still_open([oldest]), still_open(leaked)) == (1, 2)


def key_wait(node):
    mark = node.native().ask(WaitQuery(1, DEFAULT_TABLE_ID, b"k", b"")).mark
    return WaitQuery(1, DEFAULT_TABLE_ID, b"k", b"", mark, 1000)


def table_wait(node):
    stamps = node.native().ask(ActivityQuery(1, DEFAULT_TABLE_ID, [], 0)).stamps
    return ActivityQuery(1, DEFAULT_TABLE_ID, stamps, 1000)


def feed_wait(node):
    table = node.one.create("orders", resolution="atomic")
    return ChangesQuery(1, table, node.native().ask(ChangesQuery(1, table, [NOW])).position, 1000)


@pytest.mark.parametrize(
    ("limit", "make_query"),
    [
        ("locks.watch.WATCHES_MAX", key_wait),
        ("table_activity.REQUESTS_MAX", table_wait),
        ("atomic.change_feed.WAITING_REQUESTS_MAX", feed_wait),
        ("listing.list_keys.LISTINGS_MAX", lambda _: KeysQuery(1, DEFAULT_TABLE_ID, b"", b"", 9)),
    ],
)
def test_waiting_request_displaces_one_of_the_largest_tenant(monkeypatch, limit, make_query):
    monkeypatch.setattr(f"kvorum.features.{limit}", 4)
    node = two_teams()
    query, shop, billing = make_query(node), node.native("shop"), node.native("billing")
    for _ in range(5):
        shop.send(query)
    billing.send(query)
    assert [refusal.code for refusal in shop.take()] == [OVERLOADED] * 2
    node.advance(2_000_000)
    served = [[type(one).__name__ for one in client.take()] for client in (shop, billing)]
    answer = type(query).__name__.replace("Query", "Answer")
    assert served == [[answer] * 3, [answer]]
    assert node.reports("limit_reached")[0]["tenant"] == "user shop"


def test_leaked_http_waits_do_not_evict_the_idle_connection_of_another_user():
    node = two_teams(clients_max=6)
    billing = node.client()
    billing.ask("GET", KEY, authorization=basic("billing"))
    node.advance(2_000_000)
    wait = request("GET", f"{KEY}?wait=60", authorization=basic("shop"))
    leaked = [node.client().send(wait) for _ in range(10)]
    assert (still_open([billing]), still_open(leaked)) == (1, 5)
    assert node.reports("limit_reached")[0]["tenant"] == "user shop"


def test_stalled_uploads_leave_body_memory_for_another_user():
    node = two_teams(http_body_bytes_max=3000)
    for _ in range(3):
        node.client().send(request("PUT", KEY, b"x" * 1001, authorization=basic("shop"))[:-1])

    def put(user, size):
        return node.client().ask(
            "PUT", f"{KEY}?durability=none", b"x" * size, authorization=basic(user)
        )

    assert put("billing", 1000).status == 204
    assert code_of(put("shop", 1)) == code_of(put("billing", 2000)) == "overloaded"
    assert node.reports("limit_reached")[0]["held"] == 3000


def test_waiting_http_calls_of_tenants_take_turns():
    node, started = SecureNode(), []
    limit = CallLimit(node.one.node)
    assert limit.try_start("running", INITIAL_LIMIT - 3)
    for tenant in ["shop"] * 50 + ["billing"]:
        limit.wait(object(), partial(lambda name, _: started.append(name), tenant), tenant=tenant)
    node.advance(60_000)
    assert started == ["shop", "billing", "shop"]
