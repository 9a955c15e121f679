"""Configures the node's log: one structlog event per line, on standard error.

Uncaught exceptions and the log messages of libraries are also routed through structlog, so that a
consumer of the JSON log never encounters a line in another format.
"""

import contextlib
import io
import logging
import os
import select
import stat
import sys
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, TextIO, cast

import structlog
from structlog.typing import EventDict, ExcInfo, Processor, WrappedLogger

from kvorum.base.operating_system import path_of_descriptor
from kvorum.base.overrides import override
from kvorum.base.terminal_text import escaped, escaped_traceback
from kvorum.errors import without_secrets
from kvorum.server.member_names import replace_ids_with_names

STANDARD_OUTPUT: Final = 1  # File descriptor numbers.
STANDARD_ERROR: Final = 2


class _NonBlockingStderr:
    """A writer for standard error that drops events instead of blocking or raising.

    The log's disk may be full, or the process that reads the log may have exited or stalled. None
    of this must delay clients. The next event that can be written reports how many events were
    dropped before it.
    """

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._line = ""
        self._rest = b""  # The unwritten remainder of a partly written event.
        self._lost = 0  # Number of events dropped since the last event that was written.
        self._poller = select.poll()
        self._poller.register(STANDARD_ERROR, select.POLLOUT)

    def write(self, text: str) -> None:
        self._line += text

    def flush(self) -> None:
        """Write the buffered event. structlog calls this once after each event."""
        event = self._line.encode(self._encoding, "backslashreplace")
        self._line = ""
        self._lost += 1
        self._write_pending()
        if not self._rest:
            self._rest = event
            self._write_pending()
            if len(self._rest) < len(event):
                self._lost = 0
            else:
                self._rest = b""

    def _write_pending(self) -> None:
        """Write as much of the pending output as possible without blocking.

        A pipe that is reported as writable accepts at least ``PIPE_BUF`` bytes.
        """
        with contextlib.suppress(OSError):
            while self._rest and self._poller.poll(0):
                written = os.write(STANDARD_ERROR, self._rest[: select.PIPE_BUF])
                self._rest = self._rest[written:]

    def add_lost_count(self, _logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
        if self._lost:
            event["events_lost"] = self._lost
        return event


def redact(value: Any, redacted: Callable[[str], str] = without_secrets) -> Any:
    """Apply ``redacted`` to all text in the details of an event, which can quote a user's input."""
    if isinstance(value, str):
        return redacted(value)
    if isinstance(value, dict):
        return {redact(name, redacted): redact(each, redacted) for name, each in value.items()}
    if isinstance(value, list):
        return [redact(each, redacted) for each in value]
    return value


def _redact_line(_logger: WrappedLogger, _method: str, line: Any) -> str:
    """Remove secrets from a rendered line, whose traceback can contain them too."""
    return without_secrets(line)


def _escape_fields(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Escape strings, which the text log shows as they are unless they need quotes."""
    return {name: escaped(each) if isinstance(each, str) else each for name, each in event.items()}


def _write_traceback(line: TextIO, error: ExcInfo) -> None:
    """Write a plain traceback. The rich package would show local variables, and so users' data."""
    text = io.StringIO()
    structlog.dev.plain_traceback(text, error)
    line.write(escaped_traceback(text.getvalue()))


def configure_logs(node: str, as_json: bool) -> None:
    """Configure logging once per process. The name ``node`` is added to every line."""
    renderers: list[Processor]
    if as_json:
        renderers = [
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ]
    else:
        renderers = [
            replace_ids_with_names,
            _escape_fields,
            structlog.dev.ConsoleRenderer(
                colors=sys.stderr.isatty(), exception_formatter=_write_traceback
            ),
        ]

    def add_node(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
        event["node"] = node
        return event

    # A program that embeds a node may have replaced sys.stderr with a stream without an encoding.
    stderr = _NonBlockingStderr(sys.stderr.encoding or "utf-8")
    structlog.configure(
        processors=[
            add_node,
            stderr.add_lost_count,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            *renderers,
            _redact_line,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.PrintLoggerFactory(cast(TextIO, stderr)),
        cache_logger_on_first_use=True,
    )
    _capture_other_output()


class RedirectedStderr:
    """The file to which standard error is redirected, if any. Supports log rotation."""

    def __init__(self) -> None:
        self.path = ""
        status = os.fstat(STANDARD_ERROR)
        if stat.S_ISREG(status.st_mode):
            with contextlib.suppress(OSError):  # The file may have been deleted.
                path = path_of_descriptor(STANDARD_ERROR)
                if os.path.samestat(os.stat(path), status):
                    self.path = path

    def reopen(self) -> bool:
        """Reopen the log file after a rotation, creating the file if needed.

        Returns False if the file was not rotated. Raises ``OSError`` if the new file cannot be
        opened, in which case the old file remains in use.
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
    """Log a traceback, to accompany an event that reports the effect of the error."""
    structlog.get_logger("kvorum").error("traceback", error=repr(error), exc_info=error)


def _capture_other_output() -> None:
    logging.basicConfig(handlers=[_LibraryLogHandler()], level=logging.WARNING, force=True)
    # The commands that use a client report its failures as their own events.
    logging.getLogger("kvorum.client").setLevel(logging.ERROR)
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


class _LibraryLogHandler(logging.Handler):
    """Forwards the log records of asyncio and other libraries to structlog."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        structlog.get_logger("kvorum").log(
            record.levelno,
            "library",
            logger=record.name,
            text=record.getMessage(),
            exc_info=record.exc_info,
        )
