"""The replacements for DynamoDB Local: the command ``kvorum dynamodb`` and the pytest fixture."""

import json
import os
import socket
import subprocess
import sys
from contextlib import closing, contextmanager

import boto3
import pytest
from botocore.exceptions import ClientError

from kvorum.errors import CommandFailed
from kvorum.local.child_processes import free_ports
from kvorum.testing.dynamodb import dynamodb_node
from tests.support.fakes.dynamodb import index, table
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import KVORUM
from tests.support.table_files import MODEL, TEMPLATE
from tests.support.waiting import wait_until

APPLICATION_TESTS = """
import kvorum
import os
import boto3
import pytest

CARTS = dict(
    TableName="carts",
    BillingMode="PAY_PER_REQUEST",
    KeySchema=[{"AttributeName": "user", "KeyType": "HASH"}],
    AttributeDefinitions=[{"AttributeName": "user", "AttributeType": "S"}],
    StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"},
    DeletionProtectionEnabled=True,
)

@pytest.mark.parametrize("user", ["ann", "bob", "cy"])
def test_local_dynamodb_starts_without_tables(kvorum_dynamodb, user):
    client, streams = boto3.client("dynamodb"), boto3.client("dynamodbstreams")
    # Checked before any request, so that a broken fixture sends nothing elsewhere.
    assert client.meta.endpoint_url == streams.meta.endpoint_url == kvorum_dynamodb.endpoint_url
    assert kvorum_dynamodb.endpoint_url.startswith("http://127.0.0.1:")
    assert client.list_tables()["TableNames"] == streams.list_streams()["Streams"] == []
    client.create_table(**CARTS)
    put = {"Put": {"TableName": "carts", "Item": {"user": {"S": user}}}}
    client.transact_write_items(TransactItems=[put], ClientRequestToken="same in each test")
    assert client.scan(TableName="carts")["Items"] == [put["Put"]["Item"]]
    kvorum_dynamodb.load("tables")
    assert client.scan(TableName="stock")["Count"] == 1
    with kvorum.connect(kvorum_dynamodb.address) as native:
        assert [table.name for table in native.tables()].count("kvorum.locks") == 0
        assert (native.consumers(), list(native.table("default").keys())) == ([], [])
        with native.lock("job"):
            native.table("default")[user] = b"1"
        assert len(list(native.table("default").follow("copy", timeout_seconds=0))) == 1

def test_local_dynamodb_restores_the_environment_variables_on_exit():
    assert os.environ["AWS_PROFILE"] == "production"
    assert "AWS_ENDPOINT_URL_DYNAMODB" not in os.environ
"""


@pytest.fixture
def tables(tmp_path):
    folder = tmp_path / "tables"
    folder.mkdir()
    definition = table("stock", "sku", "shop", GlobalSecondaryIndexes=[index("by-shop", "shop")])
    definition["TimeToLiveSpecification"] = {"AttributeName": "until", "Enabled": True}
    (folder / "stock.table.json").write_text(json.dumps(definition))
    (folder / "stock.items.csv").write_text("sku,shop\nbook,north\n")
    return folder


def test_fixture_gives_each_test_an_empty_api(tmp_path, tables):
    (tmp_path / "test_theirs.py").write_text(APPLICATION_TESTS)
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    variables |= {"AWS_PROFILE": "production", "AWS_EC2_METADATA_DISABLED": "true"}
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider"]
    result = subprocess.run(
        command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
    )
    assert (result.returncode, "4 passed" in result.stdout) == (0, True), result.stdout


def command(ports, *options):
    api, native, admin = ports
    addresses = [f"--listen=127.0.0.1:{api}", f"--port={native}", f"--admin=127.0.0.1:{admin}"]
    return [*KVORUM, "dynamodb", *addresses, *map(str, options)]


@contextmanager
def serving(ports, *options):
    def listens():
        assert process.poll() is None
        with socket.socket() as trial:
            return trial.connect_ex(("127.0.0.1", ports[0])) == 0

    with subprocess.Popen(command(ports, *options)) as process:
        try:
            wait_until(listens, "the port does not open")
            client = boto3.client(
                "dynamodb",
                endpoint_url=f"http://127.0.0.1:{ports[0]}",
                region_name="eu-west-1",
                aws_access_key_id="any",
                aws_secret_access_key="any",
            )
            with closing(client):
                yield client
        finally:
            process.terminate()
    assert process.returncode == 0


