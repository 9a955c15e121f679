"""The JSON form in which HTTP clients and the command line see the elements of a set or map.

These clients do not know how an element is stored, so they name it by this form to remove it.
Several stored elements can have the same form, such as the JSON string and the plain text ``vip``.

Numbers keep their text on the way in and out, because a float would turn 1.10 into 1.1, and would
lose the cents of 12345678901234567.89. Only the elements that are added to a set get the spelling
of a float, because equal elements must have equal bytes.
"""

import json
from base64 import b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, DecimalException, Inexact
from functools import cache
from math import isfinite
from sys import float_info
from typing import Any, Final

import msgspec

from kvorum.model.records.merge import CONTENT_AT
from kvorum.model.records.record import Value, split_values

# Converts the text of a number that has a fraction or an exponent.
NumberParser = Callable[[str], Any]

_EXACT: Final = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN, traps=[Inexact])


def exact_number(text: str) -> msgspec.Raw:
    """Return a number in the form that msgspec encodes with the same text."""
    return msgspec.Raw(text.encode())


def with_unique_names(fields: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a decoded object. Raises ``ValueError`` if a repeated name would hide a value."""
    document = dict(fields)
    if len(document) < len(fields):
        seen = set()
        for name, _ in fields:
            if name in seen:
                raise ValueError(f"the name {name!r} occurs twice in one object")
            seen.add(name)
    return document


def _given_number(text: str) -> msgspec.Raw:
    if not isfinite(float(text)):
        raise ValueError(f"the number {text:.40} is so large that programs would read infinity")
    return exact_number(text)


def _reject_constant(name: str) -> None:
    raise json.JSONDecodeError("NaN and Infinity are not valid JSON", name, 0)


_given: Final = json.JSONDecoder(
    parse_float=_given_number, parse_constant=_reject_constant, object_pairs_hook=with_unique_names
)


def parse_element(text: str) -> Any:
    """Parse an element that a user has given, so that msgspec encodes it without changing it.

    Raises ``JSONDecodeError`` if the text is not JSON, and another ``ValueError`` if readers could
    not get the same value back.
    """
    try:
        return _given.decode(text)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


@cache
def _decoder(number: NumberParser) -> Callable[[bytes], Any]:
    return msgspec.json.Decoder(float_hook=number).decode


def json_of(data: bytes, has_content_type: bool, number: NumberParser = exact_number) -> Any:
    """Decode an element as JSON or text. Other bytes become ``{"base64": ...}``."""
    try:
        if has_content_type:
            return data.decode()
        try:
            return _decoder(number)(data)
        except (msgspec.DecodeError, ValueError, RecursionError):
            # This is slower, but accepts more, such as UTF-16 and NaN. Only a float can hold NaN,
            # so it otherwise becomes a string.
            constant = float if number is float else str
            value = json.loads(data, parse_float=number, parse_constant=constant)
        msgspec.json.encode(value)  # Fails for an unpaired surrogate.
        return value
    except ValueError:
        return {"base64": b64encode(data).decode()}


def canonical_json(data: bytes, has_content_type: bool = False) -> bytes:
    """Return bytes that are the same for all elements with an equal JSON form.

    The order of an object's keys does not matter, and 5.0 equals 5, because many JSON libraries
    preserve neither. Numbers are compared with all their digits.
    """
    is_plain_string = data[:1] == data[-1:] == b'"' and data.isascii() and b"\\" not in data
    if not has_content_type and (is_plain_string or data.isdigit()):
        return data
    with suppress(RecursionError):
        value = json_of(data, has_content_type, _canonical_number)
        return msgspec.json.encode(value, order="sorted")
    return data


def _canonical_number(text: str) -> int | msgspec.Raw:
    try:
        number = _EXACT.normalize(_EXACT.create_decimal(text))
    except DecimalException:  # The exponent is out of range.
        return exact_number(text)
    # Without the bound, a short text such as 1e999999999 would become a huge integer.
    if number.adjusted() <= float_info.max_10_exp and number == int(number):
        return int(number)
    return exact_number(_EXACT.to_sci_string(number))


def rounded_json(data: bytes) -> bytes:
    """Return the bytes that a Python client stores for this JSON, with floats as its numbers.

    Releases up to 0.9.0 stored them even if that changed a number. Sets still hold such elements,
    and a program names them by the text with which it added them.
    """
    with suppress(ValueError, RecursionError):
        value = json.loads(data)
        return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()
    return data


def as_set_element(value: Any) -> msgspec.Raw:
    """Return a parsed element with the bytes that a Python client stores for it.

    Raises ``ValueError`` if that would change a number. A program that parses the number as a float
    could not remove the exact element either.
    """
    given = msgspec.json.encode(value)
    rounded = rounded_json(given)
    if rounded != given and canonical_json(rounded) != canonical_json(given):
        raise ValueError(
            f"the element {given.decode():.60} has a number with more digits than a 64-bit float "
            "holds, which a set cannot store; round the number, or write it as a string"
        )
    return msgspec.Raw(rounded)


def with_equal_removals(
    elements: dict[bytes, bytes], records: Iterable[bytes]
) -> dict[bytes, bytes]:
    """Extend a decoded change of a set, so that it removes every element with an equal form.

    If the set has no such element, the removal applies to its ``rounded_json``.
    """
    names_by_form: dict[bytes, list[bytes]] = {}
    for encoded in dict.fromkeys(each for record in records for each in split_values(record)):
        value = Value(encoded)
        if not value.tombstone:
            form = canonical_json(value.data, bool(value.content_type))
            names_by_form.setdefault(form, []).append(encoded[CONTENT_AT:])
    equal: dict[bytes, bytes] = {}
    for name, content in elements.items():
        if content:
            continue
        removal = Value(bytes(CONTENT_AT) + name)
        names = names_by_form.get(canonical_json(removal.data, bool(removal.content_type)), [])
        if not names and not removal.content_type:
            rounded = rounded_json(removal.data)
            names = [
                each
                for each in names_by_form.get(canonical_json(rounded), [])
                if Value(bytes(CONTENT_AT) + each).data == rounded
            ]
        equal |= dict.fromkeys(names, b"")
    return equal | elements
