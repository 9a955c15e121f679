"""Calls a Python function, which may be a coroutine function."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from kvorum.errors import TRANSIENT_ERRORS, BadRequest, Later
from kvorum.overrides import override
from kvorum.triggers.event import Event
from kvorum.triggers.sources.source import Source
from kvorum.triggers.targets.target import Target

# Exceptions that say that a service is unavailable, and not that something is wrong with a change.
OUTAGES: Final = (Later, ConnectionError, TimeoutError, *TRANSIENT_ERRORS)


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
        """Call the function and wait for its result. Raises ``Later`` for an outage."""
        try:
            result = self._function(*arguments)
            return self._runner.run(_awaited(result)) if inspect.isawaitable(result) else result
        except Later:
            raise
        except Exception as error:
            if not _is_outage(error):
                raise
            raise Later(f"{type(error).__name__}: {error}") from error

    def close(self) -> None:
        self._runner.close()


async def _awaited(result: Awaitable[object]) -> object:
    return await result


def _is_outage(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_outage, error.exceptions))
    # The batch processor of Lambda Powertools wraps the exceptions of its records.
    if children := getattr(error, "child_exceptions", None):
        return all(_is_outage(child) for _, child, _ in children)
    return isinstance(error, OUTAGES)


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
