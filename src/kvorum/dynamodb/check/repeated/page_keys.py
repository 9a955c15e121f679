"""Finds out what a program does with the key that continues a Query, Scan or SELECT.

A function that returns one page together with its ``LastEvaluatedKey`` is correct, although a short
page may fail its test. The node sees only that no request for the next page came, so this module
follows the key in the test's process: through the values that functions return, and into encodings.

The unprocessed items of a batch are followed in the same way, and count as its key. A response that
has no key is followed until the program asks for one (see ``partial_results.py``).
"""

import dis
import gc
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from functools import wraps
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from itertools import takewhile
from traceback import walk_stack
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

import pytest

from kvorum.base.overrides import override
from kvorum.dynamodb.check.partial_results import Evidence, Observation
from kvorum.dynamodb.check.strict.call_sites import SDKS, CallSite, Line
from kvorum.dynamodb.check.strict.call_stacks import PAGINATORS as PAGE_ITERATORS
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.trial import Cause
from kvorum.testing.botocore_requests import has_botocore

# The members that have the key in a response, and in the request for the next page.
MEMBERS: Final = {
    "Query": ("LastEvaluatedKey", "ExclusiveStartKey"),
    "Scan": ("LastEvaluatedKey", "ExclusiveStartKey"),
    "ExecuteStatement": ("NextToken", "NextToken"),
}
UNPROCESSED: Final = {"BatchGetItem": "UnprocessedKeys", "BatchWriteItem": "UnprocessedItems"}
FILTERS: Final = ("FilterExpression", "QueryFilter", "ScanFilter")
# Every response has this member, so it identifies a response without a key, and its copies.
METADATA: Final = "ResponseMetadata"
PAGINATORS: Final = (*SDKS, "jmespath", "pynamodb")
YIELDS: Final = CO_GENERATOR | CO_ASYNC_GENERATOR
# A coroutine that waits is at one of these instructions, depending on the version of Python.
WAITING: Final = (dis.opmap["YIELD_VALUE"], dis.opmap["RESUME"])
SEARCHED_OBJECTS_MAX: Final = 5000  # Of one returned value, from the outside in.


class Usage(IntEnum):
    """What became of a key. The worst usage of a line's keys has the highest number."""

    CONTINUED = 0
    HANDED_OVER = 1  # The program returned the key to the test, or encoded it as a token.
    # The program looked at the key, and stopped. It may have told its caller in some other way.
    NOTICED = 2
    DROPPED = 3


class KeyUse(NamedTuple):
    usage: Usage
    line: Line  # The innermost line whose function has not returned the key.


@dataclass(eq=False)
class _Page:
    """The response to a Query, Scan, SELECT or batch."""

    site: CallSite
    cause: Cause
    member: str
    is_empty: bool
    has_key: bool
    key: Any  # Without a key, the response's metadata.
    is_observed: bool  # False if the program need not ask for the key.
    is_continued: bool = False
    is_fetched: bool = False  # Whether anything has asked the response for the key.
    is_noticed: bool = False  # Whether the program has.
    is_encoded: bool = False
    returned_by: set[FrameType] = field(default_factory=set)
    has_left_function: bool = False  # Whether any function has ended without returning the key.

    @property
    def is_batch(self) -> bool:
        return self.cause.behavior is Behavior.UNPROCESSED_ITEMS

    @property
    def is_settled(self) -> bool:
        """Whether the values that further functions return no longer matter."""
        if not self.has_key:
            return self.is_fetched or self.has_left_function
        return self.is_batch and (self.is_encoded or self.has_left_function)

    def use(self) -> KeyUse:
        frames = self.site.frames
        count = len([*takewhile(lambda one: one[1] in self.returned_by, frames)])
        if self.is_continued and not self.is_encoded and count < len(frames):
            return KeyUse(Usage.CONTINUED, frames[0][0])
        if self.is_encoded or count == len(frames):
            return KeyUse(Usage.HANDED_OVER, frames[0][0])
        # A program that stops at an empty page mistakes it for the end.
        is_deliberate = self.is_noticed and not self.is_empty and not count
        return KeyUse(Usage.NOTICED if is_deliberate else Usage.DROPPED, frames[count][0])

    def observation(self) -> Observation:
        usage, line = self.use()
        is_prepared = any(
            frame is not None and self.member in frame.f_code.co_consts
            for one, frame in self.site.frames
            if one == line or frame in self.returned_by
        )
        has_unprocessed_items = self.is_batch and self.has_key
        evidence = Evidence(
            has_unprocessed_items,
            is_handed_over=usage is Usage.HANDED_OVER,
            is_asked=(
                usage is not Usage.DROPPED
                if has_unprocessed_items
                else self.is_fetched or self.is_continued
            ),
            is_prepared=is_prepared,
            is_gone=self.has_left_function,  # The end of a function in another thread is not seen.
        )
        return Observation(self.cause, line, evidence.handling)


