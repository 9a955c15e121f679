"""Batches of which some or all operations fail."""

import json

import pytest

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.errors import QUORUM_NOT_MET, THROTTLED
from kvorum.features.atomic.replica_reads import ReplicaReads
from kvorum.wire.client_frames import REQUEST_NUMBER_OFFSET, refused_frame, unpack_request_number
from kvorum.wire.framing import LENGTH_BYTES
from tests.support.fakes.dynamodb import DynamoNode, table

REFUSALS = {b"unavailable": QUORUM_NOT_MET, b"throttled": THROTTLED}


@pytest.mark.parametrize("operation", ["BatchGetItem", "BatchWriteItem"])
@pytest.mark.parametrize(
    ("names", "error"),
    [
        (["unavailable 1", "unavailable 2"], "InternalServerError"),
        (["throttled", "unavailable"], "InternalServerError"),
        (["throttled 1", "throttled 2"], "ProvisionedThroughputExceededException"),
        (["unavailable", "served"], ""),
    ],
)
def test_batch_fails_only_if_it_has_achieved_nothing(operation, names, error, monkeypatch):
    node, send = DynamoNode(), ApiCall._send
    node.call("CreateTable", json.dumps(table("items", "id")).encode())

    def send_or_refuse(call, frame):
        (number,) = unpack_request_number(frame, LENGTH_BYTES + REQUEST_NUMBER_OFFSET)
        codes = [code for name, code in REFUSALS.items() if name in frame]
        return call.send(refused_frame(number, codes[0], "")) if codes else send(call, frame)

    monkeypatch.setattr(ApiCall, "_send", send_or_refuse)
    monkeypatch.setattr(ReplicaReads, "_get", lambda *_: None)
    keys = [{"id": {"S": name}} for name in names]
    puts = [{"PutRequest": {"Item": key}} for key in keys]
    request = {"RequestItems": {"items": puts if operation == "BatchWriteItem" else {"Keys": keys}}}
    response = node.call(operation, json.dumps(request).encode())
    assert response.json().get("__type", "").rpartition("#")[2] == error
    assert error or (b"unavailable" in response.body and b"served" not in response.body)
