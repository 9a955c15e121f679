"""Runs the services of ``deploy/compose`` as ordinary processes, without containers.

The services share a private network, in which each has a host name and an address. As in Compose,
``down`` discards the host names and volumes that the file does not name explicitly.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import yaml

from tests.compatibility.release_order import COMMITS, PREVIOUS
from tests.support.processes.container import texts_of
from tests.support.processes.host_network import HostNetwork, stop_all
from tests.support.requirements import requires
from tests.support.waiting import wait_until

DEPLOY = Path(__file__).parents[2] / "deploy"
SERVICES: dict[str, Any] = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text())[
    "services"
]


class Project:
    """The services of the Compose files, as processes."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._containers: dict[str, subprocess.Popen[bytes]] = {}
        self.use_current_release()
        self.network = HostNetwork(folder)

    def use_release(self, source: Path) -> None:
        """Use the Compose file and the code of an earlier release, which is unpacked there."""
        self.files = source / "deploy" / "compose"
        self.services = yaml.safe_load((self.files / "compose.yaml").read_text())["services"]
        self._variables = {"PYTHONPATH": str(source / "src")}

    def use_current_release(self) -> None:
        self.files, self.services, self._variables = DEPLOY / "compose", SERVICES, {}

    def add_file(self, name: str) -> None:
        """Merge another Compose file: mappings are combined, and other values are replaced."""
        self.services = dict(self.services)
        added = yaml.safe_load((self.files / name).read_text())["services"]
        for service, settings in added.items():
            base = self.services.get(service, {})
            merged = {
                key: base.get(key, {}) | value
                for key, value in settings.items()
                if isinstance(value, dict)
            }
            self.services[service] = base | settings | merged

    def up(self, *profiles: str) -> None:
        """Start the default services and those of ``profiles``, unless they are already running."""
        setup = self.services["first"]["depends_on"]
        for name in setup:
            assert self._run(self.services[name]).wait() == 0
        for name, service in self.services.items():
            is_wanted = name not in setup and set(service.get("profiles", ())) <= set(profiles)
            if is_wanted and name not in self._containers:
                self._containers[name] = self._run(service)

    def run(self, name: str, service: dict[str, Any]) -> subprocess.Popen[bytes]:
        """Start a service of another Compose file, which is reachable under its name."""
        self._containers[name] = self._run(service | {"hostname": name}, is_alone=True)
        return self._containers[name]

    def execute(self, name: str, script: str) -> bool:
        """Return whether a shell script succeeds in a service, as in ``docker compose exec``."""
        command = {"entrypoint": ["sh", "-c"], "command": [script]}
        return self._run(self.services[name] | command).wait() == 0

    def python(self, program: str) -> bool:
        """Return whether a program succeeds in the network of the project."""
        return self.network.succeeds(sys.executable, "-c", program)

    def _run(self, service: dict[str, Any], is_alone: bool = False) -> subprocess.Popen[bytes]:
        """Start a container. With ``is_alone``, its listen addresses are not rewritten."""
        host = service.get("hostname", uuid4().hex[:12])
        address = self.network.address_of(host)
        replacements = {} if is_alone else {"0.0.0.0": address, "127.0.0.1": address}
        volumes = {"/var/lib/kvorum": uuid4().hex}  # The image declares this anonymous volume.
        volumes |= {entry.split(":")[1]: entry.split(":")[0] for entry in service["volumes"]}
        for mount, volume in volumes.items():
            replacements[mount] = str(self._folder / volume)
            (self._folder / volume).mkdir(exist_ok=True)
        pattern = re.compile("|".join(map(re.escape, replacements)))

        def expand(text: str) -> str:
            return pattern.sub(lambda match: replacements[match[0]], text.replace("$$", "$"))

        words = [expand(word) for word in [*service["entrypoint"], *service["command"]]]
        variables = {name: expand(text) for name, text in service.get("environment", {}).items()}
        return self.network.start(words, self._variables | variables | {"HOSTNAME": host})

    def down(self) -> None:
        """Stop and remove all containers."""
        stop_all(self._containers.values())
        self._containers.clear()

    def kvorum(self, *words: str) -> bool:
        """Return whether a command succeeds on the first node."""
        return self.network.succeeds("kvorum", *words, KVORUM_NODES="first:7401")

    def close(self) -> None:
        self.down()
        self.network.close()


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    project = Project(tmp_path)
    try:
        yield project
    finally:
        project.close()


@requires("namespaces")
def test_members_and_data_survive_a_restart_with_docker_compose(project: Project) -> None:
    project.add_file("insecure.yaml")
    project.up()
    wait_until(lambda: project.kvorum("put", "alice", "book", "--w=3"), "it takes no writes")
    project.up("node4")
    project.down()
    project.up("node4")
    wait_until(lambda: project.kvorum("get", "alice", "--r=3"), "the data is gone")
    curl = ("curl", "--fail", "--silent", "http://first:7480/tables/default/keys/alice")
    wait_until(lambda: project.network.succeeds(*curl), "the container's name is refused")
    assert not project.network.succeeds(*curl, "--header", "Host: pages.example:7480")


