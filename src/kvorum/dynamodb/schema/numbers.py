"""Numbers: up to 38 decimal digits, which travel as texts.

Each number has one normal form, without exponent, leading and trailing zeros, so that equal
numbers are equal texts.
"""

import re
from decimal import Context, Decimal
from typing import Final

from kvorum.dynamodb.errors import invalid

DIGITS_MAX: Final = 38
HIGHEST: Final = 125  # the power of ten of the first digit
LOWEST: Final = -130
_FORM: Final = re.compile(r"([+-]?)([0-9]*)(?:\.([0-9]*))?(?:[eE]([+-]?)0*([0-9]+))?")
_NEGATED: Final = str.maketrans("0123456789", "9876543210")
# Any two numbers have less digits than this between their first and their last one.
_exact: Final = Context(prec=HIGHEST - LOWEST + 2 * DIGITS_MAX)


def normal(text: str) -> str:
    """Return the normal form of a number.

    Raises ``Failure`` if the text is not a number, or one that is too large, small or precise.
    """
    if text.isdigit() and text.isascii() and len(text) <= DIGITS_MAX and text[0] != "0":
        return text
    sign, first, digits = _parts(text)
    if not digits:
        if "e" not in text.lower():
            return "0"
        first += 1  # A zero is a digit here.
    if first > HIGHEST:
        raise invalid(
            "Number overflow. Attempting to store a number with magnitude larger than supported"
            " range"
        )
    if first < LOWEST:
        raise invalid(
            "Number underflow. Attempting to store a number with magnitude smaller than supported"
            " range"
        )
    if not digits:
        return "0"
    if len(digits) > DIGITS_MAX:
        raise invalid("Attempting to store more than 38 significant digits in a Number")
    if first < 0:
        return f"{sign}0.{'0' * (-1 - first)}{digits}"
    if len(digits) <= first + 1:
        return sign + digits.ljust(first + 1, "0")
    return f"{sign}{digits[: first + 1]}.{digits[first + 1 :]}"


def _parts(text: str) -> tuple[str, int, str]:
    """Return "-" or nothing, the power of ten of the first digit, and the digits that count."""
    form = _FORM.fullmatch(text)
    if form is None or not (form[2] or form[3]):
        shown = f": {text}" if text else ""
        raise invalid(f"The parameter cannot be converted to a numeric value{shown}")
    sign, whole, fraction, exponent_sign, exponent = form.groups("")
    digits = (whole + fraction).lstrip("0")
    first = len(whole) - 1 - (len(whole) + len(fraction) - len(digits))
    power = int(exponent[:9] or "0")  # With nine digits it is out of range in any case.
    first += -power if exponent_sign == "-" else power
    return sign.strip("+"), first, digits.rstrip("0")


def total(one: str, other: str, minus: bool = False) -> str:
    """Return the sum or difference of two numbers, exactly. Raises ``Failure`` like ``normal``."""
    combine = _exact.subtract if minus else _exact.add
    return normal(f"{combine(Decimal(one), Decimal(other)):f}")


def size(number: str) -> int:
    """Return how many bytes a number in normal form counts: one for two digits, and one.

    The pairs begin at the point, outer zeros do not count, and a minus counts one.
    """
    if number.isdigit():  # as most are
        sign, first, count = "", len(number) - 1, len(number.rstrip("0"))
    else:
        sign, first, digits = _parts(number)
        count = len(digits)
    return 1 + len(sign) + (count + 2 - first % 2) // 2 if count else 1


def sortable(number: str) -> bytes:
    """Return bytes that have the same order as the numbers in normal form they stand for."""
    sign, first, digits = _parts(number)
    if not digits:
        return b"\x80"
    power = first - LOWEST
    if sign:
        return b"\x7f" + bytes((255 - power,)) + digits.translate(_NEGATED).encode() + b"\xff"
    return b"\x81" + bytes((power,)) + digits.encode()
