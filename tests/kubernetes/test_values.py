"""What the Helm chart renders, and which values it rejects. These tests need no control plane."""

import os
import subprocess

import pytest
import yaml

from tests.support.kubernetes.installation import CHART
from tests.support.requirements import KUBERNETES_PROGRAMS, requires

pytestmark = requires("kubernetes")


def template(values: str) -> subprocess.CompletedProcess[str]:
    command = [f"{KUBERNETES_PROGRAMS}/helm", "template", "shop", CHART, "--kubeconfig", os.devnull]
    command.append(f"--set=image.repository=kvorum,{values}")
    return subprocess.run(command, capture_output=True, text=True, check=False)


def specs(values: str) -> dict[str, dict]:
    result = template(values)
    assert result.returncode == 0, result.stderr
    return {item["kind"]: item.get("spec") for item in yaml.safe_load_all(result.stdout) if item}


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("image.repository=", "image.repository"),
        ("replicaCount=5", "replicaCount"),
        ("partitions=1000", "partitions"),
        ("engine=memory", "engine"),
        ("storage.size=20GB", "size"),
        ("users.shop.writes={carts}", "writes"),
    ],
)
def test_wrong_value_is_rejected(values: str, named: str) -> None:
    result = template(values)
    assert result.returncode
    assert named in result.stderr


def test_pod_monitor_has_credentials() -> None:
    rendered = specs("monitoring.podMonitor.enabled=true")
    [endpoint] = rendered["PodMonitor"]["podMetricsEndpoints"]
    assert endpoint["basicAuth"]["password"]["name"] == "shop-kvorum-user-prometheus"


def test_node_requires_tls_and_cannot_read_the_key_of_the_ca() -> None:
    pod = specs("replicas=3")["StatefulSet"]["template"]["spec"]
    [node] = pod["containers"]
    assert "--allow-insecure-network" not in node["command"]
    mounted = {mount["name"] for mount in node["volumeMounts"]}
    secrets = [each.get("secret") for each in pod["volumes"] if each["name"] in mounted]
    assert [item["key"] for each in secrets if each for item in each["items"]] == ["topology.json"]


def test_backup_to_a_bucket_gets_its_secrets_and_no_volume() -> None:
    rendered = specs(
        "backup.enabled=true,backup.url=s3://b/p,backup.credentialsSecret=aws,backup.keySecret=key"
    )
    assert "PersistentVolumeClaim" not in rendered
    [container] = rendered["Deployment"]["template"]["spec"]["containers"]
    assert "s3://b/p" in container["command"]
    assert container["envFrom"] == [{"secretRef": {"name": "aws"}}]
    assert "KVORUM_BACKUP_KEY_FILE" in [variable["name"] for variable in container["env"]]
