"""Strict mode in an application's test suite: whom it applies to, and which lines it reports."""

import json
import re
from pathlib import Path

import pytest

from tests.support.application_suite import run_pytest
from tests.support.mentions import assert_mentions

ROOT = Path(__file__).parents[3]
CONFTEST = """
import boto3
import pytest

def create(name="carts"):
    return boto3.resource("dynamodb").create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )

@pytest.fixture
def table(kvorum_dynamodb):
    return create()
"""
# Each function is named after the way in which it reads.
PROGRAM = """
import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import uvloop

import mapper

KEY = {"id": "ann"}

def save(table):
    table.put_item(Item=KEY)

def plain(table):
    return table.get_item(Key=KEY)

def in_pool(table):
    with ThreadPoolExecutor() as pool:
        return pool.submit(table.get_item, Key=KEY).result()

def in_thread(table):
    found = {}
    thread = threading.Thread(target=mapper.load, args=(table, KEY, found))
    thread.start()  # The origin.
    thread.join()
    return found

async def _gather(table):
    return (await asyncio.gather(mapper.load_async(table, KEY)))[0]

def in_task(table):
    return asyncio.run(_gather(table))

async def _to_thread(table):
    return await asyncio.create_task(asyncio.to_thread(table.get_item, Key=KEY))

def in_uvloop(table):
    return uvloop.run(_to_thread(table))

def pages(table):
    return table.meta.client.get_paginator("scan").paginate(TableName=table.name)

def commented(table):
    return table.get_item(
        Key=KEY,
    )  # kvorum: accept stale-reads, because this is a cache

def configured(table):
    return table.get_item(Key=KEY, ReturnConsumedCapacity="NONE")
"""
LIBRARY = """
def load(table, key, found):
    found.update(table.get_item(Key=key))

async def load_async(table, key):
    return table.get_item(Key=key)
"""
TESTS = """
import unittest
from concurrent.futures import ThreadPoolExecutor

import pytest

import mapper
import shop
from conftest import create
from helpers import count

@pytest.mark.parametrize(
    "read", ["plain", "in_pool", "in_thread", "in_task", "in_uvloop", "commented", "configured"]
)
def test_read(table, read):
    shop.save(table)
    assert "Item" in getattr(shop, read)(table)

def test_lazy_pages(table):
    shop.save(table)
    assert [page["Count"] for page in shop.pages(table)] == [1]

def test_direct_calls(kvorum_dynamodb):
    table = create()
    with table.batch_writer() as batch:
        for name in ("ann", "bob", "eve"):
            batch.put_item(Item={"id": name, "books": 1})
    assert shop.plain(table)["Item"]["books"] == 1
    shop.save(table)
    found = {}
    mapper.load(table, shop.KEY, found)
    with ThreadPoolExecutor() as pool:
        assert pool.submit(table.get_item, Key=shop.KEY).result()["Item"] == shop.KEY
    assert (count(table), found["Item"]) == (3, shop.KEY)

def test_unrelated_failure(table):
    assert shop.plain(table) is None

@pytest.mark.kvorum_strict
def test_marked(table):
    shop.save(table)
    assert "Item" in table.get_item(Key=shop.KEY)

@pytest.mark.kvorum_strict(program=True, without="short-pages")
def test_marked_for_the_program(table):
    shop.save(table)
    assert "Item" in table.get_item(Key=shop.KEY)

@pytest.mark.usefixtures("kvorum_dynamodb")
class TestCase(unittest.TestCase):
    def setUp(self):
        self.table = create()
        shop.save(self.table)

    def tearDown(self):
        create("other").delete()

    def test_data_of_set_up(self):
        assert "Item" in shop.plain(self.table)

    def test_careless(self):
        self.table.delete_item(Key=shop.KEY)
        shop.save(self.table)
        assert "Item" in shop.plain(self.table)
"""
FILES = {
    "pytest.ini": "[pytest]\nkvorum_strict_libraries = mapper\n"
    "kvorum_strict_accept = shop.py:configured stale-reads\n",
    "shop.py": PROGRAM,
    "mapper.py": LIBRARY,
    "tests/conftest.py": CONFTEST,
    "tests/helpers.py": "def count(table):\n    return table.scan()['Count']\n",
    "tests/test_shop.py": TESTS,
}


def failed_tests(output):
    return set(re.findall(r"^(?:FAILED|ERROR) \S+::(\S+)", output, re.MULTILINE))


