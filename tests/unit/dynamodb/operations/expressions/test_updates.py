"""Tests for applying update expressions to items, and for rejecting invalid updates."""

from copy import deepcopy
from typing import Any

import pytest

from kvorum.dynamodb.operations.expressions.placeholders import Placeholders
from kvorum.dynamodb.operations.expressions.updates import ItemUpdate, parse_update
from tests.support.fakes.dynamodb import refusal

ONE, TWO, FIVE = ({"N": number} for number in "125")
VALUES: dict[str, Any] = {
    ":1": ONE, ":2": TWO, ":x": {"S": "x"}, ":set": {"SS": ["a", "c"]}, ":all": {"SS": ["a", "b"]},
    ":list": {"L": [ONE]}, ":many": {"N": "9" * 38}, ":part": {"N": "0.1"},
}  # fmt: skip
ITEM: dict[str, Any] = {
    "n": FIVE, "s": {"S": "x"}, "tags": {"SS": ["a", "b"]}, "l": {"L": [ONE, TWO, FIVE]},
    "m": {"M": {"n": ONE, "l": {"L": [{"M": {"n": TWO}}]}}},
}  # fmt: skip

CHANGES: dict[str, dict[str, Any]] = {
    "SET n = n + :1, was = n": {"n": {"N": "6"}, "was": FIVE},
    "SET n = (n - :part)": {"n": {"N": "4.9"}},
    "set a = if_not_exists(n, absent), b = if_not_exists(b, :x)": {"a": FIVE, "b": {"S": "x"}},
    "SET c = if_not_exists(c, :1) + :2": {"c": {"N": "3"}},
    "SET l = if_not_exists(o, list_append(l, :list))": {"l": {"L": [ONE, TWO, FIVE, ONE]}},
    "SET l = list_append(:list, l)": {"l": {"L": [ONE, ONE, TWO, FIVE]}},
    "SET l[9] = :2, l[7] = :x, l[0] = :x": {"l": {"L": [{"S": "x"}, TWO, FIVE, {"S": "x"}, TWO]}},
    "REMOVE l[0], l[1], l[9] SET l[2] = :1": {"l": {"L": [ONE]}},
    "SET m.l[0].n = :1 REMOVE m.n, m.absent": {"m": {"M": {"l": {"L": [{"M": {"n": ONE}}]}}}},
    "ADD n :1, e :2, tags :set": {"n": {"N": "6"}, "e": TWO, "tags": {"SS": ["a", "b", "c"]}},
    "DELETE tags :set, gone :set": {"tags": {"SS": ["b"]}},
    "DELETE tags :all REMOVE s": {"tags": None, "s": None},
}


def parsed(text: str) -> ItemUpdate:
    return parse_update(text, Placeholders({"#n": "n"}, VALUES))


@pytest.mark.parametrize(("text", "changes"), CHANGES.items())
def test_update_expression_changes_only_the_named_attributes(
    text: str, changes: dict[str, Any]
) -> None:
    before = deepcopy(ITEM)
    expected = {name: value for name, value in (ITEM | changes).items() if value is not None}
    assert parsed(text).apply(ITEM) == expected
    assert before == ITEM


def test_update_reports_old_and_new_values_of_updated_paths() -> None:
    update = parsed("SET m.n = :2, l[5] = :1 REMOVE s")
    assert update.old_parts(ITEM) == {"m": {"M": {"n": ONE}}, "s": {"S": "x"}}
    assert update.new_parts(update.apply(ITEM)) == {"m": {"M": {"n": TWO}}}
    assert update.touched.attributes == ["m", "l", "s"]
    moved = parsed("REMOVE l[1], tags, m.n")
    assert moved.new_parts(moved.apply(ITEM)) == {"l": {"L": [FIVE]}}


