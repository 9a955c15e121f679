"""The audit events say who changed what, from where, and with what outcome."""

import json

from kvorum.model.rate_limits import REQUESTS
from kvorum.model.tables import DEAD_LETTERS, LEASES
from kvorum.model.trigger_state import state_key
from kvorum.model.users import OWNER, AccessLevel
from kvorum.protocol.connections.audit import arguments_of
from kvorum.triggers.state.records import LETTERS, REGISTRATION, RETRIES, sort_key_of
from kvorum.wire.client_frames import TOMBSTONE, WHOLE_RECORD
from kvorum.wire.codec import encode
from kvorum.wire.messages import TableSet
from kvorum.wire.messages.backup import RESTORE, UNDO, CopyQuery, HashesQuery
from kvorum.wire.messages.backup_log import LogQuery
from kvorum.wire.messages.membership_changes import MemberChange
from kvorum.wire.messages.stale_copies import AsideDiscard
from kvorum.wire.messages.user_admin import UserChange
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


def test_deletion_of_a_similar_record_in_another_shared_table_is_not_audited():
    node, client = with_operator()
    leases = node.one.create(LEASES, resolution="atomic")
    client.set(leases, b"key", b"", sort_key_of("mail", LETTERS).encode(), TOMBSTONE)
    assert changes(node) == []


def test_backup_is_audited_once_for_each_connection():
    node, client = with_operator()
    for each in (client, client, node.native("operator")):
        each.ask(HashesQuery(1, [0]))
    assert [line["what"] for line in node.reports("bulk_access")] == ["backup"] * 2


def bulk_access(node):
    lines = node.reports("bulk_access")
    return [(line["what"], line["subject"], line.get("source")) for line in lines]


def test_restore_and_undo_are_audited_by_their_stated_purpose():
    node, client = with_operator()
    restoring = node.one.create(f"orders-old.restoring-{'0' * 16}")
    client.ask(HashesQuery(1, [0], purpose=RESTORE))
    client.ask(LogQuery(1, b"reader 1", 0, wants_save=True))
    assert bulk_access(node) == []
    client.ask(HashesQuery(1, [], purpose=RESTORE, tables={"orders-old": "orders"}))
    client.set(restoring, b"k", b"record", flags=WHOLE_RECORD | TOMBSTONE)
    client.ask(HashesQuery(1, [], purpose=UNDO, tables={"carts": "carts"}))
    assert bulk_access(node) == [("restore", "orders-old", "orders"), ("undo", "carts", "carts")]


def test_stated_purpose_does_not_hide_a_transfer():
    node, client = with_operator()
    restoring = node.one.create(f"orders.restoring-{'0' * 16}")
    client.ask(HashesQuery(1, [], purpose=UNDO))
    client.ask(CopyQuery(1, [0], b""))
    for each in (client, client, node.native("operator")):
        each.set(restoring, b"k", b"record", flags=WHOLE_RECORD | TOMBSTONE)
    assert bulk_access(node) == [("backup", "", None), *[("restore", "orders", None)] * 2]


def test_only_an_administrators_whole_record_in_a_temporary_table_counts_as_a_restore():
    node, client = with_operator()
    restoring = node.one.create(f"orders.restoring-{'0' * 16}")
    node.change_user("shop", {"orders": AccessLevel.READ})
    client.set(restoring, b"k", b"value")
    client.set(node.one.create("orders"), b"k", b"record", flags=WHOLE_RECORD | TOMBSTONE)
    node.native("shop").set(restoring, b"k", b"record", flags=WHOLE_RECORD | TOMBSTONE)
    assert bulk_access(node) == []


def test_every_form_of_a_key_is_recognized_as_a_secret():
    node, _ = with_operator()
    table_name = "A" * len(login("operator")[1])
    assert node.access.redacted(table_name) == table_name
    node.change_user("shop", {})
    for user in ("operator", "shop", OWNER):
        name, key = login(user)
        for text in (key, f"{name}:{key}", f"kvorum://{name}:{key}@a:1/", f"{name}%3A{key}%40"):
            assert key not in node.access.redacted(f"read {text}")


def test_refused_login_names_a_former_user_but_never_other_text():
    node, _ = with_operator()
    node.change_user("operator", {}, "remove")
    name, key = login("operator")
    node.access.log_in(name, key, "")
    node.access.log_in(key, name, "")
    assert [line.get("user") for line in node.reports("login_refused")] == ["operator", None]
