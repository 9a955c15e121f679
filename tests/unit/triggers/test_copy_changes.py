"""The Lambda handler in ``deploy/dynamodb``, with a target that gives prepared responses."""

import os
import runpy
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from botocore.stub import Stubber

HANDLER = Path(__file__).parents[3] / "deploy" / "dynamodb" / "copy_changes.py"


@pytest.fixture
def module(monkeypatch):
    for name in [name for name in os.environ if name.startswith(("AWS_", "TARGET_"))]:
        monkeypatch.delenv(name)
    for name, value in {"ENDPOINT": "http://127.0.0.1:1", "KEY_ID": "a", "SECRET": "b"}.items():
        monkeypatch.setenv(f"TARGET_{name}", value)
    monkeypatch.setenv("TARGET_REGION", "eu-west-1")
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    return runpy.run_path(str(HANDLER))


@pytest.fixture
def target(module):
    with Stubber(module["target"]) as stubber:
        yield stubber
        stubber.assert_no_pending_responses()


def record(number, name="MODIFY", **images):
    change = {"Keys": {"id": {"N": str(number)}}, **images}
    arn = "arn:aws:dynamodb:eu-west-1:1:table/carts/stream/2030-01-01T00:00:00.000"
    return {"eventName": name, "eventSourceARN": arn, "dynamodb": change}


def delete(number):
    return {"DeleteRequest": {"Key": {"id": {"N": str(number)}}}}


def expect(target, requests, unprocessed=()):
    response = {"UnprocessedItems": {"carts": unprocessed} if unprocessed else {}}
    target.add_response("batch_write_item", response, {"RequestItems": {"carts": requests}})


def test_each_item_gets_its_last_change_with_binary_values_decoded(module, target):
    image = {"B": {"M": {"BS": {"L": [{"BS": ["AP8="]}, {"B": ""}, {"S": "AP8="}]}}}}
    item = {"B": {"M": {"BS": {"L": [{"BS": [b"\0\xff"]}, {"B": b""}, {"S": "AP8="}]}}}}
    records = [record(number, "REMOVE") for number in range(30)] + [record("0.0", NewImage=image)]
    expect(target, [{"PutRequest": {"Item": item}}, *map(delete, range(1, 25))])
    expect(target, [*map(delete, range(25, 30))])
    module["handler"]({"Records": records}, None)


def test_batch_fails_unless_the_target_accepts_every_change(module, target):
    event = {"Records": [record(1, "REMOVE"), record(2, "REMOVE")]}
    expect(target, [delete(1), delete(2)], [delete(2)])
    for _ in module["PAUSES_SECONDS"][1:]:
        expect(target, [delete(2)], [delete(2)])
    with pytest.raises(RuntimeError, match="carts"):
        module["handler"](event, None)
    target.add_client_error("batch_write_item", "ValidationException")
    with pytest.raises(ClientError):
        module["handler"](event, None)


def test_stream_without_new_images_is_refused(module, target):
    with pytest.raises(ValueError, match="NEW_IMAGE"):
        module["handler"]({"Records": [record(1)]}, None)


@pytest.mark.parametrize("name", ["TARGET_ENDPOINT", "TARGET_KEY_ID", "TARGET_SECRET"])
def test_empty_setting_does_not_fall_back_to_the_source(module, monkeypatch, name):
    monkeypatch.setenv(name, "")
    with pytest.raises(ValueError, match=name):
        module["connect"]()
