"""Teams reach only their own positions, leases, dead letters and tables, on every port."""

import json
from fnmatch import fnmatchcase
from urllib.parse import quote

import pytest

from kvorum.errors import BAD_REQUEST, NOT_ALLOWED, OVERLOADED
from kvorum.model.consumers import ConsumerId
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.tables import CONSUMERS, DEAD_LETTERS, LEASES, OWN_TABLES, option_of
from kvorum.model.trigger_state import state_key
from kvorum.model.users import MONITOR, OWNER, AccessLevel
from kvorum.protocol.connections.authorization import Caller
from kvorum.wire.client_frames import LEADER_SCAN, TOMBSTONE, refused_frame
from kvorum.wire.messages import ExplainQuery, LocalQuery, TableCreate, TableList
from kvorum.wire.messages.changes import NOW, OLDEST, ChangesQuery, WaitQuery
from kvorum.wire.messages.consumers import CandidatesQuery, ConsumerList, ConsumerOpen
from kvorum.wire.messages.listing import KeysQuery
from kvorum.wire.messages.ranges import RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery
from kvorum.wire.messages.record_pages import RecordPageQuery
from kvorum.wire.messages.tracing import TraceQuery
from kvorum.wire.messages.user_admin import UserChange
from tests.support.fakes.dynamodb import table
from tests.support.fakes.http_node import request
from tests.support.fakes.secure_node import SecureNode, basic

STATE = dict.fromkeys((CONSUMERS, LEASES, DEAD_LETTERS), AccessLevel.WRITE)
KEYS = [
    (CONSUMERS, "{name}/search"),
    (CONSUMERS, "{name}/trigger/mail"),
    (LEASES, "trigger/@{id}"),
    (LEASES, "trigger/{name}/mail"),
    (DEAD_LETTERS, "trigger/@{id}"),
    (DEAD_LETTERS, "{name}/mail#retry"),
]


class Teams(SecureNode):
    """The user shop may read products but not salaries. Both have a record in a shared table."""

    def __init__(self, shared=DEAD_LETTERS, pattern="trigger/@{id}"):
        super().__init__()
        self.shared = self.one.create(shared, resolution="atomic")
        self.ids = {
            name: self.one.create(name, resolution="atomic") for name in ("products", "salaries")
        }
        self.own, self.other = (
            pattern.format(name=name, id=self.ids[name].hex()).encode() for name in self.ids
        )
        self.change_user("shop", STATE | {"products": AccessLevel.READ})
        self.owner, self.shop = self.native(OWNER), self.native("shop")
        for key in (self.own, self.other):
            self.owner.set(self.shared, key, b"value")

    def http(self, method, path, body=None, **headers):
        client = self.client().send(
            request(method, path, body, authorization=basic("shop"), **headers)
        )
        for _ in range(20):
            self.advance(10_000)
        return client.take()[0]


def is_denied(response):
    return getattr(response, "code", None) == NOT_ALLOWED


def retried(node, request):
    """Repeat a request once if the node first has to look up the full name of a table."""
    if getattr(response := request(), "code", None) != OVERLOADED:
        return response
    for _ in range(20):
        node.advance(1000)
    return request()


@pytest.mark.parametrize(("shared", "pattern"), KEYS)
def test_record_needs_the_right_to_read_its_source(shared, pattern):
    node = Teams(shared, pattern)
    shop, table_id = node.shop, node.shared
    for key in (node.own, node.other, b"#probe"):
        responses = [
            shop.get(table_id, key),
            shop.ask(RangeQuery(1, table_id, key, b"", None, False, 9, True)),
            shop.ask(ExplainQuery(1, table_id, key, b"")),
            shop.ask(LocalQuery(1, table_id, [(node.own, b""), (key, b"")])),
            shop.ask(TraceQuery(1, table_id, key)),
            shop.ask(WaitQuery(1, table_id, key, b"")),
            shop.ask(AfterQuery(1, table_id, key, b"", b"")),
            shop.set(table_id, key, b"new"),
            shop.set(table_id, key, b"", flags=TOMBSTONE),
        ]
        assert set(map(is_denied, responses)) == {key == node.other}
        path, name = f"/tables/{shared}", quote(key, safe="")
        batch = json.dumps({"requests": [{"op": "get", "key": key.decode()}]}).encode()
        statuses = [
            node.http("PUT", f"{path}/keys/{name}?replace=true", b"new").status,
            node.http("GET", f"{path}/keys/{name}").status,
            node.http("GET", f"{path}/keys?key={name}").status,
            node.http("POST", f"{path}/batch", batch, content_type="application/json").json()[
                "results"
            ][0]["status"],
        ]
        assert statuses == ([403] * 4 if key == node.other else [204, 200, 200, 200])
    assert node.owner.get(table_id, node.other).value == b"value"


