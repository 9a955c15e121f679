"""Users, rights, limits and revoked keys in backups."""

import json
import re
from contextlib import closing, contextmanager

import pytest

from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.repository import find_backup
from kvorum.model.users import OWNER, AclRegister, key_of
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.continuous_backup import SteppedService
from tests.support.simulated_users import SECRET, admitting, login_of, manage_users, running_nodes


@pytest.fixture
def new_cluster(monkeypatch):
    """Return a function that starts a cluster.

    With a secret, the nodes manage users as they do with TLS. With an empty secret, they do not.
    """

    @contextmanager
    def start(secret=SECRET, seed=2):
        with Cluster(seed=seed) as cluster:
            connect_commands_to(cluster, monkeypatch)
            if secret:
                manage_users(cluster, secret)
            yield cluster

    return start


def accepts(cluster, login):
    """Return whether the nodes accept a key that was issued with ``SECRET``."""
    return {"abc": True, "": False}[admitting(cluster, login)]


def add(client, name, **options):
    return login_of(client.change_user(name, "add", **options))


@pytest.fixture
def keys():
    """The logins that the cluster of ``first`` has issued, by key name."""
    return {}


@pytest.fixture
def first(new_cluster, keys, tmp_path):
    """Two backups, with revocations before and between them. Returns the first manifest."""

    def issue(name, action, **options):
        login = login_of(client.change_user(name, action, **options))
        keys[login[0]] = login

    with new_cluster(seed=1) as cluster:
        client = cluster.client()
        client.create_table("orders", limits={"requests": 700})
        issue("shop", "add", rights={"orders": "write"}, limits={"requests": 500})
        for name in ("leaked", "rotated-later", "removed-later"):
            issue(name, "add")
        issue("shop", "key")
        client.change_user("shop", "end", serial=1)
        client.change_user("leaked", "remove")
        assert kvorum("backup", str(tmp_path)).code == 0
        manifest = find_backup(tmp_path)
        issue("rotated-later", "key")
        client.change_user("rotated-later", "end", serial=1)
        client.change_user("removed-later", "remove")
        issue("added-later", "add")
        assert kvorum("backup", str(tmp_path)).code == 0
        refused = kvorum("restore", str(manifest), "--only-users")
        assert (refused.code, "made from this cluster" in refused.err) == (2, True)
    return manifest


def valid(cluster, keys):
    return sorted(name for name, login in keys.items() if accepts(cluster, login))


@pytest.mark.parametrize("options", [(), ("--only-users",)], ids=["all", "only users"])
def test_restore_brings_back_users_and_rights_with_new_keys(first, keys, new_cluster, options):
    with new_cluster() as cluster:
        document = json.loads(kvorum("restore", str(first), "--json", *options).out)
        assert document["users"] == list(document["logins"]) == ["rotated-later", "shop"]
        shop = cluster.client().users()[1]
        assert shop == ("shop", {"orders": "write"}, (13,), {"requests": 500})
        assert valid(cluster, keys) == []
        for url in document["logins"].values():
            assert accepts(cluster, re.match("kvorum://(.*):(.*)@", url).groups())


def test_restore_with_keep_keys_brings_back_only_the_unrevoked_keys(first, keys, new_cluster):
    with new_cluster() as cluster:
        result = kvorum("restore", str(first), "--json", "--keep-keys")
        assert json.loads(result.out)["logins"] == {}
        client = cluster.client()
        assert client.users()[1] == ("shop", {"orders": "write"}, (2,), {"requests": 500})
        assert [table.limits for table in client.tables()] == [{}, {"requests": 700}]
        for name in ("leaked", "removed-later", "added-later"):
            add(client, name)
        assert valid(cluster, keys) == ["rotated-later.2", "shop.2"]
        assert kvorum("restore", str(first), "--keep-keys", "--table", "orders").code == 2


