"""The checks of the security runbooks see short-lived and idle clients, on every port."""

import pytest

from kvorum.model.users import OWNER, AccessLevel, key_of, proof_of
from kvorum.protocol.connections.client_watch import OLD_KEY, PLAIN_CLIENT, TLS_CLIENT
from kvorum.wire.messages.user_admin import UserChange
from tests.support.fakes.secure_node import CERTIFICATE, SECRET, SecureNode, basic

NEW = b"new secret"


@pytest.fixture
def node() -> SecureNode:
    node = SecureNode()
    node.change_user("shop", {"default": AccessLevel.READ})
    node.access.clients.counts.clear()
    node.one.env.reported.clear()
    node.advance(60_000_000)
    return node


def noted_again(node: SecureNode, kind: str) -> int:
    """Return how many of the open connections the next periodic check notes."""
    before = node.access.clients.counts[kind]
    node.listener.note_clients()
    return node.access.clients.counts[kind] - before


@pytest.mark.parametrize(("user", "name"), [(OWNER, OWNER), ("shop", "shop.1")])
def test_old_secret_is_noted_at_a_login_and_on_an_idle_connection(node, user, name) -> None:
    idle = node.native(user, host="10.0.0.1")
    assert noted_again(node, OLD_KEY) == 0
    node.load_secrets(NEW, SECRET)
    node.native(user, host="10.0.0.2").connection.abort()
    node.client().ask("GET", "/tables", authorization=basic(user))
    assert noted_again(node, OLD_KEY) == 1
    assert [(line["user"], line["peer"]) for line in node.reports(OLD_KEY)] == [
        (name, f"{host}:5") for host in ("10.0.0.2", "127.0.0.1", "10.0.0.1")
    ]
    idle.connection.abort()
    assert noted_again(node, OLD_KEY) == 0


def test_client_with_the_rotated_file_is_not_noted(node: SecureNode) -> None:
    node.native(OWNER, key_proof=proof_of(key_of(NEW, OWNER, 0), CERTIFICATE))
    node.load_secrets(NEW, SECRET)
    assert noted_again(node, OLD_KEY) == 0


def test_key_is_old_from_when_it_has_a_successor_until_it_is_revoked(node: SecureNode) -> None:
    node.native("shop")
    node.change_user("shop", {}, "key")
    assert noted_again(node, OLD_KEY) == 1
    node.native(OWNER).ask(UserChange(1, "shop", "end", serial=1))
    assert noted_again(node, OLD_KEY) == 0


def test_tls_without_credentials_is_not_ready_for_turning_tls_on(node: SecureNode) -> None:
    node.native("shop")
    assert noted_again(node, PLAIN_CLIENT) == 0
    node.client().ask("GET", "/tables")
    assert [line["lacks"] for line in node.reports(PLAIN_CLIENT)] == ["credentials"]
    node.native()
    assert noted_again(node, PLAIN_CLIENT) == 1


def test_tls_clients_are_noted_only_while_plaintext_is_accepted_too(node: SecureNode) -> None:
    node.native(OWNER, software="kvorum 1 admin of a")
    node.native("shop")
    assert noted_again(node, TLS_CLIENT) == 1
    node.access.is_required = True
    assert noted_again(node, TLS_CLIENT) == 0
