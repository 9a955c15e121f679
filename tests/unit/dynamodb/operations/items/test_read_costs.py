"""The work of a read depends on what it returns, and not on deleted items or on partitions."""

from unittest.mock import Mock

import pytest

from kvorum.base.durations import CLAIM_ABANDONED_AFTER
from kvorum.base.thresholds import SKIPPED_MAX
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.items import page_builder
from kvorum.dynamodb.operations.items.pagination import POSITION
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.dynamodb.operations.schema.attribute_values import size_of
from kvorum.dynamodb.operations.schema.item_json import estimated_size
from kvorum.dynamodb.operations.store import writes
from kvorum.dynamodb.operations.tables import due_cleanup
from kvorum.features.atomic.replica_reads import ReplicaReads
from kvorum.protocol.replicas.due_index import CONFIRM
from kvorum.protocol.requests import range_chunks
from tests.support.due_rows import queued_keys
from tests.support.fakes.dynamodb import DynamoNode, defined, index, refused, stored_values, table
from tests.support.fakes.scanned_rows import scanned_rows
from tests.support.fakes.streams import StreamedTable

QUEUE = {
    "IndexName": "queue",
    "KeyConditionExpression": "phase = :p",
    "ExpressionAttributeValues": {":p": {"S": "new"}},
}


def key(number):
    return {"id": {"N": str(number)}}


def numbers_in(items):
    return [int(item["id"]["N"]) for item in items]


