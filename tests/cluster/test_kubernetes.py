"""Runs the commands of ``deploy/kubernetes``, with the TLS component, as ordinary processes.

Each volume is a directory, and each pod has its own address and DNS names.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.processes.host_network import HostNetwork, stop_all
from tests.support.requirements import requires
from tests.support.waiting import wait_until

MANIFESTS = Path(__file__).parents[2] / "deploy" / "kubernetes"
DOMAIN = "kvorum.default.svc"


def pod_spec_with_tls(file: str, kind: str) -> dict[str, Any]:
    """Return a workload's pod template after applying the JSON patches of the TLS component."""
    manifests = yaml.safe_load_all((MANIFESTS / file).read_text())
    # The round trip through JSON separates the lists that YAML anchors share, as Kustomize does.
    [workload] = [json.loads(json.dumps(item)) for item in manifests if item["kind"] == kind]
    for patch in yaml.safe_load((MANIFESTS / "tls" / "kustomization.yaml").read_text())["patches"]:
        if patch["target"] == {"kind": kind, "name": workload["metadata"]["name"]}:
            for operation in yaml.safe_load((MANIFESTS / "tls" / patch["path"]).read_text()):
                apply_operation(workload, operation)
    spec: dict[str, Any] = workload["spec"]["template"]["spec"]
    return spec


def apply_operation(document: Any, operation: dict[str, Any]) -> None:
    *parents, last = [
        int(step) if step.isdecimal() else step for step in operation["path"].split("/")[1:]
    ]
    for step in parents:
        document = document[step]
    if operation["op"] == "test":
        assert document[last] == operation["value"]
    elif operation["op"] == "remove":
        del document[last]
    elif isinstance(document, list):
        document.insert(len(document) if last == "-" else last, operation["value"])
    else:
        document[last] = operation["value"]


class Pod:
    """Starts the containers of one pod."""

    def __init__(self, network: HostNetwork, folder: Path, name: str, spec: dict[str, Any]) -> None:
        self._network = network
        self._folder = folder
        self._name = name
        self.spec = spec
        # A real Service has its own address. Here its name resolves to the first pod.
        service = ["kvorum-ready"] if name == "kvorum-0" else []
        self.address = network.address_of(f"{name}.{DOMAIN}", f"{name}.kvorum", *service)

    def volume(self, name: str) -> Path:
        """Return a volume's directory. All pods share the secret and the config map."""
        is_shared = name in ("cluster-file", "files")
        path = self._folder / name if is_shared else self._folder / self._name / name
        path.mkdir(parents=True, exist_ok=True)
        return path

    def run(self, container: dict[str, Any], *command: str) -> subprocess.Popen[bytes]:
        """Start a container, or run ``command`` in it as ``kubectl exec`` does."""
        mounts = {
            mount["mountPath"]: str(self.volume(mount["name"]))
            for mount in container["volumeMounts"]
        }
        mount_paths = re.compile(f"(?:{'|'.join(mounts)})(?=/|$)")
        fields = {
            "metadata.name": self._name,
            "metadata.namespace": "default",
            "status.podIP": self.address,
        }
        variables = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "443"}

        def expand(text: str) -> str:
            text = mount_paths.sub(lambda path: mounts[path[0]], text)
            return re.sub(r"\$\((\w+)\)", lambda reference: variables[reference[1]], text)

        for variable in container["env"]:
            if "value" in variable:
                variables[variable["name"]] = expand(variable["value"])
            else:
                variables[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        words = [expand(word) for word in command or container["command"]]
        return self._network.start(words, variables, expand(container.get("workingDir", "/")))

    def start(self) -> subprocess.Popen[bytes]:
        for container in self.spec.get("initContainers", ()):
            assert self.run(container).wait() == 0, container["name"]
        return self.execute()

    def execute(self, *command: str) -> subprocess.Popen[bytes]:
        return self.run(self.spec["containers"][0], *command)


@pytest.fixture
def network(tmp_path: Path) -> Iterator[HostNetwork]:
    network = HostNetwork(tmp_path)
    try:
        yield network
    finally:
        network.close()


# The preStop hook, with a file in place of the Kubernetes API.
PRE_STOP = """
import os, pathlib, runpy, sys
script, stateful_set, data = sys.argv[1:]
pod = runpy.run_path(script)["Pod"]
pod(os.environ["POD_NAME"], stateful_set, os.environ["KVORUM_NODES"], pathlib.Path(data)).stop()
"""


@requires("namespaces")
@pytest.mark.long
def test_kubernetes_cluster_with_tls_can_be_scaled_and_backed_up(
    network: HostNetwork, tmp_path: Path
) -> None:
    spec = pod_spec_with_tls("kvorum.yaml", "StatefulSet")
    pods = [Pod(network, tmp_path, f"kvorum-{number}", spec) for number in range(4)]
    first, files = pods[0], pods[0].volume("files")
    cluster_file, ca = first.volume("cluster-file") / "cluster.pem", tmp_path / "ca.pem"
    shutil.copy(MANIFESTS / "member.py", files)
    members = [f"--node=kvorum-{number}=kvorum-{number}.{DOMAIN}:7401" for number in range(3)]
    assert network.succeeds(
        "kvorum", "init", str(files / "topology.json"), "--partitions=16", *members
    )
    assert network.succeeds("kvorum", "secure", "init", str(cluster_file))
    assert network.succeeds("sh", "-c", f"kvorum secure ca {cluster_file} > {ca}")
    assert network.succeeds("sh", "-c", f"kvorum secure key shop {cluster_file} > {tmp_path}/key")
    user = ["--user", (tmp_path / "key").read_text().strip()]

    def curl(*arguments: str) -> bool:
        return network.succeeds(
            "curl", "--fail", "--silent", "--show-error", "--cacert", str(ca), *arguments
        )

    def wait_until_stable() -> None:
        assert first.execute("kvorum", "status", "--check", "--wait", "2min").wait() == 0

    processes = []
    try:
        processes += [pod.start() for pod in pods[:3]]
        wait_until_stable()
        for name in ("startupProbe", "livenessProbe", "readinessProbe"):
            probe = spec["containers"][0][name]["httpGet"]
            assert curl(f"{probe['scheme']}://{first.address}:7490{probe['path']}")

        assert first.execute("kvorum", "user", "add", "shop", "--write", "default").wait() == 0
        url = "kvorum-ready:7480/tables/default/keys/alice"
        assert curl(*user, "-X", "PUT", "--data", "book", f"https://{url}")
        assert not curl(f"https://{url}")
        assert not curl(f"http://{url}")

        processes.append(fourth := pods[3].start())
        is_member = "kvorum topology | grep ^kvorum-3"
        wait_until(lambda: not first.execute("sh", "-c", is_member).wait(), "no node joins")
        wait_until_stable()
        stateful_set = tmp_path / "set.json"
        stateful_set.write_text(json.dumps({"metadata": {}, "spec": {"replicas": 3}}))
        arguments = ["/etc/kvorum/member.py", stateful_set.as_uri(), "/var/lib/kvorum/node"]
        processes.append(pods[3].execute("python", "-c", PRE_STOP, *arguments))
        assert fourth.wait() == 0

        backup = Pod(network, tmp_path, "backup", pod_spec_with_tls("backup.yaml", "Deployment"))
        processes.append(backup.start())
        has_backup = "kvorum status | grep -i '^last backup'"
        wait_until(lambda: not first.execute("sh", "-c", has_backup).wait(), "there is no backup")
        assert curl(*user, f"https://{url}")
    finally:
        stop_all(processes)
