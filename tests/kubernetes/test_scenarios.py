"""Long scenarios, which run one at a time in a stage of their own."""

import os
import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from threading import Event

import pytest

import kvorum
from tests.compatibility.release_order import COMMITS, PREVIOUS
from tests.support.kubernetes import api
from tests.support.kubernetes.application import Application
from tests.support.kubernetes.installation import SHARED_CORES, Installation
from tests.support.kubernetes.sandbox import claimed_folder
from tests.support.kubernetes.tools import follow_manual

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


@contextmanager
def heavy_reads(url: str) -> Iterator[None]:
    stopped, keys = Event(), [f"native-{number}" for number in range(300)]

    def read() -> None:
        with kvorum.connect(url) as client:
            while not stopped.is_set():
                client.table("app").get_many(keys)

    with ThreadPoolExecutor(1) as thread:
        reader = thread.submit(read)
        try:
            yield
        finally:
            stopped.set()
        reader.result()


@pytest.mark.speed  # The autoscaler follows the share of time in which the nodes are busy.
def test_autoscaling_upgrade_and_drain_need_no_administrator(cluster: Installation) -> None:
    # Six nodes on a small machine cannot reach the default target, and the default delays are long.
    cluster.install(
        "partitions=64,backup.enabled=true,settings.busy_target_percent=5",
        "autoscaling.enabled=true,autoscaling.maxReplicas=6,autoscaling.scaleUp.afterSeconds=20",
        "autoscaling.scaleDown.enabled=true,autoscaling.scaleDown.afterSeconds=30",
        "autoscaling.scaleDown.periodSeconds=15",
        *SHARED_CORES,
    )
    cluster.wait_until_settled(3)

    def is_restorable(moment: datetime) -> bool:
        with cluster.connect() as client:
            period = client.status("kvorum-0").restorable
        return period is not None and period.latest > moment.timestamp()

    installed = datetime.now(UTC)
    cluster.wait_for("continuous backup", lambda: is_restorable(installed))
    began = datetime.now(UTC)
    with Application(cluster, pause_seconds=1) as application:
        with heavy_reads(application.url):
            cluster.wait_until_settled(6)
        cluster.wait_until_settled(3)
        cluster.upgrade("settings.busy_target_percent=50")
        cluster.wait_until_settled(3)

        # A backup has a gap while its own pod is being moved, so drain another machine first.
        [backup] = api.call(f"{cluster.path}/pods?labelSelector=app=kvorum-backup")["items"]
        machines = {pod["spec"]["nodeName"] for pod in cluster.pods().values()}
        drained = min(machines - {backup["spec"]["nodeName"]})
        cluster.add_machine(f"{drained}-new", cluster.zones[drained])
        cluster.kubectl("drain", drained, "--delete-emptydir-data")
        cluster.wait_until_settled(3)
        ended = datetime.now(UTC)
        cluster.wait_for("backup of the drain", lambda: is_restorable(ended))

        drained = backup["spec"]["nodeName"]
        cluster.add_machine(f"{drained}-new", cluster.zones[drained])
        cluster.kubectl("drain", drained, "--delete-emptydir-data")
        cluster.wait_until_settled(3)
    stopped = datetime.now(UTC)
    cluster.wait_for("backup of the last write", lambda: is_restorable(stopped))
    folder = claimed_folder(cluster.namespace, "kvorum-backup") / "backup"
    periods, rescales = cluster.backup_periods(folder), cluster.events("SuccessfulRescale")
    cluster.note(f"{periods}\n{rescales}")
    assert not application.failures
    directions = re.findall(r"(above|below) target", rescales)
    assert [direction for direction, _ in groupby(directions)] == ["above", "below"]
    assert any(
        datetime.fromisoformat(period["from"]) <= began
        and ended <= datetime.fromisoformat(period["to"])
        for entry in periods
        if (period := entry.get("period"))
    ), periods


def test_pod_that_disappears_is_forgotten_and_can_return(cluster: Installation) -> None:
    cluster.install(
        "replicas=4,settings.replace_after_s=10,settings.forget_after_s=20", *SHARED_CORES
    )
    cluster.wait_until_settled(4)
    with Application(cluster):
        os.killpg(cluster.supervisor_pid("kvorum-3"), signal.SIGSTOP)
        cluster.scale(3)
        cluster.kubectl("delete", "pod", "kvorum-3", "--force", "--grace-period=0")
        cluster.wait_until_settled(3)
        cluster.upgrade("replicas=5")
        cluster.wait_until_settled(5)
    assert "kvorum-3" in cluster.events("DataSetAside")


