"""Standard output and standard error, which may be full, closed or read by nobody.

What a command did is not undone by that: only a failed write to them is ``OutputLost``, which
has an exit code of its own, so that it is never taken for a refusal.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TextIO

from kvorum.errors import KvorumError
from kvorum.operating_system import enable_terminal_styles

COLUMNS: Final = 80  # where there is no terminal


class OutputLost(KvorumError):
    """The output of a command could not be written."""

    exit_code = 7

    def __init__(self, text: str, is_unwanted: bool = False) -> None:
        super().__init__(text)
        self.is_unwanted = is_unwanted  # The reader has seen enough and left, as head does.


def is_terminal(stream: TextIO) -> bool:
    """Return whether a person reads the stream: it is a terminal, or a variable says so."""
    return stream.isatty() or any(map(os.environ.get, ("FORCE_COLOR", "TTY_COMPATIBLE")))


def takes_styles(stream: TextIO) -> bool:
    """Return whether the stream is to have colours."""
    unwanted = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
    return is_terminal(stream) and not unwanted


def columns_of(stream: TextIO) -> int:
    """Return how many characters a line of a terminal has."""
    given = os.environ.get("COLUMNS", "")
    columns = int(given) if given.isdecimal() else 0
    if not columns:
        with suppress(OSError, ValueError):
            columns = os.get_terminal_size(stream.fileno()).columns
    return columns or COLUMNS  # Some terminals do not know.


def _lost(stream: TextIO, error: OSError) -> OutputLost:
    name = "standard error" if stream is sys.stderr else "standard output"
    text = f"{name}: {error.strerror}; what was done stays done"
    return OutputLost(text, isinstance(error, BrokenPipeError))


@contextmanager
def writing(stream: TextIO) -> Iterator[None]:
    """Turn failures to write to a stream into ``OutputLost``."""
    try:
        yield
    except OSError as error:
        raise _lost(stream, error) from None


def write_line(stream: TextIO, text: str) -> None:
    """Write a line, which is seen at once. Raises ``OutputLost``."""
    with writing(stream):
        stream.write(text + "\n")
        stream.flush()


@contextmanager
def long_output() -> Iterator[Callable[[bytes], None]]:
    """Yield what writes the lines of a list to standard output while it is made.

    A reader that has seen enough and leaves, as ``head`` does, ends the list without an error.
    """

    def write(line: bytes) -> None:
        sys.stdout.buffer.write(line)
        sys.stdout.buffer.flush()

    try:
        yield write
    except BrokenPipeError:
        _drop_output(sys.stdout)
    except OSError as error:
        raise _lost(sys.stdout, error) from None


def _drop_output(stream: TextIO) -> None:
    """Let what is still buffered for a stream, and all that follows, go nowhere."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, stream.fileno())
    os.close(nowhere)


def open_standard_streams() -> None:
    """See to it that there is something under the three numbers of the standard streams.

    Where one was closed (``>&-``), the first file or socket opened would get its number. Nobody
    who closes an output wants to read it; standard input stays missing, as it is not empty.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # takes the lowest number that is free: this one
    if sys.stdout is None:
        sys.stdout = _nowhere()
    if sys.stderr is None:
        sys.stderr = _nowhere()
    enable_terminal_styles()
    # What the locale cannot encode is escaped instead.
    if hasattr(sys.stdout, "reconfigure"):
        sys.stdout.reconfigure(errors="backslashreplace")


def _nowhere() -> TextIO:
    return open(os.devnull, "w", encoding="utf-8")


def close_standard_streams() -> None:
    """Write what is still buffered; what cannot be written is dropped, and ``OutputLost`` raised.

    Left in the buffer it would fail once more as the interpreter ends, with an exit code of its.
    """
    lost: OutputLost | None = None
    for stream in (sys.stdout, sys.stderr):
        try:
            with writing(stream):
                stream.flush()
        except OutputLost as error:
            lost = lost or error
            _drop_output(stream)
    if lost is not None:
        raise lost
