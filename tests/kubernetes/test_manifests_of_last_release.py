"""The rendered chart takes over a cluster that the plain manifests of 0.8.0 have created."""

import json
import re
import textwrap

import pytest
import yaml

import kvorum
from tests.compatibility.release_order import COMMITS
from tests.support.kubernetes.installation import Installation
from tests.support.kubernetes.sandbox import claimed_folder
from tests.support.kubernetes.tools import MANUAL, follow_manual

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
SECTION = "Replace the manifests of 0.8.0"


def apply_old_manifests(cluster: Installation, has_tls: bool) -> None:
    """Start four nodes and the backup service of 0.8.0, as its ``deploy/README.md`` describes."""
    old = cluster.check_out(COMMITS["0.8.0"])
    folder, old_code = old / "deploy" / "kubernetes", f"PYTHONPATH={old / 'src'}"
    variable = f"env:\n            - {{name: PYTHONPATH, value: {old / 'src'}}}\n"
    for name, before, after in (
        ("kustomization.yaml", "# components:", "components:" if has_tls else "#"),
        ("kustomization.yaml", "# - backup", "- backup"),
        ("kustomization.yaml", "count: 3", "count: 4"),
        ("kvorum.yaml", "env:\n", variable),
        ("backup.yaml", "env:\n", variable),
        ("backup.yaml", " /backup", " /var/lib/backup"),  # The stand-in cannot mount /backup.
    ):
        text = (folder / name).read_text()
        assert before in text
        (folder / name).write_text(text.replace(before, after))
    members = [f"--node=kvorum-{ordinal}={node}" for ordinal, node in enumerate(cluster.nodes)]
    topology = str(folder / "topology.json")
    cluster.run("env", old_code, "kvorum", "init", topology, "--partitions=16", *members)
    if has_tls:
        cluster.run("env", old_code, "kvorum", "secure", "init", "cluster.pem")
        cluster.kubectl("create", "secret", "generic", "kvorum-tls", "--from-file=cluster.pem")
    cluster.kubectl("apply", "-k", str(folder))


def disks_of(cluster: Installation) -> dict[int, str]:
    """Return each member's disk. Its zone can change, because a new pod may get another machine."""
    return {member.id: member.disk for member in cluster.topology().members}


@pytest.mark.parametrize("mode", ["required", "disabled"])
def test_upgrade_keeps_the_members_the_data_and_the_keys(cluster: Installation, mode: str) -> None:
    has_tls = mode == "required"
    apply_old_manifests(cluster, has_tls)
    cluster.wait_until_settled(4)
    url = ",".join(cluster.nodes)
    with cluster.connect() as client:
        client.table("default").put("key", b"kept")
        cluster.wait_for("continuous backup", lambda: client.status("kvorum-0").restorable)
    volume = claimed_folder(cluster.namespace, "kvorum-backup")
    cluster.wait_for("saved log", lambda: cluster.backup_periods(volume))
    if has_tls:
        login = (f"KVORUM_NODES={url}", f"KVORUM_SECURE={cluster.cluster_file}")
        added = cluster.run("env", *login, "kvorum", "user", "add", "app", "--read=default")
        [url] = re.findall(r"kvorum://\S+", added)
    disks = disks_of(cluster)

    [example] = re.findall(r"```yaml\n(.*?)```", MANUAL.read_text().split(SECTION)[1], re.DOTALL)
    values = yaml.safe_load(textwrap.dedent(example)) | {"replicas": 4, "tls": {"mode": mode}}
    (cluster.folder / "values.yaml").write_text(json.dumps(values))
    without_tls = {"kubectl get secret kvorum-tls": "kvorum secure init cluster.pem) #"}
    follow_manual(cluster, SECTION, {} if has_tls else without_tls)
    if not has_tls:
        cluster.cluster_file.unlink()
    follow_manual(cluster, "Argo CD and kubectl")
    cluster.wait_until_settled(4)

    assert disks_of(cluster) == disks
    assert not cluster.events("ScaledBack")
    with kvorum.connect(url, timeout_seconds=60) as client:
        assert client.table("default").get("key").value == b"kept"
    if has_tls:
        with cluster.connect() as client:
            [rights] = [user.rights for user in client.users() if user.name == "app"]
        assert rights == {"default": "read"}
    cluster.wait_for("new backup", lambda: any((volume / "backup").glob("*/*")))
    cluster.run("kvorum", "backup", "verify", str(volume))
    assert cluster.backup_periods(volume)
