"""Calls a Python function, which may be a coroutine function."""

import asyncio
import inspect
import os
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from kvorum.base.overrides import override
from kvorum.errors import TRANSIENT_ERRORS, BadRequest, Later
from kvorum.triggers.event import Event
from kvorum.triggers.sources.source import Source
from kvorum.triggers.targets.target import Target, Unavailable, text_of

# Exceptions that say nothing about a change. An outage of kvorum can affect only some of the keys.
CERTAIN_OUTAGES: Final = (Later, *TRANSIENT_ERRORS)
LIKELY_OUTAGES: Final = (ConnectionError, TimeoutError, *CERTAIN_OUTAGES)


class HandlerExit(Exception):
    """The handler has called ``sys.exit()``, or its task was cancelled."""


def check_handler(function: Callable[..., object], parameters: Sequence[str]) -> None:
    """Raise ``BadRequest`` unless the function can be called with these positional arguments."""
    name = getattr(function, "__qualname__", repr(function))
    if not callable(function):
        raise BadRequest(f"the handler must be a function, not a {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise BadRequest(
            f"the handler {name} contains yield, so calling it would only create a generator "
            "and not run its code"
        )
    try:
        # A decorator may supply arguments, so only the outermost signature counts.
        inspect.signature(function, follow_wrapped=False).bind(*parameters)
    except ValueError:
        return  # Some built-in functions have no signature.
    except TypeError as error:
        advice = (
            ". A Lambda handler needs --format lambda (in Python, format='lambda')"
            if len(parameters) == 1
            else ""
        )
        raise BadRequest(
            f"the handler cannot be called as {name}({', '.join(parameters)}): {error}{advice}"
        ) from None


class Handler:
    """A user's function. All its coroutines run in one event loop, so they can share clients."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function
        self._runner = asyncio.Runner()  # It creates its loop on first use.

    def __call__(self, *arguments: object) -> Any:
        """Call the function and wait for its result. Raises as ``Target.deliver`` does."""
        process = os.getpid()
        try:
            result = self._function(*arguments)
            return self._wait_for(result) if inspect.isawaitable(result) else result
        except Later:
            raise
        except Exception as error:
            if _consists_of(error, CERTAIN_OUTAGES):
                raise Later(text_of(error)) from error
            if _consists_of(error, LIKELY_OUTAGES):
                raise Unavailable(text_of(error)) from error
            raise
        except (SystemExit, asyncio.CancelledError) as error:
            if os.getpid() != process:  # A child that the handler has forked wants to end.
                raise
            raise HandlerExit(f"the handler ended with {error!r}") from error

    def _wait_for(self, result: Awaitable[object]) -> object:
        tasks: list[asyncio.Task[Any]] = []

        async def call() -> object:
            tasks.extend(filter(None, [asyncio.current_task()]))
            return await result

        try:
            return self._runner.run(call())
        finally:
            # An interrupted call would otherwise continue during the next call.
            if tasks and tasks[0].cancel():
                self._runner.run(asyncio.wait(tasks))

    def close(self) -> None:
        self._runner.close()


def _consists_of(error: BaseException, kinds: tuple[type[Exception], ...]) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(_consists_of(child, kinds) for child in error.exceptions)
    # The batch processor of Lambda Powertools wraps the exceptions of its records.
    if children := getattr(error, "child_exceptions", None):
        return all(_consists_of(child, kinds) for _, child, _ in children)
    return isinstance(error, kinds)


class FunctionTarget(Target):
    """Calls ``function(change)``, or ``function(changes)`` with a list."""

    def __init__(self, function: Callable[..., object], source: Source, batch: bool) -> None:
        self._handler = Handler(function)
        self._source = source
        self._takes_list = batch

    @override
    def deliver(self, events: Sequence[Event]) -> None:
        changes = [self._source.change_of(event) for event in events]
        if self._takes_list:
            self._handler(changes)
        else:
            (change,) = changes
            self._handler(change)

    @override
    def close(self) -> None:
        self._handler.close()
