"""The DynamoDB fixtures in an application's test suite: scopes, strict mode, faults and reports."""

from tests.support.application_suite import run_pytest
from tests.support.mentions import assert_mentions

CONFTEST = """
import boto3
import pytest

def connect(node):
    return boto3.client("dynamodb", endpoint_url=node.endpoint_url)

def create(client, name):
    client.create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )

@pytest.fixture(scope="session")
def db(kvorum_dynamodb_session):
    return connect(kvorum_dynamodb_session)

@pytest.fixture(scope="session")
def users(db):
    create(db, "users")

@pytest.fixture(scope="module")
def carts(db):
    create(db, "carts")
    db.put_item(TableName="carts", Item={"id": {"S": "seed"}})
    yield
    db.describe_table(TableName="carts")
"""
SCOPES = """
import pytest
from conftest import create

@pytest.mark.parametrize("name", "ab")
def test_only_the_modules_table_is_kept(db, carts, name):
    assert db.list_tables()["TableNames"] == ["carts"]
    assert db.list_backups()["BackupSummaries"] == []
    create(db, "own")
    db.create_backup(TableName="own", BackupName="own")
    put = {"Put": {"TableName": "carts", "Item": {"id": {"S": name}}}}
    db.transact_write_items(TransactItems=[put], ClientRequestToken="same in each test")

def test_items_last_until_the_table_is_emptied(kvorum_dynamodb, db, carts, users):
    assert db.scan(TableName="carts")["Count"] == 3
    kvorum_dynamodb.empty("carts")
    assert db.scan(TableName="carts")["Count"] == 0
    kvorum_dynamodb.fault(error="AccessDenied", count=None)
"""
NEXT_MODULE = """
def test_only_the_sessions_table_is_left(db):
    assert db.list_tables()["TableNames"] == ["users"]
"""
STRICT = """
import boto3
import pytest
from botocore.exceptions import ClientError

def write_and_read(db, name):
    key = {"id": {"S": name}}
    db.put_item(TableName="carts", Item=key)
    return db.get_item(TableName="carts", Key=key).get("Item")

def test_careless(db, carts):
    assert "Item" in db.get_item(TableName="carts", Key={"id": {"S": "seed"}})
    assert write_and_read(db, "a"), "the write is invisible"

@pytest.mark.kvorum_strict(without="stale-reads")
def test_without_one_behavior(db, carts):
    assert write_and_read(db, "b")

@pytest.mark.kvorum_strict(False)
def test_sdk_gives_up(kvorum_dynamodb, carts, monkeypatch):
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "3")
    db = boto3.client("dynamodb", endpoint_url=kvorum_dynamodb.endpoint_url)
    kvorum_dynamodb.fault("PutItem", table="carts", error="ProvisionedThroughputExceeded")
    with pytest.raises(ClientError, match="max retries: 2"):
        write_and_read(db, "c")
    assert write_and_read(db, "c")
    with pytest.raises(ValueError, match="PutItems"):
        kvorum_dynamodb.fault("PutItems", delay_ms=1)
"""
HANDLER = """
import os
import boto3

# Checked first, so that a broken plugin cannot send a request elsewhere.
assert os.environ["AWS_ENDPOINT_URL_DYNAMODB"].startswith("http://127.0.0.1:")
client = boto3.client("dynamodb")
"""
HANDLER_TEST = """
import os
from handler import client

def test_client_from_import_time_reaches_the_node(kvorum_dynamodb):
    assert client.meta.endpoint_url == kvorum_dynamodb.endpoint_url
    assert os.environ["NO_PROXY"] == "internal.example,127.0.0.1"
    assert client.list_tables()["TableNames"] == []
"""
EARLIER_FIXTURE = """
import os
import pytest

@pytest.fixture
def endpoint():
    return os.environ.get("AWS_ENDPOINT_URL_DYNAMODB")

def test_order(endpoint, kvorum_dynamodb):
    assert endpoint == kvorum_dynamodb.endpoint_url
"""


def test_tables_last_as_long_as_the_fixture_that_created_them(tmp_path):
    files = {"conftest.py": CONFTEST, "test_a.py": SCOPES, "test_b.py": NEXT_MODULE}
    output = run_pytest(tmp_path, files)
    assert "= 4 passed in" in output, output


def test_strict_run_fails_the_careless_test_and_explains_why(tmp_path):
    output = run_pytest(tmp_path, {"conftest.py": CONFTEST, "test_a.py": STRICT}, "--kvorum-strict")
    assert "= 1 failed, 2 passed in" in output, output
    assert_mentions(output, "[stale-reads] GetItem on carts", "FAILED test_a.py::test_careless")
    assert "AssertionError: the write is invisible" in output


def test_autostart_serves_a_client_that_is_created_at_import_behind_a_proxy(tmp_path):
    files = {
        "pytest.ini": "[pytest]\nkvorum_dynamodb_autostart = true\n",
        "conftest.py": "import handler\n",
        "handler.py": HANDLER,
        "test_handler.py": HANDLER_TEST,
    }
    proxy = {"HTTP_PROXY": "http://127.0.0.1:1", "NO_PROXY": "internal.example"}
    output = run_pytest(tmp_path, files, AWS_MAX_ATTEMPTS="1", **proxy)
    assert "= 1 passed in" in output, output


def test_fixture_that_is_named_first_still_reaches_the_node(tmp_path):
    assert "1 passed" in run_pytest(tmp_path, {"test_order.py": EARLIER_FIXTURE})
