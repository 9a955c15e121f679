"""``pytest --kvorum-check`` on lines that ignore partial results, and on tests that fail anyway."""

import json
import subprocess
import sys

from tests.cluster.dynamodb.test_check import by_place, names
from tests.support.application_suite import run_pytest

CONFTEST = """
import boto3
import pytest

@pytest.fixture
def create():
    # The endpoint keeps the calls on this machine, should they ever miss the node.
    resource = boto3.resource("dynamodb", endpoint_url="http://127.0.0.1:1")
    return lambda name, kind: resource.create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[
            {"AttributeName": "pk", "KeyType": "HASH"}, {"AttributeName": "sk", "KeyType": "RANGE"}
        ],
        AttributeDefinitions=[{"AttributeName": n, "AttributeType": kind} for n in ("pk", "sk")],
    )

@pytest.fixture
def table(create):
    table = create("things", "S")
    for name in "12":
        table.put_item(Item={"pk": "a", "sk": name})
    return table

def pytest_unconfigure(config):
    print("exit status", int(config.pluginmanager.get_plugin("session").exitstatus))
"""
# The name of each function begins with its verdict. dynamodb_suites/twins has the same functions in
# JavaScript, for ``kvorum dynamodb check``.
PROGRAM = """
import asyncio
import copy
import json
import logging

from boto3.dynamodb.conditions import Attr, Key

def _query(table, **more):
    return table.query(KeyConditionExpression=Key("pk").eq("a"), **more)

def _delete(table, names="12"):
    requests = [{"DeleteRequest": {"Key": {"pk": "a", "sk": name}}} for name in names]
    return table.meta.client.batch_write_item(RequestItems={table.name: requests})

def create(client, **table):
    client.create_table(**table)

def _next_key(page):
    return page.get("LastEvaluatedKey")

def unproved_scan(table):
    return table.scan()["Items"]

def unproved_caller_of_shared_query(table):
    return _query(table)["Items"]

def unproved_limit_before_filter(table):
    return _query(table, Limit=1, FilterExpression=Attr("x").exists())["Items"]

def unproved_select(table):
    return table.meta.client.execute_statement(Statement="SELECT * FROM things")["Items"]

def unproved_generator(table):
    yield from table.scan()["Items"]

async def unproved_coroutine(table):
    page = table.scan()
    await asyncio.sleep(0.001)
    return page["Items"]

def unproved_logged_page(table):
    page = table.scan()
    print(json.dumps(page), page)
    return page["Items"]

def unproved_copied_page(table):
    page = {**table.scan()}
    return page["Items"]

def unproved_cloned_page(table):
    return copy.deepcopy(table.scan())["Items"]

def unproved_batch_of_one(table):
    _delete(table, "1")

def unproved_batch_with_warning(table):
    if _delete(table)["UnprocessedItems"]:
        logging.warning("some items are left")

def bug_in_deletes(table):
    _delete(table)

async def bug_in_coroutine(table):
    response = _delete(table)
    await asyncio.sleep(0.001)
    return response["ResponseMetadata"]["HTTPStatusCode"]

def bug_in_gets(table):
    keys = [{"pk": "a", "sk": name} for name in "12"]
    return table.meta.client.batch_get_item(RequestItems={table.name: {"Keys": keys}})["Responses"]

def bug_in_status(table):
    return _delete(table)["ResponseMetadata"]["HTTPStatusCode"] == 200

def bug_in_logged_batch(table):
    response = _delete(table)
    print(json.dumps(response), response)

def bug_in_copied_batch(table):
    response = {**_delete(table)}
    return response["ResponseMetadata"]["HTTPStatusCode"]

def correct_response_of_batch(table):
    return _delete(table)

def correct_logged_response(table):
    page = _query(table)
    print(page["Count"], json.dumps(page))
    return page

def correct_loop_over_copies(table):
    page = {**_query(table)}
    items = page["Items"]
    while "LastEvaluatedKey" in page:
        page = {**_query(table, ExclusiveStartKey=page["LastEvaluatedKey"])}
        items += page["Items"]
    return items

def correct_limit(table):
    return _query(table, Limit=10)["Items"]

def correct_whole_key(table):
    return table.query(KeyConditionExpression=Key("pk").eq("a") & Key("sk").eq("1"))["Items"]

def correct_accepted(table):
    _delete(table)  # kvorum: accept unprocessed-items
    return _query(table)["Items"]  # kvorum: accept short-pages

def correct_response(table):
    return _query(table)

async def correct_response_of_coroutine(table):
    page = _query(table)
    await asyncio.sleep(0.001)
    return page

def correct_copy(table):
    return {**table.scan(), "more": 1}

def correct_json(table):
    return json.dumps(table.scan())

def correct_early_exit(table):
    request = {}
    while not (page := table.scan(**request))["Items"] and "LastEvaluatedKey" in page:
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]
    return page["Items"][:1]

def correct_in_another_test(table, wanted="1"):
    page = _query(table)
    return any(item["sk"] == wanted for item in page["Items"]) or _next_key(page)

def correct_paginator(table):
    for page in table.meta.client.get_paginator("scan").paginate(TableName=table.name):
        for item in page["Items"]:
            return item

def correct_retries(table):
    response = _delete(table)
    while left := response["UnprocessedItems"]:
        response = table.meta.client.batch_write_item(RequestItems=left)

def correct_batch_writer(table):
    with table.batch_writer() as batch:
        for name in "345":
            batch.put_item(Item={"pk": "a", "sk": name})

def correct_report_of_failures(table):
    return len(_delete(table)["UnprocessedItems"].get(table.name, []))

def correct_until_empty(table):
    while items := _query(table, Limit=25, ConsistentRead=True)["Items"]:
        _delete(table, [item["sk"] for item in items])
"""
TESTS = """
import asyncio
import inspect

import pytest

import shop

@pytest.mark.parametrize("name", [n for n in dir(shop) if n.startswith(("bug", "unp", "correct"))])
def test_function(table, name):
    result = getattr(shop, name)(table)
    if inspect.iscoroutine(result):
        asyncio.run(result)
    elif inspect.isgenerator(result):
        assert len(list(result)) == 2

def test_missing_item(table):
    assert not shop.correct_in_another_test(table, "3")

def test_direct_calls_are_exempt(table):
    assert table.scan()["Count"] == 2
"""
FAILING_TESTS = """
import pytest

@pytest.fixture
def invalid(create):
    create("things", "BOOL")

@pytest.mark.parametrize("number", range(3))
def test_table(invalid, number):
    pass

@pytest.mark.parametrize("number", range(2))
def test_assertion(number):
    assert ["x", "y"][number] == "z"
"""
INVALID_TABLES = """
import boto3
import pytest
from botocore.exceptions import ClientError

import shop

client = boto3.client("dynamodb", endpoint_url="http://127.0.0.1:1")
TABLE = {
    "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
}

@pytest.mark.parametrize("name", ["one", "two"])
def test_own_table(name):
    client.create_table(TableName=name, **TABLE)

def test_table_of_program():
    with pytest.raises(ClientError, match="ValidationException"):
        shop.create(client, TableName="three", **TABLE)
"""


