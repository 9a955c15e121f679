"""Escapes text for terminals and logs.

A terminal executes control characters instead of showing them. Stored text could thus clear the
screen, hide a warning or forge a line of a log. All escapes are defined here. They are applied
where output is written (``cli/framework/stdio.py`` and the logs), so a command does not have to
know which parts of a message come from users.
"""

import re
from typing import Final

# DEL, the C1 controls, Unicode's line separators, and the characters that reorder the text after
# them. JSON encoders leave these as they are. They get JSON's escapes, so that JSON stays valid.
_BEYOND_C0: Final = (*range(0x7F, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A))
_LINE_ESCAPES: Final = {code: repr(chr(code))[1:-1] for code in range(0x20)} | {
    code: f"\\u{code:04x}" for code in _BEYOND_C0
}
_TEXT_ESCAPES: Final = {
    code: escape for code, escape in _LINE_ESCAPES.items() if chr(code) not in "\n\t"
}
_BYTE_ESCAPE: Final = rb"\\(x[0-9a-f]{2}|[nrt'\\])"
_NAMED_BYTES: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"'": b"'", b"\\": b"\\"}


def escaped(text: str) -> str:
    """Escape control characters, except for line feeds and tabs. JSON keeps its meaning."""
    return text if text.isprintable() else text.translate(_TEXT_ESCAPES)


def escaped_line(text: str) -> str:
    """Escape all control characters, so that the text cannot begin another line or column."""
    return text if text.isprintable() else text.translate(_LINE_ESCAPES)


def escaped_traceback(text: str) -> str:
    """Escape and indent a traceback, so that no line of its message looks like a log entry."""
    return "\n".join(f"  {line}" if line else "" for line in escaped(text).split("\n"))


def is_printable(data: bytes) -> bool:
    """Return whether bytes are UTF-8 text of visible characters, spaces, line feeds and tabs."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return False
    return all(char.isprintable() or char in "\n\t" for char in text)


def escaped_bytes(data: bytes) -> str:
    """Return printable text of one line unchanged, and other bytes as in a Python bytes literal.

    Scripts read this form from ``kvorum keys`` and ``kvorum range``, so it must not change.
    """
    return data.decode() if is_printable(data) and b"\n" not in data else repr(data)[2:-1]


def unescaped_bytes(line: bytes) -> bytes | None:
    """Return the unprintable bytes that ``escaped_bytes`` turns into this line, if there are any.

    The line can also stand for itself, because the backslashes of printable text are not escaped.
    """
    data = re.sub(
        _BYTE_ESCAPE,
        lambda match: _NAMED_BYTES.get(match[1]) or bytes([int(match[1][1:], 16)]),
        line,
    )
    return data if data != line and escaped_bytes(data).encode() == line else None


def distinct_label(data: bytes) -> str:
    """Return a label that shows the differences between keys that would otherwise look alike.

    It escapes backslashes, binary data, unprintable characters, and a space at either end.
    """
    text = data.replace(b"\\", b"\\\\").decode(errors="backslashreplace")
    text = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
    return re.sub("^ | $", r"\\x20", text)
