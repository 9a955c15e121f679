"""Requests that are handled by coroutines share the event loop fairly with other work."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from kvorum.admin.server import CoroutineExchange
from kvorum.http.connection import HttpConnection
from kvorum.http.exchange import HttpResponse

REQUESTS = 20


async def all_at_once(answer: Callable[[int], Awaitable[HttpResponse]]) -> None:
    """Start ``REQUESTS`` requests, numbered from 0, and wait for all of their responses."""
    turn = asyncio.Lock()
    connection = SimpleNamespace(
        closed=False,
        advancing=True,
        turns=SimpleNamespace(begin=lambda: None),
        server=SimpleNamespace(closing=False, date_line=lambda: b""),
    )

    async def numbered(number: int, body: bytes) -> HttpResponse:
        return await answer(number)

    made = [
        CoroutineExchange(cast(HttpConnection, connection), partial(numbered, number), turn)
        for number in range(REQUESTS)
    ]
    for each in made:
        each.begin()
    async with asyncio.timeout(5):
        while not all(each.done for each in made):
            await asyncio.sleep(0)


def test_one_request_begins_in_a_turn_in_the_order_of_arrival() -> None:
    turns = 0
    begun: list[tuple[int, int]] = []

    async def answer(number: int) -> HttpResponse:
        begun.append((number, turns))
        return HttpResponse(200, b"")

    def turn() -> None:
        nonlocal turns
        turns += 1
        if len(begun) < REQUESTS:
            asyncio.get_running_loop().call_soon(turn)

    async def scene() -> None:
        asyncio.get_running_loop().call_soon(turn)
        await all_at_once(answer)

    asyncio.run(scene())
    assert [number for number, _ in begun] == list(range(REQUESTS))
    assert max(Counter(at for _, at in begun).values()) == 1


def test_one_that_waits_for_others_keeps_nobody() -> None:
    answered: list[int] = []
    others = asyncio.Event()

    async def answer(number: int) -> HttpResponse:
        if number == 0:
            await others.wait()
        answered.append(number)
        if len(answered) == REQUESTS - 1:
            others.set()
        return HttpResponse(200, b"")

    asyncio.run(all_at_once(answer))
    assert answered == [*range(1, REQUESTS), 0]


def test_the_answer_to_whoever_has_gone_is_nobodys() -> None:
    asked = asyncio.Event()
    connection: Any = SimpleNamespace(closed=False)

    async def answer(body: bytes) -> HttpResponse:
        connection.closed = True
        asked.set()
        return HttpResponse(200, b"")

    async def scene() -> None:
        made = CoroutineExchange(connection, answer, asyncio.Lock())
        made.begin()
        await asked.wait()
        await asyncio.sleep(0)
        assert not made.done

    asyncio.run(scene())
