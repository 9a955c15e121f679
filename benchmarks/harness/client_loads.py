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
OPEN: Final = 64  # concurrent requests of the asyncio clients
MANY: Final = 1000  # keys per batch call
OURS: Final = "kvorum"

Load = Callable[[int], None]  # makes the given number of requests


def main(nodes: list[str], port: int, rounds: int, requests: int) -> None:
    """Run all loads. ``port`` is the port of a Redis server, or 0 to skip Redis."""
    loads = {OURS: kvorum_loads(nodes)}
    if port:
        loads[redis_name(port)] = redis_loads(port)
    for number in range(rounds + 1):
        for name, each in loads.items():
            for what, run in each.items():
                start = time.process_time()
                run(requests)
                taken = (time.process_time() - start) / requests
                # The first round opens the connections, so it is not reported.
                if number:
                    print(name, what, taken * 1_000_000, sep="|")


def keys(requests: int) -> Iterator[str]:
    return (f"k{number % MANY}" for number in range(requests))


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
    async def work(wanted: Iterator[str], ask: Callable[[str], Awaitable[Any]]) -> None:
        for key in wanted:
            await ask(key)

    async def share(requests: int, ask: Callable[[str], Awaitable[Any]]) -> None:
        wanted = keys(requests)
        await asyncio.gather(*(work(wanted, ask) for _ in range(OPEN)))

    def puts(requests: int) -> None:
        loop.run_until_complete(share(requests, lambda key: put(key, VALUE)))

    def gets(requests: int) -> None:
        loop.run_until_complete(share(requests, get))

    return {f"asyncio put, {OPEN} open": puts, f"asyncio get, {OPEN} open": gets}


def in_calls(
    set_many: Callable[[dict[str, bytes]], Any], get_many: Callable[[list[str]], Any]
) -> dict[str, Load]:
    def puts(requests: int) -> None:
        for _ in range(0, requests, MANY):
            set_many(dict.fromkeys(keys(min(requests, MANY)), VALUE))

    def gets(requests: int) -> None:
        for _ in range(0, requests, MANY):
            get_many(list(keys(min(requests, MANY))))

    return {f"{MANY:,} puts in a call": puts, f"{MANY:,} gets in a call": gets}


def kvorum_loads(nodes: list[str]) -> dict[str, Load]:
    client = kvorum.connect(nodes)
    client.set_table("default", durability="none")
    table = client.table("default")
    loop = asyncio.new_event_loop()
    other = loop.run_until_complete(kvorum.aconnect(nodes).connect()).table("default")
    return (
        one_by_one(table.set, table.get)
        | many_tasks(loop, other.set, other.get)
        | in_calls(table.set_many, table.get_many)
    )


def redis_loads(port: int) -> dict[str, Load]:
    import redis.asyncio

    client = redis.Redis("127.0.0.1", port)
    other = redis.asyncio.Redis(host="127.0.0.1", port=port)

    def set_many(items: dict[str, bytes]) -> None:
        pipeline = client.pipeline(transaction=False)
        for key, value in items.items():
            pipeline.set(key, value)
        pipeline.execute()

    def get_many(wanted: list[str]) -> None:
        pipeline = client.pipeline(transaction=False)
        for key in wanted:
            pipeline.get(key)
        pipeline.execute()

    return (
        one_by_one(client.set, client.get)
        | many_tasks(asyncio.new_event_loop(), other.set, other.get)
        | in_calls(set_many, get_many)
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
