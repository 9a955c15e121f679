"""The clients of the latency benchmark. Each runs in its own process until its input is closed.

A client prints one line when it is ready, and its result as JSON at the end. Latency counts from
the time at which a request was scheduled, so a stall cannot hide by delaying the requests.
"""

import asyncio
import gc
import json
import sys
from collections.abc import Awaitable, Callable
from itertools import count
from random import Random
from time import monotonic
from typing import Any, Final

import kvorum

VALUE: Final = b"v" * 200
KEYS: Final = 10_000
FAILED: Final = -1.0  # Stands for the latency of a request that failed.
Send = Callable[[str, bool], Awaitable[object]]  # Takes the key, and whether to write.


class DynamoConnections:
    """A minimal HTTP client for the DynamoDB API, because boto3 cannot keep the schedule."""

    def __init__(self, address: str) -> None:
        self._host, _, self._port = address.rpartition(":")
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def call(self, operation: str, **request: Any) -> bytes:
        streams = self._idle.pop() if self._idle else None
        reader, writer = streams or await asyncio.open_connection(self._host, self._port)
        body = json.dumps({"TableName": "items", **request})
        writer.write(
            f"POST / HTTP/1.1\r\nHost: {self._host}\r\nContent-Length: {len(body)}\r\n"
            "Content-Type: application/x-amz-json-1.0\r\n"
            f"X-Amz-Target: DynamoDB_20120810.{operation}\r\n\r\n{body}".encode()
        )
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        response = await reader.readexactly(int(head.split(b"content-length:")[1].split()[0]))
        self._idle.append((reader, writer))
        if head.split()[1] != b"200":
            raise kvorum.KvorumError(response.decode())
        return response

    async def send(self, key: str, is_write: bool) -> None:
        if is_write:
            await self.call("PutItem", Item={"id": {"S": key}, "value": {"S": VALUE.decode()}})
        else:
            await self.call("GetItem", Key={"id": {"S": key}}, ConsistentRead=True)

    async def create_table(self) -> None:
        await self.call(
            "CreateTable",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )


def _announce_ready() -> asyncio.Future[str]:
    """Return a future that is done when the benchmark closes this process's input."""
    gc.freeze()
    print("ready", flush=True)
    return asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))


async def _keep_schedule(send: Send, rate: float) -> list[tuple[float, float]]:
    """Send gets and puts at a fixed rate. Return the scheduled time and the latency of each."""
    random, samples = Random(1), []

    async def timed(due: float) -> None:
        try:
            await send(f"key {random.randrange(KEYS)}", random.random() < 0.5)
            samples.append((due, monotonic() - due))
        except kvorum.KvorumError:
            samples.append((due, FAILED))

    over, due = _announce_ready(), monotonic()
    async with asyncio.TaskGroup() as tasks:
        while not over.done():
            due += 1 / rate
            await asyncio.sleep(due - monotonic())
            tasks.create_task(timed(due))
    return samples


async def steady(kind: str, addresses: str, rate: str) -> object:
    """The client whose latency is measured."""
    if kind == "dynamodb":
        connections = DynamoConnections(addresses)
        await connections.create_table()
        return await _keep_schedule(connections.send, float(rate))
    async with kvorum.aconnect(addresses.split(",")) as client:
        await client.create_table(kind, resolution="atomic" if kind == "atomic" else "lww")
        table = client.table(kind)

        async def send(key: str, is_write: bool) -> object:
            return await table.put(key, VALUE) if is_write else await table.get(key)

        return await _keep_schedule(send, float(rate))


async def bulk(addresses: str, records: str) -> object:
    """Overwrite the records of the table ``bulk`` as fast as possible, and count the writes."""
    async with kvorum.aconnect(addresses.split(",")) as client:
        table, numbers, over = client.table("bulk"), count(), _announce_ready()
        while not over.done():
            await table.put_many(
                (f"key {next(numbers) % int(records)}", VALUE) for _ in range(5000)
            )
        return next(numbers)


async def burst(addresses: str, puts: str) -> object:
    """Start all puts at once, and count those that fail."""
    async with kvorum.aconnect(addresses.split(",")) as client:
        table = client.table("bulk")
        await _announce_ready()
        calls = [table.put(f"key {number}", VALUE) for number in range(int(puts))]
        results = await asyncio.gather(*calls, return_exceptions=True)
        return sum(isinstance(result, BaseException) for result in results)


async def scan(address: str) -> object:
    """Scan the DynamoDB table again and again, and count the items."""
    connections, over, items, start = DynamoConnections(address), _announce_ready(), 0, {}
    while not over.done():
        page = json.loads(await connections.call("Scan", **start))
        items += page["Count"]
        last = page.get("LastEvaluatedKey")
        start = {"ExclusiveStartKey": last} if last else {}
    return items


if __name__ == "__main__":
    program: Any = {"steady": steady, "bulk": bulk, "burst": burst, "scan": scan}[sys.argv[1]]
    print(json.dumps(asyncio.run(program(*sys.argv[2:]))))
