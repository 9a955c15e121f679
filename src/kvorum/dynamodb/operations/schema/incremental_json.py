"""A JSON parser for large requests, which decodes one value at a time.

A native decoder holds the global interpreter lock until it is done, so it would block the event
loop even if it ran in another thread: for 20 ms on the largest requests, and for 400 ms if they
consist of many short values.

The parser's limits only end the work on a hopeless request early. Each follows from DynamoDB's
limits on items, so that no valid request and no stored item can exceed it.
"""

import re
from collections.abc import Callable
from typing import Any, Final

import msgspec

from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.schema.attribute_values import (
    DEPTH_MAX,
    ITEM_BYTES_MAX,
    SETS,
    Item,
    has_many_values,
    too_deep,
)
from kvorum.dynamodb.operations.schema.request_types import AttributeValue

INLINE_BYTES_MAX: Final = 1 << 20  # JSON above this size is parsed incrementally.
# The maximum length of a string in JSON: a whole item in which every byte is written as a
# six-character escape.
TEXT_BYTES_MAX: Final = 6 * ITEM_BYTES_MAX
# The maximum number of members of one array or object. Each member of a list, map or set adds at
# least one byte to the size of its item, except for the empty member that a set can have.
MEMBERS_MAX: Final = ITEM_BYTES_MAX
# The maximum JSON nesting depth. Each level of an attribute value takes two levels of JSON, and the
# request around it adds a few more.
LEVELS_MAX: Final = 2 * DEPTH_MAX + 10
SPACE: Final = ord(" ")
_SPACES: Final = re.compile(rb"[ \t\r\n]{1,100000}+")
# Fast path for a short attribute value without escapes, such as {"S":"text"}.
_SIMPLE: Final = re.compile(rb'\{"([A-Z]{1,4})":"([ !#-\[\]-~]{0,1000}+)"\}')
# Fast path for consecutive short elements of a list or set, each with its comma. There are few
# enough of them for the native decoder, which is ten times as fast.
_SHORT_TEXT: Final = rb'"[ !#-\[\]-~]{0,200}+"'
_SIMPLE_ELEMENTS: Final = re.compile(
    rb'(?:(?:\{"[A-Z]{1,4}": ?(?:%b|true|false)\}|%b), ?){1,1000}' % (_SHORT_TEXT, _SHORT_TEXT)
)
# The names under which an attribute value has a JSON array or object.
_COLLECTIONS: Final = ("L", "M", *SETS)
_SCALAR: Final = re.compile(rb"[-+.\w]{1,400}+")
_decode_text: Final = msgspec.json.Decoder(str).decode
_decode_item: Callable[[bytes], Item] = msgspec.json.Decoder[Any](dict[str, AttributeValue]).decode


def is_long(json: bytes) -> bool:
    """Return whether a native decoder would block the event loop for too long on this JSON."""
    return len(json) > INLINE_BYTES_MAX or has_many_values(json)


def decode_item(json: bytes) -> Item:
    """Decode an item that has already been validated."""
    item: Item = read(json) if has_many_values(json) else _decode_item(json)
    return item


def read(json: bytes) -> Any:
    """Parse JSON incrementally.

    Raises ``Failure`` if it exceeds the limits of any request, and ``ValueError`` if it is
    malformed.
    """
    reader = _JsonParser(json)
    try:
        document = reader.value(0)
    except IndexError:
        raise ValueError("the JSON is truncated") from None
    finally:
        # Free partial results one value at a time, because freeing them all at once would also
        # block the event loop.
        for container in reader.open_containers:
            while container:
                container.popitem() if isinstance(container, dict) else container.pop()
    if json[reader.at :].strip():
        raise ValueError("unexpected data after the end of the JSON")
    return document


class _JsonParser:
    """A recursive descent JSON parser. Raises ``IndexError`` if the input ends too early."""

    __slots__ = ("at", "json", "open_containers")

    def __init__(self, json: bytes) -> None:
        self.json = json
        self.at = 0
        # The objects and arrays that have been opened but not yet closed.
        self.open_containers: list[dict[str, Any] | list[Any]] = []

    def next(self) -> int:
        """Skip whitespace, and return the next byte without consuming it."""
        while (byte := self.json[self.at]) <= SPACE:
            space = _SPACES.match(self.json, self.at)
            if space is None:
                break
            self.at = space.end()
        return byte

    def expect_byte(self, allowed: bytes) -> int:
        """Consume the next byte, which must be one of ``allowed``, and return it."""
        byte = self.next()
        if byte not in allowed:
            raise ValueError(f"expected one of {allowed!r}, but found {chr(byte)!r}")
        self.at += 1
        return byte

    def value(self, level: int, name: str = "") -> Any:
        """Parse a value. ``name`` is the name that the value has in its object, if any."""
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
            parse = self._members if byte == ord("{") else self._elements
            container = parse(level + 1, name)
            self.open_containers.pop()
            return container
        scalar = _SCALAR.match(self.json, self.at)
        if scalar is None:
            raise ValueError(f"expected a value, but found {chr(byte)!r}")
        self.at = scalar.end()
        return msgspec.json.decode(scalar[0])

    def text(self) -> str:
        """Parse a string."""
        start = end = self.at
        while True:
            end = self.json.find(b'"', end + 1, start + TEXT_BYTES_MAX)
            if end < 0:
                raise _too_large() if len(self.json) > start + TEXT_BYTES_MAX else IndexError
            before = end
            while self.json[before - 1] == ord("\\"):
                before -= 1
            # A quote after an odd number of backslashes is escaped, and does not end the string.
            if (end - before) % 2 == 0:
                break
        self.at = end + 1
        return _decode_text(self.json[start : self.at])

    def _members(self, level: int, own_name: str) -> dict[str, Any]:
        members: dict[str, Any] = {}
        self.open_containers.append(members)
        if self.next() == ord("}"):
            self.at += 1
            return members
        while True:
            if self.next() != ord('"'):
                raise ValueError("expected the name of an object member")
            name = self.text()
            self.expect_byte(b":")
            members[name] = self.value(level, name)
            if len(members) > MEMBERS_MAX:
                raise _too_many_members(own_name)
            if self.expect_byte(b",}") == ord("}"):
                return members

    def _elements(self, level: int, own_name: str) -> list[Any]:
        elements: list[Any] = []
        self.open_containers.append(elements)
        if self.next() == ord("]"):
            self.at += 1
            return elements
        while True:
            if simple := _SIMPLE_ELEMENTS.match(self.json, self.at):
                self.at = simple.end()
                elements += msgspec.json.decode(b"[%b]" % simple[0].rstrip(b", "))
            elements.append(self.value(level))
            if len(elements) > MEMBERS_MAX:
                raise _too_many_members(own_name)
            if self.expect_byte(b",]") == ord("]"):
                return elements


def _too_many_members(name: str) -> Failure:
    if name in _COLLECTIONS:
        return _too_large()
    return invalid(
        f"The request has a JSON array or object with more than {MEMBERS_MAX} members."
        " Split it into smaller requests"
    )


def _too_large() -> Failure:
    return invalid("Item size has exceeded the maximum allowed size")
