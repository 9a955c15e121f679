"""Tests the compiled build, especially where compiled and interpreted code interact."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import urllib3

from scripts import compiled
from tests.support.fakes.dynamodb import index, table
from tests.support.processes.cluster import running_cluster
from tests.support.requirements import requires

pytestmark = [requires("compiler"), pytest.mark.timeout(1800)]

# mypyc rejects interpreted subclasses of a compiled class unless the class allows them. The error
# occurs only on instantiation, so this program instantiates every class.
INSTANTIATE_ALL_CLASSES = """
import importlib, inspect, pkgutil, kvorum
for found in pkgutil.walk_packages(kvorum.__path__, "kvorum."):
    if found.name.endswith("__main__"):
        continue
    module = importlib.import_module(found.name)
    for kind in vars(module).values():
        is_class = issubclass(type(kind), type)  # Django's settings must not be asked.
        if is_class and kind.__module__ == found.name and not inspect.isabstract(kind):
            try:
                kind.__new__(kind)
            except TypeError as error:
                if "interpreted classes" in str(error):
                    print(found.name, kind.__name__)
"""


def test_interpreted_subclasses_of_compiled_classes_can_be_instantiated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(compiled.folder()))
    command = [sys.executable, "-c", INSTANTIATE_ALL_CLASSES]
    result = subprocess.run(command, check=True, capture_output=True, text=True)
    assert result.stdout == ""


# These tests monkeypatch module attributes, which has no effect on compiled functions.
PATCHED = (
    "resent_if_handling_its_response_was_interrupted",
    "are_checked_only_when_due",
    "test_lost_responses",
)


def test_client_unit_tests_pass_on_the_compiled_build(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compiled code checks types at run time, so a wrongly inferred type causes a TypeError."""
    monkeypatch.setenv("PYTHONPATH", f"{compiled.folder()}{os.pathsep}{compiled.ROOT}")
    chosen = " and ".join([f"not {name}" for name in PATCHED])
    command = [sys.executable, "-m", "pytest", "-q", "-n0", "tests/unit/client", "-k", chosen]
    result = subprocess.run(command, cwd=compiled.ROOT, check=False, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout


# One thread validates a large item, while the main thread counts how often it gets to run.
VALIDATE_IN_THREAD = """
import sys, threading, time
from kvorum.dynamodb.operations.schema.attribute_values import checked_item, size_of
sys.setswitchinterval(0.0005)
item = {"x": {"L": [{"N": "1"} for _ in range(100_000)]}}
worker = threading.Thread(target=lambda: size_of(checked_item(item)))
worker.start()
turns = 0
while worker.is_alive():
    time.sleep(0)
    turns += 1
print(turns)
"""


def test_validating_a_large_item_does_not_hold_the_gil_throughout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(compiled.folder()))
    command = [sys.executable, "-c", VALIDATE_IN_THREAD]
    result = subprocess.run(command, check=True, capture_output=True, text=True)
    assert int(result.stdout) > 20, "compiled code has kept Python's lock"


def kvorum(*arguments: str) -> str:
    command = [sys.executable, "-m", "kvorum", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


# The LMDB engine is compiled, and the SQLite engine is not.
@pytest.mark.parametrize(("engine", "secure"), [("lmdb", ""), ("sqlite", "cluster.pem")])
def test_nodes_and_commands_work_on_the_compiled_build(
    engine: str, secure: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(compiled.folder()))
    if secure:
        secure = str(tmp_path / secure)
        kvorum("secure", "init", secure)
        monkeypatch.setenv("KVORUM_SECURE", secure)
    with running_cluster(1, engine, secure=secure) as cluster:
        monkeypatch.setenv("KVORUM_NODES", cluster.addresses[0])
        kvorum("table", "set", "default", "--limit", "9000/s", "--limit", "9MB/s")
        kvorum("put", "key", "value", "--sort-key", "a")
        with pytest.raises(subprocess.CalledProcessError) as refused:
            kvorum("put", "key", "value", "--sort-key", "a", "--context", "AAAA")
        assert "the context is truncated" in refused.value.stderr
        assert kvorum("range", "key") == "a\tvalue\n"
        assert kvorum("export") == '{"key":"key","sort_key":"a","value":"value"}\n'


KEY = {"p": {"S": "a"}}
ITEM = KEY | {
    "n": {"N": "1.50"},
    "m": {"M": {"a": {"L": [{"BOOL": True}, {"NS": ["1", "2e1"]}]}}},
    "b": {"B": "AAE="},
}
# The requests run in this order. A request with a null takes a separate parsing path, and the last
# three requests are rejected.
CALLS = (
    ("CreateTable", table("tab", "p", "n:N", GlobalSecondaryIndexes=[index("by-n", "n")])),
    ("PutItem", {"TableName": "tab", "Item": ITEM}),
    ("PutItem", {"TableName": "tab", "Item": ITEM, "ReturnValues": "ALL_OLD"}),
    ("UpdateItem", {
        "TableName": "tab", "Key": KEY, "ReturnValues": "ALL_NEW", "UpdateExpression": "ADD n :n",
        "ExpressionAttributeValues": {":n": {"N": "0.50"}}, "ReturnConsumedCapacity": "INDEXES",
    }),
    ("GetItem", {"TableName": "tab", "Key": KEY, "ProjectionExpression": "m.a, p"}),
    ("Scan", {"TableName": "tab", "IndexName": "by-n"}),
    ("TransactWriteItems", {"TransactItems": [{"Put": {"TableName": "tab", "Item": ITEM}}]}),
    ("GetItem", {"TableName": "tab", "Key": KEY, "ConsistentRead": None}),
    ("PutItem", {"TableName": "tab", "Item": ITEM, "ConditionExpression": "p = n"}),
    ("PutItem", {"TableName": "tab", "Item": KEY | {"m": {"M": {"": {"N": "x"}}}}}),
    ("GetItem", {"TableName": "tab", "Key": ITEM}),
)  # fmt: skip


def test_dynamodb_responses_are_identical_in_compiled_and_pure_builds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    responses = []
    for source in (compiled.folder(), compiled.SOURCE):
        monkeypatch.setenv("PYTHONPATH", str(source))
        with running_cluster(1, dynamodb=True) as cluster:
            url = f"http://{cluster.processes['a'].dynamodb}"
            responses.append([post_operation(url, name, request) for name, request in CALLS])
    # The first response contains an id and a timestamp, which differ between runs.
    assert responses[0][1:] == responses[1][1:]
    assert [status for status, _ in responses[0]] == [200] * 8 + [400] * 3


def post_operation(url: str, operation: str, request: dict[str, Any]) -> tuple[int, bytes]:
    headers = {"X-Amz-Target": f"DynamoDB_20120810.{operation}"}
    with urllib3.PoolManager() as pool:
        response = pool.request("POST", url, json=request, headers=headers)
        return response.status, response.data
