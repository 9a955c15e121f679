"""Tests for parsing, evaluating and validating condition, projection and key expressions."""

from typing import Any

import pytest

from kvorum.dynamodb.operations.expressions.conditions import parse_condition
from kvorum.dynamodb.operations.expressions.document_paths import parse_projection
from kvorum.dynamodb.operations.expressions.key_conditions import (
    KeyRange,
    key_condition,
    parse_key_condition,
)
from kvorum.dynamodb.operations.expressions.placeholders import (
    Placeholders,
    check_parameters,
    check_placeholders,
)
from kvorum.dynamodb.operations.expressions.updates import parse_update
from kvorum.dynamodb.operations.schema.key_encoding import KeyAttribute, KeySchema
from tests.support.fakes.dynamodb import refusal

ONE, TWO, THREE = ({"N": number} for number in "123")
NUMBERS = KeySchema((KeyAttribute("p", "N"),), (KeyAttribute("s", "N"),))
STRINGS = KeySchema((KeyAttribute("p", "N"),), (KeyAttribute("s", "S"),))
NAMES = {"#n": "name", "#dotted": "a.b"}
VALUES: dict[str, Any] = {
    ":1": ONE, ":2": TWO, ":x": {"S": "x"}, ":set": {"SS": ["b", "a"]}, ":list": {"L": [ONE]},
    ":true": {"BOOL": True}, ":b": {"B": "YWI="}, ":N": {"S": "N"}, ":odd": {"S": "odd"},
}  # fmt: skip
ITEM: dict[str, Any] = {
    "n": ONE, "s": {"S": "é𝄞xyz"}, "tags": {"SS": ["a", "b"]}, "yes": {"BOOL": True},
    "m": {"M": {"l": {"L": [ONE, TWO, {"M": {"deep": THREE}}]}}},
    "name": {"S": "x"}, "a.b": TWO, "bin": {"B": "YWJj"}, "numbers": {"NS": ["1", "2"]},
}  # fmt: skip

TRUE = [
    "n = :1", ":1 = n", "n <> :2", "n < :2", "n <= :1", "NOT n > :1", "n BETWEEN :1 AND :2",
    "n IN (:2, :1)", "n IN (n2, :1)", "tags = :set", "m.l[1] = :2", "m.l[2].deep > :2",
    "#n = :x", "#dotted = :2", "absent <> :1", "absent <> gone", "n <> :x",
    "attribute_exists(m.l[2])", "attribute_not_exists(m.l[3])", "attribute_type(n, :N)",
    "begins_with(bin, :b)", "contains(s, :x)", "contains(tags, :x) OR contains(numbers, :2)",
    "contains(m.l, :2)", "contains(bin, :b)", "size(m.l) > size(tags)", "size (bin) = size(s2)"
    " or size(s) > :2", "size(m) = :1", "n=:1 AND n=:2 OR n=:1", "n=:1 oR n=:1 aNd n=:2",
    "NOT n=:2 AND n=:1", "NOT (n=:1 AND n=:2)", "(n) = :1", "((n=:1) AND n=:1)", "n\n=\t:1",
]  # fmt: skip
FALSE = [
    "n = :x", "n < :x", "n >= :x", "absent = :1", "absent = gone", "absent < :1", "yes = :1",
    "tags < m", "n BETWEEN absent AND :2", "attribute_exists(n.a)", "attribute_exists(m[0])",
    "contains(numbers, :x)", "size(n) = :1", "size(absent) < :2", "begins_with(n, :x)",
]  # fmt: skip


def placeholders() -> Placeholders:
    return Placeholders(NAMES, VALUES)


@pytest.mark.parametrize(
    ("text", "expected"), [*((text, True) for text in TRUE), *((text, False) for text in FALSE)]
)
def test_condition_expression_evaluates_against_item(text: str, expected: bool) -> None:
    assert parse_condition(text, placeholders()).holds(ITEM) is expected


def test_size_function_counts_string_length_in_utf16_code_units() -> None:
    condition = parse_condition("size(s) = :n", Placeholders(None, {":n": {"N": "6"}}))
    assert condition.holds(ITEM)


