"""The fields in which an export stores a set or map, and from which an import rebuilds it.

The field ``set`` or ``map`` has the elements as ``kvorum get`` shows them. That is enough for
compact JSON. Elements that share another content type also need the field ``content_type``. In all
other cases, the field ``stored`` lists the exact bytes and content type of each element.
"""

from base64 import b64decode
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from kvorum.client.api.crdt_types import EXACT_JSON
from kvorum.client.arguments import JSON, content_type_bytes
from kvorum.client.results import Found, live_versions
from kvorum.errors import KvorumError
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    NAME_BYTES_MAX,
    encode_element_removal,
    encode_element_write,
    pack_field,
    unpack_field,
)
from kvorum.model.records.element_json import (
    NumberParser,
    canonical_json,
    exact_number,
    json_of,
    parse_element,
)


class Element(NamedTuple):
    """An element of a set, or a field of a map."""

    name: bytes | None  # None in a set.
    data: bytes
    content_type: bytes

    @property
    def identity(self) -> object:
        """A write replaces the element that has the same identity."""
        return self if self.name is None else self.name

    def encode_write(self) -> bytes:
        data = self.data if self.name is None else pack_field(self.name, self.data)
        return encode_element_write(self.content_type, data)

    def encode_removal(self) -> bytes:
        data = self.data if self.name is None else pack_field(self.name, b"")
        return encode_element_removal(self.content_type, data)


class _Stored(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """An entry of the field ``stored``. Bytes are text or ``{"base64": ...}``."""

    value: Any
    content_type: str = ""
    name: Any = None


def elements_in(found: Found[bytes]) -> list[Element]:
    """Return the elements that a reader sees, oldest first."""
    elements: dict[object, Element] = {}
    for version in sorted(live_versions(found), key=lambda each: (each.clock, each.dot)):
        is_field = found.resolution is Resolution.MAP
        name, data = unpack_field(version.data) if is_field else (None, version.data)
        element = Element(name, data, version.content_type)
        elements[element.identity] = element
    return list(elements.values())


def exported_fields(kind: str, elements: list[Element]) -> dict[str, Any]:
    """Return the fields of the row for a set or map. ``kind`` is ``set`` or ``map``."""
    shown = _shown(kind, elements)
    content_type = elements[0].content_type.decode("utf-8", "replace") if elements else ""
    with suppress(ValueError):
        if imported_elements(kind, shown, content_type, None) == elements:
            fields = {"content_type": content_type} if content_type else {}
            return {kind: msgspec.Raw(shown), **fields}
    stored = [
        _Stored(
            json_of(each.data, True),
            each.content_type.decode("utf-8", "replace"),
            None if each.name is None else json_of(each.name, True),
        )
        for each in elements
    ]
    return {kind: msgspec.Raw(shown), "stored": stored}


def imported_elements(
    kind: str, shown: bytes, content_type: str, stored: bytes | None
) -> list[Element]:
    """Return the elements of a row, given the JSON of its fields. Raises ``ValueError``."""
    try:
        if stored is not None:
            return _stored_elements(kind, shown, stored)
        pairs: list[tuple[bytes | None, Any]]
        document = parse_element(shown.decode())
        if kind == "map":
            fields = msgspec.convert(document, dict[str, Any])
            pairs = [(_name(name), value) for name, value in fields.items()]
        else:
            pairs = [(None, value) for value in msgspec.convert(document, list[Any])]
        if content_type in ("", JSON.content_type):
            return [Element(name, EXACT_JSON.encoded(value), b"") for name, value in pairs]
        stored_type = content_type_bytes(content_type)
        return [Element(name, _bytes(value), stored_type) for name, value in pairs]
    except (KvorumError, RecursionError) as error:
        raise ValueError(str(error)) from None


def _stored_elements(kind: str, shown: bytes, stored: bytes) -> list[Element]:
    elements = [
        Element(
            _name(each.name) if kind == "map" else None,
            _bytes(each.value),
            content_type_bytes(each.content_type),
        )
        for each in msgspec.json.decode(stored, type=list[_Stored])
    ]
    # In the exports of releases up to 0.9.0, only ``stored`` has all digits of a number.
    forms = (canonical_json(_shown(kind, elements, number)) for number in (exact_number, float))
    if canonical_json(shown) not in forms:
        raise ValueError(
            f"the fields {kind!r} and 'stored' have different elements. Change both, or remove "
            f"'stored' to import the elements of {kind!r} as JSON"
        )
    return elements


def _shown(kind: str, elements: list[Element], number: NumberParser = exact_number) -> bytes:
    values = [json_of(each.data, bool(each.content_type), number) for each in elements]
    if kind == "set":
        return msgspec.json.encode(values)
    names = [(each.name or b"").decode("utf-8", "replace") for each in elements]
    return msgspec.json.encode(dict(zip(names, values, strict=True)))


def _name(value: Any) -> bytes:
    name = _bytes(value)
    if len(name) > NAME_BYTES_MAX:
        raise ValueError(f"a field name has {len(name)} bytes; the limit is {NAME_BYTES_MAX}")
    return name


def _bytes(value: Any) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, dict) and len(value) == 1 and isinstance(value.get("base64"), str):
        return b64decode(value["base64"], validate=True)
    raise ValueError(f'expected a string or {{"base64": ...}}, but found {value!r:.40}')
