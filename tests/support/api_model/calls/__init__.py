"""The steps that programs consist of. Each makes some public calls, and tells the model about them.

A step is a function of a ``Caller``. It handles the errors that it expects, such as ``Conflict``.
``program.py`` judges all other errors. A step takes its arguments from ``Caller.choose``, so that a
tour tries all of them.
"""

from collections.abc import Callable
from typing import NamedTuple

VALUES = ("siblings", "lww", "atomic")
ELEMENTS = ("set", "map")
CRDTS = (*ELEMENTS, "counter")
NATIVE = (*VALUES, *CRDTS)


class Step(NamedTuple):
    run: Callable
    # The types of table to which the step applies.
    types: tuple[str, ...]
    # The step's frequency relative to the others.
    weight: float
    # Whether a tour writes the table's records before the step, and reads its record afterwards.
    needs_records: bool = True


REGISTERED = {}


def step(types, weight=1.0, needs_records=True):
    def register(function):
        assert function.__name__ not in REGISTERED
        REGISTERED[function.__name__] = Step(function, types, weight, needs_records)
        return function

    return register
