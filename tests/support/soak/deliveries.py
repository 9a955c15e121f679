"""Reads the changes that the triggers have delivered, and checks those of the stream."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from kvorum.simulator.checks.dynamodb.history import Log
from kvorum.simulator.workloads.dynamodb_calls import log_of


class GrowingFile:
    """A file to which another process appends lines of JSON."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self._path = path
        self._offset = 0

    def new_lines(self) -> list[Any]:
        with self._path.open("rb") as file:
            file.seek(self._offset)
            lines = [line for line in file.read().splitlines(True) if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        return [json.loads(line) for line in lines]


class StreamDeliveries:
    """Every change of an item must be delivered, in order. A record may be delivered again."""

    def __init__(self) -> None:
        # The old and new images of each item, by sequence number, in the order of delivery.
        self._images: dict[str, dict[str, tuple[Log, Log]]] = {}
        # The last state that clients saw of each item whose records have not all arrived.
        self.awaited: dict[str, Log] = {}

    def expect(self, key: str, log: Log) -> None:
        self.awaited[key] = log

    def on_record(self, record: Any) -> None:
        images = log_of(record.get("OldImage")), log_of(record.get("NewImage"))
        self._images.setdefault(record["Keys"]["id"]["S"], {})[record["SequenceNumber"]] = images

    def problems(self) -> Iterator[str]:
        for key, log in list(self.awaited.items()):
            # Any further records are from the item's deletion, or from delayed writes.
            received = list(self._images.get(key, {}).values())[: len(log)]
            is_wrong = received != [(log[:at], log[: at + 1]) for at in range(len(received))]
            if is_wrong:
                yield f"{key} had the writes {log}, but the records {received}"
            if is_wrong or len(received) == len(log):
                del self.awaited[key]
