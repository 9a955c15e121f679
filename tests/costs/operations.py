"""The list of operations, which the ``*_operations.py`` modules fill."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, TypeVar

from tests.costs.cluster import AFTERMATH_US
from tests.costs.minimums import Minimum

Function = TypeVar("Function", bound=Callable[..., None])


class Operation(NamedTuple):
    """One row of the stored costs."""

    name: str
    minimum: Minimum
    run: Callable[..., None]  # Takes a ``MeteredCluster``.
    # How long the cluster keeps running after the operation. It is 0 in the rows that show the
    # cost of idling, which is subtracted from the other rows, and in those of a single read whose
    # preparation leaves work behind.
    aftermath_us: int


class Section:
    """The operations under one heading, in the order of the stored file."""

    def __init__(self, title: str) -> None:
        self.title = title
        self.operations: list[Operation] = []

    def add(
        self, name: str, minimum: Minimum, *, aftermath_us: int = AFTERMATH_US, **arguments: Any
    ) -> Callable[[Function], Function]:
        """Return a decorator that adds a function, which is called with ``arguments``."""

        def decorate(function: Function) -> Function:
            # Decorators are applied from the bottom up, but the rows should be in reading order.
            position = sum(other.run.func is not function for other in self.operations)
            operation = Operation(name, minimum, partial(function, **arguments), aftermath_us)
            self.operations.insert(position, operation)
            return function

        return decorate
