"""``kvorum dynamodb check`` with the real presets, package managers and libraries of Node.js."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum.local.child_processes import free_ports
from tests.cluster.test_dynamodb_commands import (
    ENVIRONMENT,
    LOAD,
    SUITES,
    check,
    dynamodb,
    write_example_of_manual,
)
from tests.support.mentions import assert_mentions
from tests.support.processes.installations import copy_working_tree, git_url
from tests.support.requirements import NODE_SUITE_MODULES, requires

pytestmark = [pytest.mark.timeout(600), requires("node-suites")]

TABLE = json.loads((SUITES / "tables" / "orders.table.json").read_text()) | {
    "TableName": "orders",
    "BillingMode": "PAY_PER_REQUEST",
}
PROGRAM = """const { DynamoDBClient } = require("@aws-sdk/client-dynamodb");
const { DynamoDBDocument } = require("@aws-sdk/lib-dynamodb");
const client = new DynamoDBClient({ endpoint: process.env.ENDPOINT ?? "http://127.0.0.1:1" });
const db = (exports.db = DynamoDBDocument.from(client));
exports.save = async (customer) => {
  const orders = ["1", "2"].map((id) => ({ PutRequest: { Item: { customer, id } } }));
  await db.batchWrite({ RequestItems: { orders } });
};
"""
BUG = "orders.js:7"
TEST = """
it("saves", async () => {
  require("assert").equal(process.env.AWS_ACCESS_KEY_ID, "testing");
  await require("./orders").save("ann");
});
"""
# It fails if the table has the items of another test.
LONELY_TEST = """
const { db, save } = require("./orders");
it("is alone", async () => {
  await save(__filename);
  expect((await db.scan({ TableName: "orders" })).Count).toBe(2);
});
"""
CORRECT_COPIES = """const { db } = require("./orders");
const put = (customer) => (id) => ({ PutRequest: { Item: { customer, id } } });
const batch = (customer) => ({ RequestItems: { orders: ["1", "2", "3"].map(put(customer)) } });
const respond = (statusCode, body) => ({ statusCode, body: JSON.stringify(body) });
async function finish(result) {
  while (Object.keys(result.UnprocessedItems).length) {
    result = await db.batchWrite(structuredClone({ RequestItems: result.UnprocessedItems }));
  }
}
exports.retryInHelper = async () => {
  const { $metadata, ...result } = await db.batchWrite(batch("ann"));
  await finish(result);
};
exports.handler = async () => {
  const result = await db.batchWrite(batch("bob"));
  return respond(200, result);
};
"""
START_DYNALITE = f"""
const {{ CreateTableCommand }} = require("@aws-sdk/client-dynamodb");
const {{ db }} = require("./orders");
const server = require("dynalite")();
const start = async () => {{
  await new Promise((done) => server.listen(0, "127.0.0.1", done));
  await db.send(new CreateTableCommand({TABLE}));
}};
"""
JEST = {"cacheDirectory": "<rootDir>/cache", "transform": {}, "testTimeout": 400_000}
MOCHA = "mocha --timeout=0 orders.test.js"


def write(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content if isinstance(content, str) else json.dumps(content))


def package(script, **members):
    manifest = {"scripts": {"test": script}, **members}
    return {"package.json": manifest, "orders.js": PROGRAM, "orders.test.js": TEST}


def places(findings):
    return [f"{one['file']}:{one['line']}" for one in findings]


@pytest.fixture
def root(tmp_path):
    (tmp_path / "node_modules").symlink_to(NODE_SUITE_MODULES)
    return tmp_path


def dynalite_package(name, port):
    return package("jest --runInBand", name=name, jest=JEST | {"preset": "jest-dynalite"}) | {
        "jest-dynalite-config.js": f"module.exports = {{tables: [{TABLE}], basePort: {port}}};",
        "orders.test.js": LONELY_TEST,
        "second.test.js": LONELY_TEST,
    }


def test_jest_dynalite_has_an_empty_node_for_each_file_also_in_parallel_packages(root):
    write(root, {"package.json": {}, "pnpm-workspace.yaml": "packages: [a, b]"})
    for name, port in zip("ab", free_ports(2), strict=True):
        write(root / name, dynalite_package(name, port - 1))  # The preset adds the worker's id.
    report = check("--", "node_modules/.bin/pnpm", "--recursive", "--parallel", "test", cwd=root)
    assert (places(report["findings"]), report["warnings"]) == ([f"a/{BUG}", f"b/{BUG}"], [])


@pytest.mark.long
def test_jest_dynalite_on_a_shared_node_names_the_option(root):
    write(root, dynalite_package("a", free_ports(1)[0] - 1))
    done = dynamodb("run", "--shared-node", "--", "npm", "test", cwd=root)
    assert done.returncode == 1
    assert_mentions(done.stderr, "dynalite forgets", "--shared-node")


def test_tables_of_a_script_that_serves_dynalite_reach_the_workers(root):
    serve = START_DYNALITE + "start().then(() => console.log('ready'), () => process.exit(1));"
    script = (
        "node serve.js | { read ready && jest --runInBand; status=$?; touch stop; exit $status; }"
    )
    stop = "setInterval(() => require('fs').existsSync('stop') && process.exit(), 50);"
    write(root, package(script, jest=JEST) | {"serve.js": serve + stop})
    done = dynamodb("run", "--", "npm", "test", cwd=root)
    assert done.returncode == 0, done.stderr


def test_blocking_child_of_a_test_has_the_node_of_its_dynalite(root):
    test = """
    beforeAll(start);
    afterAll(() => new Promise((done) => server.close(done)));
    it("saves in a child", () => {
      const words = ["-e", "require('./orders').save('ann')"];
      require("child_process").execFileSync("node", words, { env: { ...process.env } });
    });
    """
    write(root, package("jest", jest=JEST) | {"orders.test.js": START_DYNALITE + test})
    done = dynamodb("run", "--", "npm", "test", cwd=root)
    assert done.returncode == 0, done.stderr


def test_variables_whose_names_a_shell_refuses_pass_the_launcher(root, monkeypatch):
    monkeypatch.setenv("app.stage", "test")
    parent = """
    process.env["INPUT_TABLE-NAME"] = "orders";
    const words = ["-p", "process.env['app.stage'] + ' ' + process.env['INPUT_TABLE-NAME']"];
    process.stdout.write(child_process.execFileSync("node", words));
    child_process.spawn("node", words, { stdio: "inherit" });
    """
    assert dynamodb("run", "--", "node", "-e", parent, cwd=root).stdout == "test orders\n" * 2


@requires("bash")
def test_variable_that_another_program_sets_passes_the_launcher(root):
    words = "env", "INPUT_TABLE-NAME=orders", "node", "-p", "process.env['INPUT_TABLE-NAME']"
    assert dynamodb("run", "--", *words, cwd=root).stdout == "orders\n"


def test_server_starts_with_frozen_intrinsics(root):
    words = "node", "--frozen-intrinsics", "-e", "http.createServer()"
    assert dynamodb("run", "--", *words, cwd=root).returncode == 0


def test_batch_whose_copy_is_retried_or_delivered_is_no_bug(root):
    test = "for (const [name, run] of Object.entries(require('./copies'))) it(name, run);"
    write(root, package(MOCHA) | {"copies.js": CORRECT_COPIES, "orders.test.js": test})
    report = check(*LOAD, "--fail-on-unproved", "--", "npm", "test", cwd=root)
    assert (report["command_exit_code"], report["findings"]) == (0, [])
    assert places(report["unproved"]) == ["copies.js:15"]


def test_invalid_table_of_shelf_preset_is_accepted_by_the_check_and_by_a_run(root):
    table = TABLE | {"GlobalSecondaryIndexes": []}
    write(root, package("jest", jest=JEST | {"preset": "@shelf/jest-dynamodb"}))
    write(root, {"jest-dynamodb-config.js": f"module.exports = {{tables: [{table}], port: 1}};"})
    report = check("--", "npm", "test", cwd=root)
    (mistake,) = report["table_mistakes"]
    assert (places(report["findings"]), mistake["tables"]) == ([BUG], ["orders"])
    done = dynamodb("run", "--", "npm", "test", cwd=root)
    assert (done.returncode, mistake["error"] in done.stderr) == (0, True)


@pytest.mark.long
def test_version_2_of_shelf_preset_does_not_wait_for_dynamodb_local(root):
    shop = root / "shop"
    preset = {"preset": "@shelf/jest-dynamodb", "testEnvironment": "node"}  # Its own needs jest 27.
    write(shop, package("jest", jest=JEST | preset))
    write(shop, {"jest-dynamodb-config.js": f"module.exports = {{tables: [{TABLE}], port: 1}};"})
    (shop / "node_modules").mkdir()
    old = Path(NODE_SUITE_MODULES).parent / "old" / "node_modules"
    (shop / "node_modules" / "@shelf").symlink_to(old / "@shelf")
    assert places(check("--", "npm", "test", cwd=shop)["findings"]) == [BUG]


@pytest.mark.parametrize(
    "command",
    [
        "npm test --workspaces",
        "node_modules/.bin/pnpm --dir shop test",
        "node_modules/.bin/turbo run test",
    ],
)
def test_workspace_whose_script_replaces_node_options_keeps_its_lines(root, command):
    manifest = {"name": "root", "workspaces": ["shop"]}
    lock = {"lockfileVersion": 3, "packages": {"": manifest, "shop": {}}}
    if "turbo" in command:
        manifest = manifest | {"packageManager": "npm@10.0.0"}
    write(root, {"package.json": manifest, "package-lock.json": lock})
    write(root, {"turbo.json": {"tasks": {"test": {"cache": False}}}})
    script = f"NODE_OPTIONS=--experimental-vm-modules ../node_modules/.bin/{MOCHA}"
    write(root / "shop", package(script, name="shop"))
    report = check(*LOAD, "--", *command.split(), cwd=root)
    assert (places(report["findings"]), report["warnings"]) == ([f"shop/{BUG}"], [])


def test_node_of_a_version_manager_runs_and_gets_the_preload(root):
    # Like those of asdf and Volta, this ``node`` falls back to the next one in PATH.
    others = f'$(echo "$PATH" | sed "s|{root}/shims:||")'
    shim = f'#!/bin/sh\ntouch used\nexec "$(PATH={others}; command -v node)" "$@"\n'
    write(root, package(f"rm -f used; NODE_OPTIONS=--no-warnings {MOCHA}") | {"shims/node": shim})
    (root / "shims" / "node").chmod(0o755)
    switch = f'PATH="{root}/shims:$PATH" npm test'
    assert places(check(*LOAD, "--", "sh", "-c", switch, cwd=root)["findings"]) == [BUG]
    assert (root / "used").exists()


def test_response_that_only_a_callback_receives_does_not_count_as_returned(root):
    call = "return new Promise((done) => db.batchWrite({ RequestItems: { orders } }, () => done()))"
    write(root, package(MOCHA) | {"orders.js": re.sub(r"await db.*\)", call, PROGRAM)})
    assert places(check(*LOAD, "--", "npm", "test", cwd=root)["findings"]) == [BUG]


def test_child_that_gets_other_node_options_from_its_parent_keeps_the_preload(root):
    parent = f"""
    const env = {{ ...process.env, NODE_OPTIONS: "--no-warnings" }};
    child_process.spawn(process.execPath, {f"node_modules/.bin/{MOCHA}".split()}, {{ env }});
    """
    write(root, package(""))
    assert places(check(*LOAD, "--", "node", "-e", parent, cwd=root)["findings"]) == [BUG]


@pytest.mark.parametrize("command", ["run", "check"])
def test_sdk_without_the_preload_is_reported(root, command):
    write(root, package(""))
    variables = "NODE_OPTIONS= ENDPOINT=$AWS_ENDPOINT_URL_DYNAMODB"
    script = f"{variables} {shutil.which('node')} node_modules/.bin/{MOCHA}"
    done = dynamodb(command, "--json", *LOAD, "--", "sh", "-c", script, cwd=root)
    (warning,) = json.loads(done.stdout)["warnings"]
    assert_mentions(warning, "preload", "NODE_OPTIONS")


def test_pages_of_electrodb_and_dynamoose_are_counted_until_short_pages_judge_them(root):
    shutil.copytree(SUITES / "libraries", root, dirs_exist_ok=True)
    command = ["--", "node", "orders.test.js"]
    done = dynamodb("check", *LOAD, "--findings=report.json", *command, cwd=root)
    report = json.loads((root / "report.json").read_text())
    assert (done.returncode, report["unjudged_calls"]) == (0, {"dynamoose": 2, "electrodb": 2})
    assert_mentions(done.stdout, "4 calls", "--with short-pages")
    wrong = ["firstOfElectroDB", "firstOfDynamoose"]
    assert [one["function"] for one in report["unproved"]] == wrong
    done = dynamodb("check", *LOAD, "--json", "--with=short-pages", *command, cwd=root)
    report = json.loads(done.stdout)
    assert [one["function"] for one in report["risks"] + report["unproved"]] == wrong
    assert all("not requested" in one["problem"] for one in report["unproved"])
    assert report["unjudged_calls"] == {}


@pytest.mark.long
def test_uvx_runs_the_example_of_the_manual_from_a_git_url(tmp_path):
    url = git_url(copy_working_tree(tmp_path / "clone"))
    (folder := tmp_path / "shop").mkdir()
    (uvx, *words), report, _ = write_example_of_manual(folder)
    command = [Path(sys.executable).with_name(uvx), *words]
    command[command.index("git+REPOSITORY_URL")] = url
    uv = {"UV_CACHE_DIR": str(tmp_path / "cache"), "UV_PYTHON": sys.executable, "PYTHONPATH": ""}
    variables = os.environ | ENVIRONMENT | uv
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)
    assert (done.returncode, report in done.stdout) == (1, True), done.stdout + done.stderr