WRONG_TYPE = "Incorrect operand type for operator or function; "
REFUSED = {
    "": "The expression can not be empty;",
    "n = :1": 'Syntax error; token: "n", near: "n ="',
    "SET": 'Syntax error; token: "<EOF>", near: "SET"',
    "SET n = :1,": 'Syntax error; token: "<EOF>", near: ","',
    "SET n = :1 + :2 + :1": 'Syntax error; token: "+", near: ":2 + :1"',
    "ADD n s": 'Syntax error; token: "s", near: "n s"',
    "REMOVE n :1": 'Syntax error; token: ":1", near: "n :1"',
    "set n = :1 SET s = :1": 'The "SET" section can only be used once in an update expression;',
    "SET n = size(n)": "The function is not allowed in an update expression; function: size",
    "SET n = gone(n)": "Invalid function name; function: gone",
    "SET hash = :1": "Attribute name is a reserved keyword; reserved keyword: hash",
    "SET n = :1 REMOVE #n": "Two document paths overlap with each other; must remove or rewrite one"
    " of these paths; path one: [n], path two: [n]",
    "SET n = :x + :1": WRONG_TYPE + "operator or function: +, operand type: S",
    "SET n = list_append(n, :1)": WRONG_TYPE + "operator or function: list_append, operand type: N",
    "ADD n :list": WRONG_TYPE + "operator: ADD, operand type: LIST, typeSet:"
    " ALLOWED_FOR_ADD_OPERAND",
    "DELETE n :1": WRONG_TYPE + "operator: DELETE, operand type: NUMBER, typeSet:"
    " ALLOWED_FOR_DELETE_OPERAND",
    "SET l = list_append(l, list_append(l, l))": "The function is not allowed to be used this way"
    " in an expression; function: list_append",
    "SET n = if_not_exists(:1, :2)": "Operator or function requires a document path; operator or"
    " function: if_not_exists",
}


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("text", "expected"), REFUSED.items())
def test_invalid_update_expression_is_rejected(text: str, expected: str) -> None:
    assert refusal(parsed, text) == f"Invalid UpdateExpression: {expected}"


WRONG_PATH = "The document path provided in the update expression is invalid for update"
WRONG_OPERAND = "An operand in the update expression has an incorrect data type"
FAILING = {
    "SET absent.a = :1": WRONG_PATH,
    "SET n[0] = :1": WRONG_PATH,
    "REMOVE absent.a": WRONG_PATH,
    "SET a = absent": "The provided expression refers to an attribute that does not exist in the"
    " item",
    "SET n = s + :1": WRONG_OPERAND,
    "SET n = list_append(n, :list)": WRONG_OPERAND,
    "ADD s :1": WRONG_OPERAND,
    "ADD n :set": WRONG_OPERAND,
    "SET n = :many + :part": "Attempting to store more than 38 significant digits in a Number",
}


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("text", "expected"), FAILING.items())
def test_update_fails_if_path_or_operand_is_invalid_for_the_item(text: str, expected: str) -> None:
    assert refusal(parsed(text).apply, ITEM) == expected


def test_update_that_exceeds_nesting_limit_is_rejected() -> None:
    value: dict[str, Any] = ONE
    for _ in range(31):
        value = {"L": [value]}
    update = parse_update("SET m.n = :v", Placeholders(None, {":v": value}))
    assert refusal(update.apply, ITEM).startswith("Nesting Levels have exceeded supported limits")


def test_update_rejects_an_oversized_operand_even_if_it_is_unused() -> None:
    long = {"S": "x" * 409_601}
    update = parse_update("SET n = if_not_exists(n, :long)", Placeholders(None, {":long": long}))
    assert refusal(update.apply, ITEM, 500_000).startswith("Item size to update has exceeded")


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(
    "text",
    [
        "SET " + ", ".join(f"a{place} = l" for place in range(300)),
        "SET " + ", ".join(f"m.a{place} = l" for place in range(300)),
        "SET l = list_append(l, l)",
    ],
    ids=lambda text: text[:20],
)
def test_update_that_copies_attributes_beyond_item_size_limit_is_rejected(text: str) -> None:
    item = ITEM | {"l": {"L": [ONE] * 70_000}}
    message = "Item size to update has exceeded the maximum allowed size"
    assert refusal(parsed(text).apply, item) == message
