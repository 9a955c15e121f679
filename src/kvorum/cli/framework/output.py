"""Command output: tables and colors for a terminal, plain lines for a pipe, or JSON.

All commands print through ``out``. With ``--json``, only ``out.json`` prints; without it, only the
other methods do. A command therefore calls both kinds and never checks the flag itself.

Results go to standard output. Explanations go to standard error as notes, so that a pipe carries
only results. In a pipe, a table has a header line and then one line per row, with tabs between the
cells.

The progress of a long command occupies one line of a terminal's standard error, and is erased
before any other output. Confirmation prompts also go to standard error.
"""

import json
import os
import sys
import warnings
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from time import monotonic
from typing import Final, TextIO

import msgspec

from kvorum.base.operating_system import TERMINAL_DEVICE
from kvorum.base.quantities import counted
from kvorum.base.terminal_text import (
    Multiline,
    escaped,
    escaped_bytes,
    escaped_line,
    escaped_message,
    escaped_value,
)
from kvorum.base.text_encoding import cut_text
from kvorum.cli.framework.stdio import (
    columns_of,
    is_terminal,
    rendered_data,
    write_line,
    write_rendered,
    writing,
)
from kvorum.client.results import Ack
from kvorum.errors import CommandFailed, IncompleteReadWarning, SettingsInvalid, without_secrets
from kvorum.model.cluster.topology import Topology
from kvorum.status.json_views import member_name

COUNTED_EVERY_SECONDS: Final = 0.2
BOLD, DIM, GREEN, YELLOW, RED = "1", "2", "32", "33", "1;31"  # ANSI style codes.
PARTIAL_READ_NOTE: Final = (
    "too few up-to-date owners could be read before the write, so a value that only the other "
    "owners have may survive it"
)


class Styled(str):
    """A string with a style, which is applied only on a terminal."""

    def __new__(cls, text: str, style: str) -> "Styled":
        styled = super().__new__(cls, text)
        styled.style = style
        return styled

    style: str


