"""While the cluster's secret is being replaced, the old credentials cannot obtain new ones."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.client.net.credentials import read_connection_config
from kvorum.errors import NOT_ALLOWED
from kvorum.model.users import OWNER, AccessLevel, key_of, proof_of
from kvorum.server.tls.certificates import new_cluster, rotated
from kvorum.wire.messages import Reject
from kvorum.wire.messages.user_admin import UserAnswer, UserChange
from tests.support.fakes.secure_node import CERTIFICATE, SALT, SECRET, SecureNode

NEW = b"new secret"
PROOF = proof_of(key_of(NEW, OWNER, 0), CERTIFICATE)
ISSUING = [UserChange(1, "spare", "add", [("*", 3)]), UserChange(1, "operator", "key")]


@pytest.fixture
def node() -> SecureNode:
    node = SecureNode()
    node.change_user("operator", {"*": AccessLevel.ADMIN})
    return node


@pytest.mark.parametrize("change", ISSUING, ids=lambda change: change.what)
@pytest.mark.parametrize("user", [OWNER, "operator"])
def test_old_credentials_cannot_issue_a_key(node: SecureNode, user: str, change) -> None:
    connected_before = node.native(user)
    node.load_secrets(NEW, SECRET)
    users = node.one.node.tables.users.all()
    for client in (connected_before, node.native(user)):
        assert client.ask(change).code == NOT_ALLOWED
    assert node.one.node.tables.users.all() == users
    assert node.reports("change_ended")[1:] == []
    assert [line["user"] for line in node.reports("not_allowed")] == [user] * 2
    assert node.one.env.counters.not_allowed == 2


def test_old_credentials_can_still_revoke(node: SecureNode) -> None:
    node.load_secrets(NEW, SECRET)
    assert isinstance(node.native(OWNER).ask(UserChange(1, "operator", "remove")), UserAnswer)


def test_new_credentials_issue_keys_from_the_new_secret(node: SecureNode) -> None:
    node.load_secrets(NEW, SECRET)
    key = node.native(OWNER, key_proof=PROOF).ask(ISSUING[1]).key
    assert key == key_of(NEW, "operator", 2, SALT)
    administrator = node.native("operator", key=key_of(NEW, "operator", 1, SALT))
    assert administrator.ask(ISSUING[0]).key == key_of(NEW, "spare", 1, SALT)


def test_client_with_the_rotated_file_works_at_every_step(node: SecureNode) -> None:
    early = node.native(OWNER, key_proof=PROOF)
    for secrets in [(NEW, SECRET), (NEW,)]:
        node.load_secrets(*secrets)
        for number, client in enumerate((early, node.native(OWNER, key_proof=PROOF))):
            name = f"user-{len(secrets)}-{number}"
            assert client.ask(UserChange(1, name, "add")).key == key_of(NEW, name, 1, SALT)


def test_proof_for_another_node_is_worthless(node: SecureNode) -> None:
    """A thief of the old CA can pose as a node, and receives such proofs."""
    received = proof_of(key_of(NEW, OWNER, 0), b"the thief's certificate")
    early = node.native(OWNER, key_proof=received)
    node.load_secrets(NEW, SECRET)
    for client in (early, node.native(OWNER, key_proof=received)):
        assert client.ask(ISSUING[0]).code == NOT_ALLOWED
    node.load_secrets(NEW)
    assert isinstance(node.native(OWNER, key_proof=received).reply, Reject)


def test_rotated_file_sends_the_old_key_and_only_proves_the_new_one(tmp_path: Path) -> None:
    old, file = new_cluster(), tmp_path / "cluster.pem"
    stream = SimpleNamespace(peer_certificate=CERTIFICATE)
    rotating = rotated(old, new_keys=True)
    new_key, old_key = (key_of(secret, OWNER, 0) for secret in rotating.users_keys)
    for contents, proof in ((old, b""), (rotating, proof_of(new_key, CERTIFICATE))):
        file.write_bytes(contents.encode())
        config = read_connection_config("127.0.0.1:1", str(file))
        assert (config.key, config.trust().key_proof(stream)) == (old_key, proof)
