"""The definition of a microbenchmark case: a setup step and a call to repeat."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

Repeat = Callable[[int], None]


class Case(NamedTuple):
    """One microbenchmark. ``prepare`` yields a function that makes a given number of calls."""

    component: str
    name: str
    entries: int  # operations per call; the reported time is per operation
    prepare: Callable[[], AbstractContextManager[Repeat]]


def case(
    component: str, name: str, entries: int = 1
) -> Callable[[Callable[[], Iterator[Repeat]]], Case]:
    """Turn a generator into a case. The generator sets up, yields a ``Repeat``, and cleans up."""

    def decorate(prepare: Callable[[], Iterator[Repeat]]) -> Case:
        return Case(component, name, entries, contextmanager(prepare))

    return decorate


def repeated(function: Callable[..., object], *arguments: object) -> Repeat:
    def repeat(calls: int) -> None:
        for _ in range(calls):
            function(*arguments)

    return repeat
