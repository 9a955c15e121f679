"""``pytest --kvorum-check`` on suites that use aioboto3, with and without an adapter for moto."""

import json
import os
import subprocess
import sys

import pytest

from tests.cluster.dynamodb.test_check import by_place
from tests.support.application_suite import run_pytest

# aiobotocore needs an older botocore than the other tests, so it is not in their environment.
PACKAGES = ("aioboto3==15.5.0", "aiomoto==0.5.8")
PROGRAM = """
import asyncio

async def add(table, name):
    await table.put_item(Item={"id": name})
    return "Item" in await table.get_item(Key={"id": name})

async def delete(table, names):
    requests = [{"DeleteRequest": {"Key": {"id": name}}} for name in names]
    await table.meta.client.batch_write_item(RequestItems={table.name: requests})

async def count(table):
    pages = await asyncio.gather(table.scan(ConsistentRead=True))
    return pages[0]["Count"]

async def page(table):
    response = await table.scan()
    await asyncio.sleep(0.001)
    return response

async def names(table):
    pages = table.meta.client.get_paginator("scan").paginate(TableName=table.name)
    return [item["id"] async for page in pages for item in page["Items"]]
"""
TESTS = """
import asyncio
import contextlib
from types import SimpleNamespace
from unittest.mock import patch

import aioboto3
import aiobotocore.endpoint
import aiomoto
import moto
import pytest
from aiobotocore.awsrequest import AioAWSResponse

import shop

@contextlib.contextmanager
def own_adapter():
    convert = aiobotocore.endpoint.convert_to_response_dict

    def convert_response_of_moto(response, model):
        if isinstance(response.raw, SimpleNamespace):  # aiobotocore converts each response twice.
            return convert(response, model)
        content = response.raw.getvalue()  # A real response has no such method.
        headers = [(name.encode(), str(text).encode()) for name, text in response.headers.items()]
        raw = SimpleNamespace(raw_headers=headers, read=lambda: asyncio.sleep(0, content))
        response.__class__, response.raw = AioAWSResponse, raw
        return convert(response, model)

    with moto.mock_aws():
        with patch("aiobotocore.endpoint.convert_to_response_dict", convert_response_of_moto):
            yield

@pytest.fixture(params=[aiomoto.mock_aws, moto.mock_aws, own_adapter, contextlib.nullcontext])
def run(request):
    async def with_table(test):
        # The endpoint keeps the calls on this machine, should they ever miss the node.
        async with aioboto3.Session().resource("dynamodb", endpoint_url="http://127.0.0.1:1") as db:
            table = await db.create_table(
                TableName="things",
                BillingMode="PAY_PER_REQUEST",
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            )
            await test(table)

    with request.param():
        yield lambda test: asyncio.run(with_table(test))

def test_items(run):
    async def test(table):
        await table.put_item(Item={"id": "a"})
        with pytest.raises(table.meta.client.exceptions.ConditionalCheckFailedException):
            await table.put_item(Item={"id": "a"}, ConditionExpression="attribute_not_exists(id)")
        assert await shop.count(table) == (await shop.page(table))["Count"] == 1
        assert await shop.names(table) == ["a"]
        await shop.delete(table, "ab")

    run(test)

@pytest.mark.parametrize("run", [aiomoto.mock_aws], indirect=True)
def test_own_write(run):
    async def test(table):
        assert await shop.add(table, "a")

    run(test)

def test_moto_still_serves_other_services():
    async def test():
        async with aioboto3.Session().client("s3") as s3:
            assert (await s3.list_buckets())["Buckets"] == []

    with aiomoto.mock_aws():
        asyncio.run(test())
"""


@pytest.fixture
def packages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("packages")
    install = ("install", "--quiet", "--no-compile", "--target", folder)
    subprocess.run([sys.executable, "-m", "pip", *install, *PACKAGES], check=True)
    return str(folder)


def test_asynchronous_program_is_checked_with_any_adapter_and_without_one(tmp_path, packages):
    files = {"pytest.ini": "[pytest]\npythonpath = .\n", "shop.py": PROGRAM, "test_shop.py": TESTS}
    options = "--kvorum-check", "--kvorum-findings=found.json"
    path = os.pathsep.join(filter(None, (packages, os.environ.get("PYTHONPATH"))))
    output = run_pytest(tmp_path, files, *options, PYTHONPATH=path, AWS_MAX_ATTEMPTS="1")
    document = json.loads((tmp_path / "found.json").read_text())
    assert "1 failed, 5 passed" in output, output
    assert by_place(document["findings"]) == {
        ("add", "stale-reads"): ["test_own_write[mock_aws]"],
        ("delete", "unprocessed-items"): [],
    }
    assert by_place(document["unproved"]) == {("count", "short-pages"): []}
    assert document["risks"] == document["errors"] == document["inconclusive_tests"] == []
