"""What ``deploy/compose`` comes to, done without containers: each service is a process.

They share a network of their own, in which each has its host name and an address. As in Compose,
``down`` removes containers, and with them host names and data that the file has not named.
"""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import yaml

from tests.support.processes.container import texts_of
from tests.support.requirements import requires
from tests.support.waiting import wait_until

DEPLOY = Path(__file__).parents[2] / "deploy"
SERVICES: dict[str, Any] = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text())[
    "services"
]


class Project:
    """The services of the file, as processes."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._hosts = folder / "hosts"
        self._hosts.touch()
        self._containers: dict[str, subprocess.Popen[bytes]] = {}
        enter = 'ip link set lo up && mount --bind "$1" /etc/hosts && echo && exec sleep infinity'
        self._network = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-c", enter, "sh", str(self._hosts)],
            stdout=subprocess.PIPE,
        )
        assert self._network.stdout is not None
        assert self._network.stdout.read(1) == b"\n"

    def _start(self, words: list[str], **variables: str) -> subprocess.Popen[bytes]:
        bin_folder = str(Path(sys.executable).parent)
        environment = os.environ | {"PATH": f"{bin_folder}:{os.environ['PATH']}"} | variables
        command = ["nsenter", "--net", "--mount", f"--target={self._network.pid}", *words]
        with (self._folder / "log").open("ab") as log:
            return subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    def up(self, *profiles: str) -> None:
        """Start what does not run of the services without a profile, and those of ``profiles``."""
        assert self._run(SERVICES["found"]).wait() == 0
        for name, service in SERVICES.items():
            is_wanted = name != "found" and set(service.get("profiles", ())) <= set(profiles)
            if is_wanted and name not in self._containers:
                self._containers[name] = self._run(service)

    def run(self, name: str, service: dict[str, Any]) -> subprocess.Popen[bytes]:
        """Start a service of another Compose file, which is reachable under its name."""
        self._containers[name] = self._run(service | {"hostname": name}, is_alone=True)
        return self._containers[name]

    def python(self, program: str) -> bool:
        """Return whether a program succeeds in the network of the project."""
        return not self._start([sys.executable, "-c", program], NO_PROXY="*", no_proxy="*").wait()

    def _run(self, service: dict[str, Any], is_alone: bool = False) -> subprocess.Popen[bytes]:
        """Start a container. One that is alone in the network keeps the addresses of the file."""
        host = service.get("hostname", uuid4().hex[:12])
        lines = self._hosts.read_text().splitlines()
        address = next((line.split()[0] for line in lines if line.endswith(f" {host}")), "")
        if not address:
            address = f"127.0.9.{len(lines) + 1}"
            with self._hosts.open("a") as hosts:
                hosts.write(f"{address} {host}\n")
        # The container's own addresses, as the file has them.
        places = {} if is_alone else {"0.0.0.0": address, "127.0.0.1": address}
        volumes = {"/var/lib/kvorum": uuid4().hex}  # which the image declares, without a name
        volumes |= {each.split(":")[1]: each.split(":")[0] for each in service["volumes"]}
        for mount, volume in volumes.items():
            places[mount] = str(self._folder / volume)
            (self._folder / volume).mkdir(exist_ok=True)
        found = re.compile("|".join(map(re.escape, places)))
        words = [
            found.sub(lambda place: places[place[0]], word.replace("$$", "$"))
            for word in [*service["entrypoint"], *service["command"]]
        ]
        return self._start(words, HOSTNAME=host)

    def down(self) -> None:
        """Stop and remove all containers."""
        for container in self._containers.values():
            container.send_signal(signal.SIGTERM)
        for container in self._containers.values():
            container.wait()
        self._containers.clear()

    def kvorum(self, *words: str) -> bool:
        """Return whether a command succeeds on the first node."""
        return not self._start(["kvorum", *words], KVORUM_NODES="first:7401").wait()

    def close(self) -> None:
        self.down()
        self._network.kill()
        self._network.communicate()


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    project = Project(tmp_path)
    try:
        yield project
    finally:
        project.close()


@requires("namespaces")
def test_down_and_up_keep_the_members_and_their_data(project: Project) -> None:
    project.up()
    wait_until(lambda: project.kvorum("put", "alice", "book", "--w=3"), "it takes no writes")
    project.up("node4")
    project.down()
    project.up("node4")
    wait_until(lambda: project.kvorum("get", "alice", "--r=3"), "the data is gone")


SCAN = """
import boto3
client = boto3.client(
    "dynamodb", endpoint_url="http://dynamodb:8000", region_name="eu-west-1",
    aws_access_key_id="any", aws_secret_access_key="any",
)
assert client.scan(TableName="carts")["Count"] == 2
"""


@requires("namespaces")
def test_dynamodb_service_answers_under_its_name_with_its_tables_loaded(project: Project) -> None:
    folder = DEPLOY / "compose"
    ((name, service),) = yaml.safe_load((folder / "dynamodb.yaml").read_text())["services"].items()
    ((source, mount, _),) = [volume.split(":") for volume in service["volumes"]]
    command = [word.replace(mount, str(folder / source)) for word in service["command"]]
    container = project.run(name, service | {"command": command, "volumes": []})
    connect = "import socket; socket.create_connection(('dynamodb', 8000)).close()"
    wait_until(lambda: project.python(connect), "the port does not open")
    # The first response must already have all items, although the port opens before the load.
    assert project.python(SCAN)
    health_check = json.loads(texts_of("HEALTHCHECK")[0].partition("CMD ")[2])[2]
    wait_until(lambda: project.python(health_check), "the image's health check fails")
    project.down()
    assert container.returncode == 0