@pytest.mark.parametrize(("shared", "pattern"), KEYS[::2])
def test_listings_and_feeds_omit_the_records_of_other_teams(shared, pattern):
    node = Teams(shared, pattern)
    start = node.one.ring.partition_range(0)[0]
    for client, wanted in ((node.shop, {node.own}), (node.owner, {node.own, node.other})):
        assert {key for key, _ in client.ask(KeysQuery(1, node.shared, b"", b"", 9)).keys} == wanted
        page = client.ask(RecordPageQuery(1, node.shared, b"", start, SPACE_HINTS, True, 0))
        assert {row[0] for row in page.rows} == wanted
        for wait_ms in (0, 100):
            feed = client.ask(ChangesQuery(1, node.shared, [OLDEST], wait_ms))
            assert len(feed.changes) == len(feed.details) == len(wanted)
    assert node.http("GET", f"/tables/{shared}/keys").json()["keys"] == [
        {"key": {"text": node.own.decode()}}
    ]
    assert is_denied(node.shop.get(node.shared, start, LEADER_SCAN))
    receipts = ConsumerId(node.shared, "copy", 0).receipts_table
    assert is_denied(node.shop.ask(CandidatesQuery(1, receipts, 1, 0)))


@pytest.mark.parametrize("shared", [LEASES, DEAD_LETTERS])
def test_monitor_reads_the_progress_of_all_triggers_but_no_dead_letter(shared):
    node = Teams(shared)
    node.change_user("shop", {MONITOR: AccessLevel.READ}, "set")
    assert is_denied(node.shop.get(node.shared, node.other)) == (shared == DEAD_LETTERS)
    assert is_denied(node.shop.set(node.shared, node.other, b"new"))


def test_source_that_the_node_does_not_know_yet_is_a_transient_error():
    node = Teams()
    assert node.shop.get(node.shared, state_key(b"unknown!").encode()).code == OVERLOADED


def test_reader_of_all_tables_reaches_a_record_whose_source_the_node_does_not_know():
    node, key = Teams(), state_key(b"unknown!").encode()
    node.change_user("shop", {"*": AccessLevel.READ}, "set")
    assert node.shop.set(node.shared, key, b"letter").acks


@pytest.mark.parametrize("name", ["carts", "c" * 100])
def test_right_to_a_dynamodb_table_covers_its_triggers_and_lists_only_that_table(name):
    node = Teams()
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    for each in ("audits", "bonuses", name):
        node.owner.dynamodb("CreateTable", **table(each, "id", StreamSpecification=stream))
    node.owner.dynamodb("DeleteTable", TableName="bonuses")
    storage = node.owner.dynamodb("DescribeKeys", TableName=name)["Storage"]
    key = state_key(node.one.node.registry.by_name(storage).id).encode()
    assert is_denied(node.shop.get(node.shared, key))
    node.change_user("shop", {f"dynamodb.{name}": AccessLevel.READ}, "set")
    node.owner.set(node.shared, key, b"letter")
    assert node.shop.get(node.shared, key).value == b"letter"
    assert node.shop.dynamodb("ListTables", Limit=1) == {"TableNames": [name]}
    assert [one["TableName"] for one in node.shop.dynamodb("ListStreams")["Streams"]] == [name]


