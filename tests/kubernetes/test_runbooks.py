"""Runs the commands of the runbooks in ``docs/operate/kubernetes.md``."""

import os
import signal
import time
from contextlib import suppress

import pytest

import kvorum
from tests.compatibility.release_order import COMMITS, PREVIOUS
from tests.support.kubernetes import api
from tests.support.kubernetes.installation import SHARED_CORES, Installation
from tests.support.kubernetes.sandbox import claimed_folder
from tests.support.kubernetes.tools import follow_manual

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
VALUES = {f"key-{number}": b"kept" for number in range(50)}


def install_with_data(cluster: Installation, *values: str) -> None:
    cluster.install(*values, *SHARED_CORES)
    cluster.wait_until_settled(3)
    with cluster.connect() as client:
        client.table("default").put_many(VALUES)


def check_data(client: kvorum.Client) -> None:
    assert {key: client.table("default").get(key, r=3).value for key in VALUES} == VALUES


def test_volumes_grow_and_a_lost_zone_is_replaced(cluster: Installation) -> None:
    storage = {"metadata": {"name": "growing"}, "provisioner": "test", "allowVolumeExpansion": True}
    api.call("/apis/storage.k8s.io/v1/storageclasses", "POST", storage)
    install_with_data(cluster, "storage.className=growing")
    before = cluster.pod_ids()
    follow_manual(cluster, "Grow the volumes")
    cluster.wait_until_settled(3)
    assert cluster.pod_ids() == before

    zone = cluster.zones[cluster.pods()["kvorum-2"]["spec"]["nodeName"]]
    volume = claimed_folder(cluster.namespace, "data-kvorum-2")
    os.killpg(cluster.supervisor_pid("kvorum-2"), signal.SIGSTOP)
    follow_manual(cluster, "Replace a lost zone", {"zone-2": f"{zone},owner={cluster.namespace}"})
    cluster.wait_for("new zone", lambda: cluster.topology().named("kvorum-2").zone != zone)
    cluster.wait_until_settled(3)
    assert claimed_folder(cluster.namespace, "data-kvorum-2") != volume
    check = ("kvorum", "status", "--check", "--wait=10min", f"--nodes={','.join(cluster.nodes)}")
    cluster.run("env", f"KVORUM_SECURE={cluster.cluster_file}", *check)
    with cluster.connect() as client:
        check_data(client)
    claims = api.call(f"{cluster.path}/persistentvolumeclaims")["items"]
    assert [claim["spec"]["resources"]["requests"]["storage"] for claim in claims] == ["50Gi"] * 3
    cluster.upgrade("image.tag=v2")  # Helm still owns the fields of the re-created StatefulSet.
    assert cluster.size() == 3


def test_backup_is_restored_into_a_new_release(cluster: Installation) -> None:
    install_with_data(cluster, "backup.enabled=true")
    written = time.time()
    with cluster.connect() as client:
        cluster.wait_for(
            "backup",
            lambda: (period := client.status("kvorum-0").restorable) and period.latest > written,
        )
    (cluster.folder / "values.yaml").write_text(cluster.helm("get", "values", "kvorum", "-oyaml"))
    follow_manual(cluster, "Restore a backup", {"24h": "5m"})
    old, new = (
        api.secret(cluster.namespace, f"{name}-user-app") for name in ("kvorum", "kvorum-new")
    )
    assert new["password"] != old["password"]
    assert "kvorum://" not in cluster.logs()
    assert new["password"] not in cluster.logs()
    moved = new["url"].replace(
        "{username}:{password}".format_map(new), "{username}:{password}".format_map(old)
    )
    with pytest.raises(kvorum.NotAllowed), kvorum.connect(moved, timeout_seconds=60) as client:
        client.tables()
    with kvorum.connect(new["url"], timeout_seconds=60) as client:
        check_data(client)


def test_user_who_leaves_the_values_loses_access_and_returns_with_a_new_key(
    cluster: Installation,
) -> None:
    """The user is removed by the upgrade from the previous release, whose other keys stay valid."""

    def is_accepted(url: str) -> bool:
        with suppress(kvorum.NotAllowed), kvorum.connect(url, timeout_seconds=60) as client:
            return bool(client.tables())
        return False

    values = ",".join(["image.repository=kvorum,partitions=16,replicas=1", *SHARED_CORES])
    old = cluster.chart_of(COMMITS[PREVIOUS.name])
    cluster.install(values, "users.jobs.read={default}", chart=old)
    cluster.wait_until_settled(1)
    app, first = cluster.credentials(), cluster.credentials("jobs")["url"]
    cluster.wait_for("first key", lambda: is_accepted(first))
    cluster.upgrade(f"{values},image.tag=v2", "--reset-values")
    cluster.wait_until_settled(1)
    cluster.wait_for("removal", lambda: not is_accepted(first))
    cluster.upgrade("users.jobs.read={default}")
    cluster.wait_until_settled(1)
    cluster.wait_for("new key", lambda: is_accepted(cluster.credentials("jobs")["url"]))
    assert not is_accepted(first)
    assert cluster.credentials() == app
    assert is_accepted(app["url"])
    assert app["password"] not in cluster.logs()
