"""Converts a set or map to the JSON text that an operator edits, and an edit of it to a change.

Elements are never decoded and encoded again, because that would round numbers such as
0.1234567890123456789. They are copied and compared as JSON text without insignificant whitespace.
"""

import json
from typing import Any, Final

import msgspec
from msgspec import Raw

from kvorum.client.api.crdt_types import counter_change, map_change
from kvorum.client.arguments import JSON, Codec
from kvorum.client.results import Found, live_versions, oldest_first
from kvorum.errors import BadRequest
from kvorum.model.quorum import Resolution
from kvorum.model.records.causal_context import with_dots
from kvorum.model.records.crdt_set_map import (
    decode_change,
    encode_element_removal,
    encode_element_write,
    pack_field,
    unpack_field,
)
from kvorum.model.records.element_json import canonical_json, json_of, with_unique_names
from kvorum.model.records.version_vector import DotSet

Contents = dict[str, Raw] | list[Raw] | int  # A map, a set or a counter.

_ENCODED_JSON: Final = Codec[Any](bytes, bytes, JSON.content_type)
_SHAPES: Final = {
    Resolution.MAP: (dict[str, Raw], "a JSON object"),
    Resolution.SET: (list[Raw], "a JSON array"),
    Resolution.COUNTER: (int, "an integer"),
}
_NOT_JSON: Final = (
    "this key's elements are not JSON, so they cannot be edited here; change them with the "
    "application that wrote them"
)


def text_of(found: Found[bytes], resolution: Resolution) -> str:
    """Return a set, map or counter as indented JSON. Raises ``BadRequest`` for other codecs."""
    if resolution is Resolution.COUNTER:
        return (found.value or b"0").decode()
    _require_json(found)
    stored = [version.value for version in oldest_first(found) if version.value is not None]
    contents: Contents
    if resolution is Resolution.SET:
        contents = list(map(Raw, dict.fromkeys(map(_shown, stored))))
    else:
        try:
            contents = {
                name.decode(): Raw(_shown(data)) for name, data in map(unpack_field, stored)
            }
        except UnicodeDecodeError:
            raise BadRequest(_NOT_JSON) from None
    return msgspec.json.format(msgspec.json.encode(contents), indent=2).decode()


def change_of(found: Found[bytes], resolution: Resolution, before: bytes, after: bytes) -> bytes:
    """Encode the difference between two JSON texts as a change. ``found`` is the current record.

    The change is empty if a set or map is the same in both texts.
    """
    old, new = _parse(before, resolution), _parse(after, resolution)
    if resolution is Resolution.COUNTER:
        return counter_change(new - old)
    _require_json(found)
    if resolution is Resolution.MAP:
        written = {name: data for name, data in new.items() if old.get(name) != data}
        return map_change(_ENCODED_JSON, written, [name for name in old if name not in new])
    old, new = dict.fromkeys(map(bytes, old)), dict.fromkeys(map(bytes, new))
    added = [element for element in new if element not in old]
    if any(map(_has_object, added)) and not any(map(_has_object, old)):
        raise BadRequest(
            "a JSON object cannot be added to this set, because Python programs could then no "
            "longer read the set; add strings, numbers or arrays, or use a map"
        )
    removals = _removals(found, [element for element in old if element not in new])
    return removals + b"".join(encode_element_write(b"", element) for element in added)


def conflicting_fields(found: Found[bytes], before: bytes, after: bytes) -> list[str]:
    """Return the edited fields of a map whose current state is neither the old nor the new one."""
    texts = before, after, text_of(found, Resolution.MAP).encode()
    old, new, current = (_parse(text, Resolution.MAP) for text in texts)
    return [
        name
        for name in old | new
        if old.get(name) != new.get(name)
        and current.get(name) not in (old.get(name), new.get(name))
    ]


def condition_of(found: Found[bytes], change: bytes) -> bytes:
    """Return the context with which a change of a map needs its fields to be as in ``found``."""
    names = decode_change(change, Resolution.MAP)
    dots = [
        version.dot
        for version in live_versions(found)
        if pack_field(unpack_field(version.data)[0], b"") in names
    ]
    return with_dots(found.context, DotSet.of(dots))


def is_empty(text: bytes, resolution: Resolution) -> bool:
    """Return whether a JSON text is an empty set or map, or a counter of zero."""
    return not _parse(text, resolution)


def _require_json(found: Found[bytes]) -> None:
    if any(version.content_type for version in live_versions(found)):
        raise BadRequest(_NOT_JSON)


def _shown(data: bytes) -> bytes:
    """Return a stored element as the editor shows it, without whitespace."""
    try:
        data.decode()
        return msgspec.json.format(data, indent=-1)
    except ValueError:
        return msgspec.json.encode(json_of(data, False))
    except RecursionError:
        raise BadRequest("an element of this key is nested too deeply to be edited here") from None


def _parse(text: bytes, resolution: Resolution) -> Any:
    shape, description = _SHAPES[resolution]
    try:
        contents: Any = msgspec.json.decode(msgspec.json.format(text, indent=-1), type=shape)
        refuse_repeated_names(text)
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"a {resolution.name.lower()} must be {description}: {error}") from None
    return contents


def refuse_repeated_names(text: bytes) -> None:
    """Raise ``ValueError`` if an object has a name twice, because one value would be ignored."""
    json.loads(text, object_pairs_hook=with_unique_names, parse_int=str)


def _has_object(element: bytes) -> bool:
    objects: list[object] = []
    json.loads(element, object_pairs_hook=objects.append, parse_int=str)
    return bool(objects)


def _removals(found: Found[bytes], elements: list[bytes]) -> bytes:
    """Encode the removal of the stored elements that have these JSON texts."""
    exact: dict[bytes, list[bytes]] = {}
    equal: dict[bytes, list[bytes]] = {}
    for version in live_versions(found):
        exact.setdefault(_shown(version.data), []).append(version.data)
        equal.setdefault(canonical_json(version.data), []).append(version.data)
    return b"".join(
        encode_element_removal(b"", data)
        for element in elements
        # A program may have encoded the element again. The node may also find an element that the
        # read has missed.
        for data in exact.get(element) or equal.get(canonical_json(element)) or [element]
    )
