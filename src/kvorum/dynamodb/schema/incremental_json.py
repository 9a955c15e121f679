"""JSON that is long or has many values, read a value at a time.

A decoder keeps Python's lock until it is done. So even from another thread it would hold the loop
up: for 20 ms at the longest requests, and for 400 ms if those have many short values.
"""

import re
from collections.abc import Callable
from typing import Any, Final

import msgspec

from kvorum.dynamodb.errors import Failure, invalid
from kvorum.dynamodb.schema.attribute_values import (
    DEPTH_MAX,
    ITEM_BYTES_MAX,
    Item,
    has_many_values,
    too_deep,
)
from kvorum.dynamodb.schema.request_types import AttributeValue

LONG: Final = 1 << 20  # bytes
TEXT_BYTES_MAX: Final = 6 * ITEM_BYTES_MAX  # as JSON may write the longest text that is allowed
VALUES_MAX: Final = 300_000  # in one request
LEVELS_MAX: Final = 2 * DEPTH_MAX + 10  # of braces; a request has some around its values
SPACE: Final = ord(" ")
_SPACES: Final = re.compile(rb"[ \t\r\n]{1,100000}+")
_SIMPLE: Final = re.compile(rb'\{"([A-Z]{1,4})":"([ !#-\[\]-~]{0,1000}+)"\}')  # a value of an item
_SCALAR: Final = re.compile(rb"[-+.\w]{1,400}+")
_decode_text: Final = msgspec.json.Decoder(str).decode
_decode_item: Callable[[bytes], Item] = msgspec.json.Decoder[Any](dict[str, AttributeValue]).decode


def is_long(json: bytes) -> bool:
    """Return whether a decoder would hold the loop up."""
    return len(json) > LONG or has_many_values(json)


def decode_item(json: bytes) -> Item:
    """Return an item that is known to be right."""
    item: Item = read(json) if has_many_values(json) else _decode_item(json)
    return item


def read(json: bytes) -> Any:
    """Return what JSON stands for.

    Raises ``Failure`` if no request can be so large, and ``ValueError`` if it is malformed.
    """
    reader = _Reader(json)
    try:
        found = reader.value(0)
    except IndexError:
        raise ValueError("it is cut short") from None
    finally:
        for each in reader.begun:  # Freed at once, many values would hold the loop up, too.
            while each:
                each.popitem() if isinstance(each, dict) else each.pop()
    if json[reader.at :].strip():
        raise ValueError("something follows")
    return found


class _Reader:
    """Reads JSON from a place on. Raises ``IndexError`` at its end."""

    __slots__ = ("at", "begun", "json", "values")

    def __init__(self, json: bytes) -> None:
        self.json = json
        self.at = 0
        self.begun: list[dict[str, Any] | list[Any]] = []  # whose end has yet to come
        self.values = 0

    def next(self) -> int:
        """Go past spaces, and return the byte that follows."""
        while (byte := self.json[self.at]) <= SPACE:
            space = _SPACES.match(self.json, self.at)
            if space is None:
                break
            self.at = space.end()
        return byte

    def expect_byte(self, wanted: bytes) -> int:
        """Go past one of these bytes, and return which it was."""
        byte = self.next()
        if byte not in wanted:
            raise ValueError(f"{chr(byte)!r} stands where one of {wanted!r} is expected")
        self.at += 1
        return byte

    def value(self, level: int) -> Any:
        """Return the value that begins here."""
        self.values += 1
        if self.values > VALUES_MAX:
            raise _too_large()
        byte = self.next()
        if byte == ord('"'):
            return self.text()
        if byte in b"{[":
            if simple := _SIMPLE.match(self.json, self.at):
                self.at = simple.end()
                return {simple[1].decode(): simple[2].decode()}
            if level == LEVELS_MAX:
                raise too_deep()
            self.at += 1
            found = self._members(level + 1) if byte == ord("{") else self._elements(level + 1)
            self.begun.pop()
            return found
        scalar = _SCALAR.match(self.json, self.at)
        if scalar is None:
            raise ValueError(f"{chr(byte)!r} begins no value")
        self.at = scalar.end()
        return msgspec.json.decode(scalar[0])

    def text(self) -> str:
        """Return the text that begins here."""
        start = end = self.at
        while True:
            end = self.json.find(b'"', end + 1, start + TEXT_BYTES_MAX)
            if end < 0:
                raise _too_large() if len(self.json) > start + TEXT_BYTES_MAX else IndexError
            before = end
            while self.json[before - 1] == ord("\\"):
                before -= 1
            if (end - before) % 2 == 0:  # Else it belongs to the text.
                break
        self.at = end + 1
        return _decode_text(self.json[start : self.at])

    def _members(self, level: int) -> dict[str, Any]:
        found: dict[str, Any] = {}
        self.begun.append(found)
        if self.next() == ord("}"):
            self.at += 1
            return found
        while True:
            if self.next() != ord('"'):
                raise ValueError("a member has no name")
            name = self.text()
            self.expect_byte(b":")
            found[name] = self.value(level)
            if self.expect_byte(b",}") == ord("}"):
                return found

    def _elements(self, level: int) -> list[Any]:
        found: list[Any] = []
        self.begun.append(found)
        if self.next() == ord("]"):
            self.at += 1
            return found
        while True:
            found.append(self.value(level))
            if self.expect_byte(b",]") == ord("]"):
                return found


def _too_large() -> Failure:
    return invalid("Item size has exceeded the maximum allowed size")
