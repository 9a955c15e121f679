"""Finds the stored item from which each item of a model's list or set was decoded.

Positions can differ, because a set or a validator may reorder items or drop some. Contents can
differ too, because the model omits unknown fields, adds defaults, and may write a value in another
form. Items are therefore compared by the scalars that the model has left alone, in linear time.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

import msgspec

# A scalar's JSON, and the names that lead to it. Positions in nested lists are left out.
_Leaf = tuple[tuple[str, ...], bytes]


def origins_of(
    stored: list[Any], known: list[Any], is_ordered: bool
) -> tuple[list[Any], list[tuple[Any, Any]]]:
    """Return the stored JSON of each known item, or None if that is uncertain.

    The second result has the stored items that were not assigned, each with a known item that it
    may have become. ``is_ordered`` is false for a set.
    """
    stored_leaves, known_leaves = (
        [frozenset(_leaves(item, ())) for item in items] for items in (stored, known)
    )
    stored_counts, known_counts = (
        Counter(leaf for leaves in items for leaf in leaves)
        for items in (stored_leaves, known_leaves)
    )
    unchanged = {leaf for leaf, count in known_counts.items() if stored_counts[leaf] == count}
    stored_keys = [leaves & unchanged for leaves in stored_leaves]
    known_keys = [leaves & unchanged for leaves in known_leaves]
    if is_ordered and stored_keys == known_keys:
        return stored, []
    groups: dict[frozenset[_Leaf], tuple[list[Any], list[int]]] = defaultdict(lambda: ([], []))
    for item, key in zip(stored, stored_keys, strict=True):
        groups[key][0].append(item)
    for index, key in enumerate(known_keys):
        groups[key][1].append(index)
    origins: list[Any] = [None] * len(known)
    ambiguous: list[tuple[Any, Any]] = []
    for items, indexes in groups.values():
        if len(items) == len(indexes) and len({known_leaves[index] for index in indexes}) == 1:
            for index, item in zip(indexes, items, strict=True):
                origins[index] = item
        elif indexes:
            ambiguous += [(item, known[indexes[0]]) for item in items]
    return origins, ambiguous


def _leaves(json: Any, path: tuple[str, ...]) -> Iterator[_Leaf]:
    if isinstance(json, dict):
        for name, value in json.items():
            yield from _leaves(value, (*path, name))
    elif isinstance(json, list):
        for item in json:
            yield from _leaves(item, path)
    else:
        yield path, msgspec.json.encode(json)
