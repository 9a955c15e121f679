"""A Lambda handler that copies the changes in a table's stream to another DynamoDB endpoint.

It runs in AWS Lambda, and under ``kvorum trigger --format lambda --on-failure wait``. It needs only
boto3, and a stream with new images. docs/dynamodb-migration.md explains its use.

Environment variables:

    TARGET_ENDPOINT      The URL of the endpoint that receives the changes.
    TARGET_PROFILE       The AWS profile with the target's credentials and region, or else
    TARGET_KEY_ID        an access key, with
    TARGET_SECRET        its secret.
    TARGET_REGION        Optional. The default is the region of the profile, or of the function.
    TARGET_CA_BUNDLE     Optional. The file with the CA certificate of a kvorum cluster.
    TARGET_TABLE         Optional. The default is the name of the stream's table.

The handler raises an exception unless the target has accepted the whole batch, so the caller
retries the batch. That is harmless, because each write replaces or deletes a whole item.
"""

import os
import time
from base64 import b64decode
from decimal import Decimal
from typing import Any

import boto3
from botocore.config import Config

BATCH_ITEMS = 25  # The limit of BatchWriteItem.
PAUSES_SECONDS = (0, 0.05, 0.2, 1, 3)  # Before each attempt to write the unprocessed items.


def required(name: str) -> str:
    """Refuse an empty value too, with which boto3 would use its defaults, and so the source."""
    if not os.environ.get(name):
        raise ValueError(f"set the environment variable {name}, as {__file__} describes")
    return os.environ[name]


def connect() -> Any:
    """Return a client for the target. It never uses the function's own role or endpoint."""
    if profile := os.environ.get("TARGET_PROFILE"):
        session = boto3.Session(profile_name=profile)
    else:
        session = boto3.Session(required("TARGET_KEY_ID"), required("TARGET_SECRET"))
    retries = {"mode": "standard", "total_max_attempts": 3}
    return session.client(
        "dynamodb",
        endpoint_url=required("TARGET_ENDPOINT"),
        region_name=os.environ.get("TARGET_REGION") or session.region_name,
        verify=os.environ.get("TARGET_CA_BUNDLE") or None,
        config=Config(connect_timeout=5, read_timeout=15, retries=retries),
    )


target = connect()


def decoded(attributes: dict[str, Any]) -> dict[str, Any]:
    """Convert an item of a Lambda event, which has binary values in base64, for boto3."""
    return {name: decoded_value(value) for name, value in attributes.items()}


def decoded_value(value: dict[str, Any]) -> dict[str, Any]:
    ((kind, content),) = value.items()
    if kind == "B":
        return {kind: b64decode(content)}
    if kind == "BS":
        return {kind: [b64decode(member) for member in content]}
    if kind == "L":
        return {kind: [decoded_value(member) for member in content]}
    return {kind: decoded(content)} if kind == "M" else value


def request_for(record: dict[str, Any]) -> dict[str, Any]:
    change = record["dynamodb"]
    if record["eventName"] == "REMOVE":
        return {"DeleteRequest": {"Key": decoded(change["Keys"])}}
    if "NewImage" not in change:
        raise ValueError("the stream needs the view type NEW_IMAGE or NEW_AND_OLD_IMAGES")
    return {"PutRequest": {"Item": decoded(change["NewImage"])}}


def write(table: str, requests: list[dict[str, Any]]) -> None:
    unprocessed = {table: requests}
    for pause in PAUSES_SECONDS:
        time.sleep(pause)
        unprocessed = target.batch_write_item(RequestItems=unprocessed).get("UnprocessedItems")
        if not unprocessed:
            return
    raise RuntimeError(f"the target is throttling or partly unavailable for the table {table}")


def handler(event: dict[str, Any], context: object) -> None:
    # BatchWriteItem refuses two writes to one item, so only each item's last change is written.
    latest: dict[str, dict[object, dict[str, Any]]] = {}
    for record in event["Records"]:
        table = os.environ.get("TARGET_TABLE") or record["eventSourceARN"].split("/")[1]
        key = frozenset(
            (name, Decimal(content) if kind == "N" else content)
            for name, value in record["dynamodb"]["Keys"].items()
            for kind, content in value.items()
        )
        latest.setdefault(table, {})[key] = request_for(record)
    for table, by_key in latest.items():
        requests = list(by_key.values())
        for start in range(0, len(requests), BATCH_ITEMS):
            write(table, requests[start : start + BATCH_ITEMS])
