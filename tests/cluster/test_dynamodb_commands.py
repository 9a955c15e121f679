"""``kvorum dynamodb run`` and ``kvorum dynamodb check``, with real test runners and SDKs."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum.local.child_processes import free_ports
from tests.cluster.test_check_of_passing_tests import functions
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import KVORUM
from tests.support.requirements import NODE_SUITE_MODULES, requires

pytestmark = pytest.mark.timeout(600)

SUITES = Path(__file__).with_name("dynamodb_suites")
LOAD = ("--load", SUITES / "tables")
MANUAL = Path(__file__).parents[2] / "docs" / "dynamodb-testing.md"
ENVIRONMENT = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "CGO_ENABLED": "0",
    "TURBO_TELEMETRY_DISABLED": "1",
    "TURBO_NO_UPDATE_NOTIFIER": "1",
    "npm_config_update_notifier": "false",
}


def dynamodb(*words, cwd=None):
    command = [*KVORUM, "dynamodb", *map(str, words)]
    environment = os.environ | ENVIRONMENT
    return subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True)


def check(*words, cwd):
    """Return the report of a check that finds bugs, although all tests pass."""
    done = dynamodb("check", "--json", *words, cwd=cwd)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert (done.returncode, report["command_exit_code"]) == (1, 0), done.stderr
    return report


@pytest.fixture
def project(tmp_path):
    folder = shutil.copytree(SUITES / "node", tmp_path / "a project (ü)")
    (folder / "node_modules").symlink_to(NODE_SUITE_MODULES)
    return folder


def assert_has_planted_findings(report):
    lines = enumerate((SUITES / "node" / "src" / "orders.ts").read_text().splitlines(), 1)
    marks = [(number, re.search(r"// (bug|unproved): (.*)", text)) for number, text in lines]
    planted = {("src/orders.ts", number, *mark.groups()) for number, mark in marks if mark}
    assert len(planted) == 6
    assert planted == {
        (one["file"], one["line"], level, one["behavior"])
        for key, level in {"findings": "bug", "risks": "risk", "unproved": "unproved"}.items()
        for one in report[key]
    }
    assert "listCarelessly" in report["unproved"][0]["function"]


@requires("node-suites")
@pytest.mark.parametrize(
    "runner", ["jest --maxWorkers=2", "vitest run --minWorkers=2 --maxWorkers=2"]
)
def test_planted_lines_are_found_and_workers_have_their_own_tables(project, runner):
    report = check(*LOAD, "--", *f"node_modules/.bin/{runner}".split(), cwd=project)
    assert_has_planted_findings(report)
    assert (project / "reset-ann").exists()
    assert (project / "reset-bob").exists()


@requires("node-suites")
def test_node_test_runner_gets_the_lines_of_typescript_from_source_maps(project):
    build = "test/orders.test.ts --bundle --packages=external --format=esm --sourcemap"
    output = ["--outfile=built/all.mjs", "--banner:js=import { test } from 'node:test';"]
    esbuild = project / "node_modules" / ".bin" / "esbuild"
    subprocess.run([esbuild, *build.split(), "--platform=node", *output], cwd=project, check=True)
    assert_has_planted_findings(check(*LOAD, "--", "node", "--test", "built/all.mjs", cwd=project))


@requires("node-suites")
@pytest.mark.parametrize("runner", ["mocha --timeout=0 shop.test.js", "jest --testTimeout=400000"])
def test_javascript_functions_get_the_same_verdicts_as_their_python_twins(tmp_path, runner):
    folder = shutil.copytree(SUITES / "twins", tmp_path / "twins")
    (folder / "package.json").write_text('{"jest": {"cacheDirectory": "cache"}}')
    (folder / "node_modules").symlink_to(NODE_SUITE_MODULES)
    defined = re.findall(r"\b((?:bug|unproved|correct)_\w+)\(", (folder / "shop.js").read_text())
    # The command does not judge PartiQL, and JavaScript has no batch writer.
    only_python = ["correct_batch_writer", "unproved_select"]
    assert sorted(defined + only_python) == functions(("bug", "unproved", "correct"))
    report = check(*LOAD, "--", *f"node_modules/.bin/{runner}".split(), cwd=folder)
    found = {
        key: sorted(one["function"] for one in report[key])
        for key in ("findings", "risks", "unproved")
    }
    unproved = [name for name in functions("unproved") if name not in only_python]
    assert found == {"findings": functions("bug"), "risks": [], "unproved": unproved}


def write_example_of_manual(folder):
    """Write the files of the example, and return its command, its report and its fix."""
    section = MANUAL.read_text().partition("## With npm test")[2].partition("\n### ")[0]
    *files, command, report, fix = re.findall(r"^```\w+\n(.*?)^```$", section, re.M | re.S)
    for text in files:
        name = re.match(r"(?://|#) (\S+)\n", text)
        (folder / (name[1] if name else "package.json")).write_text(text)
    (folder / "node_modules").symlink_to(NODE_SUITE_MODULES)
    return command.splitlines()[-1].split(), report, fix


@requires("node-suites")
def test_node_example_of_the_manual_shows_its_finding_and_passes_after_the_fix(tmp_path):
    command, report, fix = write_example_of_manual(tmp_path)
    words, program = command[command.index("check") :], tmp_path / "orders.mjs"
    done = dynamodb(*words, cwd=tmp_path)
    assert (done.returncode, report in done.stdout) == (1, True), done.stdout
    done = dynamodb(*[word for word in words if word != "--fail-on-unproved"], cwd=tmp_path)
    assert (done.returncode, "1 unproved" in done.stdout) == (0, True), done.stdout
    program.write_text(re.sub(r"(?m)^  const page.*\n.*\n", fix, program.read_text()))
    done = dynamodb(*words, cwd=tmp_path)
    assert done.returncode == 0, done.stdout


@requires("go")
def test_go_findings_name_the_operation_the_table_and_the_shape():
    report = check(*LOAD, "--", "go", "test", "-count=1", "-vet=off", cwd=SUITES / "go")
    subjects = {
        key: [(one["file"], re.split(" (had|left) ", one["problem"])[0]) for one in report[key]]
        for key in ("findings", "risks", "unproved")
    }
    assert subjects == {
        "findings": [(None, "BatchWriteItem on orders (DeleteRequest)")],
        "risks": [],
        "unproved": [
            (None, "Query on orders (key customer = ? AND id > ?)"),
            (None, "Scan on orders"),
        ],
    }


STALE_READ = """
import sys, boto3
table = boto3.resource("dynamodb", endpoint_url=sys.argv[1]).Table("orders")
key = {"customer": "ann", "id": "1"}
table.put_item(Item=key)
sys.exit(0 if "Item" in table.get_item(Key=key) else 9)
"""


def test_added_behavior_is_a_risk_and_the_exit_code_is_the_commands(tmp_path):
    (port,) = free_ports(1)
    options = [*LOAD, "--listen-port", port, "--with=stale-reads", "--findings=out/report.json"]
    command = [sys.executable, "-c", STALE_READ, f"http://127.0.0.1:{port}"]
    done = dynamodb("check", *options, "--", *command, cwd=tmp_path)
    assert done.returncode == 9
    assert_mentions(done.stdout, "0 bugs, 1 risk", "GetItem on orders", "kvorum dynamodb run")
    report = json.loads((tmp_path / "out" / "report.json").read_text())
    assert [one["behavior"] for one in report["risks"]] == ["stale-reads"]


def test_check_without_calls_fails():
    done = dynamodb("check", "--", "true")
    assert done.returncode == 1
    assert_mentions(done.stdout, "AWS_ENDPOINT_URL_DYNAMODB", "--listen-port")


def test_run_without_calls_warns_and_keeps_the_exit_code():
    done = dynamodb("run", "--", "true")
    assert done.returncode == 0
    assert_mentions(done.stderr, "turbo", "NODE_OPTIONS", "AWS_ENDPOINT_URL_DYNAMODB")


def test_run_passes_a_signal_on_and_keeps_the_node_until_the_command_has_ended():
    program = """
import os, signal, sys, urllib.request
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print(flush=True)
signal.sigwait([signal.SIGTERM])
tables = urllib.request.urlopen(os.environ["AWS_ENDPOINT_URL_DYNAMODB"] + "/kvorum/tables").read()
sys.exit(7 if b"orders" in tables else 1)
"""
    command = [*KVORUM, "dynamodb", "run", *LOAD, "--", sys.executable, "-c", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        process.send_signal(signal.SIGTERM)
        assert (process.stdout.read(), process.wait()) == (b"", 7)


@pytest.mark.parametrize(
    ("words", "term"),
    [
        ("run -- no-such-program", "no-such-program"),
        ("check --with stale -- true", "'stale'"),
        ("check --accept orders -- true", "--accept"),
        ("check", "COMMAND"),
    ],
)
def test_invalid_usage_names_its_cause(words, term):
    done = dynamodb(*words.split())
    assert (done.returncode, term in done.stderr) == (2, True)
