"""Tests for the normalization, size calculation and validation of attribute values."""

from decimal import Decimal
from json import dumps
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.schema import incremental_json, numbers
from kvorum.dynamodb.operations.schema.attribute_values import checked, checked_item, size_of, typed
from kvorum.dynamodb.operations.schema.request_types import AttributeValue, PutItem
from kvorum.dynamodb.operations.schema.request_validation import decode
from tests.support.fakes.dynamodb import refusal

NORMAL = {
    "0": "0", "-0.00": "0", "0e125": "0", "00.0e-129": "0", "007": "7", "+1.50": "1.5", ".5": "0.5",
    "5.": "5", "1E+3": "1000", "-12.340e1": "-123.4", "1e-3": "0.001", "1" * 38: "1" * 38,
    "9.9e125": "99" + "0" * 124, "-1e-130": "-0." + "0" * 129 + "1",
    "0.1" + "0" * 50: "0.1", "1" + "0" * 50: "1" + "0" * 50,
}  # fmt: skip
NO_NUMBER = "The parameter cannot be converted to a numeric value"
OVERFLOW = (
    "Number overflow. Attempting to store a number with magnitude larger than supported range"
)
UNDERFLOW = (
    "Number underflow. Attempting to store a number with magnitude smaller than supported range"
)
NOT_NUMBERS = {
    "": NO_NUMBER,
    **{
        text: f"{NO_NUMBER}: {text}"
        for text in (".", "a", "1_0", " 1", "NaN", "1e", "0x1", "١", "1\n")
    },
    "1e126": OVERFLOW,
    "-1e99999999999": OVERFLOW,
    "0e126": OVERFLOW,
    "0E-131": UNDERFLOW,
    "1e-131": UNDERFLOW,
    "1" * 39: "Attempting to store more than 38 significant digits in a Number",
}
WRONG = "One or more parameter values were invalid: "
REFUSED: list[tuple[dict[str, Any], str]] = [
    ({}, "Supplied AttributeValue is empty, must contain exactly one of the supported datatypes"),
    (
        {"S": "a", "N": "1"},
        "Supplied AttributeValue has more than one datatypes set, must contain exactly one of the"
        " supported datatypes",
    ),
    ({"S": "a", "N": "b"}, f"{NO_NUMBER}: b"),
    ({"NULL": False}, f"{WRONG}Null attribute value types must have the value of true"),
    ({"SS": []}, f"{WRONG}An string set  may not be empty"),
    ({"NS": []}, f"{WRONG}An number set  may not be empty"),
    ({"BS": []}, f"{WRONG}Binary sets should not be empty"),
    ({"SS": ["a", "b", "a"]}, f"{WRONG}Input collection [a, b, a] contains duplicates."),
    ({"NS": ["1", "1.0"]}, "Input collection contains duplicates"),
    ({"M": {"a": {"L": [{"N": "x"}]}}}, f"{NO_NUMBER}: x"),
]


def nested(levels: int) -> dict[str, Any]:
    value: dict[str, Any] = {"S": "a"}
    for _ in range(levels - 1):
        value = {"L": [value]}
    return value


@pytest.mark.parametrize(("text", "expected"), NORMAL.items())
def test_equal_numbers_normalize_to_the_same_text(text: str, expected: str) -> None:
    assert numbers.normal(text) == numbers.normal(expected) == expected


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("text", "expected"), NOT_NUMBERS.items())
def test_malformed_or_out_of_range_number_is_rejected(text: str, expected: str) -> None:
    assert refusal(numbers.normal, text) == expected


def decimals() -> st.SearchStrategy[Decimal]:
    digits = st.lists(st.integers(0, 9), min_size=1, max_size=38).map(tuple)
    return st.builds(
        lambda sign, digits, power: Decimal((sign, digits, power)),
        st.integers(0, 1),
        digits,
        st.integers(-130, 80),
    )


@pytest.mark.long
@given(decimals(), decimals())
def test_sortable_encoding_preserves_numeric_order(one: Decimal, other: Decimal) -> None:
    first, second = numbers.normal(str(one)), numbers.normal(str(other))
    assert Decimal(first) == one
    assert (numbers.sortable(first) < numbers.sortable(second)) == (one < other)
    assert (first == second) == (one == other)


