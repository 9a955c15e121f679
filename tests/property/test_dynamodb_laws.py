"""DynamoDB expressions follow operator precedence, and no input crashes the parsers."""

import json
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.expressions.conditions import parse_condition
from kvorum.dynamodb.expressions.document_paths import parse_projection
from kvorum.dynamodb.expressions.placeholders import Placeholders
from kvorum.dynamodb.expressions.updates import parse_update
from kvorum.dynamodb.schema import incremental_json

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


def message_of(call: Callable[[], Any]) -> str:
    """Return the error message of a call, or an empty string if the call succeeds."""
    try:
        call()
    except Failure as failure:
        return failure.message
    return ""


@given(trees)
def test_and_or_and_not_bind_as_in_python(tree: tuple[str, str]) -> None:
    text, python = tree
    if "((" in text:
        return  # Double parentheses may be redundant, and the parser rejects redundant parentheses.
    assert parse_condition(text, Placeholders(None, VALUES)).holds(ITEM) is eval(python)


WORDS = """SET REMOVE ADD DELETE AND OR NOT IN BETWEEN a b c size contains if_not_exists list_append
attribute_exists ( ) , . [ ] 0 1 7 + - = < <> :0 :1 :s :z #a # : ' é"""
words = st.sampled_from(WORDS.split())


@given(st.lists(words, max_size=12).map(" ".join))
def test_any_text_is_carried_out_or_refused(text: str) -> None:
    places = Placeholders(None, VALUES)
    message_of(lambda: parse_condition(text, places).holds(ITEM))
    message_of(lambda: parse_update(text, places).apply(ITEM))
    message_of(lambda: parse_projection(text, places).of(ITEM))


names = st.sampled_from(["S", "N", "M", "L", "BOOL", ":{", '{"S":"']) | st.text(max_size=3)
values = st.recursive(
    st.builds(lambda text: {"S": text}, names)
    | st.sampled_from([{"N": "-0.1"}, {"N": "0"}, {"BOOL": True}, {"B": "YQ=="}, {"NS": ["1"]}]),
    lambda inner: (
        st.builds(lambda members: {"M": members}, st.dictionaries(names, inner))
        | st.builds(lambda elements: {"L": elements}, st.lists(inner))
    ),
)


def meaning_of(read: Callable[[bytes], Any], text: bytes) -> Any:
    """Decode JSON with the given function. Return None if the JSON is malformed."""
    try:
        return read(text)
    except (ValueError, msgspec.DecodeError):
        return None


@given(
    st.dictionaries(names, values),
    st.sampled_from([None, 1]),
    st.booleans(),
    st.integers(0, 50),
    st.sampled_from(["", " ", '"', "\\", "{", "]", ",", ":", "1", "\t", "\0", "é"]),
)
def test_long_json_stands_for_the_same_as_short_json(
    item: Any, indent: int | None, is_ascii: bool, place: int, typo: str
) -> None:
    text = json.dumps(item, indent=indent, ensure_ascii=is_ascii)
    assert incremental_json.read(text.encode()) == item
    wrong = (text[:place] + typo + text[place + 1 :]).encode()
    assert meaning_of(incremental_json.read, wrong) == meaning_of(msgspec.json.decode, wrong)


@pytest.mark.parametrize("parse", [parse_condition, parse_update, parse_projection])
@pytest.mark.parametrize("start", ["", "a = ", "SET a = ", "a"])
@pytest.mark.parametrize("again", ["(", "NOT ", "size(", "if_not_exists(a,", "[0]", ".a", "a,"])
def test_no_repetition_exhausts_the_stack(parse: Any, start: str, again: str) -> None:
    text = (start + again * 2000)[:4096]
    assert message_of(lambda: parse(text, Placeholders(None, VALUES))).startswith("Invalid")
