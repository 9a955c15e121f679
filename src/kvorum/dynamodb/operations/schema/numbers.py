"""DynamoDB numbers, which have up to 38 significant digits and are transmitted as strings.

Each number has one normal form, without an exponent or redundant zeros, so equal numbers are equal
strings.
"""

import re
from decimal import Context, Decimal
from typing import Final

from kvorum.dynamodb.operations.errors import invalid

DIGITS_MAX: Final = 38
# The highest allowed decimal exponent of a number's first significant digit.
HIGHEST: Final = 125
LOWEST: Final = -130
_FORM: Final = re.compile(r"([+-]?)([0-9]*)(?:\.([0-9]*))?(?:[eE]([+-]?)0*([0-9]+))?")
_NORMAL: Final = re.compile(r"-?(?:[1-9][0-9]*|0(?=\.))(?:\.[0-9]*[1-9])?")
_NEGATED: Final = str.maketrans("0123456789", "9876543210")
# This precision is enough to add or subtract any two valid numbers without rounding.
_exact: Final = Context(prec=HIGHEST - LOWEST + 2 * DIGITS_MAX)


def normal(text: str) -> str:
    """Return the normal form of a number.

    Raises ``Failure`` if the text is not a number, or one that is too large, small or precise.
    """
    if len(text) <= DIGITS_MAX:  # Fast path: nearly all numbers arrive in normal form.
        is_integer = text.isdigit() and text.isascii() and (text[0] != "0" or text == "0")
        if is_integer or _NORMAL.fullmatch(text):
            return text
    sign, first, digits = _parts(text)
    if not digits:
        if "e" not in text.lower():
            return "0"
        # Zero has no significant digit. For a zero that is written with an exponent, such as 0e200,
        # the range check below uses the position of the digit 0.
        first += 1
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
    """Return the sign ("-" or ""), the exponent of the first digit, and the significant digits."""
    whole, _, fraction = text.removeprefix("-").partition(".")
    digits = whole + fraction
    if digits.isdigit() and digits.isascii():  # Fast path for numbers without an exponent.
        digits = digits.lstrip("0")
        return "-" if text[0] == "-" else "", len(digits) - len(fraction) - 1, digits.rstrip("0")
    form = _FORM.fullmatch(text)
    if form is None or not (form[2] or form[3]):
        shown = f": {text}" if text else ""
        raise invalid(f"The parameter cannot be converted to a numeric value{shown}")
    sign, whole, fraction, exponent_sign, exponent = form.groups("")
    digits = (whole + fraction).lstrip("0")
    first = len(digits) - len(fraction) - 1
    # Parse at most nine digits of the exponent, because a longer exponent is out of range anyway.
    power = int(exponent[:9] or "0")
    first += -power if exponent_sign == "-" else power
    return sign.strip("+"), first, digits.rstrip("0")


def total(left: str, right: str, minus: bool = False) -> str:
    """Return the exact sum or difference of two numbers. Raises ``Failure`` like ``normal``."""
    combine = _exact.subtract if minus else _exact.add
    return normal(f"{combine(Decimal(left), Decimal(right)):f}")


def size(number: str) -> int:
    """Return the size in bytes that DynamoDB counts for a number in normal form.

    The size is one byte, plus one for each pair of digits, plus one for a minus sign. Pairs are
    aligned at the decimal point, and leading and trailing zeros are not counted.
    """
    whole, _, fraction = number.partition(".")
    overhead = 1
    if whole[0] == "-":
        overhead, whole = 2, whole[1:]
    size = overhead + (len(fraction) + 1) // 2
    if whole == "0":
        return size - (len(fraction) - len(fraction.lstrip("0"))) // 2
    size += (len(whole) + 1) // 2
    return size if fraction else size - (len(whole) - len(whole.rstrip("0"))) // 2


def sortable(number: str) -> bytes:
    """Encode a number in normal form as bytes that sort in numeric order."""
    sign, first, digits = _parts(number)
    if not digits:
        return b"\x80"
    power = first - LOWEST
    if sign:
        return b"\x7f" + bytes((255 - power,)) + digits.translate(_NEGATED).encode() + b"\xff"
    return b"\x81" + bytes((power,)) + digits.encode()