@pytest.mark.parametrize(
    ("size", "texts"),
    [(1, "0"), (2, "1 12 10 1200 0.12"), (3, "-1 120 1.2 0.012 12000 1234"), (4, "-123 1.234")],
)
def test_number_size_counts_one_byte_per_digit_pair(size: int, texts: str) -> None:
    assert {numbers.size(text) for text in texts.split()} == {size}


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("value", "expected"), REFUSED)
def test_invalid_attribute_value_is_rejected(value: dict[str, Any], expected: str) -> None:
    assert refusal(checked, value) == expected


def test_nesting_is_limited_to_32_levels() -> None:
    assert checked(nested(32)) == typed(nested(32)) == nested(32)
    for call in (checked, typed):
        assert refusal(call, nested(33)).startswith("Nesting Levels have exceeded supported limits")


def test_item_size_includes_attribute_names_and_values() -> None:
    item = {
        "é": {"S": "é"},  # 4 bytes
        "b": {"B": "YWI="},  # 3 bytes
        "n": {"N": "-123.40"},  # 1 + 1 + 3 + 1 bytes
        "l": {"L": [{"BOOL": True}, {"NULL": True}]},  # 1 + 3 + 2 * 2 bytes
        "m": {"M": {"abc": {"SS": ["x", "yz"]}}},  # 1 + 3 + 1 + 3 + 3 bytes
    }
    assert size_of(checked_item(item)) == 4 + 3 + 6 + 8 + 11


UNREADABLE: list[tuple[Any, str]] = [
    ({"S": 1}, "NUMBER_VALUE cannot be converted to String"),
    ({"N": True}, "TRUE_VALUE cannot be converted to String"),
    ({"BOOL": "yes"}, "Unexpected token received from parser"),
    ({"BOOL": 0.5}, "DECIMAL_VALUE cannot be converted to Boolean"),
    ({"B": 1}, "only base-64-encoded strings are convertible to bytes"),
    ({"L": "a"}, "Unexpected field type"),
    ({"S": {}}, "Start of structure or map found where not expected"),
    ({"M": {"a": {"L": [{"S": False}]}}}, "FALSE_VALUE cannot be converted to String"),
    ({"S": ["a"]}, "Unrecognized collection type class java.lang.String"),
    ("a", "Unexpected value type in payload"),
]


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("value", "expected"), UNREADABLE)
def test_wrong_json_type_raises_serialization_exception(value: Any, expected: str) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(value, AttributeValue)
    with pytest.raises(Failure) as caught:
        typed(value)
    assert caught.value.document() == {
        "__type": "com.amazon.coral.service#SerializationException",
        "Message": expected,
    }


NOT_BINARY = {
    "abc": "Base64 encoded length is expected a multiple of 4 bytes but found: 3",
    "ab(=": "Invalid Base64 character: '('",
    "YWJ=": "Invalid last non-pad Base64 character dectected",
}


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("text", "expected"), NOT_BINARY.items())
def test_invalid_or_non_canonical_base64_is_rejected(text: str, expected: str) -> None:
    for call in (checked, typed):
        assert refusal(call, {"BS": [text]}, name="SerializationException") == expected


@pytest.mark.parametrize(
    ("kind", "members", "expected"),
    [
        ("SS", ["b", "\ufffd", "a", "\U0001f600"], ["a", "b", "\ufffd", "\U0001f600"]),
        ("NS", ["10", "9", "-2", "-1.5"], ["-2", "-1.5", "9", "10"]),
        ("BS", ["/w==", "AA=="], ["AA==", "/w=="]),
    ],
)
def test_set_members_are_sorted_by_value(
    kind: str, members: list[str], expected: list[str]
) -> None:
    assert checked({kind: members}) == {kind: expected}


def test_unknown_and_null_fields_of_attribute_value_are_ignored() -> None:
    assert typed({"S": "a", "N": None, "X": 1}) == {"S": "a"}
    assert msgspec.convert({"S": "a", "X": 1}, AttributeValue) == {"S": "a"}


