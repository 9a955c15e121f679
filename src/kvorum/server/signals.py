"""What signals mean to a node, from its first moment to its last.

SIGTERM and SIGINT stop it cleanly; the second one ends it at once. While the node is still reading
its data, SIGTERM ends it as a crash would, which the data survives. ``cli/main.py`` has a handler
from the beginning, as the kernel hides signals without one from process 1, a container's node.

SIGHUP has two senders. Where it comes with the end of the terminal that the node was started from,
it stops the node as Ctrl-C does: nobody would see any more that it runs. Every other one, such as
logrotate's, has the node open its log anew and go on. Under nohup or a service manager there is no
terminal whose end would matter.
"""

import asyncio
import os
import signal
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Any, Final, Self

import structlog

from kvorum.server.logging_setup import LogFile

EXIT_INTERRUPTED: Final = 130
# The kernel may take the terminal away a moment after the signal.
HANGUP_SECONDS: Final = 0.1


class StoppedEarly(BaseException):
    """SIGTERM came before the node could stop cleanly. No ``except Exception`` is to catch it."""


class Terminal:
    """The terminal that this process was started from, if its end is to matter."""

    def __init__(self, matters: bool = True) -> None:
        ignored = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN  # as nohup has it
        self._matters = matters and not ignored and _has_terminal()

    @property
    def is_closed(self) -> bool:
        return self._matters and not _has_terminal()


def _has_terminal() -> bool:
    try:
        descriptor = os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    except OSError:
        return False
    os.close(descriptor)
    return True


class Signals:
    """Takes the signals of a node's process while inside; entered before anything slow."""

    def __init__(self, has_parent: bool = False) -> None:
        """With ``has_parent``, a closed terminal is the affair of whoever started the node."""
        self._terminal = Terminal(not has_parent)
        self._log_file = LogFile()
        self._hung_up = False
        self._stopped_early = False
        self._stops = 0
        self._before: dict[int, Any] = {}

    def __enter__(self) -> Self:
        handlers = {signal.SIGTERM: self._on_early_stop, signal.SIGHUP: self._on_early_hangup}
        for number, handler in handlers.items():
            self._before[number] = signal.signal(number, handler)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        for number, handler in self._before.items():
            signal.signal(number, handler)
        return kind is StoppedEarly  # Before it has begun anything, a node has nothing to say.

    def _on_early_stop(self, number: int, frame: FrameType | None) -> None:
        self._stopped_early = True  # Python drops what is raised within a destructor.
        raise StoppedEarly

    def _on_early_hangup(self, number: int, frame: FrameType | None) -> None:
        self._hung_up = True

    def watch(self, loop: asyncio.AbstractEventLoop, stop: Callable[[str], None]) -> None:
        """Hand signals to ``loop`` from now on, and call ``stop`` with the reason for an end."""

        def on_stop() -> None:
            self._stops += 1
            if self._stops > 1:
                os._exit(EXIT_INTERRUPTED)
            stop("asked to")

        def on_hangup() -> None:
            loop.call_later(HANGUP_SECONDS, look)

        def look() -> None:
            if self._terminal.is_closed:
                stop("its terminal was closed")
                return
            log = structlog.get_logger("kvorum")
            try:
                reopened = self._log_file.reopen()
            except OSError as error:
                log.warning("log_not_reopened", path=self._log_file.path, reason=error.strerror)
            else:
                log.info("hangup", log_reopened=reopened)

        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, on_stop)
        loop.add_signal_handler(signal.SIGHUP, on_hangup)
        if self._stopped_early:
            on_stop()
        if self._hung_up:
            on_hangup()
