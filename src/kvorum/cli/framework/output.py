"""How commands speak: tables and colours to a terminal, plain lines to a pipe, JSON on request.

All of them speak through ``out``. With ``--json`` only ``out.json`` is heard, and without it
everything else, so a command says both and asks for neither.

Results go to standard output. What only explains them goes to standard error as a note, so that
a pipe carries results alone. In a pipe a table is one line a row, cells separated by tabs, the
names of the columns first.

How far a long command has come stands on one line of a terminal's standard error, which is gone as
soon as anything else is said. There people are also asked before what cannot be taken back.
"""

import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Final, TextIO

from msgspec import to_builtins

from kvorum.admin.json_views import member_name
from kvorum.cli.framework.stdio import columns_of, is_terminal, takes_styles, write_line, writing
from kvorum.client.results import Ack
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.model.cluster.topology import Topology
from kvorum.text_encoding import cut_text

LEAST_CELLS: Final = 4  # of a column that is folded
COUNTED_EVERY_SECONDS: Final = 0.2
GAP: Final = "  "
BOLD, DIM, GREEN, YELLOW, RED = "1", "2", "32", "33", "1;31"  # how terminals are told


class Styled(str):
    """A text with a colour, where there is a terminal."""

    def __new__(cls, text: str, style: str) -> "Styled":
        made = super().__new__(cls, text)
        made.style = style
        return made

    style: str


