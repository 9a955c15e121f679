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


async def expect_bad_request(request: Any) -> None:
    try:
        await result_of(request())
    except kvorum.BadRequest:
        return
    raise AssertionError("the request was not refused")


async def use_keys(client: Any, name: str) -> None:
    assert not (await result_of(client.create_table(name))).about
    table = client.table(name, values=kvorum.JSON)
    stored = await result_of(table.set("alice", 1, ttl_seconds=3600))
    found = await result_of(table.get("alice", after=stored.context_text))
    assert found.value == 1
    assert found.context_text


async def use_atomic_table(client: Any, name: str) -> None:
    await result_of(client.create_table(name, resolution="atomic"))
    seats = client.table(name, values=kvorum.JSON)
    stored = await result_of(seats.put("12A", "ann", ttl_seconds=3600))
    changes = seats.changes(name="program", anew=True)
    change = await next_of(changes)
    assert (change.key, change.value) == ("12A", "ann")
    await close(changes)
    assert await result_of(seats.touch("12A", 7200, context=stored.context))


async def use_cluster(client: Any) -> None:
    topology = await result_of(client.learn_topology())
    assert {member.region for member in topology.members} == {""}
    assert (topology.home_change, topology.removals) == (None, ())
    status = await result_of(client.status("a"))
    assert not status.regions
    assert status.backup_due >= status.backup_ended
    await expect_bad_request(lambda: client.add_member("d", "127.0.0.1:1", region="us", wall=1))
    await expect_bad_request(lambda: client.change_member("home", "leave", of_region=True))
    await expect_bad_request(lambda: client.recover_topology(regions=("nowhere",)))


async def use_client(client: Any, name: str) -> None:
    await use_cluster(client)
    await use_keys(client, name)
    await use_atomic_table(client, f"{name}-atomic")


async def main(kind: str, label: str, addresses: list[str]) -> None:
    name = f"{label}-{kind}-regions"
    if kind == "asyncio":
        async with kvorum.aconnect(addresses, zone=None) as client:
            await use_client(client, name)
    else:
        with kvorum.connect(addresses, zone=None) as client:
            await use_client(client, name)
    sys.stdout.write(f"{kvorum.__file__}\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
