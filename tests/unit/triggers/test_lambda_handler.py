"""Lambda handlers on native tables, including the batch processor of Lambda Powertools."""

from decimal import Decimal

import pytest
from aws_lambda_powertools import Logger
from aws_lambda_powertools.utilities.batch import (
    BatchProcessor,
    EventType,
    process_partial_response,
)

import kvorum
from kvorum.triggers import DeadLetters, TriggerResult, run_trigger


def run(jobs, handler):
    return run_trigger(jobs, "worker", handler, format="lambda", until_idle=True)


def powertools_handler(record_handler):
    processor = BatchProcessor(event_type=EventType.DynamoDBStreams)

    @Logger().inject_lambda_context
    def lambda_handler(event, context):
        assert 0 < context.get_remaining_time_in_millis() <= 60_000
        return process_partial_response(event, record_handler, processor, context)

    return lambda_handler


def test_json_values_become_images_that_powertools_can_read(jobs):
    records = []
    value = {"price": 1.5, "tags": ["a", None], "sold": False, "size": {"cm": 3}}
    jobs.set("lamp", value, sort_key="red")
    jobs.delete("lamp", sort_key="red")
    jobs["lamp"] = 7
    run(jobs, powertools_handler(lambda record: records.append(record)))
    keys = {"key": "lamp", "sort_key": "red"}
    assert [(r.event_name.name, r.dynamodb.keys, r.dynamodb.new_image) for r in records] == [
        ("MODIFY", keys, keys | value),
        ("REMOVE", keys, {}),
        ("MODIFY", {"key": "lamp"}, {"key": "lamp", "value": Decimal(7)}),
    ]


def test_native_record_has_a_time_and_an_image_that_agrees_with_its_keys(jobs):
    records = []
    jobs["job"] = {"key": "job"}
    run(jobs, lambda event, context: records.extend(event["Records"]))
    change = records[0]["dynamodb"]
    assert change["NewImage"] == change["Keys"]
    assert change["ApproximateCreationDateTime"] > 0


@pytest.mark.parametrize("field", ["key", "sort_key"])
def test_field_that_contradicts_a_key_attribute_makes_a_dead_letter(client, jobs, field):
    records = []
    jobs.set("job", {field: "photos/a.jpg"}, sort_key="1")
    jobs.set("job", {"path": "photos/b.jpg"}, sort_key="2")
    result = run(jobs, lambda event, context: records.extend(event["Records"]))
    assert result == TriggerResult(handled=1, dead_letters=1)
    assert [record["dynamodb"]["NewImage"]["path"] for record in records] == [{"S": "photos/b.jpg"}]
    (letter,) = DeadLetters(client, "jobs", "worker").all()
    assert repr(field) in letter.error
    assert b"photos/a.jpg" in letter.event.values[0]


def test_partial_failure_repeats_only_from_the_failed_record(cluster, client, jobs):
    seen = []

    def handle(record):
        seen.append(int(record.dynamodb.new_image["value"]))
        assert seen[-1] != 2

    for number in range(5):
        jobs["job"] = number
    cluster.sleep(1)  # Every replica then has all changes, so they arrive in one batch.
    assert run(jobs, powertools_handler(handle)) == TriggerResult(handled=4, dead_letters=1)
    assert seen == [0, 1, 2, 3, 4, *[2] * 5, 3, 4]
    (letter,) = DeadLetters(client, "jobs", "worker").all()
    assert letter.event.values == (b"2",)


def test_outage_inside_powertools_makes_no_dead_letter(jobs):
    calls = []

    def handle(record):
        calls.append(record)
        if len(calls) < 7:
            raise kvorum.Later

    jobs["job"] = 1
    assert run(jobs, powertools_handler(handle)) == TriggerResult(handled=1)


@pytest.mark.parametrize(
    ("response", "dead_letters"),
    [
        ({"batchItemFailures": None}, 0),
        ({"statusCode": 500}, 0),
        ({"batchItemFailures": [{"itemIdentifier": ""}]}, 1),
        ({"batchItemFailures": [{"id": "1"}]}, 1),
    ],
)
def test_response_is_interpreted_as_lambda_does(jobs, response, dead_letters):
    jobs["job"] = 1
    assert run(jobs, lambda event, context: response).dead_letters == dead_letters
