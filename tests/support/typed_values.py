"""The types that mypy must infer for tables. This file is type-checked, but never run."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, assert_type

import msgspec

import kvorum


def of_tables(client: kvorum.Client) -> None:
    carts: kvorum.Table = client.table("carts")
    carts["alice"] = b"book"
    assert_type(carts["alice"], bytes)
    assert_type(carts.get("alice").value, bytes | None)
    assert_type(carts.set_many({"alice": b"book"}), list[kvorum.Stored[bytes]])
    notes = client.table("notes", values=kvorum.TEXT)
    assert_type(notes.get("alice").siblings[0].value, str | None)
    assert_type(notes.set("alice", "book", ttl_seconds=timedelta(days=1)).value, str | None)
    assert_type(notes.update("alice", lambda values: values[0] + "s"), kvorum.Stored[str])
    assert_type(client.table("prefs", values=kvorum.JSON)["alice"], Any)
    notes.update("alice", lambda values: values[0] if values else kvorum.DELETE)
    notes.update("alice", print)  # type: ignore[arg-type]
    notes.touch("alice", kvorum.FOREVER)
    notes.put("alice", b"book")  # type: ignore[arg-type]
    notes.put("alice", "book", ttl=5)  # type: ignore[arg-type]
    notes.get("alice", "none")  # type: ignore[arg-type]


async def of_asyncio_tables(client: kvorum.AsyncClient) -> None:
    notes = client.table("notes", values=kvorum.TEXT)
    assert_type(await notes["alice"], str)
    assert_type(await notes.get_many(["alice"]), list[kvorum.Found[str]])
    notes["alice"] = "book"  # type: ignore[index]


@dataclass(frozen=True)
class User:
    name: str


class Order(msgspec.Struct):
    total: int


def of_models(client: kvorum.Client) -> None:
    users = client.table("users", values=User)
    assert_type(users["alice"], User)
    assert_type(client.table("orders", values=Order).get("alice").value, Order | None)
    assert_type(client.maps("orders", values=Order)["alice"].read(), dict[str, Order])
    assert_type(client.sets("friends", values=User)["alice"].read(), set[User])
    users.set_many({("alice", "2024"): User("Alice")})
    users.put_many([(("alice", b"2024"), User("Alice"), None)])
    users["alice"] = Order(1)  # type: ignore[assignment]
    client.table("users", values=User("Alice"))  # type: ignore[call-overload]


async def of_asyncio_models() -> None:
    client = await kvorum.aconnect()
    assert_type(await client.table("users", values=User)["alice"], User)
    assert_type(await client.ping(), float)


def of_conflicts(table: kvorum.Table) -> None:
    try:
        table.put("alice", b"book", if_absent=True)
    except kvorum.Conflict as conflict:
        assert_type(conflict.found, kvorum.Found[Any])
