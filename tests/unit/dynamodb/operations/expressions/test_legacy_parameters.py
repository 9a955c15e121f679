"""Tests that legacy parameters such as ``Expected`` behave like the equivalent expressions."""

from typing import Any

import pytest

from kvorum.dynamodb.operations.expressions import legacy_parameters
from kvorum.dynamodb.operations.expressions.key_conditions import KeyRange
from kvorum.dynamodb.operations.schema.key_encoding import KeyAttribute, KeySchema
from tests.support.fakes.dynamodb import refusal

ONE, TWO, X = {"N": "1"}, {"N": "2"}, {"S": "x"}
TAGS: dict[str, Any] = {"SS": ["a", "b"]}
ITEM: dict[str, Any] = {"n": ONE, "s": {"S": "xyz"}, "tags": TAGS, "l": {"L": [ONE]}, "a.b": TWO}
NUMBERS = KeySchema((KeyAttribute("p", "N"),), (KeyAttribute("s", "N"),))
INVALID = "One or more parameter values were invalid: "


def condition(operator: str, *values: Any) -> dict[str, Any]:
    return {"ComparisonOperator": operator, "AttributeValueList": list(values)}


FILTER_CASES: list[tuple[str, dict[str, Any], bool]] = [
    ("n", condition("EQ", ONE), True),
    ("n", condition("NE", TWO), True),
    ("absent", condition("NE", TWO), True),
    ("n", condition("LT", TWO), True),
    ("n", condition("GE", TWO), False),
    ("n", condition("BETWEEN", ONE, TWO), True),
    ("n", condition("IN", TWO, ONE), True),
    ("absent", condition("NULL"), True),
    ("a.b", condition("NOT_NULL"), True),
    ("s", condition("CONTAINS", X), True),
    ("s", condition("NOT_CONTAINS", X), False),
    ("absent", condition("NOT_CONTAINS", X), False),
    ("s", condition("BEGINS_WITH", X), True),
]


@pytest.mark.parametrize(("name", "test", "expected"), FILTER_CASES)
def test_legacy_filter_evaluates_comparison_operators(
    name: str, test: dict[str, Any], expected: bool
) -> None:
    parsed = legacy_parameters.filter_condition({name: test}, None)
    assert parsed.holds(ITEM) is expected
    assert parsed.attributes == [name]


def test_legacy_expected_conditions_are_combined_by_the_conditional_operator() -> None:
    expected: dict[str, Any] = {"n": {"Value": ONE}, "s": {"Exists": False}}
    assert legacy_parameters.expected_condition(expected, "OR").holds(ITEM)
    assert not legacy_parameters.expected_condition(expected, None).holds(ITEM)
    assert legacy_parameters.expected_condition({}, None).holds(ITEM)


INVALID_EXPECTED: list[tuple[dict[str, Any], str]] = [
    ({}, "Value must be provided when Exists is null for Attribute: a"),
    ({"Exists": True}, "Value must be provided when Exists is true for Attribute: a"),
    ({"Exists": False, "Value": ONE}, "Value cannot be used when Exists is false for Attribute: a"),
    (
        {"Exists": True, **condition("EQ", ONE)},
        "Exists and ComparisonOperator cannot be used together for Attribute: a",
    ),
    (
        {"AttributeValueList": [ONE]},
        "AttributeValueList can only be used with a ComparisonOperator for Attribute: a",
    ),
    (
        condition("CONTAINS", X, X),
        "Invalid number of argument(s) for the CONTAINS ComparisonOperator",
    ),
    (condition("IN", X, ONE), "AttributeValues inside AttributeValueList must be of same type"),
    (
        condition("BEGINS_WITH", ONE),
        "ComparisonOperator BEGINS_WITH is not valid for N AttributeValue type",
    ),
]


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("expected", "message"), INVALID_EXPECTED)
def test_invalid_expected_parameter_is_rejected(expected: dict[str, Any], message: str) -> None:
    assert refusal(legacy_parameters.expected_condition, {"a": expected}, None) == INVALID + message


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_legacy_key_conditions_translate_to_key_range() -> None:
    conditions = {"p": condition("EQ", ONE), "s": condition("GT", TWO)}
    key_range = legacy_parameters.key_condition(conditions).range(NUMBERS)
    assert key_range == KeyRange([ONE], low=TWO, low_included=False)
    assert refusal(legacy_parameters.key_condition, {"p": condition("NE", ONE)}) == (
        "Attempted conditional constraint is not an indexable operation"
    )


def test_legacy_attribute_updates_change_top_level_attributes() -> None:
    update = legacy_parameters.attribute_updates(
        {
            "a.b": {"Value": X},
            "n": {"Action": "ADD", "Value": TWO},
            "l": {"Action": "ADD", "Value": {"L": [TWO]}},
            "tags": {"Action": "DELETE", "Value": {"SS": ["a"]}},
            "s": {"Action": "DELETE"},
        }
    )
    assert update.apply(ITEM) == {
        "a.b": X,
        "n": {"N": "3"},
        "l": {"L": [ONE, TWO]},
        "tags": {"SS": ["b"]},
    }
    assert refusal(update.apply, {"n": X}) == "Type mismatch for attribute to update"


INVALID_UPDATES: list[tuple[dict[str, Any], str]] = [
    ({"Action": "ADD"}, "Only DELETE action is allowed when no attribute value is specified"),
    ({"Action": "ADD", "Value": X}, "ADD action is not supported for the type S"),
    (
        {"Action": "DELETE", "Value": X},
        "DELETE action with value is not supported for the type S",
    ),
]


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("update", "message"), INVALID_UPDATES)
def test_invalid_attribute_updates_are_rejected(update: dict[str, Any], message: str) -> None:
    assert refusal(legacy_parameters.attribute_updates, {"a": update}) == INVALID + message


def test_legacy_parameters_reject_oversized_attribute_name() -> None:
    name = "x" * 65_536
    for call, argument in (
        (legacy_parameters.attributes_to_get, [name]),
        (legacy_parameters.attribute_updates, {name: {"Value": ONE}}),
    ):
        assert refusal(call, argument).startswith("Attribute name is too large")
    for call, comparison in (
        (legacy_parameters.expected_condition, {"Exists": False}),
        (legacy_parameters.filter_condition, condition("NULL")),
    ):
        assert refusal(call, {name: comparison}, None).startswith("Attribute name is too large")


def test_legacy_projection_treats_a_dotted_name_as_one_attribute() -> None:
    assert legacy_parameters.attributes_to_get(["a.b", "absent"]).of(ITEM) == {"a.b": TWO}
    assert refusal(legacy_parameters.attributes_to_get, ["a", "a"]) == (
        f"{INVALID}Duplicate value in attribute name: a"
    )
