"""Interrupts a handler that exceeds its timeout.

A signal raises an exception in the handler, as Ctrl-C does. That is impossible on Windows and in
some native code. The process must then end, because it would otherwise renew its lease forever.
"""

import sys
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from kvorum.base.operating_system import main_thread_interrupter
from kvorum.base.overrides import override
from kvorum.base.terminal_text import Multiline
from kvorum.triggers.event import Event
from kvorum.triggers.targets.target import Target

CHECK_INTERVAL_SECONDS: Final = 0.1
CLEANUP_SECONDS: Final = 2.0  # How long a handler has to end after each interruption.
INTERRUPTIONS_MAX: Final = 3


class HandlerTimeout(Exception):
    """A call has exceeded its timeout."""


class Interrupted(BaseException):
    """Raised inside the handler. It is not an ``Exception``, because handlers often catch those."""


@dataclass
class _Call:
    events: Sequence[Event]
    thread: int
    deadline: float
    interruptions: int = 0


class WatchedTarget(Target):
    """Fails a slow delivery. Calls ``on_hang`` in another thread if the delivery does not end."""

    def __init__(
        self, target: Target, timeout_seconds: float, on_hang: Callable[[str], object]
    ) -> None:
        self._target = target
        self._timeout_seconds = timeout_seconds
        self._on_hang = on_hang
        self._call: _Call | None = None
        self._closed = threading.Event()
        self._resources = ExitStack()
        self._interrupt = self._resources.enter_context(main_thread_interrupter(self._on_signal))
        threading.Thread(target=self._watch, name="kvorum trigger watchdog", daemon=True).start()

    @override
    def wants(self, event: Event) -> bool:
        return self._target.wants(event)

    @override
    def deliver(self, events: Sequence[Event]) -> None:
        call = _Call(events, threading.get_ident(), time.monotonic() + self._timeout_seconds)
        cause = None
        try:
            try:
                self._call = call
                self._target.deliver(events)
            finally:
                self._call = None
        except (Interrupted, BaseExceptionGroup) as error:  # A task group wraps exceptions.
            if not call.interruptions:
                raise
            cause = error
        # A handler that has caught the interruption and returned may have skipped some work.
        if call.interruptions:
            raise HandlerTimeout(
                f"the handler has not returned within {self._timeout_seconds:g} seconds; raise "
                "--timeout if it needs more time"
            ) from cause

    def _on_signal(self) -> None:
        if self._call is not None and self._call.interruptions:
            raise Interrupted

    def _watch(self) -> None:
        while not self._closed.wait(CHECK_INTERVAL_SECONDS):
            if (call := self._call) is None or time.monotonic() < call.deadline:
                continue
            if call.interruptions == INTERRUPTIONS_MAX:
                self._on_hang(self._describe_hang(call))
                return
            call.interruptions += 1
            call.deadline = time.monotonic() + CLEANUP_SECONDS
            self._interrupt()

    def _describe_hang(self, call: _Call) -> str:
        others = f" and {len(call.events) - 1} more" if len(call.events) > 1 else ""
        # Despite its underscore, this is the documented way to get the stack of another thread.
        stack = traceback.format_stack(sys._current_frames()[call.thread], limit=5)  # noqa: SLF001
        return Multiline(
            f"the handler has not returned within {self._timeout_seconds:g} seconds for the change "
            f"of {call.events[0].describe()}{others}, and cannot be interrupted, so the trigger "
            "exits. The next process that runs this trigger will repeat the delivery. If the "
            "handler needs more time, raise --timeout. The handler was "
            f"here:\n{''.join(stack).rstrip()}"
        )

    @override
    def close(self) -> None:
        self._closed.set()
        self._resources.close()
        self._target.close()
