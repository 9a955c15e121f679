"""The results of ``Map.keys``, ``values`` and ``items``, which read the map once per iteration.

``dict(cart)`` and ``{**cart}`` iterate over ``keys()``, and then look up each name. Those lookups
are answered from the same read, so that a copy is consistent and costs one request. Any other
lookup must read again. Python has no hook for copying a mapping, so the two cases are told apart by
their caller: only a copy iterates and looks up within one bytecode instruction.
"""

from __future__ import annotations

import sys
import threading
from abc import abstractmethod
from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from collections.abc import Set as AbstractSet
from types import CodeType
from typing import Any, Generic

from kvorum.base.overrides import override
from kvorum.client.arguments import V

Instruction = tuple[CodeType, int] | None


def calling_instruction() -> Instruction:
    """Return the instruction that has called the caller, or None if no Python code has."""
    frame = sys._getframe(1).f_back
    return None if frame is None else (frame.f_code, frame.f_lasti)


class CopiedFields(Generic[V]):
    """The fields that a copy of a map has yet to look up."""

    def __init__(self) -> None:
        self._by_thread: dict[int, tuple[Instruction, dict[str, V]]] = {}

    def begin(self, instruction: Instruction, fields: dict[str, V]) -> None:
        if fields and instruction is not None:
            self._by_thread[threading.get_ident()] = instruction, fields

    def take(self, instruction: Instruction, name: str) -> dict[str, V] | None:
        """Return a dict with the field, or None if the lookup is not part of a copy."""
        thread = threading.get_ident()
        began_at, fields = self._by_thread.pop(thread, (None, {}))
        if began_at != instruction or name not in fields:
            return None
        field = {name: fields.pop(name)}
        self.begin(instruction, fields)
        return field


class _SetOperators:
    """The operators whose inherited forms would read the map once for each element."""

    @abstractmethod
    def _current(self) -> AbstractSet[Any]:
        """Read the map, and return the same view of the result."""

    def __and__(self, others: Iterable[Any]) -> set[Any]:
        current = self._current()
        return {each for each in others if each in current}

    __rand__ = __and__

    def __rsub__(self, others: Iterable[Any]) -> set[Any]:
        current = self._current()
        return {each for each in others if each not in current}

    def __ge__(self, other: AbstractSet[Any]) -> bool:
        return self._current() >= other

    def __gt__(self, other: AbstractSet[Any]) -> bool:
        return self._current() > other

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        return self._current().isdisjoint(other)


class FieldNames(_SetOperators, KeysView[str], Generic[V]):
    def __init__(
        self, fields: Mapping[str, V], read: Callable[[], dict[str, V]], copied: CopiedFields[V]
    ) -> None:
        super().__init__(fields)
        self._read = read
        self._copied = copied

    @override
    def __iter__(self) -> Iterator[str]:
        fields = self._read()
        self._copied.begin(calling_instruction(), dict(fields))
        return iter(fields)

    @override
    def _current(self) -> AbstractSet[Any]:
        return self._read().keys()


class FieldValues(ValuesView[V]):
    def __init__(self, fields: Mapping[str, V], read: Callable[[], dict[str, V]]) -> None:
        super().__init__(fields)
        self._read = read

    @override
    def __iter__(self) -> Iterator[V]:
        return iter(self._read().values())

    @override
    def __contains__(self, value: object) -> bool:
        return value in self._read().values()


class FieldItems(_SetOperators, ItemsView[str, V]):
    def __init__(self, fields: Mapping[str, V], read: Callable[[], dict[str, V]]) -> None:
        super().__init__(fields)
        self._read = read

    @override
    def __iter__(self) -> Iterator[tuple[str, V]]:
        return iter(self._read().items())

    @override
    def _current(self) -> AbstractSet[Any]:
        return self._read().items()
