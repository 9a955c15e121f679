"""A transaction's stream records exist when it is acknowledged, whatever happens afterwards."""

import pytest

from kvorum.dynamodb.operations.api_call import ApiCall
from tests.support.fakes.streams import StreamedTable


@pytest.fixture
def things(monkeypatch):
    """A table whose transaction was acknowledged, but whose cleanup has not run."""
    things = StreamedTable()
    things.create("streamless")
    monkeypatch.setattr(ApiCall, "after_response", lambda call, cleanup: None)
    puts = [{"Put": {"TableName": "things", "Item": {"Id": {"N": number}}}} for number in "12"]
    puts.append({"Put": {"TableName": "streamless", "Item": {"Id": {"N": "1"}}}})
    things.client.transact_write_items(TransactItems=puts)
    monkeypatch.undo()
    return things


@pytest.mark.parametrize("end", ["disable the stream", "delete the table"])
def test_stream_that_ends_right_after_a_transaction_has_its_records(things, end):
    """A reader's own unlock would come too late, because it is logged after the stream's end."""
    if end == "disable the stream":
        things.set_stream(False)
    else:
        things.client.delete_table(TableName="things")
    assert len(list(things.follow(things.iterators()))) == 2
