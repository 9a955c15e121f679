"""Runs the commands of ``docs/dynamodb-migration.md`` between moto and a secure cluster."""

import os
import re
import shutil
import signal
import subprocess
import sys
import textwrap
import time
from contextlib import closing, suppress
from pathlib import Path

import boto3
import pytest

from kvorum.cli.cluster.certificates import make_file
from tests.support.migration.application import Application
from tests.support.migration.aws import REGION, Aws
from tests.support.processes.cluster import running_cluster
from tests.support.processes.runbooks import BLOCK, steps_in
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = [requires("aws-cli"), pytest.mark.timeout(900)]

PAGE = "../dynamodb-migration.md"
HANDLER = Path(__file__).parents[3] / "deploy" / "dynamodb" / "copy_changes.py"
EQUAL = "the tables are equal"
PATIENCE_SECONDS = 180


class Operator:
    """Types the page's steps into one shell, with this test's addresses and secret."""

    def __init__(self, folder, aws, cluster):
        self.folder, self.aws, self.cluster = folder, aws, cluster
        self._url = f"https://{cluster.processes['a'].dynamodb}"
        self._replacements = {
            "https://dynamodb.eu-west-1.amazonaws.com": aws.url,
            "https://10.0.0.1:8000": self._url,
        }
        shutil.copy(HANDLER, folder)
        inherited = {name: value for name, value in os.environ.items() if name[:4] != "AWS_"}
        folders = [aws.folder / "bin", Path(sys.executable).parent, os.environ["PATH"]]
        own = {
            "PATH": os.pathsep.join(map(str, folders)),
            "KVORUM_NODES": ",".join(cluster.addresses),
            "KVORUM_SECURE": cluster.secure,
            "XDG_STATE_HOME": str(folder),
        }
        self._shell = subprocess.Popen(
            ["bash", "-e"],
            cwd=folder,
            env=inherited | aws.variables | own,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        )

    def follow(self, heading, *numbers):
        """Run steps, of which every command must succeed, and return the output of the last."""
        steps = steps_in(PAGE, heading)
        for number in numbers or steps:
            text = "".join(textwrap.dedent(block) for _, block in BLOCK.findall(steps[number]))
            for shown, actual in self._replacements.items():
                text = text.replace(shown, actual)
            assert set(re.findall(r"https?://([^:/\s]+)", text)) <= {"127.0.0.1"}, text
            output = self._type(text, self.folder / f"{heading} {number}.log")
            if secret := re.search(r"kvorum://mover\.1:([^@]+)@", output):
                self._replacements["r6ldofyq..."] = secret[1]
        return output

    def _type(self, text, log):
        self._shell.stdin.write(f"{{ :\n{text}\n}} > '{log}' 2>&1 < /dev/null\necho done\n")
        self._shell.stdin.flush()
        assert self._shell.stdout.readline() == "done\n", f"{text}\n{log.read_text()}"
        return log.read_text()

    def kvorum_client(self):
        session = boto3.Session("mover.1", self._replacements["r6ldofyq..."], region_name=REGION)
        ca = str(self.folder / "ca.pem")
        return closing(session.client("dynamodb", endpoint_url=self._url, verify=ca))

    def close(self):
        with suppress(ProcessLookupError):
            os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()


@pytest.fixture
def application():
    return Application()


@pytest.fixture
def operator(tmp_path, application):
    make_file(secure := str(tmp_path / "cluster.pem"))
    with (
        Aws(tmp_path / "aws") as aws,
        running_cluster(engine="lmdb", partitions=8, dynamodb=True, secure=secure) as cluster,
        closing(Operator(tmp_path, aws, cluster)) as operator,
    ):
        application.install(aws)
        operator.follow("Prepare")
        yield operator


def let_it_write(application):
    wanted = application.writes + 10
    wait_until(lambda: application.writes >= wanted, "the application is stuck", PATIENCE_SECONDS)


def wait_until_caught_up(mapping):
    wanted = mapping.idle_polls + 2
    wait_until(lambda: mapping.idle_polls >= wanted, "the handler is behind", PATIENCE_SECONDS)


def test_live_table_moves_to_a_secure_cluster_and_back_although_each_target_fails(
    operator, application
):
    aws, cluster = operator.aws, operator.cluster
    with aws.client("dynamodb") as amazon, operator.kvorum_client() as kvorum:
        with application.running(amazon):
            operator.follow("Copy", 1, 2)
            assert "COMPLETED" in operator.follow("Copy", 3)
            operator.follow("Copy", 4, 5, 6)
            (mapping,) = aws.mappings.values()
            let_it_write(application)
            for name in cluster.processes:
                cluster.kill(name)
            wait_until(lambda: mapping.failures, "the handler has not failed", PATIENCE_SECONDS)
            cluster.start_again(*cluster.processes)
            wait_until_caught_up(mapping)
            operator.follow("Copy", 7)
        wait_until_caught_up(mapping)
        assert "Disabled" in operator.follow("Cut over", 1, 2)
        assert EQUAL in operator.follow("Cut over", 3)
        application.check(kvorum)
        operator.follow("Cut over", 4, 5, 6)
        log = operator.folder / "Cut over 5.log"
        with application.running(kvorum):
            wait_until(lambda: "active" in log.read_text(), "no trigger", PATIENCE_SECONDS)
            let_it_write(application)
            aws.stop()
            try:
                wait_until(lambda: "failed" in log.read_text(), "no failure", PATIENCE_SECONDS)
                let_it_write(application)
            finally:
                aws.start()
            let_it_write(application)
        assert "dead letters: 0" in operator.follow("Go back to AWS", 1, 2)
        assert EQUAL in operator.follow("Go back to AWS", 3)
        application.check(amazon)
        application.check(kvorum)


def test_live_table_moves_by_incremental_exports(operator, application):
    with operator.aws.client("dynamodb") as amazon, operator.kvorum_client() as kvorum:
        with application.running(amazon):
            operator.follow("Without Lambda", 1, 2)
            let_it_write(application)
            operator.follow("Without Lambda", 3, 4, 5)
            let_it_write(application)
        time.sleep(1)  # The last period ends at a whole second, which must follow the last write.
        assert "all changes until" in operator.follow("Without Lambda", 3, 4, 5)
        assert EQUAL in operator.follow("Cut over", 3)
        application.check(kvorum)
