"""``pytest --kvorum-check`` on an application's suite: its bugs, its risks, and what it spares."""

import json
import re

from tests.cluster.dynamodb.test_findings import failed_tests
from tests.support.application_suite import run_pytest
from tests.support.mentions import assert_mentions

CONFTEST = """
import pytest

import shop

@pytest.fixture
def table():
    return shop.create("things")

@pytest.fixture
def full(table):
    for name in "abcde":
        table.put_item(Item={"id": name})
    return table
"""
PROGRAM = """
import json
from concurrent.futures import ThreadPoolExecutor

import boto3

# The endpoint keeps the calls on this machine, should they ever miss the node.
DB = boto3.resource("dynamodb", endpoint_url="http://127.0.0.1:1")

def create(name):
    return DB.create_table(**definition(name))

def create_and_fill(name):
    table = DB.create_table(**definition(name))
    table.put_item(Item={"id": "a"})

def definition(name):
    return {
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    }

def save(table, name):
    table.put_item(Item={"id": name})

def exists(table, name):
    return "Item" in table.get_item(Key={"id": name})

def own_write(table):
    with ThreadPoolExecutor() as pool:
        pool.submit(save, table, "a").result()
    return "Item" in table.get_item(Key={"id": "a"})

def hidden_page(table):
    for name in "abc":
        save(table, name)
    return table.scan()["Count"]

def any_page(table):
    table.scan()

def accepted(table):
    return table.scan()["Items"]  # kvorum: accept short-pages

def correct(table):
    pages = table.meta.client.get_paginator("scan").paginate(TableName=table.name)
    return [item for page in pages for item in page["Items"]]

def first_page(table):
    pages = table.meta.client.get_paginator("scan").paginate(TableName=table.name)
    return next(iter(pages))["Items"]

def continues_once(table):
    page = table.scan()
    items = page["Items"]
    if "LastEvaluatedKey" in page:
        items += table.scan(ExclusiveStartKey=page["LastEvaluatedKey"])["Items"]
    return items

def overwrites(table):
    request = {}
    while True:
        page = table.scan(**request)
        if "LastEvaluatedKey" not in page:
            return page["Items"]
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

def logs_response(table):
    page = table.scan()
    print(json.dumps(page))
    return page["Items"]

def stops_at_empty_page(table):
    request = {"ScanFilter": {"id": {"ComparisonOperator": "EQ", "AttributeValueList": ["c"]}}}
    while (page := table.scan(**request)).get("LastEvaluatedKey") and page["Items"]:
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]
    return page["Items"]

def with_key(table):
    page = table.scan()
    return page["Items"], page.get("LastEvaluatedKey")

def with_token(table):
    page = table.scan()
    return page["Items"], json.dumps(page.get("LastEvaluatedKey")).encode().hex()

def with_next_token(table):
    page = table.meta.client.execute_statement(Statement="SELECT * FROM things")
    return page["Items"], page.get("NextToken")

def with_flag(table):
    page = table.scan()
    return page["Items"], "LastEvaluatedKey" in page

def response(table):
    return table.scan()

def drops_key(table):
    items, _ = with_key(table)
    return items

def batch_get(table):
    keys = [{"id": name} for name in "abc"]
    return DB.batch_get_item(RequestItems={table.name: {"Keys": keys}})["Responses"][table.name]

def count(table):
    return table.update_item(
        Key={"id": "counter"},
        AttributeUpdates={"n": {"Action": "ADD", "Value": 1}},
        ReturnValues="ALL_NEW",
    )["Attributes"]["n"]

def count_and_read(table):
    count(table)
    return table.get_item(Key={"id": "counter"}).get("Item", {}).get("n")

def has_session(table):
    return "Item" in table.get_item(Key={"id": "session"}, ConsistentRead=True)
"""
TESTS = """
import itertools
import time
import unittest

import pytest

import shop

@pytest.mark.parametrize("function", [
    "accepted", "correct", "first_page", "continues_once", "overwrites", "logs_response",
    "drops_key",
])
def test_all(full, function):
    assert len(getattr(shop, function)(full)) == 5

@pytest.mark.parametrize("function", ["with_key", "with_token", "with_next_token", "with_flag"])
def test_page(full, function):
    assert len(getattr(shop, function)(full)[0]) == 5

def test_response(full):
    assert shop.response(full)["Count"] == 5

def test_filter(full):
    assert shop.stops_at_empty_page(full)

def test_order(full):
    assert shop.correct(full)[0] == {"id": "a"}

def test_own_write(table):
    assert shop.own_write(table)

def test_hidden_page(table):
    assert shop.hidden_page(table) == 3

def test_batch(full):
    assert [item["id"] for item in shop.batch_get(full)] == ["a", "b", "c"]

def test_new_table():
    shop.create_and_fill("new")

def test_expiry(table):
    table.meta.client.update_time_to_live(
        TableName=table.name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"}
    )
    table.put_item(Item={"id": "session", "ends": int(time.time()) - 3600})
    assert not shop.has_session(table)

@pytest.mark.parametrize("name", "ab")
def test_read_back(table, name):
    assert [call(table, name) for call in (shop.save, shop.exists)][1]

def test_fails_anyway(full):
    assert shop.with_key(full) is None

RUNS = itertools.count()

def test_flaky(full):
    shop.any_page(full)
    assert next(RUNS) not in (0, 2)

@pytest.mark.kvorum_strict
def test_marked(table):
    shop.save(table, "a")
    assert not shop.exists(table, "a")

class TestSharedTable:
    @pytest.fixture(scope="class")
    @classmethod
    def shared(cls):
        return shop.create("shared")

    def test_counts_once(self, shared):
        assert shop.count_and_read(shared) == 1

    def test_sees_one_count(self, shared):
        assert shop.count(shared) == 2

class Case(unittest.TestCase):
    def setUp(self):
        self.table = shop.create("things")
        shop.save(self.table, "old")

    def test_subtests(self):
        shop.save(self.table, "new")
        for name in ("old", "new"):
            with self.subTest(name):
                assert shop.exists(self.table, name)
"""
FILES = {
    "pytest.ini": "[pytest]\npythonpath = .\ntimeout = 100\n",
    "shop.py": PROGRAM,
    "tests/conftest.py": CONFTEST,
    "tests/test_shop.py": TESTS,
}
BUGS = {
    ("first_page", "short-pages"): "test_all[first_page]",
    ("continues_once", "short-pages"): "test_all[continues_once]",
    ("overwrites", "short-pages"): "test_all[overwrites]",
    ("logs_response", "short-pages"): "test_all[logs_response]",
    ("drops_key", "short-pages"): "test_all[drops_key]",
    ("stops_at_empty_page", "short-pages"): "test_filter",
    ("own_write", "stale-reads"): "test_own_write",
    ("hidden_page", "stale-reads"): "test_hidden_page",
    ("hidden_page", "short-pages"): "test_hidden_page",
    ("batch_get", "unprocessed-items"): "test_batch",
    ("create_and_fill", "new-tables"): "test_new_table",
    ("has_session", "late-expiry"): "test_expiry",
    ("count_and_read", "stale-reads"): "test_counts_once",
}


