"""What the Helm chart renders, and which values it rejects. These tests need no control plane."""

import os
import subprocess

import pytest
import yaml

from kvorum.base.config import NodeConfig, check_config
from kvorum.evaluate.daily_cycle import SCALE_DOWN, SCALE_UP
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
        ("podSecurityContext=null", "--reset-then-reuse-values"),
        ("securityContext=null", "--reset-then-reuse-values"),
        ("replicaCount=5", "replicaCount"),
        ("partitions=1000", "partitions"),
        ("engine=memory", "engine"),
        ("storage.size=20GB", "size"),
        ("users.shop.writes={carts}", "writes"),
        ("autoscaling.minReplicas=2", "minReplicas"),
        ("autoscaling.enabled=true,autoscaling.minReplicas=20", "maxReplicas"),
        ("autoscaling.enabled=true,partitions=64", "partitions"),
    ],
)
def test_wrong_value_is_rejected(values: str, named: str) -> None:
    result = template(values)
    assert result.returncode
    assert named in result.stderr


def test_autoscaler_owns_the_replica_count_and_does_not_shrink_by_default() -> None:
    rendered = specs("autoscaling.enabled=true,monitoring.podMonitor.enabled=true")
    assert "replicas" not in rendered["StatefulSet"]
    behavior = rendered["HorizontalPodAutoscaler"]["behavior"]
    assert behavior["scaleDown"]["selectPolicy"] == "Disabled"
    [endpoint] = rendered["PodMonitor"]["podMetricsEndpoints"]
    assert endpoint["basicAuth"]["password"]["name"] == "shop-kvorum-user-prometheus"


def test_daily_cycle_is_simulated_with_the_defaults_of_the_chart() -> None:
    behavior = specs("autoscaling.enabled=true")["HorizontalPodAutoscaler"]["behavior"]
    for direction, simulated in (("scaleUp", SCALE_UP), ("scaleDown", SCALE_DOWN)):
        [policy] = behavior[direction]["policies"]
        window = behavior[direction]["stabilizationWindowSeconds"]
        assert (window, policy["value"], policy["periodSeconds"]) == simulated


@pytest.mark.parametrize(
    ("values", "options"), [("replicas=3", []), ("engine=lmdb", ["--engine=lmdb"])]
)
def test_node_gets_an_engine_only_if_one_is_chosen_and_has_days_to_convert(values, options) -> None:
    [node] = specs(values)["StatefulSet"]["template"]["spec"]["containers"]
    assert [word for word in node["command"] if word.startswith("--engine")] == options
    probe = node["startupProbe"]
    assert probe["periodSeconds"] * probe["failureThreshold"] >= 7 * 24 * 3600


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


def test_security_context_of_every_pod_is_a_value() -> None:
    rendered = specs(
        "backup.enabled=true,podSecurityContext.runAsUser=null,podSecurityContext.fsGroup=null,"
        "securityContext.runAsGroup=7"
    )
    for kind in ("StatefulSet", "Deployment", "Job"):
        pod = rendered[kind]["template"]["spec"]
        assert set(pod["securityContext"]) == {
            "runAsNonRoot",
            "fsGroupChangePolicy",
            "seccompProfile",
        }
        for container in pod["containers"] + pod.get("initContainers", []):
            assert container["securityContext"]["runAsGroup"] == 7


@pytest.mark.parametrize("mode", ["required", "optional", "disabled"])
def test_nodes_accept_the_names_of_their_services_unless_tls_is_required(mode: str) -> None:
    values = f"tls.mode={mode},tls.extraHosts={{db.example,::1}},settings.http_hosts=own.example"
    [node] = specs(values)["StatefulSet"]["template"]["spec"]["containers"]
    [hosts] = [entry["value"] for entry in node["env"] if entry["name"] == "KVORUM_HTTP_HOSTS"]
    assert ("--allow-insecure-network" in node["command"]) == (mode != "required")
    if mode == "required":
        assert hosts == "own.example"
    else:
        assert {"shop-kvorum-ready.default", "db.example", "own.example"} < {*hosts.split(",")}
        check_config(NodeConfig(http_hosts=hosts.replace("$(POD_NAME)", "shop-kvorum-0")))
