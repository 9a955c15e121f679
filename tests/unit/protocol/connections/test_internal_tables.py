"""Rights apply to the names that users gave, and not to the names of internal tables."""

import pytest

from kvorum.errors import NOT_ALLOWED, NotAllowed
from kvorum.model.table_owners import owner_of_name
from kvorum.model.users import OWNER, AccessLevel
from kvorum.protocol.connections.authorization import Caller
from kvorum.wire.client_frames import WHOLE_RECORD
from kvorum.wire.messages import TableCreate, TableDrop, TableList, TableQuery, TableSet
from kvorum.wire.messages.listing import KeysQuery
from tests.support.fakes.dynamodb import table
from tests.support.fakes.secure_node import SecureNode

ID, DIGEST = "0123456789ab", "0123456789abcdef"


@pytest.mark.parametrize(
    ("name", "owner"),
    [
        ("orders", "orders"),
        ("dynamodb.shop.orders", "dynamodb.shop.orders"),
        ("dynamodb", "dynamodb.*"),
        (f"dynamodb.shop.{ID}", "dynamodb.shop"),
        (f"dynamodb.shop.{ID}.2", "dynamodb.shop"),
        (f"dynamodb.shop.{ID}.{ID}", f"dynamodb.shop.{ID}"),
        (f"dynamodb.{'s' * 95}.{ID}", f"dynamodb.{'s' * 95}*"),
        (f"orders.restoring-{DIGEST}", "orders"),
        (f"dynamodb.shop.{ID}.restoring-{DIGEST}", "dynamodb.shop"),
        (f"dynamodb.{'s' * 75}.01234.restoring-{DIGEST}", "dynamodb*"),
        (f"{'o' * 90}.restoring-{DIGEST}", "o" * 90 + "*"),
        (f"restoring-{DIGEST}", "*"),
    ],
)
def test_owner_of_an_internal_table(name, owner):
    assert owner_of_name(name) == owner


def is_denied(response):
    return getattr(response, "code", None) == NOT_ALLOWED


def with_dynamodb_table(name):
    node = SecureNode()
    owner = node.native(OWNER)
    owner.dynamodb("CreateTable", **table(name, "id"))
    storage = owner.dynamodb("DescribeKeys", TableName=name)["Storage"]
    return node, node.one.node.registry.by_name(storage)


def attempts(client, stored):
    return [
        client.ask(TableQuery(1, stored.name)),
        client.get(stored.id, b"k"),
        client.ask(KeysQuery(1, stored.id, b"", b"", 9)),
        client.set(stored.id, b"k", b"v"),
        client.set(stored.id, b"k", b"v", flags=WHOLE_RECORD),
        client.ask(TableSet.of(stored.name, {}, [("@requests", 1)])),
        client.ask(TableDrop(1, stored.name)),
        client.ask(TableCreate(1, f"{stored.name}.1")),
        client.ask(TableCreate(1, "dynamodb")),
    ]


@pytest.mark.parametrize("name", ["shop", "s" * 100])
@pytest.mark.parametrize("pattern", ["dynamodb.{name}.*", "{storage}", "{storage}*", "dynamodb"])
def test_right_that_matches_only_an_internal_name_allows_nothing(name, pattern):
    node, stored = with_dynamodb_table(name)
    pattern = pattern.format(name=name[:95], storage=stored.name)
    node.change_user("other", {pattern: AccessLevel.ADMIN})
    other = node.native("other")
    assert all(map(is_denied, attempts(other, stored)))
    if name == "shop":
        assert other.ask(TableList(1)).tables == []


@pytest.mark.parametrize(
    ("level", "allowed"), [(AccessLevel.READ, 3), (AccessLevel.WRITE, 3), (AccessLevel.ADMIN, 4)]
)
def test_right_to_a_dynamodb_table_covers_reading_its_storage_table(level, allowed):
    node, stored = with_dynamodb_table("shop")
    node.change_user("shop", {"dynamodb.shop": level})
    denied = [is_denied(response) for response in attempts(node.native("shop"), stored)[:4]]
    assert denied == [False] * allowed + [True] * (4 - allowed)


def test_dynamodb_table_may_have_a_name_that_resembles_a_storage_table():
    node, stored = with_dynamodb_table("shop")
    twin = stored.name.removeprefix("dynamodb.")
    node.change_user("shop", {"dynamodb.shop": AccessLevel.ADMIN})
    node.change_user("other", {"dynamodb.shop.*": AccessLevel.ADMIN})
    shop, other = node.native("shop"), node.native("other")
    assert "TableDescription" in other.dynamodb("CreateTable", **table(twin, "id"))
    assert shop.dynamodb("ListTables") == {"TableNames": ["shop"]}
    assert other.dynamodb("ListTables") == {"TableNames": [twin]}
    assert "AccessDenied" in shop.dynamodb("Scan", TableName=twin)["__type"]


def test_temporary_table_of_a_restore_belongs_to_the_restored_table():
    node = SecureNode()
    restoring = node.one.create(f"orders.restoring-{DIGEST}")
    node.change_user("shop", {"orders": AccessLevel.WRITE})
    node.change_user("other", {"orders.*": AccessLevel.ADMIN})
    assert not is_denied(node.native("shop").get(restoring, b"k"))
    assert not is_denied(node.native("shop").set(restoring, b"k", b"v"))
    assert is_denied(node.native("other").get(restoring, b"k"))


def test_late_response_from_a_dropped_storage_table_needs_the_right_to_its_dynamodb_table():
    node, stored = with_dynamodb_table("shop")
    node.change_user("shop", {"dynamodb.shop": AccessLevel.READ})
    node.change_user("other", {"dynamodb.shop.*": AccessLevel.ADMIN})
    node.native(OWNER).dynamodb("DeleteTable", TableName="shop")
    assert node.one.node.registry.by_id(stored.id).dropped
    assert node.access.review(Caller("shop", 1), stored.id, b"response") == b"response"
    with pytest.raises(NotAllowed):
        node.access.review(Caller("other", 1), stored.id, b"response")