class Output:
    """Prints a command's output, either as human-readable text or as JSON."""

    as_json = False  # Whether --json was given.
    _has_progress = False  # Whether the terminal currently shows a progress line.
    _counted_at = monotonic()

    def json(self, document: object) -> None:
        """Print a JSON document on one line, if --json was given."""
        if self.as_json:
            self._write(rendered_data(json_line(document)))

    def line(self, text: str = "") -> None:
        """Print a line. Line feeds are escaped, unless the text is a ``Multiline``."""
        if not self.as_json:
            self.clear_progress()
            write_line(sys.stdout, text, _style_of(text))

    def note(self, text: str) -> None:
        """Print an explanation or warning to standard error."""
        if not self.as_json:
            self.clear_progress()
            if isinstance(text, Styled):
                write_line(sys.stderr, text, text.style)
            else:
                write_line(sys.stderr, without_secrets(text), DIM)

    def table(self, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        """Print a table.

        A column whose name begins with ``>`` is right-aligned. A column whose name begins with
        ``!`` is never wrapped, so that values such as addresses can be copied. On a narrow
        terminal, the other columns wrap, between words if possible. If that is not enough, the
        lines exceed the terminal's width.
        """
        if self.as_json:
            return
        names = [column.lstrip(">!") for column in columns]
        lines = [names, *rows] if any(names) else rows
        if not lines:
            return
        if is_terminal(sys.stdout):
            # Imported here, because rich is slow to import and a pipe does not need it.
            from kvorum.cli.framework.terminal_table import render_table

            if any(names):
                lines = [[Styled(name, BOLD) for name in names], *rows]
            cells = [[(_plain(cell), _style_of(cell)) for cell in line] for line in lines]
            text = render_table(columns, cells)
        else:
            text = "\n".join("\t".join(map(_plain, cells)) for cells in lines)
        self.clear_progress()
        write_rendered(sys.stdout, text)

    def progress(self, text: str) -> None:
        """Replace the progress line, if standard error is a terminal."""
        if sys.stderr.isatty():
            self.clear_progress()
            self._has_progress = True
            # Truncate the text, because a line that wraps cannot be erased completely.
            self._write_progress(escaped_line(text)[: columns_of(sys.stderr) - 1])

    def count(self, records: int, share: float = 0.0) -> None:
        """Show the number of processed records as progress, and the completed fraction if known."""
        if monotonic() - self._counted_at > COUNTED_EVERY_SECONDS:
            self.progress(f"{counted(records, 'record')}{f', {share:.0%}' if share else ''}")
            self._counted_at = monotonic()

    def clear_progress(self) -> None:
        """Erase the progress line, if there is one."""
        if self._has_progress:
            self._has_progress = False
            self._write_progress("\r\x1b[K")

    def clear_screen(self) -> None:
        """Erase the screen for the next frame of a live display, if the output is a terminal."""
        if sys.stdout.isatty() and os.environ.get("TERM") != "dumb":
            self.raw(b"\x1b[H\x1b[J")

    def _write_progress(self, text: str) -> None:
        # The terminal may have been closed, which must not fail the command.
        with suppress(OSError):
            sys.stderr.write(text)
            sys.stderr.flush()

    def raw(self, data: bytes) -> None:
        """Print bytes unchanged."""
        if not self.as_json:
            self._write(data)

    def value(self, data: bytes) -> None:
        """Print a value on its own line. It is exact, unless it goes to a real terminal."""
        if sys.stdout.isatty() and (text := escaped_value(data)).encode() != data:
            if not self.as_json:
                self.clear_progress()
                write_line(sys.stdout, Multiline(text), YELLOW)
        else:
            self.raw(data + b"\n")

    def _write(self, data: bytes) -> None:
        self.clear_progress()
        with writing(sys.stdout):
            sys.stdout.flush()
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()


out: Final = Output()


def require_consent(
    question: str, yes: bool, nothing_done: str, *, has_read_stdin: bool = False
) -> None:
    """Ask for confirmation unless ``yes`` is set, and raise if the user does not agree.

    The prompt needs a terminal on standard input and standard error. Standard output does not
    matter, so a command also asks when its results go to a pipe. A command that has read its data
    from standard input gets the answer from the process's terminal instead.
    """
    if yes:
        return
    with ExitStack() as stack:
        answers: TextIO | None = sys.stdin
        if has_read_stdin:
            answers = None
            with suppress(OSError):
                answers = stack.enter_context(open(TERMINAL_DEVICE, errors="replace"))
        if answers is None or not (answers.isatty() and sys.stderr.isatty()):
            raise SettingsInvalid(
                f"{nothing_done}: there is no terminal to ask for confirmation; add --yes to "
                "proceed"
            )
        sys.stderr.write(f"{escaped_message(question)} [y/N]: ")
        sys.stderr.flush()
        if answers.readline().strip().lower() not in ("y", "yes"):
            raise CommandFailed(nothing_done)


def json_line(document: object) -> bytes:
    """Encode a document as one line of JSON, in UTF-8 regardless of the locale."""
    try:
        text = json.dumps(document, ensure_ascii=False, default=msgspec.to_builtins) + "\n"
    except TypeError:
        # Only msgspec can write the numbers of a set or map, which keep their text as ``Raw``.
        return msgspec.json.format(msgspec.json.encode(document), indent=0) + b"\n"
    # A lone surrogate cannot be encoded as UTF-8. ``backslashreplace`` turns it into the same
    # escape sequence that JSON uses.
    return text.encode("utf-8", "backslashreplace")


def _style_of(text: str) -> str:
    return text.style if isinstance(text, Styled) else ""


def _plain(cell: str) -> str:
    return escaped(cell).replace("\t", " ").replace("\n", " ")


def shown(data: bytes, length: int = 40) -> str:
    """Return bytes as a short single-line text, truncated and escaped as needed."""
    return escaped_bytes(cut_text(data, length)) + ("..." if len(data) > length else "")


def typed_bytes(typed: str) -> bytes:
    """Return the original bytes of an argument. Python decodes invalid UTF-8 to surrogates."""
    return typed.encode("utf-8", "surrogateescape")


def quoted(typed: str) -> str:
    """Quote an argument for use in a message, escaping bytes that are not UTF-8."""
    data = typed_bytes(typed)
    try:
        return repr(data.decode())
    except UnicodeDecodeError:
        return f"'{escaped_bytes(data)}'"


def acks_text(topology: Topology, acks: Sequence[Ack]) -> str:
    """List the nodes that acknowledged a write and how durably, as in ``a (disk), b (os)``."""
    return ", ".join(
        f"{member_name(topology, ack.member)} ({ack.level}{', fallback' if ack.fallback else ''})"
        for ack in acks
    )


@contextmanager
def printed_warnings() -> Iterator[list[warnings.WarningMessage]]:
    """Collect the block's warnings, and print them to standard error, even with ``--json``."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", IncompleteReadWarning)
        try:
            yield caught
        finally:
            for warning in caught:
                out.clear_progress()
                write_line(sys.stderr, f"warning: {warning.message}")
