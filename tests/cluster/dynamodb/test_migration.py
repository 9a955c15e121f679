"""Runs the commands of ``docs/dynamodb-migration.md`` between moto and a secure cluster."""

import os
import re
import shlex
import subprocess
import sys
import textwrap
from contextlib import closing
from pathlib import Path

import boto3
import pytest

from kvorum.cli.cluster.certificates import make_file
from tests.support.migration.application import TABLES, TIMEOUT_SECONDS, Application
from tests.support.migration.aws import Moto
from tests.support.migration.profiles import REGION, use_profiles
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.processes.runbooks import commands_in, steps_in
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(900)

PAGE = "../dynamodb-migration.md"
TEXT = (Path(__file__).parents[3] / "docs" / "dynamodb-migration.md").read_text()
READY = "ready for the cutover"
# The command, with shorter waits. Together they still exceed the deadline of a node's writes.
PROGRAM = """
import sys
from kvorum.dynamodb.move.remote import errors
errors.IN_DOUBT_SECONDS = 5
from kvorum.cli import main
from kvorum.dynamodb.move import cutover, lease
lease.LEASE_SECONDS, lease.SAVE_SECONDS, cutover.QUIET_SECONDS = 2, 0.5, 0.5
sys.exit(main.run(sys.argv[1:]))
"""


class Command:
    """A running command with its output."""

    def __init__(self, words, log, environment):
        self._log = log
        with log.open("w") as file:
            self.process = subprocess.Popen(
                words, cwd=log.parent, env=environment, stdout=file, stderr=subprocess.STDOUT
            )

    @property
    def output(self):
        return self._log.read_text()

    def wait_for(self, *texts):
        def has_printed():
            has_ended = self.process.poll() is not None
            is_found = all(text in self.output for text in texts)
            assert is_found or not has_ended, self.output
            return is_found

        wait_until(has_printed, f"the command has not printed {texts}", TIMEOUT_SECONDS)
        return self

    def wait_until_ready(self):
        return self.wait_for(*(f"{name}: {READY}" for name in TABLES))

    def expect_exit(self, code):
        assert self.process.wait(TIMEOUT_SECONDS) == code, self.output
        return self.output

    def kill(self):
        self.process.kill()
        self.process.wait()


class Operator:
    """Runs the page's commands, with this test's addresses and secret."""

    def __init__(self, folder, aws, cluster):
        self.aws, self.cluster, self._folder = aws, cluster, folder
        self._url = f"https://{cluster.processes['a'].dynamodb}"
        self._commands = []
        self._environment = os.environ | {
            "KVORUM_NODES": ",".join(cluster.addresses),
            "KVORUM_SECURE": cluster.secure,
            "XDG_STATE_HOME": str(folder),
        }

    def start(self, heading, step, position=0):
        text = commands_in(steps_in(PAGE, heading)[step])[position]
        text = text.replace("https://dynamodb.eu-west-1.amazonaws.com", self.aws.url)
        text = text.replace("https://10.0.0.1:8000", self._url).replace(" /backup", " backup")
        assert set(re.findall(r"https?://([^:/\s]+)", text)) <= {"127.0.0.1"}, text
        program = shlex.join([sys.executable, "-c", PROGRAM])
        words = ["sh", "-c", f"exec {program} {text.removeprefix('kvorum ')}"]
        log = self._folder / f"{len(self._commands)}.log"
        self._commands.append(Command(words, log, self._environment))
        return self._commands[-1]

    def prepare(self, config):
        self.start("Prepare", 1, 0).expect_exit(0)
        output = self.start("Prepare", 1, 1).expect_exit(0)
        self._secret = re.search(r"kvorum://mover\.1:([^@]+)@", output)[1]
        profile = textwrap.dedent(re.search(r"```ini\n(.*?) *```", TEXT, re.DOTALL)[1])
        profile = profile.replace("r6ldofyq...", self._secret)
        with config.open("a") as file:
            file.write(profile.replace("/path/to", str(self._folder)))

    def kvorum_client(self):
        session = boto3.Session("mover.1", self._secret, region_name=REGION)
        ca = str(self._folder / "ca.pem")
        return closing(session.client("dynamodb", endpoint_url=self._url, verify=ca))

    def close(self):
        for command in self._commands:
            command.kill()


@pytest.fixture
def operator(tmp_path, monkeypatch):
    config = use_profiles(tmp_path, monkeypatch)
    make_file(secure := str(tmp_path / "cluster.pem"))
    with (
        Moto() as aws,
        running_cluster(engine=ON_DISK, partitions=4, dynamodb=True, secure=secure) as cluster,
        closing(Operator(tmp_path, aws, cluster)) as operator,
    ):
        operator.prepare(config)
        yield operator


def has_backup(client):
    backups = client.describe_continuous_backups(TableName="orders")["ContinuousBackupsDescription"]
    return backups["PointInTimeRecoveryDescription"]["PointInTimeRecoveryStatus"] == "ENABLED"


def test_three_live_tables_move_in_and_back_although_the_command_and_a_node_are_killed(operator):
    application, cluster = Application(), operator.cluster
    with operator.aws.client() as amazon, operator.kvorum_client() as kvorum:
        application.install(amazon)
        with application.running(amazon):
            operator.start("Copy", 1).wait_for("stock: co").kill()
            move = operator.start("Copy", 1).wait_until_ready()
            cluster.kill("a")
            application.wait_for_writes()
            cluster.start_again("a")
            backup = operator.start("Cut over", 1)
            wait_until(lambda: has_backup(kvorum), "there is no backup", TIMEOUT_SECONDS)
        watch = operator.start("Cut over", 3).wait_for("cut over: start")
        move.expect_exit(6)
        backup.kill()
        application.check(kvorum)
        with application.running(kvorum):
            application.wait_for_writes()
            move = operator.start("Go back to AWS", 1).wait_until_ready()
            watch.expect_exit(0)
            move.kill()
            cluster.kill("b")
            application.wait_for_writes()
        amazon_backup = {"PointInTimeRecoveryEnabled": True}
        for name in TABLES:
            amazon.update_continuous_backups(
                TableName=name, PointInTimeRecoverySpecification=amazon_backup
            )
        watch = operator.start("Go back to AWS", 2).wait_for("cut over: start")
        application.check(amazon)
        watch.process.terminate()
        assert "ok:" in watch.expect_exit(0)


def test_page_is_short_and_a_move_needs_five_commands():
    sections = [steps_in(PAGE, heading) for heading in ("Prepare", "Copy", "Cut over")]
    assert sum(len(commands_in(step)) for steps in sections for step in steps.values()) <= 5
    assert len(TEXT.split()) <= 1200
