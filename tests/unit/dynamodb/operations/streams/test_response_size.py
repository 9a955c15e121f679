"""A response of GetRecords is limited by the records that it delivers."""

import pytest

from tests.support.fakes.streams import StreamedTable


def responses(table, **limit):
    (iterator,) = table.iterators()
    while (response := table.streams.get_records(ShardIterator=iterator, **limit))["Records"]:
        iterator = response["NextShardIterator"]
        yield [record["dynamodb"] for record in response["Records"]]


@pytest.mark.parametrize(("view", "calls_max"), [("KEYS_ONLY", 1), ("NEW_IMAGE", 7)])
def test_omitted_images_do_not_count(view, calls_max):
    table = StreamedTable(view)
    for number in range(40):
        table.put(number % 4, text=f"{number:02}" * 50_000)
    for _ in ("stores the order", "follows the order"):
        pages = list(responses(table))
        assert sum(map(len, pages)) == 40
        assert len(pages) <= calls_max
        assert all(sum(change["SizeBytes"] for change in page) <= 1 << 20 for page in pages)


def test_locks_do_not_count_toward_the_limit(table):
    for number in range(12):
        items = [{"Id": {"N": str(key)}} for key in (number, 100 + number)]
        puts = [{"Put": {"TableName": "things", "Item": item}} for item in items]
        table.client.transact_write_items(TransactItems=puts)
    assert [*map(len, responses(table, Limit=12))] == [12, 12]
