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

# This codec writes bytes as they are, so it can store values that are not valid JSON.
UNCHECKED_JSON = kvorum.Codec(bytes, bytes, "application/json")


async def result_of(call: Any) -> Any:
    """Return the result of a call of either client; the asyncio client returns coroutines."""
    return await call if inspect.isawaitable(call) else call


async def error_of(collection: Any) -> kvorum.UndecodableValue:
    """Return the error with which the read of a set or map fails."""
    try:
        content = await result_of(collection.read())
    except kvorum.UndecodableValue as error:
        return error
    raise AssertionError(f"the read has returned {content!r}")


async def discard_undecodable_element(client: Any, name: str) -> None:
    await result_of(client.create_table(name, resolution="set"))
    await result_of(client.sets(name, values=UNCHECKED_JSON)["alice"].add(b'"vip"', b"{"))
    tags = client.sets(name, values=kvorum.JSON)["alice"]
    error = await error_of(tags)
    assert (error.data, error.field) == (b"{", None)
    assert isinstance(error.content_type, bytes)
    await result_of(tags.discard(error))
    assert await result_of(tags.read()) == {"vip"}


async def find_undecodable_field(client: Any, name: str) -> None:
    await result_of(client.create_table(name, resolution="map"))
    fields = {"book": b"1", "lamp": b"{"}
    await result_of(client.maps(name, values=UNCHECKED_JSON)["alice"].update(fields))
    error = await error_of(client.maps(name, values=kvorum.JSON)["alice"])
    assert (error.data, error.field) == (b"{", "lamp")


async def use_status(client: Any) -> None:
    status = await result_of(client.status("a"))
    assert isinstance(status.transfer_rate, int)
    assert isinstance(status.transfer_limit, str)
    assert isinstance(status.non_voting, bytes)


async def use_client(client: Any, name: str) -> None:
    await discard_undecodable_element(client, f"{name}-tags")
    await find_undecodable_field(client, f"{name}-carts")
    await use_status(client)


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
