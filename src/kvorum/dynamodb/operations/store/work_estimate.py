"""Decides whether a write is too slow for the leader's event loop, without parsing the write."""

import re
from typing import Final

from kvorum.dynamodb.operations.schema.attribute_values import has_many_values

# Maximum number of bytes that a function may process on the leader's event loop.
INLINE_BYTES_MAX: Final = 4 << 20
# The number of comparisons in an expression that take about as long as copying the item once.
COMPARISONS_PER_COPY: Final = 5
_EXPRESSION: Final = re.compile(rb'"(Condition|Update)Expression":"([^"]*)')
# The assignments that copy no part of the item. The groups capture a value from the request.
_CHEAP_ASSIGNMENT: Final = re.compile(
    rb"""
    = \ * (?: if_not_exists\([^()=]*\) | [\#:\w.\[\]]+ ) \ * [+-]       # a number
    | = \ * (:\w+)
    | (?<![\#\w.\]]) ([\#\w]+) \ * = \ * if_not_exists\( \ * \2 \ * , \ * (:\w+)     # a default
      \ * \) (?! \ * [+-])
    """,
    re.VERBOSE,
)


def is_long_work(item: bytes, argument: bytes) -> bool:
    """Return whether applying a write to a stored item could block the event loop."""
    expressions = _EXPRESSION.findall(argument)
    passes = 1
    for kind, text in expressions:
        if kind == b"Update":
            passes += text.count(b"=") + text.count(b"list_append")
        else:
            passes += max(text.count(b":"), text.count(b"=")) // COMPARISONS_PER_COPY
    if not _is_long(item, passes) and not _is_long(argument, passes):
        return False
    # That bound assumes that each assignment copies everything, so take a closer look.
    constants: list[bytes] = []
    for kind, text in expressions:
        if kind == b"Update":
            for constant, _, default in _CHEAP_ASSIGNMENT.findall(text):
                passes -= 1
                if constant or default:
                    constants.append(constant or default)
    repeated = len(constants) - len(set(constants))
    return _is_long(item, passes) or _is_long(argument, passes + repeated)


def _is_long(json: bytes, passes: int) -> bool:
    return passes * len(json) > INLINE_BYTES_MAX or has_many_values(json, passes)
