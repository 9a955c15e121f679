"""In Node.js, a DynamoDB call reaches a mock of its test or a node, and never its own endpoint."""

import json
import shlex
import shutil
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from tests.cluster.test_dynamodb_commands import LOAD, SUITES, dynamodb
from tests.support.mentions import assert_mentions
from tests.support.requirements import NODE_HTTP_MODULES, NODE_SUITE_MODULES, requires

pytestmark = [pytest.mark.timeout(600), requires("node-suites"), requires("node-http-libraries")]


@pytest.fixture
def production(monkeypatch):
    """The first line of everything that is sent to a server which stands for AWS."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def parse_request(self):
            received.append(self.raw_requestline.partition(b" HTTP/")[0].decode("latin-1"))
            return super().parse_request()

        def do_GET(self):
            self.send_response(200)
            self.send_header("content-length", "0")
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        monkeypatch.setenv("PRODUCTION", f"127.0.0.1:{server.server_port}")
        Thread(target=server.serve_forever, daemon=True).start()
        yield received
        server.shutdown()


@pytest.fixture
def project(tmp_path):
    (tmp_path / "node_modules").symlink_to(NODE_SUITE_MODULES)
    folder = shutil.copytree(SUITES / "handlers", tmp_path / "shop")
    (folder / "node_modules").symlink_to(NODE_HTTP_MODULES)
    return folder


def report_of(command, script, project):
    done = dynamodb(command, "--json", *LOAD, "--", "node", script, cwd=project)
    report = json.loads(done.stdout)
    assert report["command_exit_code"] == 0, done.stderr
    return done.returncode, report


@pytest.mark.parametrize("command", ["run", "check"])
def test_calls_of_every_request_handler_are_redirected(project, production, command):
    code, report = report_of(command, "handlers.test.js", project)
    assert (code, report["missed_calls"], report["warnings"]) == (0, [], [])
    assert production == ["GET /before", "GET /after"]


@pytest.mark.parametrize("library", ["nock13", "nock14", "nock15", "msw"])
def test_http_mocks_come_first_and_pass_other_calls_on_to_the_node(
    project, production, library, monkeypatch
):
    monkeypatch.setenv("LIBRARY", library)
    code, report = report_of("check", "mocks.test.js", project)
    assert (code, report["missed_calls"], production) == (0, [], [])


@pytest.mark.parametrize("command", ["run", "check"])
def test_call_that_cannot_be_redirected_fails_the_command(project, production, command):
    code, report = report_of(command, "missed.js", project)
    missed = {one["operation"]: one for one in report["missed_calls"]}
    fates = {operation: one["was_sent"] for operation, one in missed.items()}
    assert (code, fates) == (1, {"ListTables": False, "PutItem": True})
    assert (missed["PutItem"]["function"], production) == ("save", ["GET /relay"])


def test_summary_names_the_line_of_a_missed_call(project, production):
    done = dynamodb("check", *LOAD, "--", "node", "missed.js", cwd=project)
    assert_mentions(done.stdout, "2 missed calls", "orders.js:31 in save: PutItem to 127.0.0.1")


MISJUDGED_RETRY = """const { DynamoDB } = require("@aws-sdk/client-dynamodb");
const db = (exports.db = new DynamoDB({ endpoint: "http://127.0.0.1:1" }));
exports.save = async function save(ids) {
  const parcels = ids.map((S) => ({ PutRequest: { Item: { id: { S } } } }));
  const first = await db.batchWriteItem({ RequestItems: { parcels } });
  if (!first.UnprocessedItems.parcels) return;
  await db.batchWriteItem({ RequestItems: first.UnprocessedItems });
  throw new Error("not saved");
};
"""
TEST_WITH_INVALID_TABLE = """const { db, save } = require("./parcels");
db.describeTable({ TableName: "orders" }).then(() => db.createTable({
  TableName: "parcels",
  KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
  AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
})).then(() => save(["1", "2"]));
"""


def test_failed_check_lists_its_changes_and_advises_a_command_that_passes(project: Path):
    (project / "parcels.js").write_text(MISJUDGED_RETRY)
    (project / "parcels.test.js").write_text(TEST_WITH_INVALID_TABLE)
    done = dynamodb("check", *LOAD, "--", "node", "parcels.test.js", cwd=project)
    assert done.returncode == 1
    assert "parcels.js:5 in save: [unprocessed-items] BatchWriteItem" in done.stdout
    advised = shlex.split(done.stdout.splitlines()[-1])
    assert advised[:3] == ["kvorum", "dynamodb", "run"]
    done = dynamodb(*advised[2:], cwd=project)
    assert (done.returncode, "ReadCapacityUnits" in done.stderr) == (0, True), done.stderr


def test_run_refuses_an_invalid_table_of_the_program_as_the_check_does(project: Path):
    (project / "parcels.js").write_text(MISJUDGED_RETRY)
    (project / "deploy.js").write_text(TEST_WITH_INVALID_TABLE)
    done = dynamodb("run", *LOAD, "--", "node", "deploy.js", cwd=project)
    assert (done.returncode, "ValidationException" in done.stderr) == (1, True)
