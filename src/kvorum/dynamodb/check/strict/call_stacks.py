"""Follows the stack of a call back through threads, asyncio tasks and lazy iterators.

In ``executor.submit(table.put_item, ...)`` or ``asyncio.gather(table.get_item(...), ...)``, the
real stack of the request has no frame of the program. This module therefore remembers the *origin*
of such work, which is the stack at the time when the work was created.
"""

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakKeyDictionary

if TYPE_CHECKING:  # The findings and their report must be usable without pytest.
    import pytest

# The modules whose class PageIterator sends its requests only when it is iterated. A program may
# return such an iterator to its test.
PAGINATORS: Final = ("botocore.paginate", "aiobotocore.paginate", "pynamodb.pagination")
FRAMES_MAX: Final = 500  # Tasks that create each other would otherwise grow a stack without limit.


class Frame(NamedTuple):
    """The position of one running function."""

    module: str
    path: str
    line: int
    function: str
    # Identifies one call of the function. It is None unless ``CallStacks.keeps_activations``.
    activation: FrameType | None = None


Stack = tuple[Frame, ...]  # The innermost frame is first.


class CallStacks:
    """The origins of threads, tasks and lazy iterators."""

    def __init__(self, patch: "pytest.MonkeyPatch") -> None:
        self._patch = patch
        self._patched: set[type] = set()
        self._origins = WeakKeyDictionary[object, Stack]()
        self.is_recording = False
        self.keeps_activations = False

    def start(self) -> None:
        """Record origins from now on, also those of libraries that were imported recently."""
        self._wrap(threading.Thread, "start", self._on_thread_start)
        self._wrap(ThreadPoolExecutor, "submit", self._on_submit)
        self._wrap(asyncio.BaseEventLoop, "create_task", self._on_create_task)
        if uvloop := sys.modules.get("uvloop"):
            self._wrap(uvloop.Loop, "create_task", self._on_create_task)
        for name in PAGINATORS:
            if iterator := getattr(sys.modules.get(name), "PageIterator", None):
                self._wrap(iterator, "__init__", self._on_own_origin)
        if model := getattr(sys.modules.get("pynamodb.models"), "Model", None):
            self._wrap(model, "batch_get", self._on_generator)
        self.is_recording = True

    def stop(self) -> None:
        """Record no further origins, and release the variables of the functions in the others."""
        if self.keeps_activations:
            for owner, origin in [*self._origins.items()]:
                self._origins[owner] = _without_activations(origin)
        self.is_recording = self.keeps_activations = False

    def current(self) -> Stack:
        """Return the stack of the caller, continued by its origin."""
        task = _current_task()
        # Beyond the task's own coroutine are only the event loop and the code that started it.
        task_frame = task and task in self._origins and getattr(task.get_coro(), "cr_frame", None)
        owner: object = threading.current_thread()
        frames: list[Frame] = []
        frame = inspect.currentframe()
        while frame is not None:
            module, code = str(frame.f_globals.get("__name__")), frame.f_code
            line, activation = frame.f_lineno or 0, frame if self.keeps_activations else None
            frames.append(Frame(module, code.co_filename, line, code.co_qualname, activation))
            if module in PAGINATORS and frame.f_locals.get("self") in self._origins:
                owner = frame.f_locals["self"]
                break
            if code is _with_origin.__code__:
                return (*frames, *frame.f_locals["origin"])
            if frame is task_frame:
                owner = task
                break
            frame = frame.f_back
        return (*frames, *self._origins.get(owner, ()))[:FRAMES_MAX]

    def _wrap(self, owner: type, name: str, handler: Callable[..., Any]) -> None:
        """While recording, call ``handler`` instead of a method, which is its first argument."""
        if owner in self._patched:
            return
        self._patched.add(owner)
        attribute = inspect.getattr_static(owner, name)
        is_class_method = isinstance(attribute, classmethod)
        method = attribute.__func__ if is_class_method else attribute

        @wraps(method)
        def wrapper(*arguments: Any, **options: Any) -> Any:
            __tracebackhide__ = True
            if self.is_recording:
                return handler(method, *arguments, **options)
            return method(*arguments, **options)

        self._patch.setattr(owner, name, classmethod(wrapper) if is_class_method else wrapper)

    def _on_own_origin(self, method: Any, owner: object, /, *arguments: Any, **options: Any) -> Any:
        self._origins[owner] = self.current()
        return method(owner, *arguments, **options)

    def _on_thread_start(self, start: Any, thread: threading.Thread) -> Any:
        # The thread may be a worker that later serves other calls than the one which started it.
        self._origins[thread] = _without_activations(self.current())
        return start(thread)

    def _on_create_task(self, create_task: Any, /, *arguments: Any, **options: Any) -> Any:
        task = create_task(*arguments, **options)
        self._origins[task] = self.current()
        return task

    def _on_generator(self, method: Any, /, *arguments: Any, **options: Any) -> Iterator[Any]:
        return _with_origin(method(*arguments, **options), self.current())

    def _on_submit(
        self, submit: Any, executor: object, job: Any, /, *arguments: Any, **options: Any
    ) -> Any:
        origin = self.current()

        def run() -> Any:
            __tracebackhide__ = True
            self._origins[threading.current_thread()] = origin
            return job(*arguments, **options)

        return submit(executor, run)


def _without_activations(stack: Stack) -> Stack:
    return tuple(frame._replace(activation=None) if frame.activation else frame for frame in stack)


def _with_origin(generator: Iterator[Any], origin: Stack) -> Iterator[Any]:
    """Put a frame on a generator's stack, in which ``CallStacks.current`` finds ``origin``."""
    __tracebackhide__ = True
    yield from generator


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None  # No event loop is running in this thread.
