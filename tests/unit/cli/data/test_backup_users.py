"""Users, rights, limits and revoked keys in backups."""

import json
from contextlib import closing, contextmanager

import pytest

from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.repository import find_backup
from kvorum.model.users import OWNER, key_of
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.tables.users import Accounts
from kvorum.testing import Cluster
from kvorum.wire.messages.users import UserChange, UserList
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.continuous_backup import SteppedService

SECRET = b"secret"


@pytest.fixture
def new_cluster(monkeypatch):
    """Return a function that starts a cluster.

    With a secret, the nodes manage users as they do with TLS. With an empty secret, they do not.
    """

    @contextmanager
    def start(secret=SECRET, seed=2):
        with Cluster(seed=seed) as cluster:
            connect_commands_to(cluster, monkeypatch)
            for name in "abc" if secret else "":
                node = cluster._machine(name).process.node
                accounts = Accounts(node.tables, node.confirmation, secret, b"")
                for kind in (UserList, UserChange):
                    node.request_handlers[kind] = node.request_handlers[kind]._replace(
                        handle=accounts.on_request
                    )
            yield cluster

    return start


def accepts(cluster, user, serial):
    """Return whether the nodes accept a key that was issued with ``SECRET``."""
    [answer] = {
        Access(cluster._machine(name).process.node, (SECRET,), True).log_in(
            f"{user}.{serial}", key_of(SECRET, user, serial), "test"
        )
        is not None
        for name in "abc"
    }
    return answer


@pytest.fixture
def first(new_cluster, tmp_path):
    """Two backups, with revocations before and between them. Returns the first manifest."""
    with new_cluster(seed=1) as cluster:
        client = cluster.client()
        client.create_table("orders", limits={"requests": 700})
        client.change_user("shop", "add", rights={"orders": "write"}, limits={"requests": 500})
        for name in ("leaked", "rotated-later", "removed-later"):
            client.change_user(name, "add")
        client.change_user("shop", "key")
        client.change_user("shop", "end", serial=1)
        client.change_user("leaked", "remove")
        assert kvorum("backup", str(tmp_path)).code == 0
        manifest = find_backup(tmp_path)
        client.change_user("rotated-later", "key")
        client.change_user("rotated-later", "end", serial=1)
        client.change_user("removed-later", "remove")
        client.change_user("added-later", "add")
        assert kvorum("backup", str(tmp_path)).code == 0
        refused = kvorum("restore", str(manifest), "--only-users")
        assert (refused.code, "made from this cluster" in refused.err) == (2, True)
    return manifest


def test_restore_brings_back_users_but_not_revoked_keys(first, new_cluster):
    with new_cluster() as cluster:
        result = kvorum("restore", str(first), "--json")
        assert json.loads(result.out)["users"] == ["rotated-later", "shop"]
        client = cluster.client()
        assert client.users()[1] == ("shop", {"orders": "write"}, (2,), {"requests": 500})
        assert [table.limits for table in client.tables()] == [{}, {"requests": 700}]
        for name in ("leaked", "removed-later", "added-later"):
            assert client.change_user(name, "add").key != key_of(SECRET, name, 1)
        for name in ("shop", "leaked", "rotated-later", "removed-later", "added-later"):
            assert not accepts(cluster, name, 1)
        assert accepts(cluster, "shop", 2)
        assert accepts(cluster, "rotated-later", 2)


@pytest.mark.parametrize(
    ("secret", "warning"), [(b"other", "different cluster.pem"), (b"", "without TLS")]
)
def test_restore_says_when_the_old_user_keys_no_longer_work(first, new_cluster, secret, warning):
    with new_cluster(secret) as cluster:
        result = kvorum("restore", str(first), "--only-users")
        assert (result.code, warning in result.err) == (0, True)
        assert "shop" in cluster._machine("b").process.node.tables.users.users()


@pytest.mark.parametrize(
    ("saved", "later", "restored"),
    [
        ({"orders": "write", "logs": "read"}, {"orders": "none"}, {"logs": "read"}),
        ({"orders": "admin"}, {"orders": "read"}, {"orders": "read"}),
        ({"orders*": "write"}, {"orders*": "none", "orders": "admin"}, {"orders": "write"}),
        ({"*": "admin"}, {"*": "none", "@monitor": "read"}, {"@monitor": "read"}),
        ({"orders": "read"}, {"orders": "none", "orders*": "write"}, {"orders": "read"}),
        ({"orders": "read"}, {"orders": "write", "logs": "read"}, {"orders": "read"}),
    ],
)
def test_restore_returns_only_the_access_that_later_backups_confirm(
    new_cluster, tmp_path, saved, later, restored
):
    with new_cluster(seed=1) as cluster:
        client = cluster.client()
        client.change_user("shop", "add", rights=saved, limits={"requests": 500})
        assert kvorum("backup", str(tmp_path)).code == 0
        manifest = find_backup(tmp_path)
        client.change_user("shop", "set", rights=later, limits={"requests": 0})
        assert kvorum("backup", str(tmp_path)).code == 0
    with new_cluster() as cluster:
        for _ in range(2):
            result = kvorum("restore", str(manifest), "--only-users")
            assert cluster.client().users() == [("shop", restored, (1,), {"requests": 500})]
        assert ("withdrawn" in result.err) == (restored != saved)


def test_restore_of_one_table_leaves_users_alone(first, new_cluster):
    with new_cluster() as cluster:
        assert kvorum("restore", str(first), "--table", "orders").code == 0
        assert cluster.client().users() == []


def test_backup_of_an_earlier_release_says_that_it_has_no_users(first, new_cluster):
    later = find_backup(first.parent)
    fields = json.loads(first.read_text())
    for name in list(fields)[list(fields).index("checksum") + 1 :]:
        del fields[name]
    first.write_text(json.dumps(fields))
    with new_cluster():
        result = kvorum("restore", str(first))
        assert f"they come from {later.name}" in result.err
    later.unlink()
    with new_cluster():
        result = kvorum("restore", str(first))
        assert (result.code, "contains no users" in result.err, "--keys" in result.err) == (
            0,
            True,
            True,
        )


def test_backup_protects_its_user_list_and_stores_no_secret_keys(first):
    text = first.read_text()
    assert first.stat().st_mode & 0o077 == 0
    assert key_of(SECRET, "shop", 2) not in text
    assert key_of(SECRET, OWNER, 0) not in text
    assert "shop" not in kvorum("backup", "list", str(first.parent), "--json").out
    assert read_manifest(first).users.has_removed
    first.write_text(text.replace('"leaked"', '"leaker"'))
    assert "has been changed" in kvorum("backup", "verify", str(first)).err


def test_restore_point_has_the_users_of_its_time_without_keys_revoked_later(new_cluster, tmp_path):
    with new_cluster(seed=1) as cluster, closing(SteppedService(cluster, tmp_path)) as backup:
        backup.mark()
        for name in ("shop", "removed-later"):
            backup.client.change_user(name, "add")
        time = backup.mark()
        backup.client.change_user("removed-later", "remove")
        backup.client.change_user("added-later", "add")
        backup.mark()
    with new_cluster() as cluster:
        assert kvorum("restore", str(tmp_path), "--at", time.isoformat()).code == 0
        names = ("shop", "removed-later", "added-later")
        assert [name for name in names if accepts(cluster, name, 1)] == ["shop"]