@requires("namespaces")
def test_compose_file_requires_credentials_that_survive_restarts(
    project: Project, tmp_path: Path
) -> None:
    project.up()
    wait_until_stable = "kvorum status --check --wait 2min --nodes first:7401"
    assert project.execute("first", wait_until_stable)
    add_user = "kvorum user add shop --write default --nodes first:7401"
    assert project.execute("first", f"{add_user} > {tmp_path}/user")
    assert project.execute("first", f"kvorum secure ca > {tmp_path}/ca.pem")
    [credentials] = re.findall(r"kvorum://(shop\.1:[^@]+)@", (tmp_path / "user").read_text())
    curl = ["curl", "--fail", "--silent", "--show-error", "--cacert", str(tmp_path / "ca.pem")]
    url = "first:7480/tables/default/keys/alice"
    put = ["-X", "PUT", "--data", "book"]
    assert project.network.succeeds(*curl, "--user", credentials, *put, f"https://{url}")
    assert not project.network.succeeds(*curl, f"https://{url}")
    assert not project.network.succeeds(*curl, f"http://{url}")
    assert not project.kvorum("get", "alice")
    project.down()
    project.up("node4")
    is_member = "kvorum topology --nodes first:7401 | grep ^node4"
    wait_until(lambda: project.execute("first", is_member), "the fourth node does not join")
    read = [*curl, "--user", credentials, f"https://{url}"]
    wait_until(lambda: project.network.succeeds(*read), "the key no longer works")


@pytest.mark.long
@requires("namespaces")
@requires("history")
@pytest.mark.parametrize(
    ("release", "old_file", "new_file"),
    [
        pytest.param(PREVIOUS.name, "", "", id="secure"),
        pytest.param(PREVIOUS.name, "insecure.yaml", "insecure.yaml", id="open"),
        # Before 0.9.0, a cluster had TLS only with tls.yaml.
        pytest.param("0.8.0", "tls.yaml", "", id="0.8.0-secure"),
        pytest.param("0.8.0", "", "insecure.yaml", id="0.8.0-open"),
        pytest.param("0.8.0", "", "", id="0.8.0-secured"),
    ],
)
def test_installation_of_an_earlier_release_keeps_its_data_and_keys(
    project: Project, tmp_path: Path, release: str, old_file: str, new_file: str
) -> None:
    archive = ["git", "-C", DEPLOY.parent, "archive", COMMITS[release], "src", "deploy"]
    files = subprocess.run(archive, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", tmp_path], input=files, check=True)
    project.use_release(tmp_path)
    if old_file:
        project.add_file(old_file)
    project.up()
    is_healthy = "kvorum status --check --wait 10min --nodes first:7401"
    assert project.execute("first", f"{is_healthy} && kvorum put alice book --nodes first:7401")
    url = "first:7401"
    had_tls = bool(project.services["first"].get("environment", {}).get("KVORUM_SECURE"))
    if had_tls:
        add_user = f"kvorum user add shop --write default --nodes {url} > {tmp_path}/user"
        assert project.execute("first", add_user)
        [url] = re.findall(r"kvorum://\S+", (tmp_path / "user").read_text())
    project.down()

    project.use_current_release()
    if new_file:
        project.add_file(new_file)
    project.up()
    read = "kvorum get alice --r=3 --nodes first:7401 | grep book"
    assert project.execute("first", f"{is_healthy} && {read}")
    is_served = project.network.succeeds("kvorum", "get", "alice", KVORUM_NODES=url)
    assert is_served == (had_tls or new_file == "insecure.yaml")


SCAN = """
import boto3
client = boto3.client(
    "dynamodb", endpoint_url="http://dynamodb:8000", region_name="eu-west-1",
    aws_access_key_id="any", aws_secret_access_key="any",
)
assert client.scan(TableName="carts")["Count"] == 2
"""


@requires("namespaces")
def test_dynamodb_service_is_reachable_by_name_and_has_its_tables_loaded(project: Project) -> None:
    folder = DEPLOY / "compose"
    ((name, service),) = yaml.safe_load((folder / "dynamodb.yaml").read_text())["services"].items()
    ((source, mount, _),) = [volume.split(":") for volume in service["volumes"]]
    command = [word.replace(mount, str(folder / source)) for word in service["command"]]
    image = {"entrypoint": json.loads(texts_of("ENTRYPOINT")[1]), "volumes": []}
    container = project.run(name, service | image | {"command": command})
    connect = "import socket; socket.create_connection(('dynamodb', 8000)).close()"
    wait_until(lambda: project.python(connect), "the port does not open")
    # The first response must already have all items, although the port opens before the load.
    assert project.python(SCAN)
    health_check = json.loads(texts_of("HEALTHCHECK")[0].partition("CMD ")[2])[2]
    wait_until(lambda: project.python(health_check), "the image's health check fails")
    project.down()
    assert container.returncode == 0
