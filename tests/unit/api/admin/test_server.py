"""Requests that are handled by coroutines share the event loop fairly with other work."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from kvorum.api.admin.server import CoroutineExchange
from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.exchange import HttpResponse

REQUESTS = 20


async def run_concurrent_requests(answer: Callable[[int], Awaitable[HttpResponse]]) -> None:
    """Start ``REQUESTS`` requests, numbered from 0, and wait for all of their responses."""
    start_lock = asyncio.Lock()
    connection = SimpleNamespace(
        closed=False,
        advancing=True,
        driver=SimpleNamespace(begin=lambda: None),
        server=SimpleNamespace(closing=False, date_line=lambda: b"", keep_alive_line=b""),
    )

    async def numbered(number: int, body: bytes) -> HttpResponse:
        return await answer(number)

    exchanges = [
        CoroutineExchange(cast(HttpConnection, connection), partial(numbered, number), start_lock)
        for number in range(REQUESTS)
    ]
    for exchange in exchanges:
        exchange.begin()
    async with asyncio.timeout(5):
        while not all(exchange.done for exchange in exchanges):
            await asyncio.sleep(0)


def test_one_request_starts_per_event_loop_iteration_in_arrival_order() -> None:
    driver = 0
    begun: list[tuple[int, int]] = []

    async def answer(number: int) -> HttpResponse:
        begun.append((number, driver))
        return HttpResponse(200, b"")

    def turn() -> None:
        nonlocal driver
        driver += 1
        if len(begun) < REQUESTS:
            asyncio.get_running_loop().call_soon(turn)

    async def scene() -> None:
        asyncio.get_running_loop().call_soon(turn)
        await run_concurrent_requests(answer)

    asyncio.run(scene())
    assert [number for number, _ in begun] == list(range(REQUESTS))
    assert max(Counter(at for _, at in begun).values()) == 1


def test_waiting_request_does_not_block_other_requests() -> None:
    answered: list[int] = []
    others = asyncio.Event()

    async def answer(number: int) -> HttpResponse:
        if number == 0:
            await others.wait()
        answered.append(number)
        if len(answered) == REQUESTS - 1:
            others.set()
        return HttpResponse(200, b"")

    asyncio.run(run_concurrent_requests(answer))
    assert answered == [*range(1, REQUESTS), 0]


def test_response_is_dropped_if_the_client_has_disconnected() -> None:
    handler_called = asyncio.Event()
    connection: Any = SimpleNamespace(closed=False)

    async def answer(body: bytes) -> HttpResponse:
        connection.closed = True
        handler_called.set()
        return HttpResponse(200, b"")

    async def scene() -> None:
        exchange = CoroutineExchange(connection, answer, asyncio.Lock())
        exchange.begin()
        await handler_called.wait()
        await asyncio.sleep(0)
        assert not exchange.done

    asyncio.run(scene())
