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


async def use_default_retries(client: Any, name: str) -> None:
    """With ``retry=None``, the kind of table decides whether a write may move to another node."""
    await result_of(client.create_table(name, resolution="lww"))
    table = client.table(name, values=kvorum.JSON)
    await result_of(table.put("book", 1, retry=None))
    await result_of(table.set("lamp", 2, retry=None))
    await result_of(table.put_many({"cup": 3}, retry=None))
    await result_of(table.set_many({"pen": 4}, retry=None))
    assert await result_of(table.touch("lamp", ttl_seconds=3600, retry=None))
    await result_of(table.delete("book", retry=None))
    await result_of(table.delete_many(["cup"], retry=None))
    values = [(await result_of(table.get(key))).values for key in ("book", "lamp", "cup", "pen")]
    assert values == [(), (2,), (), (4,)]


async def use_status(client: Any) -> None:
    status = await result_of(client.status("a"))
    numbers = [status.data_bytes, status.engine_bytes, status.reusable_bytes]
    numbers += [status.log_bytes, status.change_bytes]
    for peer in status.peers:
        numbers += [peer.missed_writes, peer.partitions_uncompared]
    if (load := status.load) is not None:
        numbers += [load.busy, load.busy_target, load.disk, load.requests, load.hot_requests]
        numbers += [load.is_overloaded, load.is_steady]
    assert all(isinstance(number, int) for number in numbers)
    assert not status.forget_obstacles
    assert not status.irreplaceable


async def use_client(client: Any, name: str) -> None:
    await use_default_retries(client, name)
    await use_status(client)


async def main(kind: str, label: str, addresses: list[str]) -> None:
    name = f"{label}-{kind}-retries"
    if kind == "asyncio":
        async with kvorum.aconnect(addresses, timeout_seconds=60) as client:
            await use_client(client, name)
    else:
        with kvorum.connect(addresses, timeout_seconds=60) as client:
            await use_client(client, name)
    sys.stdout.write(f"{kvorum.__file__}\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
