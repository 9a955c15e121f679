"""Offers a cluster more requests than it can serve, and counts those that it serves in time.

Half of them are puts. They are encoded in batches, because a real client could not outrun the nodes
on one machine. Like a real client with a timeout of 300 ms, the generator tells the nodes that
timeout. Unlike one, it has no window and resends nothing, so the nodes must shed all excess.

The **goodput** is the rate of the requests that are served in time, and the **capacity** is the
highest goodput at any offered rate. A load with a fixed window cannot measure the capacity, because
nodes form larger batches, and become more efficient, when more requests are waiting.
"""

import asyncio
import os
from collections.abc import Callable
from functools import lru_cache
from random import randrange
from time import monotonic, time
from typing import Final, NamedTuple

from benchmarks.harness.clusters import ClusterFailed
from benchmarks.latency.clients import KEYS, VALUE
from kvorum.wire.client_frames import (
    DEFAULT,
    REQUEST_NUMBER_OFFSET,
    get_frame,
    put_frame,
    unpack_request_number,
)
from kvorum.wire.codec import encode
from kvorum.wire.framing import GET_OK, PUT_OK, REFUSED, UNKNOWN, FrameReader
from kvorum.wire.messages import ROLE_CLIENT, Hello

IN_TIME_SECONDS: Final = 0.3
HELLO: Final = encode(Hello(1, 1, ROLE_CLIENT, timeout_us=int(IN_TIME_SECONDS * 1_000_000)))
BATCH: Final = 128  # The requests of a batch have the same request number and scheduled time.
MARK: Final = b"MARK"  # Stands for the number of the batch, in request numbers and put ids.
OVERLOAD: Final = 2  # The last step offers this multiple of the capacity.
RATE_GROWTH: Final = 1.25  # Each step offers this multiple of the rate before it.
STEPS_MAX: Final = 30


class Step(NamedTuple):
    """The requests per second that were offered for a while, and those that were served in time."""

    offered: float
    served: float


@lru_cache(maxsize=16)
def _batch(table_id: bytes, client: bytes, second: int) -> bytes:
    number, frames = int.from_bytes(MARK, "little"), []
    for index in range(BATCH // 2):
        key = b"key %d" % randrange(KEYS)
        frames.append(get_frame(number, 0, table_id, key, b"", 0, DEFAULT))
        put_id = (client, (number << 8) + index + 1, second * 1_000_000, number << 8)
        options = (0, DEFAULT, DEFAULT, 0)
        frames.append(put_frame(number, 0, table_id, key, b"", b"", VALUE, b"", *put_id, *options))
    return b"".join(frames)


class _Sender(asyncio.Protocol):
    """One connection. Without a rate, it keeps up to five batches in flight."""

    def __init__(self, table_id: bytes, rate: float) -> None:
        self._table_id, self._client = table_id, os.urandom(8)
        self._rate = rate
        self._reader = FrameReader(1 << 20)
        self._due: list[float] = []
        self._responses = 0
        self.served = {GET_OK: 0, PUT_OK: 0}

    async def run(self, address: str, seconds: float) -> None:
        host, _, port = address.rpartition(":")
        loop = asyncio.get_running_loop()
        self._transport, _ = await loop.create_connection(lambda: self, host, int(port))
        self._transport.write(HELLO)
        due = monotonic()
        end = due + seconds
        while self._rate and due < end:
            self._send(due)
            due += BATCH / self._rate
            if due > monotonic():
                await asyncio.sleep(due - monotonic())
        await asyncio.sleep(end - monotonic())
        self._transport.abort()

    def _send(self, due: float) -> None:
        batch = _batch(self._table_id, self._client, int(time()))
        self._transport.write(batch.replace(MARK, len(self._due).to_bytes(4, "little")))
        self._due.append(due)

    def data_received(self, data: bytes) -> None:
        payloads, now = self._reader.feed(data), monotonic()
        for payload in payloads:
            self._responses += payload[0] in (GET_OK, PUT_OK, REFUSED, UNKNOWN)
            if payload[0] in (GET_OK, PUT_OK):
                due = self._due[unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]]
                self.served[payload[0]] += now - due <= IN_TIME_SECONDS
        while not self._rate and len(self._due) * BATCH - self._responses <= 4 * BATCH:
            self._send(now)


def goodput(addresses: list[str], table_id: bytes, rate: float, seconds: float) -> float:
    """Return the requests per second that are served in time. A rate of 0 uses a fixed window.

    Gets and puts count only in pairs. A node would otherwise seem faster if it refused the puts,
    which cost more.
    """
    senders = {address: _Sender(table_id, rate / len(addresses)) for address in addresses}

    async def offer() -> None:
        await asyncio.gather(*(sender.run(address, seconds) for address, sender in senders.items()))

    asyncio.run(offer())
    gets, puts = (sum(one.served[kind] for one in senders.values()) for kind in (GET_OK, PUT_OK))
    return 2 * min(gets, puts) / seconds


def raise_load(offer: Callable[[float], float]) -> list[Step]:
    """Offer rising rates, until one is twice the highest goodput of all steps, including its own.

    ``offer`` returns the goodput at a rate, as ``goodput`` does.
    """
    steps, capacity, rate = [], 0.0, 0.0
    for _ in range(STEPS_MAX):
        steps.append(Step(rate, offer(rate)))
        capacity = max(capacity, steps[-1].served)
        if capacity and rate == OVERLOAD * capacity:
            return steps
        rate = min(RATE_GROWTH * (rate or capacity), OVERLOAD * capacity)
    raise ClusterFailed(f"the capacity was not found in {STEPS_MAX} steps, the last {steps[-1]}")
