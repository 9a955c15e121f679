"""Strict parsing of query strings and percent-encoded text.

Incomplete percent escapes, unknown parameters and repeated parameters are rejected, because
guessing could make a request access the wrong key.
"""

from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote_to_bytes

from kvorum.api.http.errors import HttpProblem

_HEX: Final = frozenset(b"0123456789abcdefABCDEF")


def percent_decoded(text: bytes) -> bytes:
    """Decode percent-encoded text. Every ``%`` must begin a complete escape."""
    position = text.find(b"%")
    if position < 0:
        return text
    while position >= 0:
        escape = text[position + 1 : position + 3]
        if len(escape) != 2 or escape[0] not in _HEX or escape[1] not in _HEX:
            raise HttpProblem(
                "bad_path",
                f"{printable_path(text[position : position + 3])} is not a percent-encoded byte",
            )
        position = text.find(b"%", position + 3)
    return unquote_to_bytes(text)


def parse_query(query: bytes, known: tuple[str, ...]) -> dict[str, bytes]:
    """Return the decoded parameters by name. Each must be in ``known`` and appear only once."""
    parameters: dict[str, bytes] = {}
    if not query:
        return parameters
    for part in query.split(b"&"):
        if not part:
            continue
        name, _, value = part.partition(b"=")
        text = percent_decoded(name).decode("latin-1")
        if text not in known:
            options = ", ".join(known) or "none"
            raise HttpProblem(
                "bad_query", f"parameter {text[:50]!r} is unknown; supported parameters: {options}"
            )
        if text in parameters:
            raise HttpProblem("bad_query", f"parameter {text!r} is given twice")
        # As in HTML forms, "+" stands for a space. A literal plus sign is written %2B.
        parameters[text] = percent_decoded(value.replace(b"+", b" "))
    return parameters


def int_parameter(
    name: str, parameters: Mapping[str, bytes | str], minimum: int, maximum: int, default: int
) -> int:
    """Return an integer parameter within the given bounds, or a default if it is absent."""
    text = parameters.get(name)
    if text is None:
        return default
    # Accept at most twenty digits, and none of the signs or spaces that int() would allow.
    number = int(text) if text.isdigit() and text.isascii() and len(text) <= 20 else -1
    if not minimum <= number <= maximum:
        raw_value = text if isinstance(text, str) else text.decode("latin-1")
        raise HttpProblem(
            "bad_query",
            f"{name}={raw_value[:50]}: expected a whole number from {minimum} to {maximum}",
        )
    return number


def printable_path(path: bytes) -> str:
    """Return a truncated, ASCII-only form of a path for use in an error message."""
    return path[:100].decode("ascii", "backslashreplace")
