"""What a type checker says about programs that use the client."""

import subprocess
import sys

import pytest

PROGRAM = """
from typing import Any, assert_type

import pydantic

import kvorum

client = kvorum.connect()
client.maps("carts")["alice"]["book"] = 2
client.sets("tags")["alice"].add("vip")
names: kvorum.ElementTable[kvorum.Map[str]] = client.maps("names", values=kvorum.TEXT)
assert_type(names.get_many(["alice"]), list[dict[str, str]])
assert_type(next(client.counters("views").items())[1], int)
table = client.table("notes", values=kvorum.TEXT)
assert_type(next(table.range("alice")).value, str)
assert_type(next(table.changes()).value, str | None)
assert_type(kvorum.Conflict("").found, kvorum.Found[Any])


class User(pydantic.BaseModel):
    name: str


assert_type(client.table("users", values=User).get("alice").value, User | None)


async def follow(client: kvorum.AsyncClient) -> None:
    await client.maps("carts")["alice"].update(book=2)
    async with client.table("notes", values=kvorum.TEXT).changes() as changes:
        async for change in changes:
            assert_type(change.value, str | None)


# With --strict, an unnecessary "ignore" is an error too.
kvorum.conect()  # type: ignore[attr-defined]
names["alice"]["first"] = 2  # type: ignore[assignment]
next(table.changes()).valeu  # type: ignore[attr-defined]
client.table("users", values=User)["alice"].nmae  # type: ignore[attr-defined]
table.set("alice", "text", ttl=3)  # type: ignore[arg-type]
"""


@pytest.mark.long
@pytest.mark.timeout(600)
def test_mypy_accepts_correct_programs_and_finds_mistakes(tmp_path):
    command = [sys.executable, "-m", "mypy", "--strict", "-c", PROGRAM]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
