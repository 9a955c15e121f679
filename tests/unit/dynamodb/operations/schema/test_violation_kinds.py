"""The kind of a violation decides whether it is reported, whatever text the request contains."""

import msgspec
import pytest

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.schema.request_types import BatchWriteItem
from kvorum.dynamodb.operations.schema.request_validation import ENUM, decode


@pytest.mark.parametrize("table", ["not a name", ENUM])
def test_batch_write_with_an_invalid_enum_reports_only_that_violation(table: str) -> None:
    write = {"PutRequest": {"Item": {"id": {"S": "1"}}}}
    body = {"RequestItems": {table: [write]}, "ReturnConsumedCapacity": "SOME"}
    with pytest.raises(Failure) as raised:
        decode(BatchWriteItem, msgspec.json.encode(body))
    assert "returnConsumedCapacity" in raised.value.message
    assert "requestItems" not in raised.value.message