def test_loading_tables_resumes_after_a_failure_and_skips_complete_tables(tmp_path, tables):
    ports, options = free_ports(3), ("--data", tmp_path / "data", "--load", tables)
    (tables / "stock.items.json").write_text('{"no": "key"}\n')
    failed = subprocess.run(command(ports, *options), capture_output=True, text=True, check=False)
    assert failed.returncode == 1
    assert_mentions(failed.stderr, "stock.items.json, line 1", "lacks", "'sku'")
    (tables / "stock.items.json").write_text('{"sku": "pen", "shop": "south"}\n')
    with serving(ports, *options) as client:
        assert client.scan(TableName="stock", IndexName="by-shop")["Count"] == 2
        expiry = client.describe_time_to_live(TableName="stock")["TimeToLiveDescription"]
        assert expiry["AttributeName"] == "until"
        client.delete_item(TableName="stock", Key={"sku": {"S": "pen"}})
        described = client.describe_table(TableName="stock")
        assert (
            client.list_tags_of_resource(ResourceArn=described["Table"]["TableArn"])["Tags"] == []
        )
    described["Table"]["TableName"] = "copy"
    (tables / "copy.table.json").write_text(json.dumps(described, default=str))
    with serving(ports, *options) as client:
        assert client.scan(TableName="stock")["Count"] == 1
        assert client.scan(TableName="copy", IndexName="by-shop")["Count"] == 0


@pytest.mark.parametrize(
    ("file", "text", "option", "message"),
    [
        ("notes.txt", "", "--listen=0.0.0.0", "--allow-insecure-network"),
        ("notes.txt", "", "--without=capacity", "--strict"),
        ("other.items.json", "{}", "--json", "other.table.json"),
        ("other.table.json", "[", "--json", "not a valid JSON table definition"),
        ("other.table.json", "{}", "--json", "KeySchema"),
        ("other.table.json", '{"KeySchema": []}', "--json", "keySchema"),
    ],
)
def test_invalid_input_exits_with_code_2_and_names_the_cause(tables, file, text, option, message):
    (tables / file).write_text(text)
    arguments = command(free_ports(3), "--load", tables)
    arguments = [word for word in arguments if not word.startswith(option.partition("=")[0])] + [
        option
    ]
    result = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert result.returncode == 2
    assert message in result.stderr


@pytest.mark.long
def test_template_and_model_are_loaded_with_their_items(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / ".state"))
    (tmp_path / "template.yaml").write_text(TEMPLATE)
    (tmp_path / "test-orders.items.csv").write_text("no,total,until\na,12,4000000000\n")
    model = tmp_path / "music.json"
    model.write_text(json.dumps(MODEL))
    with dynamodb_node() as node:
        node.load(tmp_path, parameters={"Stage": "test"})
        session = boto3.Session("any", "any", region_name="us-east-1")
        with closing(session.client("dynamodb", endpoint_url=node.endpoint_url)) as client:
            assert client.list_tables()["TableNames"] == ["Sessions", "songs", "test-orders"]
            assert client.scan(TableName="songs", IndexName="by-year")["Count"] == 2
            assert client.scan(TableName="test-orders", IndexName="by-total")["Items"] == [
                {"no": {"S": "a"}, "total": {"N": "12"}, "until": {"N": "4000000000"}}
            ]
        node.reset()
        model.write_text(json.dumps(MODEL).replace("2001", "soon"))
        with pytest.raises(CommandFailed) as failure:
            node.load(model)
        assert_mentions(str(failure.value), "music.json", "songs", "item 2")


def test_command_accepts_the_arguments_of_dynamodb_local(tmp_path):
    api, unused, *others = free_ports(4)
    local = ["-Xmx1G", "-jar", "DynamoDBLocal.jar", "-sharedDb", "-dbPath", tmp_path, "-port", api]
    for expected in ([], ["carts"]):
        with serving((api, *others), f"--listen=127.0.0.1:{unused}", *local) as client:
            assert client.list_tables()["TableNames"] == expected
            if not expected:
                client.create_table(**table("carts", "user"))


@pytest.mark.long
def test_emulation_ends_when_another_node_joins():
    *ports, second = free_ports(4)
    join = [f"--join=127.0.0.1:{ports[1]}", f"--listen=127.0.0.1:{second}", "--engine=memory"]
    with serving(ports, "--strict") as client:
        client.create_table(**table("carts", "user"))
        carts = {"TableName": "carts"}
        arn = client.describe_table(**carts)["Table"]["TableArn"]

        def refuses_policies():
            try:
                client.put_resource_policy(ResourceArn=arn, Policy="{}")
            except ClientError as error:
                return "is not supported" in str(error)
            return False

        assert not refuses_policies()
        with subprocess.Popen([*KVORUM, "serve", "--name=b", *join]) as other:
            try:
                wait_until(refuses_policies, "the cluster accepts a policy")
                for user in "abc":
                    client.put_item(**carts, Item={"user": {"S": user}})
                assert client.scan(**carts)["Count"] == 3
            finally:
                other.terminate()