@pytest.fixture(params=[7, 4096])
def in_pieces(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> None:
    """Decode all JSON in pieces."""
    monkeypatch.setattr(incremental_json, "AT_ONCE_BYTES_MAX", 0)
    monkeypatch.setattr(incremental_json, "PIECE_BYTES", request.param)


def test_large_request_has_the_same_nesting_limit() -> None:
    values = b",".join([b'{"S":"a"}'] * (incremental_json.AT_ONCE_BYTES_MAX // 10))
    body = b'{"TableName":"tab","Item":{"p":%b{"L":[%b]}%b}}'
    assert decode(PutItem, body % (b'{"L":[' * 30, values, b"]}" * 30)).table_name == "tab"
    with pytest.raises(Failure, match="Nesting Levels have exceeded supported limits"):
        decode(PutItem, body % (b'{"L":[' * 31, values, b"]}" * 31))


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(
    "json",
    [
        b'{"Junk":"%b"}' % (b"x" * incremental_json.TEXT_BYTES_MAX),
        b'["%b' % (b"x" * 3_000_000),
        b'{"L":[{"N":"1"},{"N":"2"},{"N":"3"}]}',
        b'{"M":{"a":{"N":"1"},"b":{"N":"2"},"c":{"N":"3"}}}',
    ],
    ids=["a long text", "without end", "a long list", "a large map"],
)
def test_incremental_parser_rejects_values_that_exceed_the_size_of_an_item(
    monkeypatch: pytest.MonkeyPatch, json: bytes
) -> None:
    monkeypatch.setattr(incremental_json, "AT_ONCE_BYTES_MAX", 0)
    monkeypatch.setattr(incremental_json, "PIECE_BYTES", len(json) // 3)
    monkeypatch.setattr(incremental_json, "MEMBERS_MAX", 2)
    assert refusal(incremental_json.read, json) == "Item size has exceeded the maximum allowed size"


def test_incremental_parser_names_its_limit_for_a_list_outside_an_item(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(incremental_json, "AT_ONCE_BYTES_MAX", 0)
    monkeypatch.setattr(incremental_json, "PIECE_BYTES", 7)
    monkeypatch.setattr(incremental_json, "MEMBERS_MAX", 2)
    assert "more than 2 members" in refusal(incremental_json.read, b'{"Keys":[{},{},{}]}')


@pytest.mark.usefixtures("in_pieces")
@pytest.mark.parametrize("separators", [(",", ":"), (", ", ": "), (" ,\n", " : ")])
def test_incremental_parser_reads_long_lists_of_mixed_elements(separators: tuple[str, str]) -> None:
    elements = [{"N": "1"}] * 1001 + [{"S": 'a", '}, "b, ", {"BOOL": True}, {"L": ["c", "d"]}] * 9
    assert incremental_json.read(dumps(elements, separators=separators).encode()) == elements


@pytest.mark.usefixtures("in_pieces")
@pytest.mark.parametrize(
    "json",
    [b'["a",]', b'["a",,"b"]', b'["a" "b"]', b'[{"N":"1"},', b'[,"a","b"]', b'["a"],["b"]', b"[1}"],
)
def test_incremental_parser_rejects_malformed_lists(json: bytes) -> None:
    with pytest.raises(ValueError, match=r"malformed|truncated|bracket"):
        incremental_json.read(json)


@pytest.mark.usefixtures("in_pieces")
def test_incremental_parser_lets_the_last_member_of_a_name_win() -> None:
    json = b'{"a":[0,0,0,0],"b":{},"a":[1,2,3,4,5,6,7,8],"c":[9]}'
    for indent in range(8):
        assert incremental_json.read(b" " * indent + json) == msgspec.json.decode(json)


@pytest.mark.parametrize("member", [b"0", b"{}", b'"\\\\\\","', b'{"L":[{"S":"],"},[[]]]}'])
def test_incremental_parser_decodes_a_bounded_number_of_bytes_at_once(
    monkeypatch: pytest.MonkeyPatch, member: bytes
) -> None:
    decode_piece = Mock(wraps=incremental_json._decode)
    monkeypatch.setattr(incremental_json, "_decode", decode_piece)
    json = b"[%b]" % b",".join([b"[%b]" % b",".join([member] * (30_000 // len(member)))] * 40)
    assert incremental_json.read(json) == msgspec.json.decode(json)
    longest = max(len(call.args[0]) for call in decode_piece.call_args_list)
    assert longest < 1.1 * incremental_json.PIECE_BYTES
