"""Carries the fields that a model class does not know from a stored value into an update's result.

During a rolling deployment, an old program reads values to which a new one has added fields.
Decoding drops these fields, so writing the result back would remove them. A field is unknown if it
is in the stored JSON, but not in the JSON that the model writes for the same value.

Unknown fields follow the Python object that was decoded with them, wherever the result has it. A
new object takes those of the object that it replaces under the same name, or those of a list item
with equal known content. A position in a list proves nothing. If a list has lost an item with
unknown fields and gained another, the new item may or may not be the old one, and the update is
refused.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from dataclasses import MISSING, dataclass, field, is_dataclass
from typing import Any, Final

import msgspec

from kvorum.client.item_origins import origins_of
from kvorum.errors import BadRequest

# Floats keep their text, because an unknown field may have more digits than a float.
_decode: Final = msgspec.json.Decoder(float_hook=lambda text: msgspec.Raw(text.encode())).decode
_encode: Final = msgspec.json.encode
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode


@dataclass(slots=True, eq=False)
class _Part:
    """A JSON object or array in a value, together with the Python object that it represents."""

    json: Any
    instance: Any  # None if the model's JSON does not show which object that is.
    children: dict[Any, _Part]  # The nested objects and arrays, by name or index.
    # The remaining attributes are set only in a value that was read. ``stored`` is its stored form.
    stored: Any = None
    unknown: list[str] = field(default_factory=list)  # The names of the unknown fields.
    # Stored items with unknown fields that cannot be assigned to one of the decoded items.
    unassigned: list[_Part] = field(default_factory=list)
    has_unknown: bool = False  # Whether there is an unknown field at any depth.

    def walk(self) -> Iterator[_Part]:
        yield self
        for child in self.children.values():
            yield from child.walk()

    def content(self) -> Any:
        """Return the JSON without the defaults of dataclasses, which a decoded instance omits."""
        if isinstance(self.json, list):
            return [self._content_at(index) for index in range(len(self.json))]
        return {name: self._content_at(name) for name in self.json if not self._has_default(name)}

    def _content_at(self, key: Any) -> Any:
        return self.children[key].content() if key in self.children else self.json[key]

    def _has_default(self, name: str) -> bool:
        kind = type(self.instance)
        default = getattr(kind, name, MISSING) if is_dataclass(kind) else MISSING
        return default is not MISSING and (getattr(self.instance, name) == default) is True


class UnknownFields:
    """The unknown fields of the values that an update has read.

    It must be created before the update's function runs, which may change the values in place.
    """

    def __init__(
        self,
        read: list[tuple[bytes, Any]],
        encode: Callable[[Any], bytes],
        as_known: Callable[[bytes], bytes],
    ) -> None:
        """``read`` has each value's stored JSON and its instance. The first with a field decides.

        ``as_known`` decodes JSON with the model, and encodes it again.
        """
        self._as_known = as_known
        self._read: list[_Part] = []
        encoded = [encode(value) for _, value in read]
        pairs = [(data, known) for (data, _), known in zip(read, encoded, strict=True)]
        if not any(
            data != known and _has_other_names(_decode(data), _decode(known))
            for data, known in pairs
        ):
            return
        for (data, value), known in zip(read, encoded, strict=True):
            self._read.append(_part_of(_decode(known), value))
            _compare(self._read[-1], _decode(data))

    def added_to(self, data: bytes, value: Any) -> bytes:
        """Return ``data``, the JSON of the result ``value``, with the unknown fields.

        Raises ``BadRequest`` if it is uncertain where some of them belong.
        """
        if not any(root.has_unknown for root in self._read):
            return data
        result = _part_of(_decode(data), value)
        read_ids = {id(part.instance) for root in self._read for part in root.walk()} - {id(None)}
        # The fields, grouped by their name and by the known names beside them, which indicate the
        # class. Each is given as the JSON object that gains it, and its value.
        groups: dict[tuple[str, frozenset[str]], list[tuple[Any, Any]]] = defaultdict(list)
        taken: set[tuple[_Part, str]] = set()
        for root in self._read:
            matching = _Matching(root, result, read_ids)
            self._refuse_if_unknown(root, matching.uncertain)
            for before, after in matching.pairs:
                for name in before.unknown:
                    if name not in after.json and (after, name) not in taken:
                        taken.add((after, name))
                        groups[name, frozenset(before.json)].append(
                            (after.json, before.stored[name])
                        )
        if not groups:
            return data
        expected = self._as_known(data)
        for (name, _), fields in groups.items():
            _add(name, fields)
        if not self._is_read_as(result.json, expected):
            # The model does read some of the fields, for example as an alias or a former name. They
            # would override the result.
            for (name, _), fields in groups.items():
                _remove(name, fields)
            for (name, _), fields in groups.items():
                _add(name, fields)
                if not self._is_read_as(result.json, expected):
                    _remove(name, fields)
        return _encode(result.json)

    def _refuse_if_unknown(self, root: _Part, uncertain: list[_Part]) -> None:
        """Raise ``BadRequest`` unless the model reads the extra fields, for example as aliases."""
        by_name: dict[str, list[tuple[Any, Any]]] = defaultdict(list)
        for part in uncertain:
            for name in part.unknown:
                by_name[name].append((part.stored, part.stored[name]))
        expected = self._as_known(_encode(root.stored)) if by_name else b""
        for name, fields in by_name.items():
            _remove(name, fields)
            if self._is_read_as(root.stored, expected):
                raise BadRequest(
                    f"an item of a list or set has the stored field {name!r}, which the model "
                    "class does not know, and update() cannot tell which item of its result that "
                    "field belongs to; nothing was written. Add the field to the class, change "
                    "the item in place instead of copying it, or remove and add items in separate "
                    "updates"
                )
            _add(name, fields)

    def _is_read_as(self, json: Any, expected: bytes) -> bool:
        try:
            return self._as_known(_encode(json)) == expected
        except Exception:  # The model's validators may raise anything to reject a value.
            return False


class _Matching:
    """Finds out which parts of a result continue which parts of one value that was read."""

    def __init__(self, root: _Part, result: _Part, read_ids: set[int]) -> None:
        """``read_ids`` identifies the objects of all values that were read, including siblings."""
        self.pairs: list[tuple[_Part, _Part]] = []
        self.uncertain: list[_Part] = []  # Parts that may or may not be in the result.
        self._read_ids = read_ids
        by_id: dict[int, list[_Part]] = defaultdict(list)
        for part in root.walk():
            if part.instance is not None:
                by_id[id(part.instance)].append(part)
        # An object that was read in several places, such as a shared default, identifies nothing.
        self._by_id = {key: parts[0] for key, parts in by_id.items() if len(parts) == 1}
        self._kept = {self._same_object(part) for part in result.walk()}
        self._match(root, result)

    def _same_object(self, after: _Part) -> _Part | None:
        return self._by_id.get(id(after.instance))

    def _match(self, replaced: _Part | None, after: _Part) -> None:
        """``replaced`` is the part that ``after`` continues, unless their objects disprove that."""
        before = self._same_object(after) or (None if replaced in self._kept else replaced)
        sources: dict[Any, _Part] = {}
        if before is not None and before.has_unknown and type(before.json) is type(after.json):
            if isinstance(after.json, dict):
                self.pairs.append((before, after))
                sources = before.children
            else:
                sources = self._match_items(before, after)
        for key, child in after.children.items():
            self._match(sources.get(key), child)

    def _match_items(self, before: _Part, after: _Part) -> dict[Any, _Part]:
        """Return the earlier item for the index of each new object that has equal known content."""
        if after.children:
            self.uncertain += before.unassigned
        gone: dict[bytes, list[_Part]] = defaultdict(list)
        for item in before.children.values():
            if item not in self._kept:
                gone[_encode_sorted(item.content())].append(item)
        new: dict[bytes, list[int]] = defaultdict(list)
        for index, item in after.children.items():
            if self._same_object(item) is None:
                new[_encode_sorted(item.content())].append(index)
        has_other_item = any(
            id(after.children[index].instance) not in self._read_ids
            for content, indexes in new.items()
            for index in indexes[len(gone.get(content, ())) :]
        )
        sources: dict[Any, _Part] = {}
        for content, items in gone.items():
            indexes = new.get(content, [])
            sources.update(zip(indexes, items, strict=False))
            if len(indexes) < len(items) and (
                has_other_item
                or (indexes and len({_encode_sorted(item.stored) for item in items}) > 1)
            ):
                for item in items:
                    self._doubt(item)
        return sources

    def _doubt(self, part: _Part) -> None:
        if part not in self._kept:
            self.uncertain += [part, *part.unassigned]
            for child in part.children.values():
                self._doubt(child)


def _add(name: str, fields: list[tuple[Any, Any]]) -> None:
    for owner, value in fields:
        owner[name] = value


def _remove(name: str, fields: list[tuple[Any, Any]]) -> None:
    for owner, _ in fields:
        del owner[name]


def _has_other_names(stored: Any, known: Any) -> bool:
    """Return whether there may be an unknown field. This is cheaper than finding the fields."""
    if isinstance(stored, dict) and isinstance(known, dict):
        return any(
            name not in known or _has_other_names(value, known[name])
            for name, value in stored.items()
        )
    if isinstance(stored, list) and isinstance(known, list) and stored != known:
        if len(stored) != len(known):
            return any(isinstance(item, dict | list) for item in stored)
        return any(map(_has_other_names, stored, known))
    return isinstance(stored, dict | list) and type(stored) is not type(known)


def _part_of(json: Any, instance: Any) -> _Part:
    children: dict[Any, _Part] = {}
    if isinstance(json, dict | list):
        items = json.items() if isinstance(json, dict) else enumerate(json)
        nested = [(key, value) for key, value in items if isinstance(value, dict | list)]
        instances = _instances_in(instance, json) if nested else {}
        children = {key: _part_of(value, instances.get(key)) for key, value in nested}
    return _Part(json, instance, children)


def _instances_in(instance: Any, json: Any) -> Mapping[Any, Any]:
    """Return the objects that an instance contains, by their names or indexes in its JSON."""
    if getattr(instance, "__pydantic_root_model__", False):
        return _instances_in(instance.root, json)
    if isinstance(instance, msgspec.Struct):
        values = msgspec.structs.astuple(instance)
        if isinstance(json, dict):
            return dict(zip(instance.__struct_encode_fields__, values, strict=True))
        return dict(enumerate(values, start=int(instance.__struct_config__.tag is not None)))
    if isinstance(json, list):
        is_complete = isinstance(instance, Sequence | Set) and len(instance) == len(json)
        return dict(enumerate(instance)) if is_complete else {}
    if not isinstance(instance, Mapping):
        return {name: getattr(instance, name, None) for name in json}
    if all(isinstance(key, str) for key in instance) or len(instance) != len(json):
        return instance
    return dict(zip(json, instance.values(), strict=True))  # JSON has the keys as strings.


def _compare(part: _Part, stored: Any) -> None:
    """Note the unknown fields of a part that was read, at any depth."""
    part.stored = stored
    if isinstance(stored, dict) and isinstance(part.json, dict):
        part.unknown = [name for name in stored if name not in part.json]
        for name, child in part.children.items():
            _compare(child, stored.get(name))
    elif isinstance(stored, list) and isinstance(part.json, list) and part.children:
        items = list(part.children.values())
        origins, ambiguous = origins_of(
            [item for item in stored if isinstance(item, dict | list)],
            [item.json for item in items],
            is_ordered=not isinstance(part.instance, Set),
        )
        for item, origin in zip(items, origins, strict=True):
            _compare(item, origin)
        for origin, candidate in ambiguous:
            guess = _part_of(candidate, None)
            _compare(guess, origin)
            for one in guess.walk():
                part.unassigned += [one, *one.unassigned] if one.has_unknown else []
    part.has_unknown = bool(part.unknown or part.unassigned) or any(
        child.has_unknown for child in part.children.values()
    )
