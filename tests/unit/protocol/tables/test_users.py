"""Tests the requests that add, change, list and remove users."""

import pytest

from kvorum.model.rate_limits import REQUESTS
from kvorum.model.users import OWNER, AccessLevel, AclRegister, key_of
from kvorum.protocol.connections.authorization import Access, Caller
from kvorum.protocol.tables import users
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.users import UserAnswer, UserChange, UserList
from tests.support.fakes.recording import OneNode

OWNERSHIP = Caller(OWNER, 0)


def asked(one: OneNode, question: UserChange | UserList) -> None:
    access = Access(one.node, (b"secret",), is_required=True)
    assert access.allowed(one.client, OWNERSHIP, [encode(question)[LENGTH_BYTES:]]) == []


def answered(one: OneNode, question: UserChange | UserList) -> UserAnswer | ControlRefused:
    asked(one, question)
    answer = one.client.message(UserAnswer | ControlRefused)
    return answer


def test_users_outlast_a_restart() -> None:
    one = OneNode(count=1, n=1)
    asked(one, UserChange(1, "shop", "add", [("orders*", AccessLevel.WRITE)]))
    one.sync()
    again = one.restart()
    found = again.node.tables.users.all()
    assert [register.tables for register in found] == ["", "orders*"]
    assert found[0] == AclRegister("shop", "", 1, 1, 1)


def test_a_change_that_cannot_be_made_says_what_can() -> None:
    one = OneNode(count=1, n=1, durable=False)
    answered(one, UserChange(1, "shop", "add"))
    answered(one, UserChange(1, "shop", "key"))
    for question, told in [
        (UserChange(1, "shop", "add"), "user 'shop' already exists (allowed: nothing)"),
        (UserChange(1, "eve", "key"), "create it with kvorum user add"),
        (UserChange(1, "shop", "key"), "kvorum user key shop --end 1"),
        (UserChange(1, "shop", "end", serial=2), "its newest key is 2"),
        (UserChange(1, "shop", "set", [("a b", 1)]), "'a b' is neither a table"),
        (UserChange(1, "shop", "set", [("a", 9)]), "9 is not a valid access level"),
        (UserChange(1, "shop", "bribe"), "unknown user operation"),
    ]:
        answer = answered(one, question)
        assert isinstance(answer, ControlRefused)
        assert told in answer.text


def test_keys_end_rights_go_and_a_removed_user_is_told_as_gone() -> None:
    one = OneNode(count=1, n=1, durable=False)
    answered(one, UserChange(1, "shop", "add", [("orders", AccessLevel.WRITE), (REQUESTS, 5)]))
    assert one.node.tables.users.limit("shop", REQUESTS) == 5
    answered(one, UserChange(1, "shop", "key"))
    ended = answered(one, UserChange(1, "shop", "end", serial=1))
    assert isinstance(ended, UserAnswer)
    assert (ended.users[0].first, ended.users[0].last) == (2, 2)
    removed = answered(one, UserChange(1, "shop", "remove"))
    assert isinstance(removed, UserAnswer)
    assert removed.users == []
    listed = answered(one, UserList(1))
    assert isinstance(listed, UserAnswer)
    assert listed.users == []


def test_nothing_changes_while_nothing_can_be_written_or_there_are_too_many(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one = OneNode(count=1, n=1)
    monkeypatch.setattr(users, "USERS_MAX", 1)
    one.node.tables.learn([], [AclRegister("shop", "", 1, 1, 1)])
    for question, told in [
        (UserChange(1, "eve", "add"), "its limit of 1 users"),
        (UserChange(1, "shop", "set"), "no rights were specified"),
    ]:
        answer = answered(one, question)
        assert isinstance(answer, ControlRefused)
        assert told in answer.text
    one.store.buffer.fail("the engine has failed")
    answer = answered(one, UserChange(1, "shop", "key"))
    assert isinstance(answer, ControlRefused)
    assert "the engine has failed" in answer.text


def test_a_key_is_told_with_its_own_number_whatever_else_happens_to_the_user() -> None:
    one = OneNode(count=1, n=1)
    for request, what, serial in [(1, "add", 0), (2, "key", 0), (3, "end", 1), (4, "key", 0)]:
        asked(one, UserChange(request, "shop", what, serial=serial))
    one.sync()  # The responses are sent only after this sync.
    told = {
        answer.request: (answer.users[0].last, answer.key)
        for answer in map(decode_control, one.client.take())
        if isinstance(answer, UserAnswer)
    }
    assert told == {
        1: (3, ""),  # Key 1 has already been revoked.
        2: (2, key_of(b"secret", "shop", 2)),
        3: (3, ""),
        4: (3, key_of(b"secret", "shop", 3)),
    }
