"""A revoked key stays revoked, and a new key is new, after a failover or a restore.

Each scenario takes its expectation from the results of calls, and must catch a planted mistake.
"""

import pytest

from kvorum.backup import saved_users as restored_users
from kvorum.errors import OutcomeUnknown
from kvorum.model.users import AccessLevel
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.protocol.tables.user_requests import Accounts
from kvorum.testing import Cluster
from tests.simulation.mistakes.access import (
    confirms_a_revocation_without_a_majority,
    issues_keys_without_a_salt,
)
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.simulated_users import admitting, login_of, manage_users

WRITING = RequiredRight(AccessLevel.WRITE, "orders")
REVOCATIONS = {
    "user": lambda client: client.change_user("shop", "remove"),
    "key": lambda client: client.change_user("shop", "end", serial=1),
    "right": lambda client: client.change_user("shop", "set", rights={"orders": "read"}),
}


class AccessRegained(AssertionError):
    """A key has access although its revocation succeeded, or although it was never issued here."""


def check_no_access(cluster, login):
    if nodes := admitting(cluster, login, WRITING):
        raise AccessRegained(f"{nodes} accept {login[0]}")


def add_shop(client):
    return login_of(client.change_user("shop", "add", rights={"orders": "write"}))


def succeeds(revoke, client):
    try:
        revoke(client)
    except OutcomeUnknown:
        return False
    return True


def fail_over_to_us(cluster, stopped):
    cluster.kill("abc")
    cluster.start(stopped)
    manage_users(cluster)
    client = cluster.client("d")
    client.recover_topology(regions=["eu"])
    cluster.sleep(5)
    return client


def revoke_and_fail_over(revoke, stopped):
    """Return whether the revocation succeeded while these nodes of the region us were down."""
    with Cluster(regions=("eu", "us")) as cluster:
        manage_users(cluster)
        client = cluster.client()
        leaked = add_shop(client)
        client.change_user("shop", "key")
        assert admitting(cluster, leaked, WRITING) == "abcdef"
        cluster.kill(stopped)
        has_succeeded = succeeds(revoke, client)
        check_no_access(cluster, leaked)  # Even an unknown outcome takes effect at once.
        assert succeeds(revoke, client) == has_succeeded, "a repetition has hidden the doubt"
        client = fail_over_to_us(cluster, stopped)
        if not has_succeeded:
            revoke(client)
        check_no_access(cluster, leaked)
        return has_succeeded


@pytest.mark.parametrize("what", REVOCATIONS)
@pytest.mark.parametrize(("stopped", "is_success"), [("f", True), ("ef", False), ("def", False)])
def test_revocation_succeeds_only_if_it_survives_a_failover(what, stopped, is_success):
    assert revoke_and_fail_over(REVOCATIONS[what], stopped) == is_success


def overlooks_reduced_rights(patch):
    patch.setattr(Accounts, "_is_revocation", lambda self, change: change.what in ("end", "remove"))


@pytest.mark.parametrize(
    ("mistake", "what"),
    [(confirms_a_revocation_without_a_majority, "user"), (overlooks_reduced_rights, "right")],
)
def test_failover_scenario_catches_a_premature_success(mistake, what, monkeypatch):
    mistake(monkeypatch)
    with pytest.raises(AccessRegained):
        revoke_and_fail_over(REVOCATIONS[what], "def")


@pytest.mark.parametrize("what", REVOCATIONS)
def test_repeated_revocation_succeeds_once_the_nodes_are_back(what):
    with Cluster() as cluster:
        manage_users(cluster)
        client = cluster.client()
        leaked = add_shop(client)
        client.change_user("shop", "key")
        cluster.kill("bc")
        assert not succeeds(REVOCATIONS[what], client)
        # Changes that take no access away need no majority.
        client.change_user("till", "add")
        client.change_user("till", "set", rights={"orders": "read"}, limits={"requests": 1})
        cluster.start("b")
        manage_users(cluster)
        assert succeeds(REVOCATIONS[what], client)
        check_no_access(cluster, leaked)


def add_again_after_a_failover():
    with Cluster(regions=("eu", "us")) as cluster:
        manage_users(cluster)
        cluster.kill("def")
        leaked = add_shop(cluster.client())
        new = add_shop(fail_over_to_us(cluster, "def"))
        assert (new[0], admitting(cluster, new, WRITING)) == (leaked[0], "def")
        check_no_access(cluster, leaked)


def test_key_that_a_failover_has_lost_is_not_issued_again(monkeypatch):
    add_again_after_a_failover()
    issues_keys_without_a_salt(monkeypatch)
    with pytest.raises(AccessRegained):
        add_again_after_a_failover()


def revoke_and_restore(folder, patch):
    with Cluster() as cluster:
        manage_users(cluster)
        connect_commands_to(cluster, patch)
        leaked = add_shop(cluster.client())
        assert kvorum("backup", str(folder)).code == 0
        cluster.client().change_user("shop", "remove")
    with Cluster() as cluster:
        manage_users(cluster)
        connect_commands_to(cluster, patch)
        assert kvorum("restore", str(folder)).code == 0
        check_no_access(cluster, leaked)


def test_key_that_was_revoked_after_the_backup_is_not_restored(tmp_path, monkeypatch):
    revoke_and_restore(tmp_path / "right", monkeypatch)
    monkeypatch.setattr(restored_users._Plan, "_restored", lambda self, saved: saved)
    with pytest.raises(AccessRegained):
        revoke_and_restore(tmp_path / "mistaken", monkeypatch)


def test_keys_with_one_number_from_both_sides_of_a_network_partition_work_until_revoked():
    with Cluster() as cluster:
        manage_users(cluster)
        add_shop(cluster.client())
        cluster.partition("a", "bc")
        logins = [login_of(cluster.client(node).change_user("shop", "key")) for node in "ab"]
        assert logins[0][0] == logins[1][0] == "shop.2"
        assert [admitting(cluster, login) for login in logins] == ["a", "bc"]
        cluster.heal()
        cluster.sleep(5)
        assert [admitting(cluster, login) for login in logins] == ["abc", "abc"]
        client = cluster.client()
        client.change_user("shop", "end", serial=1)
        client.change_user("shop", "key")
        client.change_user("shop", "end", serial=2)
        assert [admitting(cluster, login) for login in logins] == ["", ""]