@pytest.mark.parametrize("first_request", ["get", "listing", "tables"])
@pytest.mark.parametrize("right", ["{prefix}-shop", "{prefix}-s*", "{prefix}", "{prefix}-none"])
def test_names_that_share_95_characters_share_nothing(right, first_request):
    node, prefix = Teams(), "p" * 95
    storage, keys = {}, {}
    for name in (prefix, f"{prefix}-hr", f"{prefix}-shop"):
        node.owner.dynamodb("CreateTable", **table(name, "id"))
        storage[name] = node.owner.dynamodb("DescribeKeys", TableName=name)["Storage"]
        keys[name] = state_key(node.one.node.registry.by_name(storage[name]).id).encode()
        node.owner.set(node.shared, keys[name], b"letter")
    right = right.format(prefix=prefix)
    node.change_user("shop", {f"dynamodb.{right}": AccessLevel.READ}, "set")
    node.one.node.tables.long_names._names.clear()  # As on a node that has not opened the tables.
    own = {name for name in keys if fnmatchcase(name, right)}

    def reachable_by_key():
        for name, key in keys.items():
            read = retried(node, lambda key=key: node.shop.get(node.shared, key))
            assert is_denied(node.shop.set(node.shared, key, b"new")) == is_denied(read)
            if not is_denied(read):
                yield name

    def listed_records():
        page = retried(node, lambda: node.shop.ask(KeysQuery(1, node.shared, b"", b"", 9)))
        return (name for name in keys if keys[name] in dict(page.keys))

    def listed_tables():
        tables = retried(node, lambda: node.shop.ask(TableList(1))).tables
        return (name for name in keys if storage[name] in [each.name for each in tables])

    views = {"get": reachable_by_key, "listing": listed_records, "tables": listed_tables}
    for view in (views[first_request], *views.values()):
        assert set(view()) == own


def test_monitor_pages_through_all_streams():
    node = Teams()
    node.change_user("shop", {MONITOR: AccessLevel.READ}, "set")
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    for name in ("carts", "orders"):
        node.owner.dynamodb("CreateTable", **table(name, "id", StreamSpecification=stream))
    start = node.shop.dynamodb("ListStreams", Limit=1)["LastEvaluatedStreamArn"]
    second = node.shop.dynamodb("ListStreams", ExclusiveStartStreamArn=start)
    assert [one["TableName"] for one in second["Streams"]] == ["orders"]


def test_lists_of_tables_and_consumers_have_only_the_callers_own():
    node = Teams()
    for table_id in node.ids.values():
        node.owner.ask(ConsumerOpen(1, table_id, "copy", True))
    own = [DEAD_LETTERS, "products"]
    assert [one.name for one in node.shop.ask(TableList(1)).tables] == own
    assert [one["name"] for one in node.http("GET", "/tables").json()["tables"]] == own
    assert [one.table for one in node.shop.ask(ConsumerList(1, b"", False)).consumers] == own[1:]
    node.change_user("shop", {MONITOR: AccessLevel.READ}, "set")
    assert len(node.shop.ask(TableList(1)).tables) == 4
    node.change_user("shop", {"products": AccessLevel.READ}, "key")
    node.owner.ask(UserChange(1, "shop", "end", serial=1))
    assert is_denied(node.shop.ask(TableList(1)))


@pytest.mark.parametrize("name", OWN_TABLES)
@pytest.mark.parametrize("states_resolution", [False, True])
def test_first_user_of_a_shared_table_cannot_choose_its_settings(name, states_resolution):
    node = SecureNode()
    node.change_user("shop", {name: AccessLevel.WRITE})
    shop, resolution = node.native("shop"), "siblings" if name == CONSUMERS else "atomic"
    for options in [
        {"ttl_seconds": 5},
        {"resolution": "lww"},
        {"max_siblings": 1},
        {"w": 1},
        {"limits": [("@requests", 1)]},
    ]:
        assert is_denied(shop.ask(TableCreate(1, name, **options))), options
    assert node.native(OWNER).ask(TableCreate(1, name, resolution="counter")).code == BAD_REQUEST
    shop.ask(TableCreate(1, name, resolution=resolution if states_resolution else ""))
    assert option_of(node.one.node.registry.by_name(name), "resolution") == resolution


@pytest.mark.parametrize("change", [({}, "remove"), ({"products": AccessLevel.NONE}, "set"), None])
def test_waiting_requests_return_nothing_after_a_revocation(change):
    node = Teams()
    products = node.ids["products"]
    waits = [
        node.client().send(
            request("GET", f"/tables/products/{path}?wait=60", authorization=basic("shop"))
        )
        for path in ("keys/k", "changes")
    ]
    position = node.shop.ask(ChangesQuery(1, products, [NOW])).position
    node.shop.send(ChangesQuery(1, products, position, 5000))
    node.advance(200_000)
    if change:
        node.change_user("shop", *change)
    node.owner.set(products, b"k", b"new")
    node.advance(500_000)
    assert [wait.take()[0].status for wait in waits] == [403 if change else 200] * 2
    assert is_denied(node.shop.take()[0]) == bool(change)