SYNTAX = {
    "n": ("<EOF>", "n"),
    "n AND n = :1": ("AND", "n AND n"),
    "NOT #n": ("<EOF>", "#n"),
    "n = :1)": (")", ":1)"),
    "(n = :1": ("<EOF>", ":1"),
    "#n contains :1": ("contains", "#n contains :1"),
    "add #n :1": ("add", "add #n"),
    "n IN ()": (")", "()"),
    "n = n = n": ("=", "n = n"),
    "a-b = :1": ("-", "a-b"),
    "__type = :1": ("_", "__"),
    "a.03 = :1": ("0", ".03"),
    "n = 'x'": ("'", "= 'x"),
    "begins_with(n, G#)": ("#", "G#)"),
    "n : one": (":", "n : one"),
    "n = :1 + :2": ("+", ":1 + :2"),
    "m[-1] = :1": ("-", "[-1"),
    "m[٣] = :1": ("٣", "[٣]"),
    "é = :1": ("é", "é ="),
}
WRONG_TYPE = "Incorrect operand type for operator or function; operator or function: "
MISUSED = "The function is not allowed to be used this way in an expression; function: "
BOUNDS = "lower bound operand: AttributeValue: {%s}, upper bound operand: AttributeValue: {%s}"
REFUSED = {
    **{
        text: f'Syntax error; token: "{token}", near: "{near}"'
        for text, (token, near) in SYNTAX.items()
    },
    "": "The expression can not be empty;",
    "((n = :1))": "The expression has redundant parentheses;",
    "size(n)": MISUSED + "size",
    "contains(n, :1) = :1": MISUSED + "contains",
    "Size(n) = :1": "Invalid function name; function: Size",
    "if_not_exists(n, :1)": "The function is not allowed in a condition expression; function:"
    " if_not_exists",
    "status = :1 AND #z = :1": "Attribute name is a reserved keyword; reserved keyword: status",
    "#z = :z": "An expression attribute name used in the document path is not defined; attribute"
    " name: #z",
    "n = :z": "An expression attribute value used in expression is not defined; attribute value:"
    " :z",
    "contains(n)": "Incorrect number of operands for operator or function; operator or function:"
    " contains, number of operands: 1",
    "attribute_exists(:1)": "Operator or function requires a document path; operator or function:"
    " attribute_exists",
    "contains(m[0].a, m[0].a)": "The first operand must be distinct from the remaining operands for"
    " this operator or function; operator: contains, first operand: [m, [0], a]",
    "begins_with(n, :1)": WRONG_TYPE + "begins_with, operand type: N",
    "n < :true": WRONG_TYPE + "<, operand type: BOOL",
    "size(:1) = :1": WRONG_TYPE + "size, operand type: N",
    "attribute_type(n, :1)": WRONG_TYPE + "attribute_type, operand type: N",
    "attribute_type(n, o)": "Operator or function requires a value; operator or function:"
    " attribute_type",
    "attribute_type(n, :odd)": "Invalid attribute type name found; type: odd, valid types:"
    " {B,NULL,SS,BOOL,L,BS,N,NS,S,M}",
    "n BETWEEN :2 AND :1": "The BETWEEN operator requires upper bound to be greater than or equal"
    " to lower bound; " + BOUNDS % ("N:2", "N:1"),
    "n BETWEEN :1 AND :x": "The BETWEEN operator requires same data type for lower and upper"
    " bounds; " + BOUNDS % ("N:1", "S:x"),
    f"n IN ({', '.join([':1'] * 101)})": "The IN operator is provided with too many operands;"
    " number of operands: 101",
    " OR ".join(["n = :1"] * 151): "The expression contains too many operators; operator count:"
    " 301",
    "n" * 4097: "Expression size has exceeded the maximum allowed size; expression size: 4097",
    "n[4294967295] = :1": "List index is not within the allowable range; index: [4294967295]",
}


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("text", "expected"), REFUSED.items(), ids=lambda text: text[:40])
def test_invalid_condition_expression_is_rejected(text: str, expected: str) -> None:
    message = refusal(parse_condition, text, placeholders(), "FilterExpression")
    assert message == f"Invalid FilterExpression: {expected}"


PROJECTIONS: dict[str, Any] = {
    "n, absent, m.absent, s.a": {"n": ONE},
    "m.l[1], m.l[0]": {"m": {"M": {"l": {"L": [ONE, TWO]}}}},
    "m.l[2].deep, #dotted": {
        "m": {"M": {"l": {"L": [{"M": {"deep": THREE}}]}}},
        "a.b": TWO,
    },
}


@pytest.mark.parametrize(("text", "expected"), PROJECTIONS.items())
def test_projection_preserves_nesting_of_selected_paths(text: str, expected: Any) -> None:
    assert parse_projection(text, placeholders()).of(ITEM) == expected


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("m, a, m.b[1]", "overlap with each other; must remove or rewrite one of these paths; path"
         " one: [m], path two: [m, b, [1]]"),
        ("m.b, m[1]", "conflict with each other; must remove or rewrite one of these paths; path"
         " one: [m, b], path two: [m, [1]]"),
    ],
)  # fmt: skip
def test_projection_rejects_overlapping_or_conflicting_paths(text: str, expected: str) -> None:
    message = refusal(parse_projection, text, placeholders())
    assert message == f"Invalid ProjectionExpression: Two document paths {expected}"


