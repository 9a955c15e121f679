"""A leader finds and enforces the stored sample of a DynamoDB table's fence.

Never change a sample. If the format changes, add another one.
"""

import json

import pytest

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.leader_functions import REPLACE_ITEM
from kvorum.features.atomic.description_fences import OUTDATED
from tests.support.fakes.dynamodb import DynamoNode, table

# The fence of partition 0. The table's id follows the key.
KEY = bytes.fromhex("010d76644a9d0a1938e518978305d6c1d14d786021b1d480dd6912d831399ba57d")
STORED = bytes.fromhex(
    "010008000000000000000000000000000000000066656e63652031310101000000000100000000000001000100060a"
    "24181e43eaea431e18240a06000000000000000000000000000000000000000000000d000110000000001000006170"
    "706c69636174696f6e2f6a736f6e31373030303030303030303031303033"
)
VERSION = 1_700_000_000_001_003


@pytest.mark.pure  # The compiled API does not accept the fake driver.
def test_stored_fence_refuses_only_older_versions():
    harness, answers = DynamoNode(), []
    harness.call("CreateTable", json.dumps(table("items", "id")).encode())
    node = harness.one.node
    (table_id,) = [one.id for one in node.registry.tables() if ".items." in one.name]
    node.records.write(KEY + table_id, None, STORED)
    key = next(
        key
        for key in [(b"%d" % number, b"") for number in range(200)]
        if node.ring.partition_of_engine_key(node.requests.locator.engine_key(table_id, *key)) == 0
    )

    def write(call):
        for version in (VERSION - 1, VERSION):
            request = call.change_request(
                table_id, key, REPLACE_ITEM, b"{}", description_version=version
            )
            answers.extend((yield from call.try_send_all([request])))
        return b""

    ApiCall(harness.api.state, write).begin()
    harness.run_for(0.02)
    assert (answers[0].name, answers[0].fields, answers[1]) == (
        OUTDATED,
        {"Version": VERSION},
        b"{}",
    )
