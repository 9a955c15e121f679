"""``pytest --kvorum-dynamodb`` runs a suite that was written for moto, without changing it."""

from tests.support.application_suite import run_pytest
from tests.support.mentions import assert_mentions

# Every client that could miss the node has an endpoint on the loopback interface, or is under moto.
CONFTEST = """
import os

import boto3

os.environ.setdefault("AWS_DEFAULT_REGION", "eu-west-1")
LOCAL = boto3.client("dynamodb", endpoint_url="http://127.0.0.1:1")

def create(name):
    boto3.client("dynamodb").create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )

def tables():
    return LOCAL.list_tables()["TableNames"]

def pytest_sessionstart():
    create("global")
"""
TESTS = """
import os
import subprocess
import sys
import unittest
from unittest.mock import patch

import boto3
import pytest
from moto import mock_aws

from conftest import create, tables

@pytest.mark.parametrize("repetition", range(2))
def test_cleared_environment(repetition):
    variables = {"AWS_DEFAULT_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true"}
    with patch.dict(os.environ, variables, clear=True), mock_aws():
        create("own")
        assert tables() == ["global", "own"]
        assert boto3.client("s3").list_buckets()["Buckets"] == []

def test_tables_end_with_their_mock():
    create("unmocked")
    for _ in range(2):
        with mock_aws():
            create("mocked")
    assert tables() == ["global", "unmocked"]

def test_region_of_the_suite_is_kept():
    assert boto3.Session().region_name == "eu-west-1"

def test_subprocess_gets_the_endpoint():
    program = "import os; assert '127.0.0.1' in os.environ['AWS_ENDPOINT_URL_DYNAMODB']"
    subprocess.run([sys.executable, "-c", program], check=True)

class TestOneMock:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def mock(cls):
        with mock_aws():
            yield

    def test_creates(self):
        create("shared")

    def test_with_the_fixture(self, kvorum_dynamodb):
        create("own")

    def test_uses(self):
        assert tables() == ["global", "shared"]

class ClassTable(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        create("of-class")

    def test_first(self):
        create("own")

    def test_second(self):
        assert tables() == ["global", "of-class"]

def test_only_the_global_table_is_left():
    assert tables() == ["global"]
"""
STRAY = """
import boto3
from moto import mock_aws

def test_node(kvorum_dynamodb):
    boto3.client("dynamodb", endpoint_url=kvorum_dynamodb.endpoint_url).list_tables()

@mock_aws
def test_elsewhere(kvorum_dynamodb, monkeypatch):
    monkeypatch.delenv("AWS_ENDPOINT_URL_DYNAMODB")
    boto3.client("dynamodb").list_tables()
    boto3.client("s3").list_buckets()
"""


def test_all_calls_reach_the_node_and_tables_last_as_long_as_in_moto(tmp_path):
    files = {"conftest.py": CONFTEST, "test_suite.py": TESTS}
    output = run_pytest(tmp_path, files, "--kvorum-dynamodb", AWS_MAX_ATTEMPTS="1")
    assert "= 11 passed in" in output, output
    assert "did not reach" not in output


def test_client_ignores_the_proxy_that_it_has_chosen_for_its_own_endpoint(tmp_path):
    tests = """
import boto3

def test_proxy(monkeypatch):
    monkeypatch.delenv("NO_PROXY")
    monkeypatch.delenv("no_proxy")
    boto3.client("dynamodb", endpoint_url="http://127.0.0.1:1").list_tables()
"""
    variables = {"HTTP_PROXY": "http://127.0.0.1:1", "AWS_MAX_ATTEMPTS": "1"}
    output = run_pytest(tmp_path, {"test_proxy.py": tests}, "--kvorum-dynamodb", **variables)
    assert "= 1 passed in" in output, output


def test_run_with_the_fixture_names_the_lines_whose_calls_went_elsewhere(tmp_path):
    output = run_pytest(tmp_path, {"test_stray.py": STRAY}, "-n", "1")
    assert_mentions(output, "test_stray.py:11 in test_elsewhere", "--kvorum-dynamodb", "2 passed")
    assert output.count("test_stray.py:") == 1
