"""Use the names that this release has added to its Python clients.

    python program.py blocking|asyncio LABEL ADDRESS...

It needs three healthy nodes of one region, and connects to the given addresses. It prints the path
of the ``kvorum`` package that it has imported. The names of its tables begin with ``LABEL``.
"""

import asyncio
import inspect
import sys
from typing import Any

import kvorum


async def result_of(call: Any) -> Any:
    """Return the result of a call of either client; the asyncio client returns coroutines."""
    return await call if inspect.isawaitable(call) else call


async def list_of(listing: Any) -> list[Any]:
    """Return all results of a listing of either client."""
    if hasattr(listing, "__aiter__"):
        return [result async for result in listing]
    return list(listing)


async def use_first_pages(table: Any) -> None:
    """A small first page must not change the result of a listing."""
    keys = [b"key %d" % number for number in range(5)]
    days = [b"day %d" % number for number in range(5)]
    for key in keys:
        await result_of(table.put(key, b"book", w=3))
    for day in days:
        await result_of(table.put("pump", b"20", sort_key=day, w=3))
    assert sorted(await list_of(table.keys(prefix="key", first_page_size=2))) == keys
    items = await list_of(table.items(prefix="key", first_page_size=2))
    assert {key: found.value for key, found in items} == dict.fromkeys(keys, b"book")
    records = await list_of(table.records(prefix="pump", first_page_size=2))
    assert sorted(record.sort_key for record in records) == days
    in_order = await list_of(table.range("pump", first_page_size=2))
    assert [record.sort_key for record in in_order] == days


async def use_client(client: Any, name: str) -> None:
    await result_of(client.create_table(name))
    await use_first_pages(client.table(name))
    status = await result_of(client.status("a"))
    assert status.admin_address
    assert not status.catch_up_awaits
    assert isinstance(status.has_synced_writes, bool)
    assert isinstance(status.timed_terms, bool)


async def main(kind: str, label: str, addresses: list[str]) -> None:
    name = f"{label}-{kind}"
    if kind == "asyncio":
        async with kvorum.aconnect(addresses, timeout_seconds=60) as client:
            await use_client(client, name)
    else:
        with kvorum.connect(addresses, timeout_seconds=60) as client:
            await use_client(client, name)
    sys.stdout.write(f"{kvorum.__file__}\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