def check(folder, tests, *options):
    files = {
        "pytest.ini": "[pytest]\npythonpath = .\n",
        "shop.py": PROGRAM,
        "tests/conftest.py": CONFTEST,
        "tests/test_shop.py": tests,
    }
    output = run_pytest(folder, files, "--kvorum-check", "--kvorum-findings=found.json", *options)
    return output, json.loads((folder / "found.json").read_text())


def functions(verdict):
    defined = (line.partition("def ")[2].partition("(")[0] for line in PROGRAM.splitlines())
    return sorted(name for name in defined if name.startswith(verdict))


def test_ignored_partial_results_are_reported_although_all_tests_pass(tmp_path):
    output, document = check(tmp_path, TESTS)
    expected = {(name, "unprocessed-items"): [] for name in functions("bug")}
    assert by_place(document["findings"]) == expected, output
    assert sorted(one["function"] for one in document["unproved"]) == functions("unproved"), output
    assert document["risks"] == document["errors"] == document["inconclusive_tests"] == []
    assert "6 bugs, 0 risks, 11 unproved" in output
    assert "exit status 1" in output


def test_unproved_findings_do_not_fail_the_run_and_reach_the_controller_of_xdist(tmp_path):
    tests = "unproved_scan or another_test or missing_item or bug_in_gets"
    options = "--kvorum-without=unprocessed-items", "-n", "1", "-k", tests
    output, document = check(tmp_path, TESTS, *options)
    assert [*by_place(document["unproved"])] == [("unproved_scan", "short-pages")], output
    assert "exit status 0" in output


def test_option_fails_the_run_for_unproved_findings(tmp_path):
    output, _ = check(tmp_path, TESTS, "--kvorum-fail-on-unproved", "-k", "unproved_scan")
    assert "1 passed" in output
    assert "exit status 1" in output


def test_invalid_table_of_a_test_is_accepted_and_reported_once(tmp_path):
    output, document = check(tmp_path, INVALID_TABLES, "-n", "1")
    assert "3 passed" in output
    (mistake,) = document["table_mistakes"]
    assert (mistake["tables"], "ReadCapacityUnits" in mistake["error"]) == (["one", "two"], True)
    assert output.count(mistake["error"]) == 1


def test_failures_on_the_plain_node_are_grouped_by_error_and_line(tmp_path):
    output, document = check(tmp_path, FAILING_TESTS, "--tb=no")
    tables, assertions = document["errors"]
    assert names(tables["failed_tests"]) == [f"test_table[{number}]" for number in range(3)]
    assert (tables["file"], tables["line"]) == ("tests/conftest.py", 9)
    assert "ValidationException" in tables["error"]
    assert (assertions["function"], len(assertions["failed_tests"])) == ("test_assertion", 2)
    assert "test_table[0] and 2 more" in output
    assert "no DynamoDB call" not in output


def test_findings_and_their_report_can_be_used_without_pytest():
    modules = "report", "partial_results", "strict.accepted_findings"
    imports = ", ".join(f"kvorum.dynamodb.check.{name}" for name in modules)
    program = f"import sys; sys.modules['pytest'] = None; import {imports}"
    subprocess.run([sys.executable, "-c", program], check=True)
