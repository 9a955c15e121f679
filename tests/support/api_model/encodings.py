"""The codecs with which programs open their tables, and the values that stand for each number.

Some encodings have several stored forms of equal values, as when a model gains a field, or a time
is given in another zone.
"""

import json
import pickle
from collections.abc import Callable
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import kvorum
from tests.support.api_model.model.history import Mismatch

START = datetime(2030, 1, 1, tzinfo=UTC)
ZONES = (UTC, timezone(timedelta(hours=2)))
AWKWARD = '=é,"\\\n '

Grant = make_dataclass("Grant", [("number", int)], frozen=True)
NewGrant = make_dataclass("Grant", [("number", int), ("note", str, "")], frozen=True)
Meeting = make_dataclass("Meeting", [("at", datetime)], frozen=True)
PICKLE = kvorum.Codec(pickle.dumps, pickle.loads, "application/x-pickle")
SPACED_JSON = kvorum.Codec(
    lambda value: json.dumps(value, indent=1).encode(), json.loads, "application/json"
)
RAW = kvorum.Codec(bytes, bytes)


@dataclass(frozen=True)
class Encoding:
    # The argument ``values=``.
    codec: Any
    value_of: Callable[[int], Any]
    _parse: Callable[[Any], int]
    # Whether the stored form is a decimal number, as ``add`` needs.
    is_decimal: bool = False

    def number_of(self, value):
        try:
            number = self._parse(value)
        except (ValueError, TypeError, LookupError, AttributeError):
            number = None
        if number is None or _as_tuple(value) != _as_tuple(self.value_of(number)):
            raise Mismatch(f"changed value: {value!r} was never written")
        return number


def _as_tuple(value):
    """A list comes back as a tuple from a set."""
    return tuple(value) if isinstance(value, list) else value


def _meeting(zone):
    return Encoding(
        Meeting,
        lambda number: Meeting((START + timedelta(seconds=number)).astimezone(zone)),
        lambda value: (value.at - START) // timedelta(seconds=1),
    )


# Every call of every interface can use this encoding, so it is the default of tours.
JSON_NUMBERS = (Encoding(kvorum.JSON, int, int, is_decimal=True),)
BINARY = (Encoding(RAW, lambda number: b"\xff\0%d" % number, lambda value: int(value[2:])),)
GRANTS = tuple(Encoding(model, model, lambda value: value.number) for model in (Grant, NewGrant))
# The encodings in one row can read each other's values, so the clients of one table can mix them.
ENCODINGS = (
    (Encoding(RAW, lambda number: b"%d" % number, int, is_decimal=True),),
    (Encoding(kvorum.TEXT, str, int, is_decimal=True),),
    JSON_NUMBERS,
    BINARY,
    (
        Encoding(
            kvorum.TEXT, lambda number: f"{AWKWARD}{number}", lambda text: int(text.split()[-1])
        ),
    ),
    (Encoding(kvorum.JSON, str, int),),
    tuple(
        Encoding(codec, lambda number: [number, AWKWARD], lambda value: value[0])
        for codec in (kvorum.JSON, SPACED_JSON)
    ),
    (Encoding(PICKLE, lambda number: (number, b"\x80"), lambda value: value[0]),),
    GRANTS,
    tuple(map(_meeting, ZONES)),
)
