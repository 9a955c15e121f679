"""The node's log for people and machines: structlog, one event a line, on standard error.

What else would write there by itself goes the same way, the traceback of an exception that nobody
caught and the lines of libraries: whoever reads the log as JSON meets nothing else.
"""

import contextlib
import logging
import os
import select
import stat
import sys
import threading
from types import TracebackType
from typing import Final, TextIO, cast

import structlog
from structlog.typing import EventDict, Processor, WrappedLogger

from kvorum.operating_system import path_of_descriptor
from kvorum.overrides import override

STANDARD_OUTPUT: Final = 1  # their numbers
STANDARD_ERROR: Final = 2


class _Outlet:
    """Standard error, whose lines are lost where they cannot be written, and the node goes on.

    The log's disk may be full, which is the very thing to tell; whoever reads it may be gone, or
    may be there and not read, and clients are not to wait for that. The next event that can be
    written says how many are missing before it.
    """

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._line = ""
        self._rest = b""  # of an event that is written in part
        self._lost = 0  # events, since the last that was written
        self._room = select.poll()
        self._room.register(STANDARD_ERROR, select.POLLOUT)

    def write(self, text: str) -> None:
        self._line += text

    def flush(self) -> None:
        """Write one event, all of which has come by now."""
        event = self._line.encode(self._encoding, "backslashreplace")
        self._line = ""
        self._lost += 1
        self._write_on()
        if not self._rest:
            self._rest = event
            self._write_on()
            if len(self._rest) < len(event):
                self._lost = 0
            else:
                self._rest = b""

    def _write_on(self) -> None:
        """Write what there is room for. A pipe that has any takes so much without waiting."""
        with contextlib.suppress(OSError):
            while self._rest and self._room.poll(0):
                written = os.write(STANDARD_ERROR, self._rest[: select.PIPE_BUF])
                self._rest = self._rest[written:]

    def tell_lost(self, _logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
        if self._lost:
            event["events_lost"] = self._lost
        return event


def configure_logs(node: str, as_json: bool) -> None:
    """Set up once per process; ``node`` stands in every line."""
    renderers: list[Processor]
    if as_json:
        renderers = [
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ]
    else:
        # A plain traceback: the one made by rich shows locals, and so what clients have stored.
        renderers = [
            structlog.dev.ConsoleRenderer(
                colors=sys.stderr.isatty(), exception_formatter=structlog.dev.plain_traceback
            )
        ]

    def add_node(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
        event["node"] = node
        return event

    outlet = _Outlet(sys.stderr.encoding)
    structlog.configure(
        processors=[
            add_node,
            outlet.tell_lost,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            *renderers,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.PrintLoggerFactory(cast(TextIO, outlet)),
        cache_logger_on_first_use=True,
    )
    _take_what_others_write()


class LogFile:
    """The file that standard error goes to, if it goes to one, by the name that it has now."""

    def __init__(self) -> None:
        self.path = ""
        found = os.fstat(STANDARD_ERROR)
        if stat.S_ISREG(found.st_mode):
            with contextlib.suppress(OSError):  # It may have lost its name.
                path = path_of_descriptor(STANDARD_ERROR)
                if os.path.samestat(os.stat(path), found):
                    self.path = path

    def reopen(self) -> bool:
        """Go on in the file that has the name now, a new one if need be; False if it is the same.

        Raises ``OSError`` if it cannot be opened; the old one stays in use then.
        """
        if not self.path:
            return False
        old = os.fstat(STANDARD_ERROR)
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(self.path, flags, stat.S_IMODE(old.st_mode))
        try:
            if os.path.samestat(os.fstat(descriptor), old):
                return False
            for number in (STANDARD_OUTPUT, STANDARD_ERROR):
                if os.path.samestat(os.fstat(number), old):
                    os.dup2(descriptor, number)
        finally:
            os.close(descriptor)
        return True


def log_traceback(error: BaseException) -> None:
    """Say where an error came from, beside the event that says whom it has hit."""
    structlog.get_logger("kvorum").error("traceback", error=repr(error), exc_info=error)


def _take_what_others_write() -> None:
    logging.basicConfig(handlers=[_LibraryLines()], level=logging.WARNING, force=True)
    logging.captureWarnings(True)
    sys.excepthook = _on_uncaught
    threading.excepthook = lambda end: _on_uncaught(
        end.exc_type, end.exc_value, end.exc_traceback, thread=getattr(end.thread, "name", None)
    )
    sys.unraisablehook = lambda lost: _on_uncaught(
        lost.exc_type, lost.exc_value, lost.exc_traceback, where=lost.err_msg or repr(lost.object)
    )


def _on_uncaught(
    kind: type[BaseException],
    error: BaseException | None,
    trace: TracebackType | None,
    **where: str | None,
) -> None:
    error = kind() if error is None else error
    structlog.get_logger("kvorum").critical(
        "uncaught", error=repr(error), exc_info=(kind, error, trace), **where
    )


class _LibraryLines(logging.Handler):
    """Hands on what asyncio and other libraries log."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        structlog.get_logger("kvorum").log(
            record.levelno,
            "library",
            logger=record.name,
            text=record.getMessage(),
            exc_info=record.exc_info,
        )