def test_listing_includes_the_records_that_have_no_source():
    node = Teams()
    node.owner.set(node.shared, b"#probe", b"value")
    keys = node.shop.ask(KeysQuery(1, node.shared, b"", b"", 9)).keys
    assert {key for key, _ in keys} == {node.own, b"#probe"}


def test_unknown_table_needs_a_right_only_for_reading_its_changes():
    node = Teams()
    assert not is_denied(node.shop.get(b"no table", b"key"))
    assert is_denied(node.shop.get(b"no table", node.one.ring.partition_range(0)[0], LEADER_SCAN))


def test_name_that_only_resembles_a_table_of_a_consumer_is_denied_and_counted():
    node = Teams()
    assert is_denied(node.shop.ask(TableCreate(1, "@consumer/products")))
    assert node.one.env.counters.not_allowed == 1


def test_right_to_a_source_does_not_replace_the_right_to_the_shared_table():
    node = Teams()
    node.change_user("guest", {"products": AccessLevel.READ})
    guest = node.native("guest")
    assert is_denied(guest.get(node.shared, node.own))
    assert is_denied(guest.set(node.shared, node.own, b"new"))
    assert [report["user"] for report in node.reports("not_allowed")] == ["guest"] * 2


def test_listing_omits_a_record_whose_source_the_node_does_not_know():
    node = Teams()
    node.owner.set(node.shared, state_key(b"no table").encode(), b"value")
    keys = node.shop.ask(KeysQuery(1, node.shared, b"", b"", 9)).keys
    assert [key for key, _ in keys] == [node.own]


def test_receipts_of_a_consumer_need_the_right_to_the_followed_table():
    node = Teams()
    for name, table_id in node.ids.items():
        node.owner.ask(ConsumerOpen(1, table_id, "copy", True))
        receipts = node.one.node.registry.by_name(ConsumerId(table_id, "copy", 0).receipts_table)
        assert is_denied(node.shop.get(receipts.id, b"key")) == (name == "salaries")


def test_highest_of_overlapping_rights_applies():
    node = Teams()
    node.change_user("shop", {"prod*": AccessLevel.WRITE}, "set")
    assert not is_denied(node.shop.set(node.ids["products"], b"key", b"value"))


def test_scan_without_the_right_to_the_shared_table_is_told_of_that_right():
    node = Teams()
    node.change_user("guest", {"products": AccessLevel.READ})
    assert f"--read {DEAD_LETTERS}" in node.native("guest").get(node.shared, b"", LEADER_SCAN).text


def test_late_response_from_a_consumers_receipts_reaches_its_team():
    node = Teams()
    products = node.ids["products"]
    node.owner.ask(ConsumerOpen(1, products, "copy", True))
    receipts = node.one.node.registry.by_name(ConsumerId(products, "copy", 0).receipts_table)
    assert node.access.review(Caller("shop", 1), receipts.id, b"response") == b"response"


def test_late_error_about_a_shared_or_unknown_table_is_passed_on():
    node, error = Teams(), refused_frame(1, OVERLOADED, "busy")
    for table_id in (node.shared, b"no table"):
        assert node.access.review(Caller("shop", 1), table_id, error) == error


@pytest.mark.parametrize("is_monitor", [False, True])
def test_only_lists_that_are_filtered_wait_for_the_full_names_of_tables(is_monitor):
    node, prefix = Teams(), "p" * 95
    node.owner.dynamodb("CreateTable", **table(f"{prefix}-shop", "id"))
    node.change_user("shop", {f"dynamodb.{prefix}-shop": AccessLevel.READ}, "set")
    if is_monitor:
        node.change_user("shop", {MONITOR: AccessLevel.READ}, "set")
    node.one.node.tables.long_names._names.clear()  # As on a node that has not opened the table.
    query = RangeQuery(1, node.shared, node.own, b"", None, False, 9, True)
    assert node.shop.ask(query).rows
    refusal = node.access.request_refusal(Caller("shop", 1), TableList(1))
    assert (refusal is None) == is_monitor
