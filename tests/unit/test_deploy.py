"""The files in ``deploy`` are valid, and refer only to metrics and options that exist."""

import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvorum.api.admin.metrics.catalog import describe
from kvorum.cli.backup.create import backup
from kvorum.cli.framework.parser import parameters_of, parse
from kvorum.cli.node.serve import serve
from tests.support.processes.container import CONTAINERFILE, instructions, texts_of
from tests.support.requirements import requires

DEPLOY = Path(__file__).parents[2] / "deploy"
OPERATE = DEPLOY.parent / "docs" / "operate"
DASHBOARD = json.loads((DEPLOY / "grafana" / "kvorum.json").read_text())
RULES = DEPLOY / "prometheus" / "kvorum.rules.yml"
UNIT = DEPLOY / "systemd" / "kvorum@.service"
# Metrics that come from the Prometheus client library or from Prometheus itself.
EXTERNAL_METRICS = {"up", "process_cpu_seconds_total", "process_resident_memory_bytes"}
METRICS = {one.name: one for one in describe()}


def rules() -> list[dict[str, Any]]:
    return [
        rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]
    ]


def alerts() -> list[dict[str, Any]]:
    return [rule for rule in rules() if "alert" in rule]


def expressions() -> Iterator[str]:
    for panel in DASHBOARD["panels"]:
        for target in panel["targets"]:
            yield target["expr"]
    for variable in DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            yield variable["query"]["query"]
    for rule in rules():
        yield rule["expr"]
    for page in sorted(OPERATE.parent.rglob("*.md")):
        for block in re.findall(r"```promql\n(.*?)\n *```", page.read_text(encoding="utf-8"), re.S):
            yield from (line.partition("#")[0].strip() for line in block.splitlines())


@pytest.mark.parametrize("expression", list(expressions()))
def test_monitoring_queries_use_existing_metrics_and_labels_correctly(expression: str) -> None:
    names = re.findall(r"\b(?:kvorum|process|python)_[a-z_]+|\bup\b", expression)
    recorded = set(re.findall(r"kvorum:\w+", expression))
    assert names or recorded
    assert recorded <= {rule.get("record") for rule in rules()}
    assert expression.count("(") == expression.count(")")
    for name in names:
        if name in EXTERNAL_METRICS:
            continue
        plain = re.sub(r"_(bucket|count|sum)$", "", name)
        metric = METRICS.get(name) or METRICS[plain]
        assert (metric.kind == "histogram") == (name not in METRICS)
        if metric.kind in ("counter", "histogram") and name in expression.split("label_values")[0]:
            assert re.search(rf"(rate|increase)\({name}", expression), f"{name} only ever grows"
        for used in re.findall(rf"{name}\{{([^}}]*)\}}", expression):
            labels = set(re.findall(r"(\w+)(?:=~|!=|=)", used))
            assert labels <= {*metric.labels, "job", "instance"}, expression


def test_dashboard_panels_are_unique_and_do_not_overlap() -> None:
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    assert all(panel["title"] and panel["description"] for panel in panels)
    occupied: set[tuple[int, int]] = set()
    for panel in panels:
        position = panel["gridPos"]
        assert position["x"] + position["w"] <= 24
        cells = {
            (x, y)
            for x in range(position["x"], position["x"] + position["w"])
            for y in range(position["y"], position["y"] + position["h"])
        }
        assert not cells & occupied, f"{panel['title']} lies over another"
        occupied |= cells


def test_every_alert_has_all_required_annotations() -> None:
    names = [alert["alert"] for alert in alerts()]
    assert len(set(names)) == len(names) > 8
    for alert in alerts():
        assert alert["labels"]["severity"] in ("warning", "critical")
        assert set(alert["annotations"]) == {"summary", "description", "action", "runbook"}


def test_runbook_has_exactly_one_entry_for_each_alert() -> None:
    page = "docs/reference/alerts.md"
    runbook = (DEPLOY.parent / page).read_text()
    entries = re.findall(r"^## (\w+)\n\n\*\*(\w+)", runbook, re.MULTILINE)
    assert len(entries) == runbook.count("\n## ")
    assert sorted(entries) == sorted(
        (alert["alert"], alert["labels"]["severity"].capitalize()) for alert in alerts()
    )
    for alert in alerts():
        assert alert["annotations"]["runbook"] == f"{page}#{alert['alert'].lower()}"


@requires("promtool")
def test_promtool_accepts_the_alert_rules() -> None:
    result = subprocess.run(
        ["promtool", "check", "rules", str(RULES)], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert f"{len(rules())} rules found" in result.stdout


@requires("systemd-analyze")
@pytest.mark.parametrize("name", ["kvorum@a.service", "kvorum-backup.service"])
def test_systemd_verifier_accepts_the_unit_file(name: str, tmp_path: Path) -> None:
    program = str(Path(sys.executable).parent / "kvorum")
    unit = tmp_path / name
    text = UNIT.with_name(name.replace("@a", "@")).read_text()
    unit.write_text(text.replace("/opt/kvorum/bin/kvorum", program))
    result = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(unit)],
        capture_output=True,
        text=True,
        check=False,
    )
    ours = [line for line in result.stderr.splitlines() if "kvorum" in line]
    assert ours == [], "\n".join(ours)


