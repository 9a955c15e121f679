"""DynamoDB expressions follow operator precedence, and no input crashes the parsers."""

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.expressions.conditions import parse_condition
from kvorum.dynamodb.operations.expressions.document_paths import Projection, parse_projection
from kvorum.dynamodb.operations.expressions.placeholders import Placeholders
from kvorum.dynamodb.operations.expressions.updates import parse_update
from kvorum.dynamodb.operations.schema import incremental_json
from kvorum.dynamodb.operations.schema.item_json import split_item

VALUES: dict[str, Any] = {":0": {"N": "0"}, ":1": {"N": "1"}, ":s": {"SS": ["a"]}}
ITEM: dict[str, Any] = {"a": {"N": "0"}, "b": {"L": [{"N": "1"}]}, "c": {"M": {"a": {"N": "1"}}}}

# Each condition is a pair of DynamoDB text and equivalent Python, which gives the expected result.
leaves = st.sampled_from([("a = :0", "True"), ("a = :1", "False")])
trees = st.recursive(
    leaves,
    lambda inner: st.one_of(
        inner.map(lambda each: (f"NOT {each[0]}", f"not {each[1]}")),
        st.tuples(inner, st.sampled_from(["AND", "OR"]), inner).map(
            lambda parts: tuple(
                f" {word} ".join((parts[0][side], parts[2][side]))
                for side, word in enumerate((parts[1], parts[1].lower()))
            )
        ),
        st.tuples(inner, inner).map(
            lambda two: (f"({two[0][0]} OR {two[1][0]})", f"({two[0][1]} or {two[1][1]})")
        ),
    ),
    max_leaves=20,
)


def error_message(call: Callable[[], Any]) -> str:
    """Return the error message of a call, or an empty string if the call succeeds."""
    try:
        call()
    except Failure as failure:
        return failure.message
    return ""


@given(trees)
def test_logical_operators_have_the_same_precedence_as_in_python(tree: tuple[str, str]) -> None:
    text, python = tree
    if "((" in text:
        return  # Double parentheses may be redundant, and the parser rejects redundant parentheses.
    assert parse_condition(text, Placeholders(None, VALUES)).holds(ITEM) is eval(python)


WORDS = """SET REMOVE ADD DELETE AND OR NOT IN BETWEEN a b c size contains if_not_exists list_append
attribute_exists ( ) , . [ ] 0 1 7 + - = < <> :0 :1 :s :z #a # : ' é"""
words = st.sampled_from(WORDS.split())


@given(st.lists(words, max_size=12).map(" ".join))
def test_arbitrary_expression_is_evaluated_or_rejected_without_crashing(text: str) -> None:
    placeholders = Placeholders(None, VALUES)
    error_message(lambda: parse_condition(text, placeholders).holds(ITEM))
    error_message(lambda: parse_update(text, placeholders).apply(ITEM))
    error_message(lambda: parse_projection(text, placeholders).of(ITEM))


names = st.sampled_from(["S", "N", "M", "L", "BOOL", ":{", '{"S":"']) | st.text(max_size=3)
values = st.recursive(
    st.builds(lambda text: {"S": text}, names)
    | st.sampled_from([{"N": "-0.1"}, {"N": "0"}, {"BOOL": True}, {"B": "YQ=="}, {"NS": ["1"]}]),
    lambda inner: (
        st.builds(lambda members: {"M": members}, st.dictionaries(names, inner))
        | st.builds(lambda elements: {"L": elements}, st.lists(inner))
    ),
)


def decode_or_none(read: Callable[[bytes], Any], text: bytes) -> Any:
    """Decode JSON with the given function. Return None if the JSON is malformed."""
    try:
        return read(text)
    except (ValueError, msgspec.DecodeError):
        return None


@pytest.mark.long
@given(
    st.dictionaries(names, values),
    st.sampled_from([None, 1]),
    st.booleans(),
    st.integers(0, 50),
    st.sampled_from(["", " ", '"', "\\", "{", "]", ",", ":", "1", "\t", "\0", "é"]),
    st.integers(2, 40),
)
def test_incremental_json_parser_agrees_with_msgspec(
    item: Any, indent: int | None, is_ascii: bool, offset: int, typo: str, piece_bytes: int
) -> None:
    text = json.dumps(item, indent=indent, ensure_ascii=is_ascii)
    mutated = (text[:offset] + typo + text[offset + 1 :]).encode()
    with patch.multiple(incremental_json, AT_ONCE_BYTES_MAX=0, PIECE_BYTES=piece_bytes):
        assert incremental_json.read(text.encode()) == item
        assert decode_or_none(incremental_json.read, mutated) == decode_or_none(
            msgspec.json.decode, mutated
        )


steps = st.lists(names | st.integers(0, 2), max_size=3)


@given(st.dictionaries(names, values), st.dictionaries(names, steps))
def test_projection_of_json_equals_that_of_the_decoded_item(item: Any, paths: Any) -> None:
    projection, encode = Projection([(name, *paths[name]) for name in paths]), msgspec.json.encode
    assert encode(projection.of(split_item(encode(item)))) == encode(projection.of(item))


@pytest.mark.parametrize("parse", [parse_condition, parse_update, parse_projection])
@pytest.mark.parametrize("start", ["", "a = ", "SET a = ", "a"])
@pytest.mark.parametrize("again", ["(", "NOT ", "size(", "if_not_exists(a,", "[0]", ".a", "a,"])
def test_deeply_nested_expression_is_rejected_without_stack_overflow(
    parse: Any, start: str, again: str
) -> None:
    text = (start + again * 2000)[:4096]
    assert error_message(lambda: parse(text, Placeholders(None, VALUES))).startswith("Invalid")