def test_lost_volume_or_secret_never_creates_a_second_cluster(cluster: Installation) -> None:
    cluster.install("replicas=1")
    cluster.wait_until_settled(1)
    with cluster.connect() as client:
        client.table("default").put("key", b"kept")
    cluster.upgrade("replicas=3")
    cluster.wait_until_settled(3)
    cluster.helm("uninstall", "kvorum")
    cluster.wait_for("end of all pods", lambda: not cluster.pods())

    cluster.kubectl("delete", "pvc/data-kvorum-0", "lease/kvorum")
    cluster.install("replicas=1")
    cluster.wait_for("refusal", lambda: "volume is empty" in cluster.logs("kvorum-0"))
    cluster.helm("uninstall", "kvorum")

    cluster.kubectl("delete", "secret", "kvorum-cluster")
    with pytest.raises(RuntimeError, match="kvorum-bootstrap"):
        cluster.install()
    assert "data-kvorum-1" in cluster.logs("kvorum-bootstrap-*")
    cluster.kubectl("create", "secret", "generic", "kvorum-cluster", "--from-file=cluster.pem")
    cluster.helm("uninstall", "kvorum")
    cluster.install()
    cluster.wait_until_settled(3)
    with cluster.connect() as client:
        cluster.wait_for("data", lambda: client.table("default").get("key").value == b"kept")


def test_upgrades_turn_tls_on_and_refuse_harmful_values(cluster: Installation) -> None:
    cluster.install("tls.mode=disabled,engine=sqlite")
    hidden = cluster.cluster_file.rename(cluster.folder / "unused.pem")
    cluster.wait_until_settled(3)
    for values, cause in (
        ("tls.mode=required", "tls.mode=optional"),
        ("engine=lmdb", "engine=sqlite"),
        ("settings.unheard_of=1", "unheard_of"),
    ):
        with pytest.raises(RuntimeError, match="kvorum-bootstrap"):
            cluster.upgrade(values)
        assert cause in cluster.logs("kvorum-bootstrap-*")
    cluster.upgrade("tls.mode=optional")
    cluster.wait_until_settled(3)
    hidden.rename(cluster.cluster_file)
    with Application(cluster) as application:
        cluster.upgrade("tls.mode=required,users.app.admin={dynamodb.*}")
        cluster.wait_until_settled(3)
    assert not application.failures
    with cluster.connect() as client:
        cluster.wait_for("new rights", lambda: all("app*" not in u.rights for u in client.users()))


def test_previous_release_is_upgraded_without_failed_requests(cluster: Installation) -> None:
    cluster.install(*SHARED_CORES, chart=cluster.chart_of(COMMITS[PREVIOUS.name]))
    cluster.wait_until_settled(3)
    secret, pods = api.secret(cluster.namespace, "kvorum-cluster"), cluster.pod_ids()
    with Application(cluster, pause_seconds=2) as application:
        follow_manual(cluster, "Upgrade and drain")
        cluster.wait_until_settled(3)
    assert not application.failures
    assert pods.isdisjoint(cluster.pod_ids())
    assert api.secret(cluster.namespace, "kvorum-cluster") == secret
    assert not cluster.events("ScaledBack")


def test_lmdb_volumes_of_chart_0_8_0_are_converted(cluster: Installation) -> None:
    """The volumes move to RocksDB, except for one whose node sees too little room."""

    def engines() -> list[str]:
        claims = api.call(f"{cluster.path}/persistentvolumeclaims")["items"]
        return [claim["metadata"]["annotations"]["kvorum/engine"] for claim in claims]

    cluster.install(*SHARED_CORES, chart=cluster.chart_of(COMMITS["0.8.0"]))
    cluster.wait_for("pods", lambda: cluster.stateful_set()["status"].get("readyReplicas") == 3)
    small = claimed_folder(cluster.namespace, "data-kvorum-1") / "node" / "engine-rocksdb"
    small.mkdir()
    cluster.run("mount", "-n", "-t", "tmpfs", "-o", "size=512k,mode=777", "tmpfs", str(small))
    follow_manual(cluster, "Upgrade with all pods stopped")
    cluster.wait_until_settled(3)
    cluster.wait_for("recorded engines", lambda: engines() == ["rocksdb", "lmdb", "rocksdb"])
    with cluster.connect() as client:
        assert "free bytes" in client.status("kvorum-1").conversion_obstacle


def test_pod_that_reaches_no_peer_can_be_deleted(cluster: Installation) -> None:
    cluster.install(*SHARED_CORES)
    cluster.wait_until_settled(3)
    # After a restart, the container finds the other pods at an address where nothing listens.
    pid = cluster.supervisor_pid("kvorum-2")
    hosts = " ".join(node.partition(":")[0] for node in cluster.nodes[:2])
    container_files = Path("/proc", str(pid), "root")
    (container_files / "etc" / "hosts").write_text(f"127.0.0.2 {hosts}\n")
    os.killpg(pid, signal.SIGKILL)
    cluster.wait_for("restart", lambda: cluster.logs("kvorum-2").count('"listening"') == 2)
    cluster.delete_pod("kvorum-2")
    cluster.wait_until_settled(3)
    assert "reaches no other node" in cluster.events("WaitingToStop")
    assert not cluster.events("NodeHung")
