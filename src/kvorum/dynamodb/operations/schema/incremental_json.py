"""Decodes large JSON in pieces, so that the event loop can run between them.

A native decoder holds the global interpreter lock until it is done, so it would block the event
loop even if it ran in another thread: for 400 ms on the largest requests that consist of many short
values. This module cuts JSON at commas, and makes each piece a document of its own by adding the
brackets that are open at its ends. msgspec checks and decodes the pieces, which are then joined.

The limits only end the work on a hopeless request early. Each follows from DynamoDB's limits on
items, so that no valid request and no stored item can exceed it.
"""

import re
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

import msgspec
from xxhash import xxh3_128_hexdigest

from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.schema.attribute_values import (
    DEPTH_MAX,
    ITEM_BYTES_MAX,
    SETS,
    Item,
    too_deep,
)

Container: TypeAlias = dict[str, Any] | list[Any]
AT_ONCE_BYTES_MAX: Final = 1 << 20  # JSON up to this size is decoded in one native call.
PIECE_BYTES: Final = 128 << 10
# The maximum length of a string in JSON: a whole item in which every byte is written as a
# six-character escape.
TEXT_BYTES_MAX: Final = 6 * ITEM_BYTES_MAX
# The maximum number of members of one array or object. Each member of a list, map or set adds at
# least one byte to the size of its item, except for the empty member that a set can have.
MEMBERS_MAX: Final = ITEM_BYTES_MAX
# The maximum JSON nesting depth. Each level of an attribute value takes two levels of JSON, and the
# request around it adds a few more.
LEVELS_MAX: Final = 2 * DEPTH_MAX + 10
# The names under which an attribute value has a JSON array or object.
_COLLECTIONS: Final = ("L", "M", *SETS)
_NEITHER_QUOTES_NOR_BRACKETS: Final = bytes(byte for byte in range(256) if byte not in b'"[]{}')
_TEXT: Final = re.compile(rb'"[^"]*"?')
_decode: Final = msgspec.json.Decoder().decode


def is_long(json: bytes) -> bool:
    """Return whether a native decoder could block the event loop for too long on this JSON."""
    return len(json) > AT_ONCE_BYTES_MAX


def decode_item(json: bytes) -> Item:
    """Decode an item that has already been validated."""
    item: Item = read(json)
    return item


def read(json: bytes) -> Any:
    """Decode JSON of any size.

    Raises ``Failure`` if it exceeds the limits of any request, and ``msgspec.DecodeError`` or
    ``ValueError`` if it is malformed.
    """
    if not is_long(json):
        return _decode(json)
    document = _Document(xxh3_128_hexdigest(json))
    try:
        for piece, open_brackets in _pieces(json):
            document.add(piece, open_brackets)
    finally:
        document.discard_unfinished()
    return document.root