class _WatchedDict(dict[str, Any]):
    page: _Page

    @override
    def __reduce__(self) -> Any:
        return dict, (dict(dict.items(self)),)


class _Response(_WatchedDict):
    """A response that notes when it is asked for its key."""

    def _note(self, name: object) -> None:
        if name == self.page.member:
            self.page.is_fetched = True
            module = str(sys._getframe(2).f_globals.get("__name__"))
            self.page.is_noticed |= not module.startswith(PAGINATORS)

    @override
    def __getitem__(self, name: str) -> Any:
        self._note(name)
        return super().__getitem__(name)

    @override
    def __contains__(self, name: object) -> bool:
        self._note(name)
        return super().__contains__(name)

    @override
    def get(self, name: str, default: Any = None) -> Any:
        self._note(name)
        return super().get(name, default)

    @override
    def pop(self, name: str, *default: Any) -> Any:
        self._note(name)
        return super().pop(name, *default)


class _Key(_WatchedDict):
    """A key that notes when its attributes are read, other than in a log of the whole response."""

    def _note(self) -> None:
        self.page.is_encoded |= self.page.is_fetched

    @override
    def __getitem__(self, name: str) -> Any:
        self._note()
        return super().__getitem__(name)

    @override
    def __iter__(self) -> Iterator[str]:
        self._note()
        return super().__iter__()

    @override
    def __reduce__(self) -> Any:
        self._note()
        return super().__reduce__()

    @override
    def get(self, name: str, default: Any = None) -> Any:
        self._note()
        return super().get(name, default)

    @override
    def items(self) -> Any:
        self._note()
        return super().items()

    @override
    def values(self) -> Any:
        self._note()
        return super().values()


