"""Writes to standard output and standard error, which may be full, closed or no longer read.

Control characters in lines of text are always escaped, because a pipe or a log file often ends up
on a terminal too. Data, such as JSON and exports, is escaped only on a terminal.

A failed write to these streams does not undo what the command did. It therefore raises
``OutputLost``, whose separate exit code cannot be mistaken for a refused request.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TextIO

from kvorum.base.operating_system import enable_terminal_styles
from kvorum.base.terminal_text import escaped, escaped_message
from kvorum.errors import KvorumError

COLUMNS: Final = 80  # The line width to use if the terminal's width is unknown.


class OutputLost(KvorumError):
    """The output of a command could not be written."""

    exit_code = 7

    def __init__(self, text: str, is_unwanted: bool = False) -> None:
        super().__init__(text)
        # Whether the reader closed the pipe early, as ``head`` does.
        self.is_unwanted = is_unwanted


def is_terminal(stream: TextIO) -> bool:
    """Return whether the stream is a terminal. An environment variable can force True."""
    return stream.isatty() or any(map(os.environ.get, ("FORCE_COLOR", "TTY_COMPATIBLE")))


def takes_styles(stream: TextIO) -> bool:
    """Return whether output to the stream should use colors."""
    unwanted = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
    return is_terminal(stream) and not unwanted


def columns_of(stream: TextIO) -> int:
    """Return the width of the terminal, in characters."""
    configured = os.environ.get("COLUMNS", "")
    columns = int(configured) if configured.isdecimal() else 0
    if not columns:
        with suppress(OSError, ValueError):
            columns = os.get_terminal_size(stream.fileno()).columns
    return columns or COLUMNS  # Some terminals report a width of 0.


def _output_lost_error(stream: TextIO, error: OSError) -> OutputLost:
    name = "standard error" if stream is sys.stderr else "standard output"
    text = (
        f"cannot write to {name}: {error.strerror}. Any changes that the command made remain "
        "in effect"
    )
    return OutputLost(text, isinstance(error, BrokenPipeError))


@contextmanager
def writing(stream: TextIO) -> Iterator[None]:
    """Turn failures to write to a stream into ``OutputLost``."""
    try:
        yield
    except OSError as error:
        raise _output_lost_error(stream, error) from None


def rendered(stream: TextIO, text: str, style: str = "") -> str:
    """Escape a text, and add an ANSI style if the stream supports styles."""
    text = escaped(text)
    return f"\x1b[{style}m{text}\x1b[0m" if style and text and takes_styles(stream) else text


def rendered_data(lines: bytes) -> bytes:
    """Escape lines of data if standard output is a real terminal, whatever the environment says."""
    if not sys.stdout.isatty():
        return lines
    text = lines.decode(errors="backslashreplace").replace("\r\n", "\n")  # CSV has CRLF line ends.
    return escaped(text).encode()


def write_line(stream: TextIO, text: str, style: str = "") -> None:
    """Escape, write and flush a line, or the lines of a ``Multiline``. Raises ``OutputLost``."""
    write_rendered(stream, rendered(stream, escaped_message(text), style))


def write_rendered(stream: TextIO, text: str) -> None:
    """Write and flush lines that contain styles, and whose other text is already escaped."""
    with writing(stream):
        stream.write(text + "\n")
        stream.flush()


@contextmanager
def long_output() -> Iterator[Callable[[bytes], None]]:
    """Yield a function that streams the lines of a long listing to standard output.

    If the reader closes the pipe early, as ``head`` does, the listing ends without an error.
    """
    is_shown = sys.stdout.isatty()  # Checked once, because a listing can have millions of lines.

    def write(line: bytes) -> None:
        sys.stdout.buffer.write(rendered_data(line) if is_shown else line)
        sys.stdout.buffer.flush()

    try:
        yield write
    except BrokenPipeError:
        _drop_output(sys.stdout)
    except OSError as error:
        raise _output_lost_error(sys.stdout, error) from None


def _drop_output(stream: TextIO) -> None:
    """Redirect the stream to the null device, including any output that is still buffered."""
    null_device = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null_device, stream.fileno())
    os.close(null_device)


def open_standard_streams() -> None:
    """Make sure that the file descriptors 0, 1 and 2 are open.

    If one of them was closed (``>&-``), the next file or socket would get its number and receive
    the output. Closed outputs are therefore redirected to the null device. ``sys.stdin`` stays
    None, because missing input is not the same as empty input.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            # This reopens the closed descriptor, because the kernel assigns the lowest free number.
            os.open(os.devnull, os.O_RDWR)
    if sys.stdout is None:
        sys.stdout = _open_null_device()
    if sys.stderr is None:
        sys.stderr = _open_null_device()
    enable_terminal_styles()
    # Escape characters that the locale cannot encode, instead of failing.
    if hasattr(sys.stdout, "reconfigure"):
        sys.stdout.reconfigure(errors="backslashreplace")


def _open_null_device() -> TextIO:
    return open(os.devnull, "w", encoding="utf-8")


def close_standard_streams() -> None:
    """Flush both output streams. If that fails, drop the buffered data and raise ``OutputLost``.

    Data that stayed in a buffer would fail again when the interpreter exits, and change the exit
    code.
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
