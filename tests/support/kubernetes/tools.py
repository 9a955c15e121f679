"""Deploys the chart without a Helm release, and runs the commands of the manual."""

import json
import re
from pathlib import Path

import yaml

from tests.support.kubernetes import api
from tests.support.kubernetes.installation import CHART, DEPLOY, Installation

MANUAL = DEPLOY.parent / "docs" / "operate" / "kubernetes.md"


def render(cluster: Installation, values: str, chart: Path = CHART) -> list[api.Object]:
    listed = f"--set=image.repository=kvorum,partitions=16,{values}"
    text = cluster.helm("template", "kvorum", str(chart), listed)
    return list(filter(None, yaml.safe_load_all(text)))


def apply(cluster: Installation, items: list[api.Object]) -> None:
    """Apply objects, and wait for their Jobs. Raises ``RuntimeError`` if one fails."""
    (cluster.folder / "applied.yaml").write_text(yaml.safe_dump_all(items))
    cluster.kubectl("apply", "-f", "applied.yaml")
    for item in items:
        if item["kind"] == "Job":
            _wait_for_job(cluster, item["metadata"]["name"])


def _wait_for_job(cluster: Installation, name: str) -> None:
    path = f"/apis/batch/v1/namespaces/{cluster.namespace}/jobs/{name}"
    cluster.wait_for("end of the Job", lambda: api.call(path)["status"].get("conditions"))
    if any("Fail" in each["type"] for each in api.call(path)["status"]["conditions"]):
        raise RuntimeError(cluster.logs(f"{name}-*"))


def sync_like_argo_cd(cluster: Installation, items: list[api.Object]) -> None:
    """Run and delete the hooks, and then apply all other objects except Leases."""
    hooks = [item for item in items if "helm.sh/hook" in item["metadata"].get("annotations", {})]
    apply(cluster, hooks)
    cluster.kubectl("delete", "-f", "applied.yaml")
    apply(cluster, [item for item in items if item not in hooks and item["kind"] != "Lease"])


def follow_manual(
    cluster: Installation, heading: str, replaced: dict[str, str] | None = None
) -> None:
    """Run the code blocks of a section of the manual, in the cluster's namespace."""
    section = MANUAL.read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    script = "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL))
    assert script
    own = {"deploy/helm/kvorum": str(CHART), "-n default": f"-n {cluster.namespace}"}
    for old, new in (own | (replaced or {})).items():
        script = script.replace(old, new)
    config = json.loads((api.state() / "kubeconfig").read_text())
    config["contexts"][0]["context"]["namespace"] = cluster.namespace
    file = api.state() / f"kubeconfig-{cluster.namespace}"
    file.write_text(json.dumps(config))
    cluster.run("env", f"KUBECONFIG={file}", "bash", "-exo", "pipefail", "-c", script)