class PageKeys:
    """Watches the keys of botocore's responses, from ``start`` until ``stop``."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self._patch = patch
        self._find_site: Callable[[], CallSite] | None = None  # None unless started.
        self._is_checked: Callable[[CallSite, Behavior], bool] = lambda *_: True
        self._pages: list[_Page] = []
        self._keyless: set[tuple[Line, ...]] = set()  # The stacks of the pages without a key.
        # Its attribute ``pages`` has the pages whose functions are still running in a thread.
        self._thread = threading.local()
        self._has_patched_aiobotocore = False
        if has_botocore():
            from botocore.client import BaseClient

            patch.setattr(BaseClient, "_make_api_call", self._watching(BaseClient._make_api_call))

    def start(
        self, find_site: Callable[[], CallSite], is_checked: Callable[[CallSite, Behavior], bool]
    ) -> None:
        """``is_checked`` tells whether a behavior applies to the current call."""
        self._find_site, self._is_checked = find_site, is_checked
        client = getattr(sys.modules.get("aiobotocore.client"), "AioBaseClient", None)
        if client is not None and not self._has_patched_aiobotocore:
            self._has_patched_aiobotocore = True
            watching = self._watching_async(client._make_api_call)
            self._patch.setattr(client, "_make_api_call", watching)

    def stop(self) -> tuple[dict[Cause, KeyUse], list[Observation]]:
        """Return the worst use of each line's keys, and the distinct handlings of responses."""
        pages, self._pages, self._find_site = self._pages, [], None
        self._follow([])
        self._keyless.clear()
        uses = [(page.cause, page.use()) for page in pages if page.has_key]
        observations = dict.fromkeys(page.observation() for page in pages if page.is_observed)
        return dict(sorted(uses, key=lambda one: one[1].usage)), [*observations]

    def _watching(self, call: Any) -> Any:
        @wraps(call)
        def watch(client: Any, operation_name: str, api_params: Any) -> Any:
            __tracebackhide__ = True
            request = self._on_request(operation_name, api_params)
            return self._on_response(operation_name, request, call(client, operation_name, request))

        return watch

    def _watching_async(self, call: Any) -> Any:
        @wraps(call)
        async def watch(client: Any, operation_name: str, api_params: Any) -> Any:
            __tracebackhide__ = True
            request = self._on_request(operation_name, api_params)
            response = await call(client, operation_name, request)
            return self._on_response(operation_name, request, response)

        return watch

    def _on_request(self, operation: str, request: dict[str, Any]) -> dict[str, Any]:
        """Note that a key is continued, and keep the SDK from counting as one of its readers."""
        member = MEMBERS[operation][1] if operation in MEMBERS else ""
        start = request.get(member) if member else None
        if start is None:
            return request
        for page in reversed(self._pages):
            if page.key == start and not page.is_continued:
                page.is_continued = True
                self._follow([one for one in self._followed if one is not page])
                break
        return request | {member: dict(dict.items(start))} if isinstance(start, _Key) else request

    def _on_response(self, operation: str, request: dict[str, Any], response: Any) -> Any:
        member = MEMBERS[operation][0] if operation in MEMBERS else UNPROCESSED.get(operation)
        if self._find_site is None or member is None or METADATA not in response:
            return response
        if not (site := self._find_site()).frames:
            return response
        behavior = Behavior.SHORT_PAGES if operation in MEMBERS else Behavior.UNPROCESSED_ITEMS
        # The node knows the Limit too, but cannot tell apart the callers of a shared function.
        is_limited = "Limit" in request and not any(map(request.get, FILTERS))
        is_observed = not is_limited and self._is_checked(site, behavior) and not _is_paginated()
        key = response.get(member)
        if not key:
            # Following slows the program down, so one response stands for all of its stack.
            stack = tuple(line for line, _ in site.frames)
            if not is_observed or stack in self._keyless:
                return response
            self._keyless.add(stack)
        page = _Page(
            site,
            Cause(site.frames[0][0].caller, behavior),
            member,
            is_empty=response.get("Items") == [],
            has_key=bool(key),
            key=key or response[METADATA],
            is_observed=is_observed,
        )
        watched = _Response(response)
        watched.page = page
        if key and isinstance(key, dict):
            watched[member] = page.key = _Key(key)
            page.key.page = page
        self._pages.append(page)
        self._follow([*self._followed, page])
        return watched

    @property
    def _followed(self) -> list[_Page]:
        return getattr(self._thread, "pages", [])

    def _follow(self, pages: list[_Page]) -> None:
        """Look at the values that functions return, in this thread, while there are any pages."""
        if pages and not self._followed:
            self._thread.previous = sys.getprofile()
            sys.setprofile(self._on_event)
        elif self._followed and not pages:
            previous = self._thread.previous
            if hasattr(previous, "enable"):  # cProfile's profiler is not a function.
                previous.enable()
            else:
                sys.setprofile(previous)
        self._thread.pages = pages

    def _on_event(self, frame: FrameType, event: str, value: Any) -> None:
        if event != "return":
            return
        for page in self._followed:
            is_over = page.is_settled or self._find_site is None
            if not is_over and any(frame is one for _, one in page.site.frames):
                code = frame.f_code
                if code.co_flags & CO_COROUTINE and code.co_code[frame.f_lasti] in WAITING:
                    continue
                # An object may also keep the key, for a later call that gets the next page.
                owner = frame.f_locals.get("self") if page.is_noticed else None
                if _contains([value, owner], page):
                    page.returned_by.add(frame)
                elif not code.co_flags & YIELDS:
                    page.has_left_function = True
                is_over = frame is page.site.frames[-1][1] and not code.co_flags & YIELDS
            if is_over:
                self._follow([one for one in self._followed if one is not page])


def _is_paginated() -> bool:
    """Return whether a paginator has made the current call. Its user may stop at any page."""
    return any(frame.f_globals.get("__name__") in PAGE_ITERATORS for frame, _ in walk_stack(None))


def _contains(values: list[Any], page: _Page) -> bool:
    """Return whether any value leads to a page's key, or has the whole response as JSON."""
    seen, name = set[int](), f'"{page.member if page.has_key else METADATA}"'
    for value in values:  # The list grows during the loop.
        kind = type(value)  # Unlike ``isinstance``, this runs no code of a proxy or mock.
        if value is page.key:
            return True
        if kind is str:
            if name in value or (type(page.key) is str and page.key in value):
                return True
        elif kind is bytes:
            if name.encode() in value:
                return True
        elif len(values) < SEARCHED_OBJECTS_MAX and id(value) not in seen:
            seen.add(id(value))
            if not issubclass(kind, type | ModuleType | FunctionType | FrameType | _Page):
                values += gc.get_referents(value)[: SEARCHED_OBJECTS_MAX // 10]
    return False
