"""A real Prometheus scrapes a cluster with TLS, set up as the manual describes."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from textwrap import dedent
from typing import Any
from urllib.request import ProxyHandler, build_opener

import yaml

from kvorum.cli.cluster.certificates import make_file
from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import NodePorts, NodeProcess, free_ports, port_problem
from tests.support.processes.cluster import KVORUM, running_cluster
from tests.support.processes.ports import free_port_range
from tests.support.requirements import requires
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[2]
FILES = ROOT / "deploy" / "prometheus"
MANUAL = (ROOT / "docs" / "operate" / "monitor.md").read_text()


def block_in_manual(language: str) -> str:
    [block] = re.findall(rf"```{language}\n(.*?)```", MANUAL, re.DOTALL)
    return dedent(block)


def test_manual_shows_the_supplied_configuration() -> None:
    supplied = yaml.safe_load((FILES / "prometheus.yml").read_text())
    del supplied["global"]
    assert yaml.safe_load(block_in_manual("yaml")) == supplied


def api(address: str, path: str) -> Any:
    """Return the data of a Prometheus API response, or None while the server is starting."""
    try:
        with build_opener(ProxyHandler({})).open(f"http://{address}/api/v1/{path}") as response:
            return json.load(response)["data"]
    except OSError:
        return None


def ports_like(node: NodeProcess) -> tuple[int, int]:
    """Return a free native and admin port that are as far apart as those of a node.

    Prometheus would otherwise scrape a port of some other test until the new node has started.
    """
    offset = int(str(node.admin).rpartition(":")[2]) - node.member.port
    return next(
        (port, port + offset)
        for port in free_ports(200)
        if 1024 < port + offset < 65_536 and not port_problem("d", "127.0.0.1", port + offset)
    )


@requires("prometheus", "promtool")
def test_prometheus_follows_the_members_over_tls_and_raises_an_alert(tmp_path: Path) -> None:
    cluster_file = str(tmp_path / "cluster.pem")
    make_file(cluster_file)
    with running_cluster(admin=True, secure=cluster_file) as cluster:
        environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "KVORUM_SECURE": cluster_file,
            "KVORUM_NODES": ",".join(cluster.addresses),
        }
        script = block_in_manual("sh")
        subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, check=True)
        shutil.copy(FILES / "kvorum.rules.yml", tmp_path)
        settings = (FILES / "prometheus.yml").read_text()
        settings = re.sub("15s|30s", "2s", settings)
        settings = settings.replace("10.0.0.1:7490", str(cluster.processes["a"].admin))
        config = tmp_path / "prometheus.yml"
        config.write_text(settings)
        subprocess.run(["promtool", "check", "config", config], check=True)

        address = f"127.0.0.1:{free_port_range(1)}"
        command = [
            "prometheus",
            f"--config.file={config}",
            f"--storage.tsdb.path={tmp_path / 'data'}",
            f"--web.listen-address={address}",
        ]

        def scraped_nodes() -> set[str]:
            data = api(address, "query?query=kvorum_node_info")
            return {series["metric"]["name"] for series in data["result"]} if data else set()

        def machines() -> set[str]:
            data = api(address, "query?query=kvorum:up")
            return {series["metric"]["machine"] for series in data["result"]}

        def rules() -> list[Any]:
            return list(api(address, "rules")["groups"][0]["rules"])

        def summaries() -> set[str]:
            alerts = [alert for rule in rules() for alert in rule.get("alerts", ())]
            return {alert["annotations"]["summary"] for alert in alerts}

        with subprocess.Popen(command) as prometheus:
            try:
                wait_until(lambda: scraped_nodes() == {"a", "b", "c"}, "nodes are not scraped")
                wait_until(lambda: machines() == {"a", "b", "c"}, "machines are not recorded")
                native, admin = ports_like(cluster.processes["a"])
                cluster.add_node("d", Address("127.0.0.1", native), NodePorts(admin=admin))
                wait_until(lambda: scraped_nodes() == set("abcd"), "the new node is not found")
                wait_until(lambda: machines() == set("abcd"), "the new machine is not recorded")
                cluster.kill("c")
                expected = f"{cluster.processes['c'].admin} is unreachable"
                wait_until(lambda: expected in summaries(), "the alert does not become pending")
                assert machines() == set("abcd"), "a dead machine keeps its name"
                remove = [*KVORUM, "remove", "c", "--lost"]
                subprocess.run(remove, env=environment, check=True)
                wait_until(lambda: machines() == set("abd"), "the removed machine is not forgotten")
                wait_until(lambda: expected not in summaries(), "the alert does not end")
                assert {rule["health"] for rule in rules()} == {"ok"}
            finally:
                prometheus.terminate()
