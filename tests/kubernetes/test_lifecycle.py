"""Installing, scaling, restarting and uninstalling, with Kubernetes' real controllers."""

import json
import os
import random
import signal
import time

import pytest

import kvorum
from tests.support.kubernetes.application import Application
from tests.support.kubernetes.installation import SHARED_CORES, STATEFUL_SET, Installation
from tests.support.kubernetes.tools import follow_manual

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
SEEDS = range(int(os.environ.get("KVORUM_TEST_SEQUENCES", "1")))
# Later sequences meet the volumes that earlier ones have left behind.
SEQUENCES_PER_CLUSTER = 5
KEYS = [f"key-{number}" for number in range(50)]


def change_at_random(cluster: Installation, replicas: int, seed: int) -> int:
    """Make several changes without waiting for their effects. Return the last replica count."""
    chance = random.Random(seed)
    steps = [
        "scale",
        "scale",
        "delete",
        chance.choice(["scale", "delete"]) if seed % 2 else "rollout",
    ]
    chance.shuffle(steps)
    for step in steps:
        if step == "scale":
            replicas = chance.choice([size for size in (3, 3, 3, 4, 4, 5, 6) if size != replicas])
            cluster.scale(replicas)
        elif step == "delete":
            cluster.delete_pod(f"kvorum-{chance.randrange(replicas)}")
        else:
            cluster.kubectl("rollout", "restart", STATEFUL_SET)
        time.sleep(chance.choice([0, 1, 4, 10]))
    return replicas


@pytest.mark.parametrize("first_seed", SEEDS[::SEQUENCES_PER_CLUSTER])
def test_random_changes_end_with_members_that_match_the_pods(
    cluster: Installation, first_seed: int
) -> None:
    # A pod that is scaled away while it restarts leaves a dead member, which must be forgotten.
    cluster.install(
        "settings.replace_after_s=30,settings.forget_after_s=40,settings.stop_drain_ms=0",
        *SHARED_CORES,
    )
    cluster.wait_until_settled(replicas := 3)
    with Application(cluster, pause_seconds=2):
        for seed in SEEDS[first_seed:][:SEQUENCES_PER_CLUSTER]:
            replicas = change_at_random(cluster, replicas, seed)
            cluster.wait_until_settled(replicas)


def test_reinstalled_chart_finds_its_data_and_keys(cluster: Installation) -> None:
    notes = cluster.install(*SHARED_CORES)
    assert f"https://kvorum-ready.{cluster.namespace}.svc:8000" in notes
    cluster.scale(6)
    cluster.wait_until_settled(6)
    topology, pods = cluster.topology(), cluster.pods()
    zones = {
        each.id: cluster.zones[pods[each.name]["spec"]["nodeName"]] for each in topology.members
    }
    assert {member.id: member.zone for member in topology.members} == zones
    assert all(len({zones[owner] for owner in entry.owners}) == 3 for entry in topology.partitions)
    url = cluster.credentials()["url"]

    def write() -> bool:
        with kvorum.connect(url) as client:
            client.create_table("app", resolution="atomic")
            for key in KEYS:
                client.table("app").update(key, lambda _: b"kept")
        return True

    cluster.wait_for("writes", write)

    cluster.upgrade("backup.keep=7d")
    assert cluster.stateful_set()["spec"]["replicas"] == 6
    cluster.helm("uninstall", "kvorum")
    cluster.wait_for("end of all pods", lambda: not cluster.pods())
    cluster.install(*SHARED_CORES)  # Three pods cannot serve the data of six.
    cluster.wait_until_settled(6)
    assert "kvorum-5" in cluster.events("ScaledBack")
    with kvorum.connect(url, timeout_seconds=60) as client:
        cluster.wait_for("data", lambda: all(client.table("app").get_many(KEYS)))


def test_rendered_chart_waits_for_a_stopped_node_and_removes_a_crashed_one(
    cluster: Installation,
) -> None:
    values = {"image": {"repository": "kvorum"}, "partitions": 16, "backup": {"enabled": True}}
    (cluster.folder / "values.yaml").write_text(json.dumps(values))
    follow_manual(cluster, "Argo CD and kubectl")
    cluster.fetch_cluster_file()
    cluster.scale(4)
    cluster.wait_until_settled(4)
    with pytest.raises(kvorum.KvorumError):
        kvorum.connect(cluster.nodes, secure="")
    with cluster.connect() as client:
        cluster.wait_for("continuous backup", lambda: client.status("kvorum-0").restorable)

    # The pause keeps the node from leaving before it crashes.
    os.kill(pid := cluster.node_pid("kvorum-3"), signal.SIGSTOP)
    cluster.scale(3)
    cluster.wait_for("termination", lambda: "kvorum-3" in cluster.events("WaitingToStop"))
    os.kill(pid, signal.SIGKILL)
    cluster.wait_until_settled(3)

    machines = f"--selector=owner={cluster.namespace}"
    cluster.kubectl("cordon", machines)
    cluster.kubectl("delete", "pod", "kvorum-0")
    pid = cluster.node_pid("kvorum-2")
    cluster.kubectl("rollout", "restart", STATEFUL_SET)
    cluster.wait_for("reason", lambda: "kvorum-0 is unreachable" in cluster.logs("kvorum-2"))
    with cluster.connect() as client:
        cluster.wait_for("write", lambda: client.table("default").put("key", b"x") is not None)
    assert cluster.node_pid("kvorum-2") == pid
    cluster.kubectl("uncordon", machines)
    cluster.wait_for("restart of kvorum-2", lambda: not os.path.exists(f"/proc/{pid}"))