RANGES = {
    "p = :1": KeyRange([ONE]),
    ":1 = p AND :1 < s": KeyRange([ONE], low=ONE, low_included=False),
    "(s <= :2) AND (p = :1)": KeyRange([ONE], high=TWO),
    "p = :1 AND s = :2": KeyRange([ONE], low=TWO, high=TWO),
    "p = :1 AND s BETWEEN :1 AND :2": KeyRange([ONE], low=ONE, high=TWO),
    "((p = :1) AND s = :2)": KeyRange([ONE], low=TWO, high=TWO),
}
IN_KEYS = "KeyConditionExpression"
NOT_RANGES = {
    "s = :1": "Query condition missed key schema element: p",
    "p = :1 AND n = :1": "Query condition missed key schema element: s",
    "p > :1": "Query key condition not supported",
    "p = :x": "One or more parameter values were invalid: Condition parameter type does not match"
    " schema type",
    "p = :1 OR s = :1": f"Invalid operator used in {IN_KEYS}: OR",
    "p = :1 AND contains(s, :1)": f"Invalid operator used in {IN_KEYS}: contains",
    "p = :1 AND p = :2": f"Invalid {IN_KEYS}: {IN_KEYS}s must only contain one condition per key",
    "p.a = :1": f"Invalid {IN_KEYS}: {IN_KEYS}s cannot have conditions on nested attributes",
    "p = s": f"Invalid condition in {IN_KEYS}: Multiple attribute names used in one condition",
}


@pytest.mark.parametrize(("text", "expected"), RANGES.items())
def test_key_condition_translates_to_sort_key_range(text: str, expected: KeyRange) -> None:
    condition = key_condition(parse_key_condition(text, placeholders()))
    assert condition.range(NUMBERS) == expected


def test_begins_with_condition_is_translated_to_a_key_prefix_range() -> None:
    root = parse_key_condition("p = :1 AND begins_with(s, :x)", placeholders())
    condition = key_condition(root)
    assert condition.range(STRINGS) == KeyRange([ONE], prefix={"S": "x"})


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("text", "expected"), NOT_RANGES.items())
def test_key_condition_that_is_not_a_key_range_is_rejected(text: str, expected: str) -> None:
    def read() -> None:
        key_condition(parse_key_condition(text, placeholders())).range(NUMBERS)

    assert refusal(read) == expected


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_unused_placeholders_are_rejected() -> None:
    used = Placeholders({"#n": "n", "#a": "a"}, {":1": ONE, ":2": TWO})
    parse_condition("#n = :1", used)
    unused = "Value provided in ExpressionAttribute%s unused in expressions: keys: {%s}"
    assert refusal(used.check_all_used) == unused % ("Names", "#a")
    parse_projection("#a", used)
    message = refusal(used.check_all_used)
    assert (
        message == "Value provided in ExpressionAttributeValues unused in expressions: keys: {:2}"
    )
    parse_condition("n = :2", used)
    used.check_all_used()


NO_KEY = "%s contains invalid key: Syntax error; key: "
PLACEHOLDERS: list[tuple[Any, Any, str]] = [
    ({}, None, "ExpressionAttributeNames must not be empty"),
    (None, {}, "ExpressionAttributeValues must not be empty"),
    (
        {"#a-b": "a"},
        None,
        NO_KEY % "ExpressionAttributeNames" + '"#a-b"',
    ),
    (None, {"v": ONE}, NO_KEY % "ExpressionAttributeValues" + '"v"'),
    (
        None,
        {":v": {"NS": ["1", "1"]}},
        "ExpressionAttributeValues contains invalid value: Input collection contains duplicates for"
        " key :v",
    ),
]


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("names", "values", "expected"), PLACEHOLDERS)
def test_invalid_placeholders_are_rejected(names: Any, values: Any, expected: str) -> None:
    assert refusal(check_placeholders, names, values) == expected


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_mixing_expression_and_legacy_parameters_is_rejected() -> None:
    def check(**request: Any) -> str:
        expressions = ["ProjectionExpression", "ConditionExpression"]
        return refusal(check_parameters, request, expressions, ["Expected"])

    assert check(ConditionExpression="a", Expected={}) == (
        "Can not use both expression and non-expression parameters in the same request:"
        " Non-expression parameters: {Expected} Expression parameters: {ConditionExpression}"
    )
    assert check(ExpressionAttributeNames={}) == (
        "ExpressionAttributeNames can only be specified when using expressions"
    )
    assert check(ExpressionAttributeValues={}, ProjectionExpression="a") == (
        "ExpressionAttributeValues can only be specified when using expressions:"
        " ConditionExpression is null"
    )


def test_repeated_update_expression_uses_the_names_and_values_of_each_request() -> None:
    for name, text in (("a", "first"), ("a", "second"), ("b", "third")):
        placeholders = Placeholders({"#n": name, "#unused": "c"}, {":v": {"S": text}})
        update = parse_update("SET #n.x = :v", placeholders)
        assert update.apply({name: {"M": {}}}) == {name: {"M": {"x": {"S": text}}}}
        assert (placeholders.nested, list(placeholders.unused_names)) == ({name}, ["#unused"])