def test_systemd_unit_and_manual_use_valid_serve_options() -> None:
    (command,) = re.findall(r"^ExecStart=\S+ (.*)$", UNIT.read_text(), re.MULTILINE)
    _check_command(command.split())
    text = (OPERATE / "cluster.md").read_text()
    commands = re.findall(r"^ *kvorum (serve .*)$", text, re.MULTILINE)
    assert commands
    for typed in commands:
        _check_command(typed.split())


def test_systemd_restarts_a_node_unless_its_settings_are_invalid() -> None:
    """Other failures, such as a port in use or an unavailable database server, may be transient."""
    assert re.findall(r"^RestartPreventExitStatus=(.*)$", UNIT.read_text(), re.M) == ["2"]


def test_systemd_does_not_wait_for_a_node_that_may_be_converting_its_store() -> None:
    """With this type, the start timeout ends as soon as the program has been executed."""
    assert re.findall(r"^Type=(.*)$", UNIT.read_text(), re.M) == ["exec"]


def test_systemd_unit_accepts_extra_options_from_an_environment_file() -> None:
    unit = UNIT.read_text()
    assert re.search(r"^ExecStart=.* \$KVORUM_OPTIONS$", unit, re.MULTILINE)
    assert unit.index("Environment=KVORUM_OPTIONS=\n") < unit.index("EnvironmentFile=")
    assert "KVORUM_OPTIONS=--secure /etc/kvorum/cluster.pem" in (DEPLOY / "README.md").read_text()


def test_container_runs_one_node_as_a_non_root_user() -> None:
    known = {
        "FROM",
        "COPY",
        "RUN",
        "USER",
        "VOLUME",
        "EXPOSE",
        "STOPSIGNAL",
        "HEALTHCHECK",
        "ENTRYPOINT",
        "ENV",
        "WORKDIR",
    }
    container_instructions = instructions()
    assert {name for name, _ in container_instructions} <= known
    by_name = dict(container_instructions)
    assert by_name["USER"].isdecimal(), "a host cannot see of a name that it is not root"
    assert by_name["USER"] != "0"
    assert [name for name, _ in container_instructions].index("USER") < [
        name for name, _ in container_instructions
    ].index("VOLUME")
    for name, text in container_instructions:
        if name in ("RUN", "ENTRYPOINT", "VOLUME"):
            assert isinstance(json.loads(text), list), f"{name} needs no shell"
    check = json.loads(by_name["HEALTHCHECK"].partition("CMD ")[2])
    compile(check[2], "healthcheck", "exec")
    _check_command(json.loads(texts_of("ENTRYPOINT")[0])[1:])


@pytest.mark.parametrize("status", [200, 503])
def test_health_check_asks_the_node_even_if_a_proxy_is_set(status: int) -> None:
    class Node(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            # A request to a proxy has the whole URL as its path.
            self.send_response(status if self.path == "/health/live" else 502)
            self.end_headers()

    program = json.loads(texts_of("HEALTHCHECK")[0].partition("CMD ")[2])[2]
    with HTTPServer(("127.0.0.1", 0), Node) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        address = f"127.0.0.1:{server.server_port}"
        proxy = dict.fromkeys(("http_proxy", "https_proxy"), f"http://{address}")
        done = subprocess.run(
            [sys.executable, "-c", program.replace("127.0.0.1:7490", address)],
            env=os.environ | proxy | {"no_proxy": "127.0.0.0/8", "NO_PROXY": ""},
            capture_output=True,
            check=False,
        )
        server.shutdown()
    assert (done.returncode == 0) == (status == 200)


def test_one_compose_service_builds_the_image_for_all_services() -> None:
    services = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text())["services"]
    assert {service["image"] for service in services.values()} == {"kvorum"}
    assert [name for name, service in services.items() if "build" in service] == ["found"]
    others = [service for name, service in services.items() if name != "found"]
    assert {service["pull_policy"] for service in others} == {"never"}
    assert all("found" in service["depends_on"] for service in others)


def test_compose_nodes_are_secure_unless_the_insecure_file_is_added() -> None:
    base, overlay = (
        yaml.safe_load((DEPLOY / "compose" / name).read_text())["services"]
        for name in ("compose.yaml", "insecure.yaml")
    )
    for name in base.keys() - {"found"}:
        secure, insecure = set(base[name]["command"]), set(overlay[name]["command"])
        assert insecure - secure == {"--allow-insecure-network"}
        assert secure - insecure == {"--secure=/founding/cluster.pem"}


def test_compose_uses_valid_serve_options() -> None:
    services = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text())["services"]
    for name in services.keys() - {"found"}:
        words = " ".join([*services[name]["entrypoint"], *services[name]["command"]]).split()
        _check_command(words[words.index("serve") :])


def test_hadolint_accepts_the_containerfile() -> None:
    hadolint = Path(sys.executable).with_name("hadolint")
    result = subprocess.run(
        [hadolint, "--no-color", CONTAINERFILE], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_backup_unit_uses_the_expected_backup_command() -> None:
    unit = UNIT.with_name("kvorum-backup.service").read_text()
    (typed,) = re.findall(r"^ExecStart=\S+ (.*)$", unit, re.MULTILINE)
    command, *words = typed.split()
    assert command == "backup"
    assert parse(backup, words) == parse(backup, ["/backup", "--continuous", "--keep", "35d"])


def _check_command(words: list[str]) -> None:
    """Check that a ``kvorum serve`` command line uses only options that exist."""
    assert words[0] == "serve"
    known = {option for parameter in parameters_of(serve) for option in parameter.options}
    assert {word.partition("=")[0] for word in words if word.startswith("--")} <= known
