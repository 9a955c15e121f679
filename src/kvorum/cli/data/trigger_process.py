"""Sets up the process that ``kvorum trigger`` shares with a handler: signals, output and logs."""

import _thread
import io
import logging
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from kvorum.base.operating_system import reset_signals_after_fork
from kvorum.base.overrides import override
from kvorum.base.terminal_text import Multiline, escaped_traceback
from kvorum.cli.framework.output import out
from kvorum.triggers.log import redirected_log
from kvorum.triggers.targets.lambda_handler import runtime_variables

LAMBDA_LOG_FORMAT: Final = "[%(levelname)s]\t%(asctime)s\t%(message)s"


def flush_each_line() -> None:
    """Make a handler's prints appear at once, even if the output is a file or a pipe."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)


@contextmanager
def lambda_runtime(name: str) -> Iterator[None]:
    """Provide the variables and the root log handler that a module finds when Lambda imports it."""
    root, printer = logging.getLogger(), logging.StreamHandler()
    printer.setFormatter(logging.Formatter(LAMBDA_LOG_FORMAT))
    printer.addFilter(lambda record: not record.name.startswith("kvorum."))
    basic_config = logging.basicConfig

    def replace_printer(**options: Any) -> None:
        # ``basicConfig`` would do nothing, because the root logger already has a handler.
        root.removeHandler(printer)
        basic_config(**options)

    added = {key: value for key, value in runtime_variables(name).items() if key not in os.environ}
    os.environ.update(added)
    root.addHandler(printer)
    logging.basicConfig = replace_printer
    try:
        yield
    finally:
        logging.basicConfig = basic_config
        root.removeHandler(printer)
        for key in added:
            os.environ.pop(key, None)


@contextmanager
def stopping_on_signals(stop: threading.Event) -> Iterator[None]:
    """Set ``stop`` on the first SIGTERM or Ctrl-C. A second signal has its usual effect."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def restore() -> None:
        for number, handler in previous.items():
            if signal.getsignal(number) is on_signal:
                signal.signal(number, handler)

    def on_signal(number: int, frame: object) -> None:
        restore()
        # The interrupted code may hold the event's lock, so another thread has to set it.
        _thread.start_new_thread(stop.set, ())

    previous = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    for number in previous:
        signal.signal(number, on_signal)
    # Otherwise, the workers of a handler's process pool would survive ``terminate()``.
    reset_signals_after_fork(list(previous), restore)
    try:
        yield
    finally:
        restore()


class _LogPrinter(logging.Handler):
    """Prints the trigger's log as text on standard error, or as JSON lines."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        message, line_end, traceback = self.format(record).partition("\n")
        out.note(Multiline(message + line_end + escaped_traceback(traceback)))
        out.json({"level": record.levelname.lower(), "message": self.format(record)})


@contextmanager
def printing_log() -> Iterator[None]:
    # The feed and the lease would report each outage a second and a third time.
    parent, silencer = logging.getLogger("kvorum"), logging.NullHandler()
    parent.addHandler(silencer)
    try:
        with redirected_log(_LogPrinter()):
            yield
    finally:
        parent.removeHandler(silencer)