class Jobs:
    def __init__(self, name="jobs"):
        self.node, self.name = DynamoNode(), name
        self.client = self.node.boto3()
        indexes = [index("queue", "phase", "id")]
        self.client.create_table(**table(name, "id:N", "phase", GlobalSecondaryIndexes=indexes))

    def put(self, numbers, phase="new", **more):
        puts = [{"PutRequest": {"Item": key(n) | {"phase": {"S": phase}} | more}} for n in numbers]
        for at in range(0, len(puts), 25):
            self.client.batch_write_item(RequestItems={self.name: puts[at : at + 25]})
        self.node.run_for(0.01)

    def query(self, **options):
        return self.client.query(TableName=self.name, **QUEUE, **options)

    def expire(self, numbers):
        specification = {"Enabled": True, "AttributeName": "ends"}
        self.client.update_time_to_live(TableName=self.name, TimeToLiveSpecification=specification)
        self.put(numbers, ends={"N": str(self.node.one.env.wall // 1_000_000 + 2)})
        self.wait(4)

    def wait(self, seconds):
        for _ in range(2 * seconds):
            self.node.pass_time(500_000)
            self.node.run_for(0.02)


def test_poll_of_a_queue_does_not_read_the_entries_of_finished_jobs_again():
    jobs = Jobs()
    jobs.put(range(201))
    jobs.put([*range(100), *range(101, 201)], "done")
    for forward in (True, False):
        for _ in range(3):
            with scanned_rows() as rows:
                assert numbers_in(jobs.query(Limit=1, ScanIndexForward=forward)["Items"]) == [100]
        assert len(rows) == 1
    jobs.put([30, 170])
    assert numbers_in(jobs.query()["Items"]) == [30, 100, 170]


def test_reads_of_many_items_neither_fetch_nor_measure_them_one_by_one(monkeypatch):
    jobs, expected = Jobs(), list(range(60))
    jobs.put(expected)
    monkeypatch.delattr(page_builder, "decode_item")
    counters = jobs.node.one.env.counters
    before = counters.gets
    batch = jobs.client.batch_get_item(RequestItems={"jobs": {"Keys": [*map(key, range(70))]}})
    assert numbers_in(batch["Responses"]["jobs"]) == expected
    assert numbers_in(jobs.query()["Items"]) == expected
    assert sorted(numbers_in(jobs.client.scan(TableName="jobs")["Items"])) == expected
    assert counters.gets - before <= 2 + 3  # The batched read of each call counts as one get.


def test_index_upkeep_does_not_rely_on_replicas_which_cannot_see_uncommitted_writes(monkeypatch):
    jobs = Jobs()
    jobs.put(range(20))
    jobs.node.pass_time(2 * CLAIM_ABANDONED_AFTER.us)
    jobs.wait(3)
    monkeypatch.setattr(ReplicaReads, "_get", lambda *_: b"")
    monkeypatch.delattr(ReplicaReads, "_scan")
    assert jobs.query()["Items"] == []
    assert len(stored_values(jobs.node, "jobs", 1)) == 20
    jobs.client.update_table(
        TableName="jobs",
        AttributeDefinitions=defined("phase"),
        GlobalSecondaryIndexUpdates=[{"Create": index("added", "phase")}],
    )
    jobs.wait(10)
    jobs.client.describe_table(TableName="jobs")
    assert len(stored_values(jobs.node, "jobs", 2)) == 20


def test_stream_poll_reads_only_the_logs_with_changes():
    streamed = StreamedTable()
    (iterator,) = streamed.iterators("LATEST")
    counters = streamed.node.one.env.counters
    before = counters.gets
    page = streamed.streams.get_records(ShardIterator=iterator)
    assert (page["Records"], counters.gets) == ([], before)
    streamed.put(1)
    before = counters.gets
    page = streamed.streams.get_records(ShardIterator=page["NextShardIterator"])
    assert len(page["Records"]) == 1
    assert counters.gets - before <= 4


@pytest.mark.parametrize("cause", ["deleted", "expired"])
def test_page_ends_after_bounded_work_and_the_next_continues(cause, monkeypatch):
    monkeypatch.setattr(SKIPPED_MAX, "value", 10)
    monkeypatch.setattr(range_chunks, "SEARCH_CHUNKS_MAX", 1)
    jobs, gone = Jobs(), [*range(70), *range(71, 141)]
    jobs.put(range(141))
    if cause == "deleted":
        jobs.put(gone, "done")
    else:
        jobs.expire(gone)  # This node has no native port, so the entries stay.
    requests = [("query", QUEUE | {"ScanIndexForward": forward}) for forward in (True, False)]
    if cause == "expired":
        requests.append(("scan", {"IndexName": "queue"}))
    for operation, options in requests:
        pages = list(jobs.client.get_paginator(operation).paginate(TableName="jobs", **options))
        assert [n for page in pages for n in numbers_in(page["Items"])] == [70]
        if options.get("ScanIndexForward") is not False or cause == "expired":
            assert (pages[0]["Items"], list(pages[0]["LastEvaluatedKey"])) == ([], [POSITION])


@pytest.mark.parametrize("value", [{"B": b"\x01\x00\x00"}, {"B": b"\xff" * 40}, {"S": "a"}])
def test_position_outside_the_queried_range_is_rejected(value):
    assert "ValidationException" in refused(Jobs().query, ExclusiveStartKey={POSITION: value})


@pytest.mark.parametrize("name", ["jobs", "j" * 200], ids=["short name", "long name"])
def test_index_entries_are_removed_when_their_items_expire(name):
    jobs = Jobs(name)
    NativePort.add_to(jobs.node.api.runtime)
    jobs.put([100])
    jobs.expire(range(70))
    assert len(stored_values(jobs.node, "[a-z]+", 1)) == 1
    assert numbers_in(jobs.query()["Items"]) == [100]


def test_entry_of_a_write_that_never_arrived_is_removed_without_a_query(monkeypatch):
    jobs = Jobs()
    NativePort.add_to(jobs.node.api.runtime)
    jobs.put(range(10))
    with monkeypatch.context() as patch:
        patch.setattr(writes, "_send", Mock(side_effect=Failure("ServiceUnavailable", "")))
        refused(jobs.client.put_item, TableName="jobs", Item=key(10) | {"phase": {"S": "new"}})
    jobs.node.pass_time(CLAIM_ABANDONED_AFTER.us - 5_000_000)
    jobs.wait(2)
    assert len(stored_values(jobs.node, "jobs", 1)) == 11
    jobs.node.pass_time(CLAIM_ABANDONED_AFTER.us)
    jobs.wait(2)
    assert len(stored_values(jobs.node, "jobs", 1)) == 10
    assert numbers_in(jobs.query()["Items"]) == [*range(10)]
    assert not queued_keys(jobs.node.one.node.records, CONFIRM)


def test_delayed_removal_keeps_the_entry_of_an_item_that_was_written_again(monkeypatch):
    def unavailable(*_):
        raise Failure("ServiceUnavailable", "")

    jobs = Jobs()
    NativePort.add_to(jobs.node.api.runtime)
    with monkeypatch.context() as patch:
        patch.setattr(due_cleanup, "_release_claims", unavailable)
        jobs.expire([1, 2])
        jobs.put([1])
        assert len(stored_values(jobs.node, "jobs", 1)) == 2
    jobs.wait(1)
    assert len(stored_values(jobs.node, "jobs", 1)) == 1
    assert numbers_in(jobs.query()["Items"]) == [1]


@pytest.mark.parametrize(
    ("value", "tolerance"),
    [
        ({"S": 'é "quoted" \\"\n{"B":"x"}\\'}, 0),
        ({"B": "AAAA" * 100}, 0),
        ({"L": [{"S": "a"}] * 50}, 0),
        ({"M": {"a": {"S": "b"}}}, 1),
        ({"N": "1700000001"}, 4),
        ({"BS": ["AAAA" * 100, "BBBB"]}, 4),
        ({"BOOL": False}, 9),
    ],
)
def test_estimated_size_is_close_to_the_exact_size(value, tolerance):
    item = {"id": {"S": "a"}, "value": value}
    assert abs(estimated_size(encode(item)) - size_of(item)) <= tolerance
