"""Tests the requests that add, change, list and remove users."""

import pytest

from kvorum.model.rate_limits import REQUESTS
from kvorum.model.users import OWNER, AccessLevel, AclRegister, key_of, salt_in
from kvorum.protocol.connections import authorization
from kvorum.protocol.connections.authorization import Access, Caller
from kvorum.protocol.tables import user_requests as users
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.user_admin import UserAnswer, UserChange, UserList
from tests.support.fakes.recording import OneNode

OWNER_CALLER = Caller(OWNER, 0)


def send_as_owner(harness: OneNode, change: UserChange | UserList) -> None:
    access = Access(harness.node, (b"secret",), is_required=True)
    assert access.allowed(harness.client, OWNER_CALLER, [encode(change)[LENGTH_BYTES:]]) == []


def response_to(harness: OneNode, change: UserChange | UserList) -> UserAnswer | ControlRefused:
    send_as_owner(harness, change)
    response = harness.client.message(UserAnswer | ControlRefused)
    return response


def test_users_survive_a_restart() -> None:
    harness = OneNode(count=1, n=1)
    send_as_owner(harness, UserChange(1, "shop", "add", [("orders*", AccessLevel.WRITE)]))
    harness.sync()
    salt = salt_in(harness.client.message(UserAnswer).key)
    restarted = harness.restart()
    registers = restarted.node.tables.users.all()
    assert [register.tables for register in registers] == ["", "orders*"]
    assert registers[0] == AclRegister("shop", "", 1, 1, 1, salts=((1, salt),))


def test_invalid_user_change_is_refused_with_an_explanation() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    response_to(harness, UserChange(1, "shop", "add"))
    response_to(harness, UserChange(1, "shop", "key"))
    for change, expected_text in [
        (UserChange(1, "shop", "add"), "user 'shop' already exists (allowed: nothing)"),
        (UserChange(1, "eve", "key"), "create it with kvorum user add"),
        (UserChange(1, "shop", "key"), "kvorum user key shop --end 1"),
        (UserChange(1, "shop", "end", serial=2), "its newest key is 2"),
        (UserChange(1, "shop", "set", [("a b", 1)]), "'a b' is neither a table"),
        (UserChange(1, "shop", "set", [("a", 9)]), "9 is not a valid access level"),
        (UserChange(1, "shop", "bribe"), "unknown user operation"),
    ]:
        response = response_to(harness, change)
        assert isinstance(response, ControlRefused)
        assert expected_text in response.text


def test_key_can_be_revoked_and_removed_user_is_no_longer_listed() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    response_to(
        harness, UserChange(1, "shop", "add", [("orders", AccessLevel.WRITE), (REQUESTS, 5)])
    )
    assert harness.node.tables.users.limit("shop", REQUESTS) == 5
    response_to(harness, UserChange(1, "shop", "key"))
    ended = response_to(harness, UserChange(1, "shop", "end", serial=1))
    assert isinstance(ended, UserAnswer)
    assert (ended.users[0].first, ended.users[0].last) == (2, 2)
    removed = response_to(harness, UserChange(1, "shop", "remove"))
    assert isinstance(removed, UserAnswer)
    assert removed.users == []
    listed = response_to(harness, UserList(1))
    assert isinstance(listed, UserAnswer)
    assert listed.users == []


def test_user_change_is_refused_if_it_is_not_allowed_or_cannot_be_stored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = OneNode(count=1, n=1)
    monkeypatch.setattr(users, "USERS_MAX", 1)
    harness.node.tables.learn([], [AclRegister("shop", "", 1, 1, 1)])
    for change, expected_text in [
        (UserChange(1, "eve", "add"), "its limit of 1 users"),
        (UserChange(1, "shop", "set"), "no rights were specified"),
    ]:
        response = response_to(harness, change)
        assert isinstance(response, ControlRefused)
        assert expected_text in response.text
    harness.store.buffer.fail("the engine has failed")
    response = response_to(harness, UserChange(1, "shop", "key"))
    assert isinstance(response, ControlRefused)
    assert "the engine has failed" in response.text


def test_concurrent_key_changes_each_return_their_own_key_unless_it_was_revoked() -> None:
    harness = OneNode(count=1, n=1)
    for request, operation, serial in [(1, "add", 0), (2, "key", 0), (3, "end", 1), (4, "key", 0)]:
        send_as_owner(harness, UserChange(request, "shop", operation, serial=serial))
    harness.sync()  # The responses are sent only after this sync.
    keys = {
        response.request: (response.users[0].last, response.key)
        for response in map(decode_control, harness.client.take())
        if isinstance(response, UserAnswer)
    }
    user = harness.node.tables.users.user("shop")
    assert user is not None
    assert keys == {
        1: (3, ""),  # Key 1 has already been revoked.
        2: (2, key_of(b"secret", "shop", 2, *user.salts_of(2))),
        3: (3, ""),
        4: (3, key_of(b"secret", "shop", 3, *user.salts_of(3))),
    }


def test_key_without_a_salt_stays_valid_beside_a_new_key_that_has_one() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    node = harness.node
    node.tables.learn([], [AclRegister("shop", "", 1, 1, 1)])
    new = response_to(harness, UserChange(1, "shop", "key"))
    assert isinstance(new, UserAnswer)
    access = Access(node, (b"secret",), is_required=True)
    assert access.log_in("shop.1", key_of(b"secret", "shop", 1), "")
    assert access.log_in("shop.2", new.key, "")
    assert access.log_in("shop.2", key_of(b"secret", "shop", 2), "") is None
    assert new.key not in access.redacted(f"no table {new.key}")


def test_unknown_signatures_are_remembered_only_up_to_a_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(authorization, "UNKNOWN_KEYS_MAX", 5)
    access = Access(OneNode(count=1, n=1).node, (b"secret",), is_required=True)
    for number in range(20):
        assert access.authenticate(f"user-{number}.1", lambda key: False, "") is None
    assert len(access._unknown_keys) == 6
