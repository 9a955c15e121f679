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


async def use_client(client: Any, name: str) -> None:
    await result_of(client.create_table(name))
    table = client.table(name)
    for value in (b"book", b"pen"):
        stored = await result_of(table.set("alice", value))
        assert stored.partial_read is False
    assert (await result_of(table.get("alice"))).value == b"pen"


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
