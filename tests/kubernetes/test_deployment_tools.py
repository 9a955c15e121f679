"""Helm, Argo CD and kubectl install the chart, and change its size only when they are told to."""

import pytest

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
    with pytest.raises(RuntimeError, match="engine=lmdb"):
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


@pytest.mark.parametrize("tool", ["server", "client", "autoscaled", "kubectl"])
def test_upgrade_from_chart_0_2_0_deletes_no_pod(cluster: Installation, tool: str) -> None:
    old = cluster.check_out("2fed12b") / "deploy" / "helm" / "kvorum"
    if tool == "kubectl":
        sync_like_argo_cd(cluster, render(cluster, NO_NODES, old))
    elif tool == "autoscaled":
        cluster.install(
            NO_NODES, "autoscaling.enabled=true,partitions=128", chart=old, server_side=False
        )
    else:
        cluster.install(NO_NODES, chart=old, server_side=tool == "server")
    cluster.wait_for("pods", lambda: len(cluster.pods()) == 3)
    before = cluster.pod_ids(), api.secret(cluster.namespace, "kvorum-cluster")
    if tool == "kubectl":
        (cluster.folder / "values.yaml").write_text("image: {repository: kvorum}")
        follow_manual(cluster, "Argo CD and kubectl")
        apply(cluster, render(cluster, NO_NODES))
    else:
        cluster.upgrade("backup.keep=7d")
    if tool == "autoscaled":
        cluster.helm("rollback", "kvorum")
    elif tool == "client":
        cluster.upgrade("backup.keep=8d", "--server-side=true")
        cluster.kubectl("annotate", STATEFUL_SET, "kvorum/renders-replicas-")
        cluster.upgrade("backup.keep=9d")
    assert cluster.size() == 3
    assert (cluster.pod_ids(), api.secret(cluster.namespace, "kvorum-cluster")) == before
    if tool in ("server", "client"):
        check_rollback(cluster)