def check(folder, *options):
    output = run_pytest(folder, FILES, "--kvorum-findings=found.json", "--tb=line", *options)
    return output, json.loads((folder / "found.json").read_text())


def names(tests):
    return [test.rpartition("::")[2] for test in tests]


def by_place(findings):
    return {(one["function"], one["behavior"]): names(one["failed_tests"]) for one in findings}


def test_check_proves_the_bugs_and_lists_the_risks_and_other_failures_apart(tmp_path):
    output, document = check(tmp_path, "--kvorum-check")
    assert by_place(document["findings"]) == {bug: [test] for bug, test in BUGS.items()}, output
    assert by_place(document["risks"]) == {
        ("exists", "stale-reads"): ["test_read_back[a]"],
        ("correct", "scan-order"): ["test_order"],
        ("batch_get", "batch-order"): ["test_batch"],
        ("with_flag", "short-pages"): ["test_page[with_flag]"],
    }
    assert [*by_place(document["unproved"])] == [("any_page", "short-pages")]
    assert names(document["failed_tests_without_findings"]) == ["test_fails_anyway"]
    assert names(document["inconclusive_tests"]) == ["test_flaky"]
    assert failed_tests(output) == {"test_fails_anyway", *BUGS.values()}
    (second_page,) = (one for one in document["findings"] if one["function"] == "continues_once")
    assert "ExclusiveStartKey" in PROGRAM.splitlines()[second_page["line"] - 1]
    assert re.search(r"13 bugs, 4 risks.*own_write.*Risks.*exists.*Fix: ", output, re.DOTALL)


def test_risks_can_fail_their_tests_also_under_xdist(tmp_path):
    tests = "read_back or subtests or own_write or with_key"
    output, document = check(tmp_path, "--kvorum-fail-on-risks", "-n", "2", "-k", tests)
    assert [*by_place(document["findings"])] == [("own_write", "stale-reads")], output
    assert by_place(document["risks"]) == {
        ("exists", "stale-reads"): ["test_subtests", "test_read_back[a]", "test_read_back[b]"]
    }
    assert document["failed_tests_without_findings"] == []
    assert {"test_own_write", "test_read_back[a]", "test_read_back[b]"} <= failed_tests(output)


def test_check_says_so_if_the_program_made_no_call(tmp_path):
    output = run_pytest(tmp_path, {"test_a.py": "def test_a():\n    pass\n"}, "--kvorum-check")
    assert_mentions(output, "no DynamoDB call", "1 passed")


def test_check_cannot_be_combined_with_full_strict_mode(tmp_path):
    output = run_pytest(tmp_path, {}, "--kvorum-check", "--kvorum-strict")
    assert_mentions(output, "ERROR", "--kvorum-strict", "only one")
