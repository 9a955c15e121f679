"""Helm, Argo CD and kubectl install the chart, and change its size only when they are told to."""

from functools import partial

import pytest

from tests.compatibility.release_order import COMMITS
from tests.support.kubernetes import api
from tests.support.kubernetes.installation import SHARED_CORES, STATEFUL_SET, Installation
from tests.support.kubernetes.tools import apply, follow_manual, render, sync_like_argo_cd

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
# No machine can run such pods, which saves time in tests that concern only their number.
NO_NODES = "resources.requests.cpu=99"
FORCE = ("--server-side=false", "--force-replace")


def test_argo_cd_starts_a_cluster_and_keeps_its_guards(cluster: Installation) -> None:
    sync_like_argo_cd(cluster, render(cluster, ",".join(SHARED_CORES)))
    cluster.fetch_cluster_file()
    cluster.wait_until_settled(3)
    with pytest.raises(RuntimeError, match="engine=rocksdb"):
        sync_like_argo_cd(cluster, render(cluster, "engine=sqlite"))

    cluster.scale(0)
    cluster.wait_for("end of all pods", lambda: not cluster.pods())
    cluster.kubectl("delete", "lease/kvorum", "pvc/data-kvorum-0")
    cluster.scale(1)
    cluster.wait_for("refusal", lambda: "volume is empty" in cluster.logs("kvorum-0"))


def test_kubectl_applies_each_change_of_the_size(cluster: Installation) -> None:
    for replicas in (3, 4, 3):
        apply(cluster, render(cluster, f"{NO_NODES},replicas={replicas}"))
        assert cluster.size() == replicas
    assert api.secret(cluster.namespace, "kvorum-cluster")["topology.json"]
    cluster.scale(5)
    apply(cluster, render(cluster, f"{NO_NODES},image.tag=v2"))
    assert cluster.size() == 5


def check_rollback(cluster: Installation) -> None:
    template = cluster.stateful_set()["spec"]["template"]
    cluster.scale(6)
    cluster.upgrade("image.tag=bad,replicas=7")
    assert cluster.size() == 7
    cluster.helm("rollback", "kvorum")
    assert (cluster.size(), cluster.stateful_set()["spec"]["template"]) == (7, template)


@pytest.mark.parametrize("server_side", [True, False], ids=["server", "client"])
def test_rollback_keeps_the_size(cluster: Installation, server_side: bool) -> None:
    cluster.install(NO_NODES, server_side=server_side)
    check_rollback(cluster)


def test_replacing_the_stateful_set_is_refused_and_deletes_no_pod(cluster: Installation) -> None:
    cluster.install(NO_NODES, server_side=False)
    cluster.scale(4)
    cluster.wait_for("pods", lambda: len(cluster.pods()) == 4)
    pods = cluster.pod_ids()
    with pytest.raises(RuntimeError, match="one pod"):
        cluster.upgrade("image.tag=v2", *FORCE)
    assert (cluster.size(), cluster.pod_ids()) == (4, pods)
    cluster.upgrade("replicas=1")
    assert cluster.size() == 1
    cluster.scale(2)
    cluster.scale(1)


def test_pods_restore_the_size_of_a_replaced_or_recreated_stateful_set(
    cluster: Installation,
) -> None:
    cluster.install("sizePolicy=false", *SHARED_CORES, server_side=False)
    cluster.wait_until_settled(3)
    cluster.scale(4)
    cluster.wait_until_settled(4)
    members = [member.id for member in cluster.topology().members]
    cluster.upgrade("backup.keep=7d", *FORCE)
    cluster.wait_until_settled(4)
    assert "kvorum-3" in cluster.events("ScaledBack")

    cluster.kubectl("delete", STATEFUL_SET, "--cascade=foreground")
    cluster.upgrade("backup.keep=8d")
    cluster.wait_until_settled(4)
    assert [member.id for member in cluster.topology().members] == members
    assert not cluster.events("Scaling")


@pytest.mark.parametrize("tool", ["helm", "argo"])
def test_upgrade_from_chart_0_2_0_is_refused_and_deletes_no_pod(
    cluster: Installation, tool: str
) -> None:
    old = cluster.chart_of(COMMITS["0.2.0"])
    if tool == "argo":
        sync_like_argo_cd(cluster, render(cluster, NO_NODES, old))
        upgrade = partial(sync_like_argo_cd, cluster, render(cluster, NO_NODES))
    else:
        cluster.install(NO_NODES, chart=old, server_side=False)
        upgrade = partial(cluster.upgrade, "image.tag=v2")
    cluster.wait_for("pods", lambda: len(cluster.pods()) == 3)
    pods = cluster.pod_ids()
    with pytest.raises(RuntimeError, match="all pods stopped"):
        upgrade()
    assert (cluster.size(), cluster.pod_ids()) == (3, pods)


@pytest.mark.parametrize(
    ("release", "cause"), [("0.2.0", "chart 0.2.0"), ("0.8.0", "before 0.9.0")], ids=["2", "8"]
)
def test_old_release_is_upgraded_only_with_all_pods_stopped(
    cluster: Installation, release: str, cause: str
) -> None:
    cluster.install(*SHARED_CORES, chart=cluster.chart_of(COMMITS[release]), server_side=False)
    cluster.wait_for("pods", lambda: cluster.stateful_set()["status"].get("readyReplicas") == 3)
    login = (f"KVORUM_NODES={','.join(cluster.nodes)}", f"KVORUM_SECURE={cluster.cluster_file}")
    old_command = ("env", f"PYTHONPATH={cluster.folder / 'src'}", *login, "kvorum")
    cluster.run(*old_command, "status", "--check", "--wait=10min")
    cluster.run(*old_command, "put", "key", "kept")
    pods, secret = cluster.pod_ids(), api.secret(cluster.namespace, "kvorum-cluster")

    with pytest.raises(RuntimeError) as refusal:
        cluster.upgrade("image.tag=v2")
    assert cause in f"{refusal.value} {cluster.logs('kvorum-bootstrap-*')}"
    assert cluster.pod_ids() == pods

    follow_manual(cluster, "Upgrade with all pods stopped")
    cluster.wait_until_settled(3)
    assert api.secret(cluster.namespace, "kvorum-cluster") == secret
    with cluster.connect() as client:
        assert client.table("default").get("key").value == b"kept"
