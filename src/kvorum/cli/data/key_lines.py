r"""Reads the list of keys of ``kvorum delete --stdin``.

A line is a key as it is stored, or as ``kvorum keys`` prints it, with or without ``--json``. The
line alone does not always show which: ``a\nb`` can be a key with a backslash, or the escaped form
of a key with a line feed. Each line therefore yields all keys that it can mean, and the caller
looks up which of them exist.
"""

import io
import sys
from codecs import BOM_UTF8
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import IO, Final

import msgspec

from kvorum.api.openapi_schemas import Bytes
from kvorum.base.bounded_input import CONFIGURATION_BYTES_MAX, read_stream
from kvorum.base.file_errors import using
from kvorum.base.terminal_text import unescaped_bytes
from kvorum.base.text_encoding import MARKED_WIDE_ENCODINGS, as_utf8, encoding_of
from kvorum.cli.framework.common_options import RecordName
from kvorum.client.arguments import KEY_BYTES_MAX
from kvorum.errors import SettingsInvalid

# The keys that one line can mean. The most likely key comes first.
Readings = tuple[bytes, ...]

LINE_BYTES_MAX: Final = 6 * KEY_BYTES_MAX + 64  # JSON needs up to six characters for a byte.
UNREADABLE: Final = "the keys cannot be read, so nothing was deleted"


class _ListedKey(msgspec.Struct, forbid_unknown_fields=True):
    """A line of ``kvorum keys --json``."""

    key: Bytes


def read_keys(is_hex: bool) -> list[Readings]:
    """Return the readings of each distinct line of standard input that is not empty."""
    if sys.stdin is None:
        raise SettingsInvalid(f"{UNREADABLE}: standard input is closed")
    with using("standard input"):
        stripped = (
            line.removesuffix(b"\n").removesuffix(b"\r") for line in _lines(sys.stdin.buffer)
        )
        lines = (line for line in stripped if line.removeprefix(BOM_UTF8))
        return list(dict.fromkeys(map(_hex_reading if is_hex else _readings, lines)))


def is_from_json(readings: Readings) -> bool:
    """Return whether the first reading is the key in a line of ``kvorum keys --json``."""
    return any(_json_key(line) == readings[0] for line in readings[1:])


def _lines(stream: IO[bytes]) -> Iterator[bytes]:
    first = stream.readline(LINE_BYTES_MAX + 1)
    if not first:  # At a terminal, another read would wait for more input.
        return
    if encoding_of(first) in MARKED_WIDE_ENCODINGS:  # Windows PowerShell writes such files.
        try:
            stream = io.BytesIO(as_utf8(first + read_stream(stream, CONFIGURATION_BYTES_MAX)))
        except UnicodeDecodeError:
            raise SettingsInvalid(
                f"{UNREADABLE}: the input begins with the byte order mark of UTF-16, but is not "
                "valid UTF-16. Save it as UTF-8, or use --hex-key for binary keys"
            ) from None
        first = b""
    for line in chain([first], iter(partial(stream.readline, LINE_BYTES_MAX + 1), b"")):
        if len(line) > LINE_BYTES_MAX:
            raise SettingsInvalid(f"{UNREADABLE}: a line is too long to be a key")
        yield line


def _hex_reading(line: bytes) -> Readings:
    text = line.removeprefix(BOM_UTF8).decode(errors="replace")
    return (RecordName(text, hex_key=True).keys[0],)


def _readings(line: bytes) -> Readings:
    """Return the keys that a line can mean."""
    # Joined files have byte order marks on later lines too. A mark can also be a part of the key,
    # if a program has taken its keys from such a file.
    unmarked = line.removeprefix(BOM_UTF8)
    keys = (_json_key(unmarked), unescaped_bytes(unmarked), unmarked, line)
    return tuple(dict.fromkeys(key for key in keys if key))


def _json_key(line: bytes) -> bytes | None:
    if not line.startswith(b"{"):
        return None
    try:
        key = msgspec.json.decode(line, type=_ListedKey).key
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
    if isinstance(key.text, str):
        return key.text.encode() if key.base64 is msgspec.UNSET else None
    return key.base64 if isinstance(key.base64, bytes) else None
