"""Compares the items of two tables while both may be written.

The first pass scans the source and looks up each item in the target. The second pass scans the
target's keys and looks them up in the source. A key that differs is a *suspect*, because a write
may still be on its way to the target. Suspects are read again until the target has a state that the
source has had, or the wait is over. Memory is constant, because the scan pauses for the suspects.
"""

import time
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Final, Literal, NamedTuple

from kvorum.dynamodb.move.remote.equality import are_equal, canonical, has_expired
from kvorum.dynamodb.move.remote.table import RemoteTable
from kvorum.dynamodb.operations.schema.attribute_values import Item

SUSPECTS_MAX: Final = 1000
REREAD_ITEMS: Final = 100  # The suspects whose items are in memory together.
FIRST_PAUSE_SECONDS: Final = 0.1
Kind = Literal["missing", "extra", "different", "expired", "changing"]


class Finding(NamedTuple):
    """An item that was not found to be equal."""

    kind: Kind
    key: Item
    attributes: list[str]  # The names of the attributes that differ, if both tables have the item.


def _digest(item: Item | None) -> bytes:
    form = None if item is None else canonical({"M": item})
    return blake2b(ascii(form).encode(), digest_size=16).digest()


@dataclass
class _Suspect:
    key: Item
    # The digests of the states in which each table has had the item.
    source_states: set[bytes] = field(default_factory=set)
    target_states: set[bytes] = field(default_factory=set)


class ItemComparison:
    """One comparison of two tables that have the same key attributes."""

    def __init__(self, source: RemoteTable, target: RemoteTable, wait_seconds: float) -> None:
        self._source = source
        self._target = target
        self._out = source.endpoint.out
        self._keys = source.keys
        self._wait_seconds = wait_seconds
        self.scanned = {"source": 0, "target": 0}

    def findings(self) -> Iterator[Finding]:
        yield from self._scan("source", self._source, self._target, keys_only=False)
        yield from self._scan("target", self._target, self._source, keys_only=True)

    def _scan(
        self, side: str, scanned: RemoteTable, other: RemoteTable, keys_only: bool
    ) -> Iterator[Finding]:
        suspects: dict[Hashable, _Suspect] = {}
        for page, _ in scanned.pages(keys_only):
            items = self._keys.index(page)
            others = self._keys.index(other.get([*map(self._keys.of, items.values())], keys_only))
            for identity, item in items.items():
                if not are_equal(item, others.get(identity)):
                    suspects[identity] = _Suspect(self._keys.of(item))
            self.scanned[side] += len(page)
            # AWS updates this count only every few hours.
            estimate = max(self.scanned[side], scanned.item_count)
            self._out.progress(f"{side}: {self.scanned[side]:,} of about {estimate:,} items")
            if len(suspects) >= SUSPECTS_MAX:
                yield from self._settle(suspects)
        yield from self._settle(suspects)

    def _settle(self, suspects: dict[Hashable, _Suspect]) -> Iterator[Finding]:
        """Read the suspects again with growing pauses, and remove each when it is decided."""
        deadline, pause = time.monotonic() + self._wait_seconds, FIRST_PAUSE_SECONDS
        while suspects:
            self._out.progress(f"reading {len(suspects):,} differing items again")
            is_last = time.monotonic() >= deadline
            identities = list(suspects)
            for start in range(0, len(identities), REREAD_ITEMS):
                group = identities[start : start + REREAD_ITEMS]
                keys = [suspects[identity].key for identity in group]
                sources = self._keys.index(self._source.get(keys))
                targets = self._keys.index(self._target.get(keys))
                for identity in group:
                    suspect = suspects[identity]
                    source, target = sources.get(identity), targets.get(identity)
                    suspect.source_states.add(_digest(source))
                    suspect.target_states.add(state := _digest(target))
                    if state in suspect.source_states:
                        del suspects[identity]
                    elif (
                        finding := self._judge(suspect, source, target)
                    ).kind == "expired" or is_last:
                        del suspects[identity]
                        yield finding
            if suspects:
                time.sleep(max(0, min(pause, deadline - time.monotonic())))
                pause *= 2

    def _judge(self, suspect: _Suspect, source: Item | None, target: Item | None) -> Finding:
        expiry = self._source.expiry_attribute or self._target.expiry_attribute
        if (source is None or target is None) and has_expired(source or target or {}, expiry):
            return Finding("expired", suspect.key, [])
        # If only one of the tables changes the item, the target is not following the source.
        if len(suspect.source_states) > 1 and len(suspect.target_states) > 1:
            return Finding("changing", suspect.key, [])
        if source is None or target is None:
            return Finding("extra" if source is None else "missing", suspect.key, [])
        names = sorted(source.keys() | target.keys())
        differing = [
            name for name in names if canonical(source.get(name)) != canonical(target.get(name))
        ]
        return Finding("different", suspect.key, differing)
