"""A common interface to the blocking and asyncio clients, so that one suite can test both."""

import asyncio
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import kvorum
from kvorum.client.async_client import AsyncClient
from kvorum.testing import Cluster

CLIENTS = ("blocking", "asyncio")


class SimulatedCluster(Cluster):
    """A simulated cluster that can stand in for a ``RunningCluster``."""

    def connect(self, name: str = "a") -> kvorum.Client:
        return self.client(name)

    def restore_all_nodes(self) -> None:
        self.start("abc")


class BlockingAdapter:
    """Wraps an asyncio client or table, and runs each coroutine to completion when it is called."""

    def __init__(self, target: Any, runner: asyncio.Runner) -> None:
        self._target = target
        self._runner = runner

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._target, name)
        if inspect.iscoroutinefunction(attribute):
            return self._running(attribute)
        if inspect.isasyncgenfunction(attribute):
            return self._iterating(attribute)
        if name == "table":
            return lambda *args, **kwargs: BlockingAdapter(attribute(*args, **kwargs), self._runner)
        return attribute

    def _running(self, method: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *args, **kwargs: self._runner.run(method(*args, **kwargs))

    def _iterating(self, method: Callable[..., Any]) -> Callable[..., Iterator[Any]]:
        def iterate(*args: Any, **kwargs: Any) -> Iterator[Any]:
            rows = method(*args, **kwargs)
            while (row := self._runner.run(anext(rows, self))) is not self:
                yield row

        return iterate


@contextmanager
def connected(
    kind: str, addresses: str | list[str] | None, timeout_seconds: float = 10.0, **options: Any
) -> Iterator[Any]:
    """Yield a client of the given kind, with the interface of the blocking client."""
    if kind == "blocking":
        with kvorum.connect(addresses, timeout_seconds=timeout_seconds, **options) as client:
            yield client
        return
    with asyncio.Runner() as runner:
        asynchronous: AsyncClient = kvorum.aconnect(
            addresses, timeout_seconds=timeout_seconds, **options
        )
        runner.run(asynchronous.connect())
        try:
            yield BlockingAdapter(asynchronous, runner)
        finally:
            runner.run(asynchronous.close())
