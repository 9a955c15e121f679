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


async def list_of(iterator: Any) -> list[Any]:
    return [item async for item in iterator] if hasattr(iterator, "__aiter__") else list(iterator)


async def use_listings(client: Any, name: str) -> None:
    await result_of(client.create_table(name, resolution="lww"))
    table = client.table(name, values=kvorum.JSON)
    await result_of(table.set("lamp", 20))
    assert await list_of(table.keys(r=2, sloppy=False)) == ["lamp"]
    ((key, found),) = await list_of(table.items(r=2, sloppy=False))
    assert (key, found.value) == ("lamp", 20)


async def use_lock(client: Any, name: str) -> None:
    lock = client.lock(name, ttl_seconds=60, timeout_seconds=60)
    assert not await result_of(lock.locked())
    await result_of(lock.acquire())
    assert await result_of(lock.locked())
    assert await result_of(lock.owned())
    await result_of(lock.release())
    assert not await result_of(lock.owned())


async def use_client(client: Any, name: str) -> None:
    await result_of(client.clear_rollback(node="a"))
    status = await result_of(client.status("a"))
    assert not status.rollback_detected
    assert not status.copy_awaits
    assert issubclass(kvorum.ChangesLost, kvorum.BadRequest)
    assert issubclass(kvorum.InternalError, kvorum.Refused)
    await use_listings(client, name)
    await use_lock(client, name)


async def main(kind: str, label: str, addresses: list[str]) -> None:
    name = f"{label}-{kind}-listings"
    if kind == "asyncio":
        async with kvorum.aconnect(addresses, timeout_seconds=60) as client:
            await use_client(client, name)
    else:
        with kvorum.connect(addresses, timeout_seconds=60) as client:
            await use_client(client, name)
    sys.stdout.write(f"{kvorum.__file__}\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
