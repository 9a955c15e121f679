"""The statements of BatchExecuteStatement run concurrently, and each is applied only once."""

import json
from typing import Any

import pytest

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.node_call import NodeCall
from tests.support.fakes.dynamodb import DynamoNode, index, table

KEYS = [str(number) for number in range(25)]


@pytest.fixture
def node() -> DynamoNode:
    node = DynamoNode()
    node.boto3().create_table(**table("tab", "id"))
    run(node, [f"INSERT INTO tab VALUE {{'id': '{key}', 'n': {key}}}" for key in KEYS])
    return node


def run(node: DynamoNode, statements: list[str], **headers: str) -> list[dict[str, Any]]:
    body = json.dumps({"Statements": [{"Statement": text} for text in statements]}).encode()
    return list(node.call("BatchExecuteStatement", body, **headers).json()["Responses"])


def numbers(node: DynamoNode) -> list[int]:
    responses = run(node, [f"SELECT n FROM tab WHERE id = '{key}'" for key in KEYS])
    return [int(response["Item"]["n"]["N"]) for response in responses]


@pytest.mark.pure
@pytest.mark.parametrize("statement", ["SELECT * FROM tab", "UPDATE tab SET n = 1"])
def test_all_statements_are_sent_before_the_first_has_ended(
    node: DynamoNode, statement: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    events, send, end = list[str](), NodeCall._send, ApiCall._end
    monkeypatch.setattr(NodeCall, "_send", lambda *given: events.append("sent") or send(*given))
    monkeypatch.setattr(ApiCall, "_end", lambda *given: events.append("ended") or end(*given))
    run(node, [f"{statement} WHERE id = '{key}'" for key in KEYS])
    assert events[: events.index("ended")] == ["sent"] * len(KEYS)


def test_responses_keep_the_order_of_statements_that_end_at_different_times(
    node: DynamoNode,
) -> None:
    responses = run(
        node,
        [
            "UPDATE tab SET n = 7 WHERE id = '0' RETURNING MODIFIED NEW *",
            "UPDATE other SET n = 7 WHERE id = '0'",
            "INSERT INTO tab VALUE {'id': '1'}",
            "not a statement",
            "UPDATE tab SET id = 'other' WHERE id = '2'",
            "DELETE FROM tab WHERE id = '3'",
        ],
    )
    assert [response.get("Error", {}).get("Code") for response in responses] == [
        None, "ResourceNotFound", "DuplicateItem", "ValidationError", "ValidationError", None,
    ]  # fmt: skip
    assert responses[0]["Item"] == {"n": {"N": "7"}}


def test_retry_of_a_batch_applies_no_statement_again(node: DynamoNode) -> None:
    statements = [f"UPDATE tab SET n = n + 100 WHERE id = '{key}'" for key in KEYS]
    for attempt in (1, 2):
        headers = {"Amz_Sdk_Invocation_Id": "one", "Amz_Sdk_Request": f"attempt={attempt}"}
        assert run(node, statements, **headers) == [{"TableName": "tab"}] * len(KEYS)
    assert numbers(node) == [100 + int(key) for key in KEYS]


def test_release_of_index_entries_does_not_replace_a_response() -> None:
    node = DynamoNode()
    indexes = [index("by-n", "n")]
    node.boto3().create_table(**table("tab", "id", "n:N", GlobalSecondaryIndexes=indexes))
    run(node, [f"INSERT INTO tab VALUE {{'id': '{key}', 'n': 0}}" for key in KEYS])
    # Deletes need fewer round trips than updates, so their cleanups end while the updates run.
    deletes = [f"DELETE FROM tab WHERE id = '{key}' RETURNING ALL OLD *" for key in KEYS[:12]]
    updates = [
        f"UPDATE tab SET n = n + 1 WHERE id = '{key}' RETURNING ALL OLD *" for key in KEYS[12:]
    ]
    assert [response["Item"]["id"]["S"] for response in run(node, deletes + updates)] == KEYS
