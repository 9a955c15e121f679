"""Use the names and arguments that this release has added to its Python clients.

    python program.py blocking|asyncio LABEL ADDRESS...

It needs three nodes of one region, and connects to the given addresses. It prints the path of the
``kvorum`` package that it has imported. The names of its tables begin with ``LABEL``.
"""

import asyncio
import inspect
import sys
from typing import Any

import kvorum


async def result_of(call: Any) -> Any:
    """Return the result of a call of either client; the asyncio client returns coroutines."""
    return await call if inspect.isawaitable(call) else call


async def next_of(iterator: Any) -> Any:
    return await anext(iterator) if hasattr(iterator, "__anext__") else next(iterator)


async def close(iterator: Any) -> None:
    await result_of(iterator.aclose() if hasattr(iterator, "aclose") else iterator.close())


async def use_follow(client: Any, name: str) -> None:
    await result_of(client.create_table(name, resolution="lww"))
    table = client.table(name, values=kvorum.JSON)
    stored = await result_of(table.set("lamp", 20))
    (found,) = await result_of(table.get_many(["lamp"], after={"lamp": stored.context}))
    assert found.value == 20
    changes = table.follow(
        "search", skip_existing=False, anew=True, timeout_seconds=60, lease_seconds=60
    )
    change = await next_of(changes)
    assert (change.key, change.value, change.deleted) == ("lamp", 20, False)
    await result_of(changes.commit())
    await close(changes)
    (consumer,) = await result_of(client.consumers(name))
    assert (consumer.table, consumer.name) == (name, "search")
    await result_of(client.drop_consumer(name, "search"))


async def use_change_feed(client: Any, name: str) -> None:
    seats = client.table(name, values=kvorum.JSON)
    await result_of(seats.put("12A", "ann"))
    changes = seats.changes(name="program", timeout_seconds=60)
    change = await next_of(changes)
    assert (change.value, change.deleted, change.has_old_value) == ("ann", False, False)
    await result_of(changes.commit())
    await close(changes)


async def use_lock(client: Any, table: str) -> None:
    last_token = 0
    for _ in range(2):
        lock = client.lock("job", ttl_seconds=60, timeout_seconds=60, on_lost=None, table=table)
        await result_of(lock.acquire())
        lock.check()
        assert lock.token > last_token
        last_token = lock.token
        await result_of(lock.release())
        assert not lock.is_held


async def use_client(client: Any, name: str) -> None:
    assert await result_of(client.ping(timeout_seconds=60)) > 0
    assert not (await result_of(client.status("a"))).backup_missing_regions
    await use_follow(client, name)
    await result_of(client.create_table(f"{name}-atomic", resolution="atomic"))
    await use_change_feed(client, f"{name}-atomic")
    await use_lock(client, f"{name}-atomic")


async def main(kind: str, label: str, addresses: list[str]) -> None:
    name = f"{label}-{kind}-consumers"
    if kind == "asyncio":
        async with kvorum.aconnect(addresses, region=None, tracing=False) as client:
            await use_client(client, name)
    else:
        with kvorum.connect(addresses, region=None, tracing=False) as client:
            await use_client(client, name)
    sys.stdout.write(f"{kvorum.__file__}\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
