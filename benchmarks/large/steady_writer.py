"""Writes new records at a steady rate, beside a step of the ``large`` benchmark."""

import os
import time
from threading import Event
from typing import Final

import kvorum

BATCH_KEYS: Final = 100
BATCH_SECONDS: Final = 0.1


class SteadyWriter:
    """Call ``run`` in a thread. It raises an exception if any write fails."""

    def __init__(self, addresses: str, value_bytes: int) -> None:
        self._addresses = addresses
        self._value_bytes = value_bytes
        self.stopped = Event()
        self.written = 0
        self.slowest_seconds = 0.0

    def run(self) -> None:
        with kvorum.connect(self._addresses, timeout_seconds=60.0) as client:
            table, seconds = client.table("default"), 0.0
            while not self.stopped.wait(BATCH_SECONDS - seconds):
                numbers = range(self.written, self.written + BATCH_KEYS)
                batch = {f"later key {number}": os.urandom(self._value_bytes) for number in numbers}
                began = time.monotonic()
                table.put_many(batch, retry=True)
                seconds = time.monotonic() - began
                self.slowest_seconds = max(self.slowest_seconds, seconds)
                self.written += BATCH_KEYS
