"""The functions that the triggers call. Each appends to a file in its working directory."""

import json
from typing import Any

STREAM_FILE = "stream-deliveries.jsonl"
COPY_FILE = "copy-deliveries.jsonl"


def on_stream_event(event: Any, context: object) -> None:
    """A Lambda handler."""
    with open(STREAM_FILE, "a") as file:
        file.writelines(json.dumps(record["dynamodb"]) + "\n" for record in event["Records"])


def on_change(change: Any) -> None:
    """A handler for a native table."""
    with open(COPY_FILE, "a") as file:
        file.write(json.dumps([change.key, None if change.deleted else change.value]) + "\n")
