"""Lets a backend that creates its own table continue after an operator has dropped the table."""

from collections.abc import Callable
from functools import wraps
from typing import Any, Final, TypeVar, cast

from kvorum.errors import BadContext, BatchFailed, UnknownTable

# Nodes learn of a drop at slightly different times, so one more attempt may not be enough.
RECREATIONS_MAX: Final = 3
Method = TypeVar("Method", bound=Callable[..., Any])


def recreating_table(method: Method) -> Method:
    """If the table is missing, call the object's ``_create_table`` and repeat the method.

    Repeating is safe, because the writes of the first attempt were dropped with the table. The
    method's arguments must not be iterators.
    """

    @wraps(method)
    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        for _ in range(RECREATIONS_MAX):
            try:
                return method(self, *arguments, **named)
            except (UnknownTable, BadContext):  # A context may belong to the dropped table.
                self._create_table()
            except BatchFailed as error:
                if not any(isinstance(result, UnknownTable) for result in error.results):
                    raise
                self._create_table()
        return method(self, *arguments, **named)

    return cast(Method, call)
