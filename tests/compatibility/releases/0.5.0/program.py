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

HOUR = 3600


async def result_of(call: Any) -> Any:
    """Return the result of a call of either client; the asyncio client returns coroutines."""
    return await call if inspect.isawaitable(call) else call


async def keep_lifetime_of_value(client: Any, name: str) -> None:
    await result_of(client.create_table(name, resolution="lww"))
    table = client.table(name)
    await result_of(table.put("alice", b"book", ttl_seconds=HOUR))
    before = await result_of(table.get("alice"))
    await result_of(table.update("alice", lambda values: values[0] + b"s", keep_ttl=True))
    after = await result_of(table.get("alice"))
    assert (after.value, after.expires_at) == (b"books", before.expires_at)


async def change_lifetime_of_set(client: Any, name: str) -> None:
    async def expires_at() -> Any:
        return (await result_of(client.table(name).get("alice"))).expires_at

    await result_of(client.create_table(name, resolution="set"))
    tags = client.sets(name)["alice"]
    await result_of(tags.change(add=["vip"], ttl_seconds=2 * HOUR))
    first = await expires_at()
    await result_of(tags.change(add=["new"], ttl_seconds=HOUR, extend_only=True))
    assert await expires_at() == first
    await result_of(client.table(name).touch("alice", ttl_seconds=HOUR))
    assert await expires_at() < first
    assert await result_of(tags.read()) == {"vip", "new"}


async def use_administration(client: Any) -> None:
    status = await result_of(client.status("a"))
    assert "a" not in status.disk_shared_with
    assert all(restriction.condition and restriction.text for restriction in status.restrictions)
    assert await result_of(client.spread_replicas()) > 0


async def use_client(client: Any, name: str) -> None:
    await keep_lifetime_of_value(client, f"{name}-sessions")
    await change_lifetime_of_set(client, f"{name}-tags")
    await use_administration(client)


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