class Output:
    """The output of a command, for people or as JSON."""

    as_json = False  # whether --json was given
    _has_progress = False  # a line of progress stands on the terminal
    _counted_at = monotonic()

    def json(self, document: object) -> None:
        """Print a document, as one line, if JSON is wanted."""
        if self.as_json:
            self._write(json_line(document))

    def line(self, text: str = "") -> None:
        """Print a line."""
        if not self.as_json:
            self.clear_progress()
            write_line(sys.stdout, _drawn(text, sys.stdout))

    def note(self, text: str) -> None:
        """Say something beside the result, on standard error."""
        if not self.as_json:
            self.clear_progress()
            styled = text if isinstance(text, Styled) else Styled(text, DIM)
            write_line(sys.stderr, _drawn(styled, sys.stderr))

    def table(self, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        """Print a table. A column whose name begins with ``>`` holds numbers.

        What stands in one with ``!`` is copied, as addresses are, and never folded. On a narrow
        terminal the other columns are, between words as long as that will do; and if it is all too
        little the lines are too long.
        """
        if self.as_json:
            return
        names = [column.lstrip(">!") for column in columns]
        lines = [names, *rows] if any(names) else rows
        if is_terminal(sys.stdout):
            widths = _fitted(columns, lines, columns_of(sys.stdout))
            if any(names):
                lines = [[Styled(name, BOLD) for name in names], *rows]
            text = "\n".join(line for cells in lines for line in _row(columns, cells, widths))
        else:
            text = "\n".join("\t".join(map(_plain, cells)) for cells in lines)
        if lines:
            self.clear_progress()
            write_line(sys.stdout, text)

    def progress(self, text: str) -> None:
        """Show on a terminal how far the command is, in place of what this said before."""
        if sys.stderr.isatty():
            self.clear_progress()
            self._has_progress = True
            # Only a line can be cleared again.
            self._write_progress(text[: columns_of(sys.stderr) - 1])

    def count(self, records: int, share: float = 0.0) -> None:
        """Show how many records are done, and which share that is, if it is known."""
        if monotonic() - self._counted_at > COUNTED_EVERY_SECONDS:
            self.progress(f"{records_text(records)}{f', {share:.0%}' if share else ''}")
            self._counted_at = monotonic()

    def clear_progress(self) -> None:
        """Remove the line of progress, if there is one."""
        if self._has_progress:
            self._has_progress = False
            self._write_progress("\r\x1b[K")

    def _write_progress(self, text: str) -> None:
        with suppress(OSError):  # Nobody watches any more.
            sys.stderr.write(text)
            sys.stderr.flush()

    def raw(self, data: bytes) -> None:
        """Print bytes as they are."""
        if not self.as_json:
            self._write(data)

    def value(self, data: bytes) -> None:
        """Print a value on a line of its own; a terminal is spared what it cannot show."""
        if not _is_showable(data) and is_terminal(sys.stdout):
            self.line(Styled(repr(data)[2:-1], YELLOW))
        else:
            self.raw(data + b"\n")

    def _write(self, data: bytes) -> None:
        self.clear_progress()
        with writing(sys.stdout):
            sys.stdout.flush()
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()


out: Final = Output()


def require_consent(question: str, yes: bool, nothing_done: str) -> None:
    """Return if ``yes``, or if the person at the terminal says so; else raise.

    Whether somebody can be asked is a matter of standard input and standard error alone: where the
    results go, to a pipe or as JSON, says nothing of it.
    """
    if yes:
        return
    if sys.stdin is None or not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise SettingsInvalid(f"{nothing_done}: there is no terminal to ask at; give --yes")
    sys.stderr.write(f"{question} [y/N]: ")
    sys.stderr.flush()
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandFailed(nothing_done)


def json_line(document: object) -> bytes:
    """Return a document as a line of JSON, in UTF-8 whatever the locale is."""
    text = json.dumps(document, ensure_ascii=False, default=to_builtins) + "\n"
    return text.encode("utf-8", "backslashreplace")  # as JSON escapes a lone surrogate


def _drawn(text: str, stream: TextIO) -> str:
    """Return a text with its colour, if it has one and the stream takes it."""
    if isinstance(text, Styled) and text and takes_styles(stream):
        return f"\x1b[{text.style}m{text}\x1b[0m"
    return text


def _fitted(
    columns: Sequence[str], lines: Sequence[Sequence[str]], terminal_width: int
) -> list[int]:
    """Return the width of each column; the widest ones give first if there is too little room."""
    whole = [column.startswith("!") for column in columns]
    texts = [[_plain(cell) for cell in cells] for cells in zip(*lines, strict=True)]
    widths = [max(map(_cells, cells)) for cells in texts]
    words = [max(map(_cells, " ".join(cells).split()), default=0) for cells in texts]
    room = terminal_width - len(GAP) * (len(columns) - 1)
    for least in (words, [LEAST_CELLS] * len(columns)):
        while sum(widths) > room:
            folded = [
                (width, index)
                for index, width in enumerate(widths)
                if width > least[index] and not whole[index]
            ]
            if not folded:
                break
            widths[max(folded)[1]] -= 1
    return widths


def _row(columns: Sequence[str], cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    """Return the lines of one row: as many as its longest cell needs."""
    folded = [_folded(cell, width) for cell, width in zip(cells, widths, strict=True)]
    lines = []
    for number in range(max(map(len, folded))):
        line = []
        for column, cell, parts, width in zip(columns, cells, folded, widths, strict=True):
            part = parts[number] if number < len(parts) else ""
            space = " " * (width - _cells(part))
            if isinstance(cell, Styled):
                part = _drawn(Styled(part, cell.style), sys.stdout)
            line.append(space + part if column.startswith(">") else part + space)
        lines.append(GAP.join(line).rstrip())
    return lines


def _folded(text: str, width: int) -> list[str]:
    """Return a text as lines of so many cells: between words, or within one that is too long."""
    lines = [""]
    for word in _plain(text).split(" "):
        joined = f"{lines[-1]} {word}" if lines[-1] else word
        if _cells(joined) <= width:
            lines[-1] = joined
            continue
        if lines[-1]:
            lines.append("")
        for character in word:
            if lines[-1] and _cells(lines[-1] + character) > width:
                lines.append("")
            lines[-1] += character
    return lines


def _cells(text: str) -> int:
    """Return how wide a text is on a terminal."""
    if text.isascii():
        return len(text)
    from unicodedata import combining, east_asian_width  # Here, as few texts need them.

    return sum(2 if east_asian_width(each) in "WF" else not combining(each) for each in text)


def _plain(cell: str) -> str:
    return cell.replace("\t", " ").replace("\n", " ")


def _is_showable(data: bytes) -> bool:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return False
    return all(char.isprintable() or char in "\n\t" for char in text)


def shown(data: bytes, length: int = 40) -> str:
    """Return bytes as one short piece of text."""
    cut = cut_text(data, length)
    text = cut.decode() if _is_showable(cut) and b"\n" not in cut else repr(cut)[2:-1]
    return text + ("..." if len(data) > length else "")


def typed_bytes(typed: str) -> bytes:
    """Return typed text as bytes; those that are not UTF-8 reach us as surrogates."""
    return typed.encode("utf-8", "surrogateescape")


def quoted(typed: str) -> str:
    """Return typed text for use in a sentence; bytes that are not UTF-8 are escaped."""
    data = typed_bytes(typed)
    try:
        return repr(data.decode())
    except UnicodeDecodeError:
        return repr(data)[1:]


def records_text(count: int) -> str:
    return f"{count:,} record{'' if count == 1 else 's'}"


def size_text(size: int) -> str:
    scaled = float(size)
    for unit in ("B", "KiB", "MiB"):
        if scaled < 1024:
            return f"{scaled:.0f} {unit}" if unit == "B" else f"{scaled:.1f} {unit}"
        scaled /= 1024
    return f"{scaled:.1f} GiB"


def acks_text(topology: Topology, acks: Sequence[Ack]) -> str:
    """Return who holds a write, and how durably, as in ``a (disk), b (os)``."""
    return ", ".join(
        f"{member_name(topology, ack.member)} ({ack.level}{', fallback' if ack.fallback else ''})"
        for ack in acks
    )
