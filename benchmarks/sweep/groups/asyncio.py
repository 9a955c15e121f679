"""The asyncio client."""

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Any

import kvorum
from benchmarks.sweep.client_calls import client_pairs
from benchmarks.sweep.lab import TIMEOUT_SECONDS, Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.sample_data import keys_of, text_of


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    runner = lab.stack.enter_context(asyncio.Runner())

    async def connect() -> Any:
        return await kvorum.aconnect(timeout_seconds=TIMEOUT_SECONDS)

    client = runner.run(connect())
    lab.stack.callback(lambda: runner.run(client.close()))
    lab.meter.loop = runner.get_loop()
    yield from client_pairs(lab, client, ("lww",))  # The nodes work alike for both clients.
    table, items = client.table("lww"), dict.fromkeys(keys_of(1000), text_of(100))
    store = partial(table.set_many, items)
    yield Pair(
        Job(
            "gather 1000 sets",
            lambda _: asyncio.gather(*map(table.set, items, items.values())),
            1000,
            "record",
        ),
        Job("set_many", lambda _: store(), 1000),
    )
    yield Pair(
        Job(
            "gather 1000 gets",
            lambda _: asyncio.gather(*map(table.get, items)),
            1000,
            "record",
            store,
        ),
        Job("get_many", lambda _: table.get_many(items), 1000),
    )
