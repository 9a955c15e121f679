"""The mistakes of the limited user in ``teams.py``. Each runs in a process of its own.

The process prints a line when the mistake has its full effect. When its standard input is closed,
it prints how many connections or feeds it has leaked, or how many records it has read.
"""

import asyncio
import json
import logging
import os
import sys
from contextlib import suppress
from typing import Any, Final

from kvorum.client.async_client import AsyncClient
from kvorum.client.dynamodb import DynamoRequest, body_of
from kvorum.errors import NoNodeReachable, Throttled
from kvorum.operating_system import raise_open_files_limit

ITEMS, ORDERS = "items", "orders"
LEAK_INTERVAL_SECONDS: Final = 0.05  # The pace at which a leak continues during the measurement.
RETRY_SECONDS: Final = 0.05  # The first pause of an AWS SDK after a throttled call.
READERS: Final = 4


class Mistakes:
    def __init__(self, url: str, leaks: int) -> None:
        self._url = url
        self._leaks = leaks
        self._leaked: list[object] = []
        self.count = 0
        self.is_ready = asyncio.Event()

    def _client(self) -> AsyncClient:
        return AsyncClient(self._url, only_given=True)

    async def leak_connections(self) -> None:
        while True:
            try:
                self._leaked.append(await self._client().connect())
                self.count += 1
            except NoNodeReachable:
                self.is_ready.set()
                await asyncio.sleep(LEAK_INTERVAL_SECONDS)

    async def leak_waiting_requests(self) -> None:
        async with self._client() as client, asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(_first(client.table(ORDERS).changes()))
                self.count += 1
                if self.count >= self._leaks:
                    self.is_ready.set()
                await asyncio.sleep(LEAK_INTERVAL_SECONDS if self.is_ready.is_set() else 0.001)

    async def scan_with_a_filter(self) -> None:
        await asyncio.gather(*[self._scan() for _ in range(READERS)])

    async def replay_a_feed(self) -> None:
        await asyncio.gather(*[self._replay() for _ in range(READERS)])

    async def _scan(self) -> None:
        scan = {"TableName": ITEMS, "FilterExpression": "attribute_exists(refund)"}
        async with self._client() as client:
            while True:
                try:
                    page = json.loads(
                        body_of(await client.runtime.run(DynamoRequest("Scan", scan)), ITEMS)
                    )
                except Throttled:
                    await asyncio.sleep(RETRY_SECONDS)
                else:
                    scan["ExclusiveStartKey"] = page.get("LastEvaluatedKey")
                    self.count += page["ScannedCount"]
                    self.is_ready.set()

    async def _replay(self) -> None:
        async with self._client() as client:
            while True:
                with suppress(Throttled):
                    async for _ in client.table(ORDERS).changes(anew=True, timeout_seconds=0):
                        self.count += 1
                        self.is_ready.set()


async def _first(feed: Any) -> None:
    await anext(feed)


async def main(name: str, leaks: int) -> None:
    mistakes = Mistakes(sys.stdin.readline().strip(), leaks)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(getattr(mistakes, name)())
        await mistakes.is_ready.wait()
        os.write(1, b"ready\n")
        await asyncio.to_thread(sys.stdin.read)
        os.write(1, b"%d\n" % mistakes.count)
        os._exit(0)  # Closing thousands of clients one by one would only take time.


if __name__ == "__main__":
    logging.disable()
    raise_open_files_limit()
    os.nice(10)  # This process shares a core with the measured client.
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
