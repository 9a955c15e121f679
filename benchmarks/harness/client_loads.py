"""The program whose CPU time ``clients.py`` measures.

It makes the same requests with kvorum's client and with redis-py, and prints one line for each
client, load and round: ``client|load|microseconds per request``.
"""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from importlib.metadata import PackageNotFoundError, version
from typing import Any, Final

import kvorum

VALUE: Final = b"v" * 100
CONCURRENCY: Final = 64  # concurrent requests of the asyncio clients
BATCH_KEYS: Final = 1000  # keys per batch call
OURS: Final = "kvorum"

Load = Callable[[int], None]  # makes the given number of requests


def main(nodes: list[str], port: int, rounds: int, requests: int) -> None:
    """Run all loads. ``port`` is the port of a Redis server, or 0 to skip Redis."""
    loads = {OURS: kvorum_loads(nodes)}
    if port:
        loads[redis_name(port)] = redis_loads(port)
    for number in range(rounds + 1):
        for name, client_loads in loads.items():
            for load_name, run in client_loads.items():
                start = time.process_time()
                run(requests)
                seconds = (time.process_time() - start) / requests
                # The first round opens the connections, so it is not reported.
                if number:
                    print(name, load_name, seconds * 1_000_000, sep="|")


def keys(requests: int) -> Iterator[str]:
    return (f"k{number % BATCH_KEYS}" for number in range(requests))


def one_by_one(put: Callable[[str, bytes], Any], get: Callable[[str], Any]) -> dict[str, Load]:
    def puts(requests: int) -> None:
        for key in keys(requests):
            put(key, VALUE)

    def gets(requests: int) -> None:
        for key in keys(requests):
            get(key)

    return {"put": puts, "get": gets}


def many_tasks(
    loop: asyncio.AbstractEventLoop,
    put: Callable[[str, bytes], Awaitable[Any]],
    get: Callable[[str], Awaitable[Any]],
) -> dict[str, Load]:
    async def work(pending_keys: Iterator[str], send: Callable[[str], Awaitable[Any]]) -> None:
        for key in pending_keys:
            await send(key)

    async def share(requests: int, send: Callable[[str], Awaitable[Any]]) -> None:
        pending_keys = keys(requests)
        await asyncio.gather(*(work(pending_keys, send) for _ in range(CONCURRENCY)))

    def puts(requests: int) -> None:
        loop.run_until_complete(share(requests, lambda key: put(key, VALUE)))

    def gets(requests: int) -> None:
        loop.run_until_complete(share(requests, get))

    return {f"asyncio put, {CONCURRENCY} open": puts, f"asyncio get, {CONCURRENCY} open": gets}


def in_batches(
    set_many: Callable[[dict[str, bytes]], Any], get_many: Callable[[list[str]], Any]
) -> dict[str, Load]:
    def puts(requests: int) -> None:
        for _ in range(0, requests, BATCH_KEYS):
            set_many(dict.fromkeys(keys(min(requests, BATCH_KEYS)), VALUE))

    def gets(requests: int) -> None:
        for _ in range(0, requests, BATCH_KEYS):
            get_many(list(keys(min(requests, BATCH_KEYS))))

    return {f"{BATCH_KEYS:,} puts in a call": puts, f"{BATCH_KEYS:,} gets in a call": gets}


def kvorum_loads(nodes: list[str]) -> dict[str, Load]:
    client = kvorum.connect(nodes)
    client.set_table("default", durability="none")
    table = client.table("default")
    loop = asyncio.new_event_loop()
    async_table = loop.run_until_complete(kvorum.aconnect(nodes).connect()).table("default")
    return (
        one_by_one(table.set, table.get)
        | many_tasks(loop, async_table.set, async_table.get)
        | in_batches(table.set_many, table.get_many)
    )


def redis_loads(port: int) -> dict[str, Load]:
    import redis.asyncio

    client = redis.Redis("127.0.0.1", port)
    async_client = redis.asyncio.Redis(host="127.0.0.1", port=port)

    def set_many(items: dict[str, bytes]) -> None:
        pipeline = client.pipeline(transaction=False)
        for key, value in items.items():
            pipeline.set(key, value)
        pipeline.execute()

    def get_many(names: list[str]) -> None:
        pipeline = client.pipeline(transaction=False)
        for key in names:
            pipeline.get(key)
        pipeline.execute()

    return (
        one_by_one(client.set, client.get)
        | many_tasks(asyncio.new_event_loop(), async_client.set, async_client.get)
        | in_batches(set_many, get_many)
    )


def redis_name(port: int) -> str:
    """Return redis-py's version, together with the settings that affect its speed."""
    import redis

    try:
        parser = f"hiredis {version('hiredis')}"
    except PackageNotFoundError:
        parser = "without hiredis"
    limit = redis.Redis("127.0.0.1", port).get_connection_kwargs().get("socket_timeout")
    return f"redis-py {version('redis')}, {parser}, socket_timeout={limit}"


if __name__ == "__main__":
    main(sys.argv[1].split(","), *map(int, sys.argv[2:]))
