"""One kvorum cluster in a Kubernetes namespace, with machines of its own."""

import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import kvorum
from kvorum.model.cluster.topology import Topology
from kvorum.status.rebalance_progress import planned_transfers
from tests.support.kubernetes import api

DEPLOY = Path(__file__).parents[3] / "deploy"
CHART = DEPLOY / "helm" / "kvorum"
# The pods are not children of the test, so the time that they wait for a CPU cannot be subtracted.
TIMEOUT_SECONDS = 600
STATEFUL_SET = "statefulset/kvorum"
# Many nodes share a few cores. With the defaults, they would keep suspecting each other, and would
# slow down their moves to protect the latency of clients.
SHARED_CORES = (
    "settings.probe_interval_ms=3000,settings.probe_timeout_ms=1500",
    "settings.peer_dead_timeout_ms=20000,settings.reap_interval_ms=10000",
    "settings.background_share_min_percent=40",
)


class Installation:
    def __init__(self, namespace: str, folder: Path) -> None:
        self.namespace = namespace
        self.folder = folder
        self.path = f"/api/v1/namespaces/{namespace}"
        self.nodes = [f"kvorum-{ordinal}.kvorum.{namespace}.svc:7401" for ordinal in range(3)]
        self.cluster_file = folder / "cluster.pem"
        selector = {"scheduler.alpha.kubernetes.io/node-selector": f"owner={namespace}"}
        metadata = {"name": namespace, "annotations": selector}
        api.call("/api/v1/namespaces", "POST", {"metadata": metadata})
        self.zones = {f"{namespace}-{number}": f"zone-{number}" for number in range(3)}
        for machine, zone in self.zones.items():
            self.add_machine(machine, zone)

    def add_machine(self, name: str, zone: str) -> None:
        self.zones[name] = zone
        labels = {
            "owner": self.namespace,
            "kubernetes.io/hostname": name,
            "topology.kubernetes.io/zone": zone,
        }
        status = {
            "capacity": {"cpu": "16", "memory": "64Gi", "pods": "50"},
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        machine = {"metadata": {"name": name, "labels": labels}, "status": status}
        api.call("/api/v1/nodes", "POST", machine)

    def run(self, *command: str) -> str:
        """Return a command's output. Raises ``RuntimeError`` with its message if it fails."""
        self.note(" ".join(command))
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(done.stdout + done.stderr)
        return done.stdout

    def note(self, text: str) -> None:
        with (api.state() / "logs" / self.namespace).open("a") as log:
            log.write(f"{api.now()} {text}\n")

    def _target(self) -> tuple[str, str]:
        return f"--kubeconfig={api.state() / 'kubeconfig'}", f"--namespace={self.namespace}"

    def kubectl(self, *words: str) -> str:
        return self.run("kubectl", *words, *self._target())

    def helm(self, *words: str) -> str:
        return self.run("helm", *words, *self._target())

    def install(self, *values: str, chart: Path = CHART, server_side: bool = True) -> str:
        """Install the chart, in a namespace that admits only unprivileged pods."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api.call(self.path, "PATCH", {"metadata": {"labels": labels}})
        listed = ",".join(["image.repository=kvorum", "partitions=16", *values])
        notes = self.helm(
            "install", "kvorum", str(chart), f"--set={listed}", f"--server-side={server_side}"
        )
        self.fetch_cluster_file()
        return notes

    def fetch_cluster_file(self) -> None:
        self.cluster_file.write_text(api.secret(self.namespace, "kvorum-cluster")["cluster.pem"])

    def check_out(self, commit: str) -> Path:
        """Return a folder with the source and the manifests of an earlier release."""
        archive = str(self.folder / "old.tar")
        self.run("git", "-C", str(DEPLOY.parent), "archive", "-o", archive, commit, "src", "deploy")
        self.run("tar", "-xf", archive)
        return self.folder

    def chart_of(self, commit: str) -> Path:
        """Return the chart of an earlier release, whose pods run that release's source code."""
        old = self.check_out(commit)
        chart = old / "deploy" / "helm" / "kvorum"
        file, anchor = chart / "templates" / "_definitions.tpl", "- {name: POD_UID"
        old_code = f"- {{name: PYTHONPATH, value: {old / 'src'}}}\n{anchor}"
        assert anchor in file.read_text()
        file.write_text(file.read_text().replace(anchor, old_code))
        return chart

    def upgrade(self, values: str, *options: str) -> None:
        self.helm("upgrade", "kvorum", str(CHART), "--reuse-values", f"--set={values}", *options)

    def scale(self, replicas: int) -> None:
        self.kubectl("scale", STATEFUL_SET, f"--replicas={replicas}")

    def delete_pod(self, name: str) -> None:
        self.kubectl("delete", "pod", name, "--wait=false", "--ignore-not-found")

    def pods(self) -> dict[str, api.Object]:
        items = api.call(f"{self.path}/pods?labelSelector=app=kvorum")["items"]
        return {pod["metadata"]["name"]: pod for pod in items}

    def stateful_set(self) -> api.Object:
        return api.call(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/kvorum")

    def size(self) -> int:
        return self.stateful_set()["spec"]["replicas"]

    def pod_ids(self) -> set[str]:
        """Return the unique ids of the pods that are not terminating."""
        pods = [pod["metadata"] for pod in self.pods().values()]
        return {pod["uid"] for pod in pods if "deletionTimestamp" not in pod}

    def supervisor_pid(self, pod: str) -> int:
        [container] = self.pods()[pod]["status"]["containerStatuses"]
        return int(container["containerID"].removeprefix("process://"))

    def node_pid(self, pod: str) -> int:
        pid = self.supervisor_pid(pod)
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())

    def logs(self, pods: str = "*") -> str:
        files = (api.state() / "logs").glob(f"{self.namespace}.{pods}")
        return "".join(file.read_text() for file in files)

    def events(self, reason: str) -> str:
        items = api.call(f"{self.path}/events?fieldSelector=reason={reason}")["items"]
        return "\n".join(f"{item['involvedObject']['name']}: {item['message']}" for item in items)

    def connect(self, timeout_seconds: float = 30) -> kvorum.Client:
        secure = str(self.cluster_file) if self.cluster_file.exists() else ""
        return kvorum.connect(self.nodes, secure=secure, timeout_seconds=timeout_seconds)

    def topology(self) -> Topology:
        with self.connect(timeout_seconds=3) as client:
            return client.learn_topology()

    def backup_periods(self, folder: Path) -> list[api.Object]:
        listed = json.loads(self.run("kvorum", "backup", "list", str(folder), "--json"))
        return [entry for entry in listed if "period" in entry or "gap" in entry]

    def wait_for(self, what: str, holds: Callable[[], object]) -> None:
        deadline, problem = time.monotonic() + TIMEOUT_SECONDS, ""
        while time.monotonic() < deadline:
            try:
                if holds():
                    return self.note(f"reached: {what}")
            except kvorum.KvorumError as error:
                problem = str(error)
            time.sleep(1)
        raise AssertionError(f"no {what}: {problem}\n{self.kubectl('get', 'pods,events')}")

    def credentials(self, user: str = "app") -> dict[str, str]:
        """Return a user's Secret, once the first pod has filled it."""
        name = f"kvorum-user-{user}"
        self.wait_for(f"key of {user}", lambda: api.secret(self.namespace, name))
        return api.secret(self.namespace, name)

    def wait_until_settled(self, replicas: int) -> None:
        """Wait until exactly this many pods are updated, ready and members, and no data moves."""
        names = {f"kvorum-{ordinal}" for ordinal in range(replicas)}
        self.wait_for(
            f"cluster of {replicas}", lambda: self._are_pods(names) and self._are_members(names)
        )

    def _are_pods(self, names: set[str]) -> bool:
        item = self.stateful_set()
        status = item["status"]
        counts = {status.get(key) for key in ("replicas", "readyReplicas", "updatedReplicas")}
        return (
            status.get("observedGeneration") == item["metadata"]["generation"]
            and counts == {len(names)} == {item["spec"]["replicas"]}
            and (pods := self.pods()).keys() == names
            and not any("deletionTimestamp" in pod["metadata"] for pod in pods.values())
        )

    def _are_members(self, names: set[str]) -> bool:
        topology = self.topology()
        return (
            {member.name for member in topology.members} == names
            and all(member.zone and not member.state for member in topology.members)
            and not any(entry.others or entry.keepers for entry in topology.partitions)
            and not any(planned_transfers(topology).values())
        )
