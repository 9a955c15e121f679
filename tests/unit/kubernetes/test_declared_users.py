"""The first pod keeps the cluster's users and their Secrets in line with the chart's values."""

from base64 import b64decode

import pytest

from kvorum.client.net.credentials import read_connection_config, read_users_key
from kvorum.errors import OutcomeUnknown
from kvorum.kubernetes.declared_users import apply_users
from kvorum.kubernetes.user_secrets import create_secrets, publish_keys
from kvorum.server.tls.certificates import new_cluster
from kvorum.testing import Cluster
from tests.support.fakes.kubernetes_api import FakeApi
from tests.support.simulated_users import login_of, manage_users

APP = {"app": {"write": ["*"]}}
JOBS = {"jobs": {"read": ["orders"]}}
CLAIM = "persistentvolumeclaims/data-db-0"


@pytest.fixture
def file(tmp_path):
    (tmp_path / "cluster.pem").write_bytes(new_cluster().encode())
    return str(tmp_path / "cluster.pem")


@pytest.fixture
def cluster(file):
    with Cluster() as cluster:
        manage_users(cluster, read_users_key(file))
        yield cluster


def names(client):
    return [user.name for user in client.users()]


def fields_of(api, user):
    data = api.get(f"secrets/db-user-{user}").get("data", {})
    return {field: b64decode(text).decode() for field, text in data.items()}


@pytest.mark.parametrize("lost", ["leases/db", CLAIM])
def test_only_users_that_were_declared_earlier_are_removed(cluster, lost):
    api, client = FakeApi(), cluster.client()
    api.add(CLAIM)
    client.change_user("operator", "add")
    apply_users(api, "db", client, APP | JOBS)
    assert names(client) == ["app", "jobs", "operator"]
    del api.objects[lost]
    apply_users(api, "db", client, APP)
    assert names(client) == ["app", "operator"]
    client.change_user("jobs", "add")  # The name no longer belongs to the chart.
    apply_users(api, "db", client, APP)
    assert names(client) == ["app", "jobs", "operator"]


def test_unconfirmed_removal_is_repeated_and_delays_no_other_change(cluster):
    api, client = FakeApi(), cluster.client()
    apply_users(api, "db", client, APP)
    cluster.kill("bc")
    for _ in range(2):
        with pytest.raises(OutcomeUnknown):
            apply_users(api, "db", client, JOBS)
        assert names(client) == ["jobs"]
    cluster.start("b")
    manage_users(cluster)
    apply_users(api, "db", client, JOBS)
    assert api.get("leases/db")["metadata"]["annotations"] == {"kvorum/users": "jobs"}


def test_secret_has_the_newest_key_and_is_emptied_for_a_new_cluster(cluster, file):
    api, client = FakeApi(), cluster.client()
    create_secrets(api, "db", APP, is_new_cluster=True)
    publish_keys(api, "db", client, APP, file)
    assert fields_of(api, "app") == {}
    for actions in (["add"], ["key"], ["remove", "add"]):
        login = login_of([client.change_user("app", action) for action in actions][-1])
        publish_keys(api, "db", client, APP, file)
        fields = fields_of(api, "app")
        url = read_connection_config(fields["url"])
        assert (fields["username"], fields["password"]) == (url.user, url.key) == login
    before = api.get("secrets/db-user-app")
    create_secrets(api, "db", APP, is_new_cluster=False)
    publish_keys(api, "db", client, APP, file)
    assert api.get("secrets/db-user-app") == before
    create_secrets(api, "db", APP, is_new_cluster=True)
    assert fields_of(api, "app") == {}