def test_restore_in_a_pod_prints_no_key(first, keys, new_cluster, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    with new_cluster() as cluster:
        result = kvorum("restore", str(first))
        assert (result.code, "kvorum://" in result.out + result.err) == (0, False)
        assert valid(cluster, keys) == []
        assert accepts(cluster, login_of(cluster.client().change_user("shop", "key")))


def test_users_of_the_cluster_keep_their_keys_and_its_removals_last(first, keys, new_cluster):
    with new_cluster() as cluster:
        client = cluster.client()
        own = add(client, "shop", rights={"logs": "read"})
        assert "shop: kvorum://" not in kvorum("restore", str(first), "--only-users").out
        assert client.users()[1].rights == {"logs": "read", "orders": "write"}
        client.change_user("rotated-later", "remove")
        for options in ((), ("--keep-keys",)):
            assert kvorum("restore", str(first), "--only-users", *options).code == 0
            assert [user.name for user in client.users()] == ["shop"]
            assert valid(cluster, keys) == ["shop.2"] * len(options)
            assert accepts(cluster, own) == (not options)  # The backup has revoked key 1.


def test_keep_keys_joins_a_key_without_a_salt_to_that_of_the_same_user(new_cluster, tmp_path):
    with new_cluster(seed=1) as cluster:
        for node in running_nodes(cluster):
            node.tables.learn([], [AclRegister("shop", "", 1, 1, 1)])
        assert kvorum("backup", str(tmp_path)).code == 0
    with new_cluster() as cluster:
        own = add(cluster.client(), "shop")
        assert kvorum("restore", str(tmp_path), "--keep-keys").code == 0
        assert accepts(cluster, own)
        assert accepts(cluster, ("shop.1", key_of(SECRET, "shop", 1)))


@pytest.mark.parametrize(
    ("secret", "warning"), [(b"other", "different cluster.pem"), (b"", "without TLS")]
)
def test_restore_says_when_the_old_user_keys_no_longer_work(first, new_cluster, secret, warning):
    with new_cluster(secret) as cluster:
        result = kvorum("restore", str(first), "--only-users", "--keep-keys")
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
            assert cluster.client().users() == [("shop", restored, (12,), {"requests": 500})]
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
        assert (result.code, "contains no users" in result.err) == (0, True)


def test_backup_protects_its_user_list_and_stores_no_secret_keys(first, keys):
    text = first.read_text()
    assert first.stat().st_mode & 0o077 == 0
    assert not any(key in text for _, key in keys.values())
    assert key_of(SECRET, OWNER, 0) not in text
    assert "shop" not in kvorum("backup", "list", str(first.parent), "--json").out
    assert read_manifest(first).users.has_removed
    first.write_text(text.replace('"leaked"', '"leaker"'))
    assert "has been changed" in kvorum("backup", "verify", str(first)).err


def test_restore_point_has_the_users_of_its_time_without_keys_revoked_later(new_cluster, tmp_path):
    with new_cluster(seed=1) as cluster, closing(SteppedService(cluster, tmp_path)) as backup:
        backup.mark()
        keys = {name: add(backup.client, name) for name in ("shop", "removed-later")}
        time = backup.mark()
        backup.client.change_user("removed-later", "remove")
        keys["added-later"] = add(backup.client, "added-later")
        backup.mark()
    with new_cluster() as cluster:
        assert kvorum("restore", str(tmp_path), "--at", time.isoformat(), "--keep-keys").code == 0
        assert valid(cluster, keys) == ["shop"]


@pytest.mark.parametrize("options", [(), ("--keep-keys",)], ids=["new keys", "saved keys"])
def test_existing_user_gets_no_right_of_a_removed_namesake(new_cluster, tmp_path, options):
    with new_cluster(seed=1) as cluster:
        client = cluster.client()
        add(client, "shop", rights={"salaries": "admin"})
        client.change_user("shop", "remove")
        add(client, "shop", rights={"orders": "read"})
        assert kvorum("backup", str(tmp_path)).code == 0
    with new_cluster() as cluster:
        add(cluster.client(), "shop")
        assert kvorum("restore", str(tmp_path), *options).code == 0
        assert cluster.client().users()[0].rights == {"orders": "read"}