def _pieces(json: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Cut JSON before some commas. Yield each piece with the brackets that are open at its end."""
    start = at = 0
    open_brackets = b""
    # The position of the opening quote, if the next block begins inside a string.
    text_start: int | None = None
    while at < len(json):
        block = _without_escapes(json[at : at + PIECE_BYTES])
        is_last = at + PIECE_BYTES >= len(json)
        if text_start is not None:
            length = block.find(b'"')
            if at + (len(block) if length < 0 else length) - text_start >= TEXT_BYTES_MAX:
                raise _too_large()
            if length < 0 and not is_last:
                at += len(block)
                continue
            at, text_start = len(json) if length < 0 else at + length + 1, None
        elif not is_last and (comma := _last_comma(block)) > 0:
            open_brackets = _unclosed(open_brackets, block[:comma])
            yield json[start : at + comma], open_brackets
            start = at = at + comma
        else:
            open_brackets = _unclosed(open_brackets, block)
            if block.count(b'"') % 2:
                text_start = at + block.rfind(b'"')
            at = len(json) if is_last else at + len(block)
    yield json[start:], b""


def _without_escapes(block: bytes) -> bytes:
    """Blank out escaped quotes and backslashes, and leave a split escape to the next block."""
    if b"\\" not in block:
        return block
    return block.replace(b"\\\\", b"  ").replace(b'\\"', b"  ").removesuffix(b"\\")


def _last_comma(block: bytes) -> int:
    """Return the position of the last comma that is not part of a string, or -1."""
    end, quotes = len(block), block.count(b'"')
    while (comma := block.rfind(b",", 0, end)) >= 0:
        quotes -= block.count(b'"', comma, end)
        if quotes % 2 == 0:
            break
        end, quotes = block.rfind(b'"', 0, comma), quotes - 1
    return comma


def _unclosed(open_brackets: bytes, block: bytes) -> bytes:
    """Return the brackets that are open after a block, given those that are open before it."""
    # Removing adjacent quotes first is fast, and leaves the regular expression little work.
    skeleton = block.translate(None, _NEITHER_QUOTES_NOR_BRACKETS).replace(b'""', b"")
    brackets = open_brackets + _TEXT.sub(b"", skeleton)
    for _ in range(LEVELS_MAX):
        shorter = brackets.replace(b"{}", b"").replace(b"[]", b"")
        if len(shorter) == len(brackets):
            if brackets.strip(b"[{"):
                raise ValueError("a closing bracket matches no opening bracket")
            if len(brackets) <= LEVELS_MAX:
                return brackets
            break
        brackets = shorter
    raise too_deep()


class _Document:
    """A document that is put together from its pieces.

    Before a piece is decoded, it gets a first member for each array or object that it continues,
    and a last member for each one that it leaves unfinished. These members are named after a digest
    of the document, so that they cannot be confused with the document's own members.
    """

    def __init__(self, digest: str) -> None:
        self.root: Any = None
        self._first, self._last = f"<{digest}", f">{digest}"
        # The unfinished arrays and objects, outermost first, each with its name in its parent.
        self._open: list[tuple[str, Container]] = []

    def add(self, piece: bytes, open_brackets: bytes) -> None:
        """Decode the next piece, and add its values to the document."""
        first, last = self._first.encode(), self._last.encode()
        head = [b'{"%b":' % first if type(one) is dict else b"[" for _, one in self._open]
        tail = [(b',"%b":0}' if one == ord("{") else b',"%b"]') % last for one in open_brackets]
        part = _decode(b"".join([*head, b"0" if head else b"", piece, *reversed(tail)]))
        continued, self._open = self._open, self._unfinished_in(part, len(open_brackets))
        if not continued:
            self.root = part
        for level, (name, container) in enumerate(continued):
            if level < len(self._open) and self._open[level][1] is part:
                self._open[level] = name, container
            if isinstance(container, dict):
                inner = part.pop(self._first)
                container.update(part)
            else:
                inner = part.pop(0)
                container.extend(part)
            if len(container) > MEMBERS_MAX:
                self._open = continued
                raise _too_many_members(name)
            part = inner

    def _unfinished_in(self, part: Any, levels: int) -> list[tuple[str, Container]]:
        """Return the unfinished arrays and objects of a piece, and remove their last members."""
        found: list[tuple[str, Container]] = []
        members: Iterator[tuple[str, Any]] = iter([("", part)])
        for _ in range(levels):
            name, container = next(one for one in members if self._is_unfinished(one[1]))
            found.append((name, container))
            if isinstance(container, dict):
                container.popitem()
                # A member that repeats an earlier name takes its place, so it may not be the last.
                members = reversed(container.items())
            else:
                container.pop()
                members = iter([("", container[-1])])
        return found

    def _is_unfinished(self, value: Any) -> bool:
        if isinstance(value, list):
            return value[-1:] == [self._last]
        return isinstance(value, dict) and self._last in value

    def discard_unfinished(self) -> None:
        """Free the values one at a time, because freeing all at once would block the event loop."""
        for _, container in self._open:
            while container:
                container.popitem() if isinstance(container, dict) else container.pop()


def _too_many_members(name: str) -> Failure:
    if name in _COLLECTIONS:
        return _too_large()
    return invalid(
        f"The request has a JSON array or object with more than {MEMBERS_MAX} members."
        " Split it into smaller requests"
    )


def _too_large() -> Failure:
    return invalid("Item size has exceeded the maximum allowed size")
