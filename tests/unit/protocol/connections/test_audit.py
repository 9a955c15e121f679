"""The audit events say who changed what, from where, and with what outcome."""

import json

from kvorum.model.rate_limits import REQUESTS
from kvorum.model.tables import DEAD_LETTERS
from kvorum.model.trigger_state import state_key
from kvorum.model.users import AccessLevel
from kvorum.protocol.connections.audit import arguments_of
from kvorum.triggers.state.records import LETTERS, REGISTRATION, RETRIES, sort_key_of
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.codec import encode
from kvorum.wire.messages import TableSet
from kvorum.wire.messages.backup import HashesQuery
from kvorum.wire.messages.membership_changes import MemberChange
from kvorum.wire.messages.stale_copies import AsideDiscard
from kvorum.wire.messages.users import UserChange
from tests.support.fakes.dynamodb import table
from tests.support.fakes.secure_node import SecureNode, basic, login


def with_operator():
    node = SecureNode()
    node.change_user("operator", {"*": AccessLevel.ADMIN})
    node.one.env.reported.clear()
    return node, node.native("operator")


def changes(node):
    """Return what each change was, after checking who made it."""
    found = []
    for asked, ended in zip(
        node.reports("change_asked"), node.reports("change_ended"), strict=True
    ):
        assert asked["change"] == ended["change"]
        assert (asked["user"], asked["key_number"], asked["peer"]) == ("operator", 1, "127.0.0.1:5")
        found.append((asked["what"], asked["subject"], asked["arguments"], ended["outcome"]))
    return found


def test_native_changes_have_arguments_and_outcomes_but_no_key():
    node, client = with_operator()
    key = client.ask(UserChange(1, "shop", "add", [("orders", 2), (REQUESTS, 2)])).key
    client.ask(TableSet(2, "default", ttl_seconds=0, sloppy=False))
    client.ask(MemberChange(3, "a", "leave"))
    assert changes(node) == [
        ("UserChange add", "shop", {"rights": {"orders": "write", REQUESTS: 2}}, "ok"),
        ("TableSet", "default", {"sloppy": False, "ttl_seconds": 0}, "ok"),
        ("MemberChange", "a", {"action": "leave"}, "refused"),
    ]
    assert key not in str(node.one.env.reported)
    assert arguments_of(AsideDiscard(1, [(b"key", b"digest")])) == {"copies": 1}


def test_http_and_dynamodb_changes_are_audited_alike():
    node, client = with_operator()
    headers = {"authorization": basic("operator"), "content_type": "application/json"}
    for name in ("default", "missing"):
        node.client().ask("PATCH", f"/tables/{name}", json.dumps({"r": 1}).encode(), **headers)
    definition = table("carts", "id")
    client.dynamodb("CreateTable", **definition, Tags=[{"Key": "team", "Value": "secret"}])
    client.dynamodb("DeleteTable", TableName="missing")
    del definition["TableName"]
    assert changes(node) == [
        ("PATCH", "default", {"r": 1}, "ok"),
        ("PATCH", "missing", {"r": 1}, "refused"),
        ("create_table", "dynamodb.carts", definition | {"Tags": ["team"]}, "ok"),
        ("delete_table", "dynamodb.missing", {}, "refused"),
    ]


def test_outcome_is_unknown_if_the_client_disconnects_first():
    node, client = with_operator()
    client.connection.process_input(encode(TableSet(1, "default", r=1)))
    client.connection.abort()
    assert changes(node) == [("TableSet", "default", {"r": 1}, "unknown")]
    assert not node.access.audit.pending


def test_deleted_dead_letters_and_dropped_triggers_are_audited():
    node, client = with_operator()
    letters = node.one.create(DEAD_LETTERS, resolution="atomic")
    key = state_key(node.one.create("orders")).encode()
    for group in (LETTERS, RETRIES, REGISTRATION):
        sort_key = sort_key_of("mail", group).encode()
        client.set(letters, key, b"value", sort_key)
        client.set(letters, key, b"", sort_key, TOMBSTONE)
    assert changes(node) == [
        (what, "mail", {"table": "orders"}, "ok") for what in ("DeadLetterDelete", "TriggerDrop")
    ]


def test_backup_is_audited_once_for_each_connection():
    node, client = with_operator()
    for each in (client, client, node.native("operator")):
        each.ask(HashesQuery(1, [0]))
    assert [line["what"] for line in node.reports("bulk_access")] == ["backup"] * 2


def test_refused_login_names_a_former_user_but_never_other_text():
    node, _ = with_operator()
    node.change_user("operator", {}, "remove")
    name, key = login("operator")
    node.access.log_in(name, key, "")
    node.access.log_in(key, name, "")
    assert [line.get("user") for line in node.reports("login_refused")] == ["operator", None]
