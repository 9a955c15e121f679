"""Notices a handler that hangs.

Python cannot interrupt a function safely, and the lease would be renewed for as long as the process
lives. The only remedy is therefore to end the process.
"""

import sys
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from typing import Final

from kvorum.overrides import override
from kvorum.triggers.event import Event
from kvorum.triggers.targets.target import Target

CHECK_INTERVAL_SECONDS: Final = 0.1


class WatchedTarget(Target):
    """Calls ``on_hang`` with a description, in another thread, if a delivery takes too long."""

    def __init__(
        self, target: Target, timeout_seconds: float, on_hang: Callable[[str], object]
    ) -> None:
        self._target = target
        self._timeout_seconds = timeout_seconds
        self._on_hang = on_hang
        # The start time, the thread and the events of the delivery in progress.
        self._current: tuple[float, int, Sequence[Event]] | None = None
        self._closed = threading.Event()
        threading.Thread(target=self._watch, name="kvorum trigger watchdog", daemon=True).start()

    @override
    def deliver(self, events: Sequence[Event]) -> None:
        self._current = (time.monotonic(), threading.get_ident(), events)
        try:
            self._target.deliver(events)
        finally:
            self._current = None

    def _watch(self) -> None:
        while not self._closed.wait(CHECK_INTERVAL_SECONDS):
            if (current := self._current) is None:
                continue
            began, thread, events = current
            if time.monotonic() - began > self._timeout_seconds:
                others = f" and {len(events) - 1} more" if len(events) > 1 else ""
                stack = traceback.format_stack(sys._current_frames()[thread], limit=5)
                self._on_hang(
                    f"the handler has not returned within {self._timeout_seconds:g} seconds for "
                    f"the change of {events[0].describe()}{others}, so the trigger exits. The "
                    "next process that runs this trigger will repeat the delivery. If the "
                    "handler needs more time, raise --timeout. The handler was "
                    f"here:\n{''.join(stack).rstrip()}"
                )
                return

    @override
    def close(self) -> None:
        self._closed.set()
        self._target.close()
