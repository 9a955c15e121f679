"""The requests that writes make, and what happens if one of them is refused."""

import json

import pytest

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.leader_functions import (
    CLAIM_ENTRY,
    UNLOCK_ITEM,
    WRITE_INDEXED,
    encode,
)
from kvorum.dynamodb.operations.store.work_estimate import is_long_work
from kvorum.dynamodb.operations.store.writes import INSERTS_IN_A_ROW
from kvorum.dynamodb.server.exchange import DynamoExchange
from kvorum.errors import THROTTLED, UNKNOWN_TABLE
from kvorum.model.dynamodb_locks import TOKEN_LIFETIME_US
from kvorum.protocol.tables.table_service import no_table
from kvorum.wire.client_frames import PutRequest, refused_frame
from kvorum.wire.framing import LENGTH_BYTES, PUT
from tests.support.fakes.dynamodb import DynamoNode, defined, index, stored_values, suspended, table


class WatchedNode(DynamoNode):
    """Records the functions of all writes, and refuses those in ``refusals``."""

    def __init__(self, patch):
        super().__init__()
        self.steps, self.refusals = [], {}
        send, on_success = ApiCall._send, DynamoExchange.on_success

        def watch(call, frame):
            if frame[LENGTH_BYTES] == PUT:
                put = PutRequest(frame[LENGTH_BYTES:])
                self.steps.append(put.content_type.decode().removeprefix("dynamodb."))
                if code := self.refusals.get(put.content_type):
                    return call.send(refused_frame(put.number, code, no_table(put.table_id)))
            return send(call, frame)

        patch.setattr(ApiCall, "_send", watch)
        patch.setattr(
            DynamoExchange,
            "on_success",
            lambda *given: self.steps.append("RESPONSE") or on_success(*given),
        )
        indexes = [index("by-g", "g")]
        self.run("CreateTable", table("tab", "p", "g", GlobalSecondaryIndexes=indexes))

    def run(self, operation, body, **headers):
        self.steps.clear()
        self.response = self.call(operation, json.dumps(body).encode(), **headers)
        return " ".join(self.steps)

    def count(self, **options):
        self.run("Scan", {"TableName": "tab", **options})
        return self.response.json()["Count"]


@pytest.fixture
def node(monkeypatch):
    return WatchedNode(monkeypatch)


def put(key, group=""):
    return {
        "TableName": "tab",
        "Item": {"p": {"S": str(key)}} | ({"g": {"S": group}} if group else {}),
    }


def test_response_precedes_the_cleanup(node):
    node.run("PutItem", put(1, "a"))
    assert node.run("PutItem", put(1, "b")) == "indexed claim indexed RESPONSE release"
    steps = node.run("TransactWriteItems", {"TransactItems": [{"Put": put(1)}]})
    assert steps == "lock decide RESPONSE unlock release forget"


def test_puts_claim_first_only_while_they_create_items(node):
    for key in range(INSERTS_IN_A_ROW):
        node.run("PutItem", put(key, "a"))
    assert node.run("PutItem", put("new", "a")) == "claim indexed RESPONSE"
    assert node.run("PutItem", put("new", "a")) == "claim indexed RESPONSE release"
    assert node.run("PutItem", put("new", "a")) == "indexed RESPONSE"
    assert node.count(IndexName="by-g") == INSERTS_IN_A_ROW + 1


def test_backfill_claims_the_entries_of_many_partitions_at_once(node):
    for key in range(40):
        node.run("PutItem", put(key, "a"))
    update = {"GlobalSecondaryIndexUpdates": [{"Create": index("added", "g", "p")}]}
    steps = node.run(
        "UpdateTable", {"TableName": "tab", "AttributeDefinitions": defined("g p")} | update
    )
    steps += node.run("DescribeTable", {"TableName": "tab"})
    assert "claim " * 40 + "indexed " * 40 in steps
    assert steps.count("indexed") == node.count(IndexName="added") == 40


def test_committed_write_survives_if_its_unlock_is_throttled(node):
    node.refusals[UNLOCK_ITEM] = THROTTLED
    node.run("TransactWriteItems", {"TransactItems": [{"Put": put(1)}]})
    node.pass_time(2 * TOKEN_LIFETIME_US)
    assert node.count() == 1


def test_item_is_not_written_while_a_leader_has_not_heard_of_its_index(node):
    node.refusals[CLAIM_ENTRY] = UNKNOWN_TABLE
    node.run("PutItem", put(1, "a"))
    assert (node.response.status, node.count()) == (503, 0)


def test_attempt_that_gives_up_keeps_the_entry_of_its_successful_retry(node):
    client, (first,) = suspended(node, 2, "PutItem", put(1, "a"), Amz_Sdk_Invocation_Id="id")
    node.run("PutItem", put(1, "a"), Amz_Sdk_Invocation_Id="id", Amz_Sdk_Request="attempt=2")
    node.refusals[WRITE_INDEXED] = THROTTLED
    first._run_next_step()
    assert node.answer_to(client).status == 400
    assert node.count(IndexName="by-g") == 1


def test_retry_of_an_applied_write_leaves_no_claim(node):
    for attempt in ("attempt=1", "attempt=2"):
        node.run("PutItem", put(1, "a"), Amz_Sdk_Invocation_Id="id", Amz_Sdk_Request=attempt)
    node.run("PutItem", put(1))
    assert stored_values(node, "tab", index_number=1) == []


@pytest.mark.parametrize(
    ("action", "is_long"),
    [
        ("#a{0} = :a{0}", False),
        ("#a{0}=if_not_exists(#a{0},:a{0})", False),
        ("#a{0} = if_not_exists(#a{0}, :zero) + :a{0}", False),
        ("#a{0} = #a{0} - :a{0}", False),
        ("#a{0} = :a0", True),
        ("#a{0} = #a0", True),
        ("#a{0} = if_not_exists(#a0, :a{0})", True),
        ("#a{0} = list_append(:a{0}, #a0)", True),
    ],
)
def test_wide_update_is_long_work_only_if_it_can_multiply_a_value(action, is_long):
    values = {f":a{number}": {"S": "text"} for number in range(100)}
    expression = "SET " + ", ".join(action.format(number) for number in range(100))
    argument = encode({"UpdateExpression": expression, "ExpressionAttributeValues": values})
    assert is_long_work(encode(values), argument) is is_long
