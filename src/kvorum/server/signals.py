"""Signal handling for a node, including during startup.

SIGTERM and SIGINT cause a clean shutdown, and a second signal ends the process immediately. While
the node is still loading its data, SIGTERM ends it like a crash, which loses no data.
``cli/main.py`` installs a handler at the very beginning, because the kernel does not deliver
unhandled signals to process 1, which is the node in a container.

SIGHUP has two meanings. If the node's terminal was closed, it stops the node like Ctrl-C, because
the node would otherwise keep running unnoticed. Any other SIGHUP, for example from logrotate, makes
the node reopen its log and continue. Under nohup or a service manager, only the second meaning
applies.
"""

import asyncio
import os
import signal
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Any, Final, Self

import structlog

from kvorum.server.logging_setup import RedirectedStderr

EXIT_INTERRUPTED: Final = 130
# The kernel may detach a closed terminal shortly after it sends SIGHUP, so wait this long before
# checking whether the terminal is gone.
HANGUP_SECONDS: Final = 0.1


class StoppedEarly(BaseException):
    """Raised when SIGTERM arrives during startup.

    This is a ``BaseException``, so that ``except Exception`` does not catch it.
    """


class Terminal:
    """Detects whether the terminal that this process was started from has been closed."""

    def __init__(self, matters: bool = True) -> None:
        # nohup sets SIGHUP to be ignored.
        ignored = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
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
    """A context manager that handles a node's signals. Enter it before any slow startup work."""

    def __init__(self, has_parent: bool = False) -> None:
        """With ``has_parent``, the parent process is responsible for handling a closed terminal."""
        self._terminal = Terminal(not has_parent)
        self._log_file = RedirectedStderr()
        self._hung_up = False
        self._stopped_early = False
        self._stops = 0
        self._previous_handlers: dict[int, Any] = {}

    def __enter__(self) -> Self:
        handlers = {signal.SIGTERM: self._on_early_stop, signal.SIGHUP: self._on_early_hangup}
        for number, handler in handlers.items():
            self._previous_handlers[number] = signal.signal(number, handler)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)
        # Suppress ``StoppedEarly`` and exit quietly, because the node has not started anything that
        # needs cleaning up.
        return kind is StoppedEarly

    def _on_early_stop(self, number: int, frame: FrameType | None) -> None:
        # Set a flag in addition to raising ``StoppedEarly``, because Python discards the exception
        # if the signal interrupts a destructor.
        self._stopped_early = True
        raise StoppedEarly

    def _on_early_hangup(self, number: int, frame: FrameType | None) -> None:
        self._hung_up = True

    def watch(self, loop: asyncio.AbstractEventLoop, stop: Callable[[str], None]) -> None:
        """Handle signals on ``loop`` from now on.

        ``stop`` is called with the reason for stopping.
        """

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