@pytest.mark.parametrize("options", [(), ("-n", "2")], ids=["one process", "xdist"])
def test_findings_name_the_programs_lines_and_spare_direct_calls(tmp_path, options):
    output = run_pytest(
        tmp_path, FILES, "--kvorum-strict-program", "--kvorum-findings", "out/found.json", *options
    )
    document = json.loads((tmp_path / "out" / "found.json").read_text())
    found = {
        FILES[one["file"]].splitlines()[one["line"] - 1].strip(): {
            test.rpartition("::")[2] for test in one["failed_tests"]
        }
        for one in document["findings"]
    }
    assert found == {
        "return table.get_item(Key=KEY)": {"test_read[plain]", "test_careless"},
        "return pool.submit(table.get_item, Key=KEY).result()": {"test_read[in_pool]"},
        "thread.start()  # The origin.": {"test_read[in_thread]"},
        "return (await asyncio.gather(mapper.load_async(table, KEY)))[0]": {"test_read[in_task]"},
        "return await asyncio.create_task(asyncio.to_thread(table.get_item, Key=KEY))": {
            "test_read[in_uvloop]"
        },
        'return table.meta.client.get_paginator("scan").paginate(TableName=table.name)': {
            "test_lazy_pages"
        },
        'assert "Item" in table.get_item(Key=shop.KEY)': {"test_marked"},
    }, output
    unrelated = "test_unrelated_failure"
    assert document["failed_tests_without_findings"] == [f"tests/test_shop.py::{unrelated}"]
    assert failed_tests(output) == {unrelated}.union(*found.values())
    first = document["findings"][0]
    assert (first["function"], first["behavior"]) == ("plain", "stale-reads")
    place = f"shop.py:{first['line']}"
    assert_mentions(
        output, f"{place}: [stale-reads]", f"{place} in plain", "2 failed", first["fix"]
    )


def test_fully_strict_run_applies_to_direct_calls_but_not_to_set_up(tmp_path):
    output = run_pytest(tmp_path, FILES, "--kvorum-strict", "-k", "TestCase or direct")
    assert failed_tests(output) == {"test_direct_calls", "test_careless"}, output
    assert "2 failed, 1 passed" in output


def test_run_without_an_option_names_the_lines_of_faults_and_warns_of_an_invalid_comment(tmp_path):
    tests = """
import shop

def test_fault(kvorum_dynamodb, table):
    kvorum_dynamodb.fault("PutItem", error="AccessDenied")
    shop.save(table)

def test_switched_on_by_the_test(kvorum_dynamodb, table):
    kvorum_dynamodb.strict()
    shop.save(table)
    shop.commented(table)
    (explanation,) = kvorum_dynamodb.explanations()
    assert explanation.startswith("[stale-reads] GetItem") and "shop.py:45" in explanation
"""
    program = PROGRAM.replace("stale-reads, because", "stale because")
    output = run_pytest(tmp_path, FILES | {"shop.py": program, "tests/test_shop.py": tests})
    assert_mentions(output, "shop.py:13: [fault]", "shop.py:47", "no effect", "1 failed, 1 passed")
    assert "findings of" not in output


@pytest.mark.parametrize("options", [("--kvorum-strict",), ("--kvorum-strict-program",), ()])
def test_strict_run_says_so_if_no_test_uses_the_node(tmp_path, options):
    output = run_pytest(tmp_path, {"test_other.py": "def test_other():\n    pass\n"}, *options)
    assert "1 passed" in output
    assert ("kvorum_dynamodb" in output) == bool(options)


def test_run_says_so_if_all_calls_were_exempt(tmp_path):
    tests = "def test_scan(table):\n    table.scan()\n"
    files = {"conftest.py": CONFTEST, "test_scan.py": tests}
    output = run_pytest(tmp_path, files, "--kvorum-strict-program")
    assert_mentions(output, "checked no call", "--kvorum-strict", "1 passed")


@pytest.mark.parametrize(
    ("options", "terms"),
    [
        (("--kvorum-strict", "--kvorum-strict-program"), ("--kvorum-strict", "only one")),
        (("-o", "kvorum_strict_accept=shop.py stale"), ("kvorum_strict_accept", "'stale'")),
    ],
)
def test_invalid_options_stop_the_run(tmp_path, options, terms):
    assert_mentions(run_pytest(tmp_path, {}, *options), "ERROR", *terms)


def test_example_of_the_manual_shows_its_finding_and_passes_after_the_fix(tmp_path):
    page = (ROOT / "docs" / "dynamodb-testing.md").read_text()
    blocks = re.findall(r"^```\w+\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    program, test, finding, fix = blocks[:4]
    comment = next(block for block in blocks if "# kvorum: accept" in block)
    files = {"cart.py": program, "test_cart.py": test}
    assert "1 passed" in run_pytest(tmp_path, files)
    assert finding in run_pytest(tmp_path, files, "--kvorum-check")
    careless = program.splitlines(keepends=True)[int(re.findall(r"cart.py:(\d+)", finding)[0]) - 1]
    for line in (fix, comment):
        files["cart.py"] = program.replace(careless, line)
        assert "1 passed" in run_pytest(tmp_path, files, "--kvorum-check")
