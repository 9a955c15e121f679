"""DynamoDB's legacy parameters, such as Expected and AttributeUpdates, which predate expressions.

They are converted to the same conditions, updates and projections as expressions. Each function
takes a parameter in the API's JSON form, and raises ``Failure`` if it is invalid.
"""

from typing import Any, Final

from kvorum.dynamodb.operations.errors import (
    INVALID_PARAMETER,
    Failure,
    invalid,
    invalid_parameter,
    malformed,
)
from kvorum.dynamodb.operations.expressions.conditions import Condition
from kvorum.dynamodb.operations.expressions.document_paths import Projection
from kvorum.dynamodb.operations.expressions.key_conditions import KeyCondition, KeyTest
from kvorum.dynamodb.operations.expressions.parser import OperatorCall
from kvorum.dynamodb.operations.expressions.updates import ItemUpdate, UpdateAction
from kvorum.dynamodb.operations.schema import comparisons
from kvorum.dynamodb.operations.schema.attribute_values import (
    SETS,
    Value,
    check_name,
    checked,
    type_of,
)

_EXPRESSION_OPERATORS: Final = {
    "EQ": "=", "NE": "<>", "LT": "<", "LE": "<=", "GT": ">", "GE": ">=", "BETWEEN": "BETWEEN",
    "IN": "IN", "NULL": "attribute_not_exists", "NOT_NULL": "attribute_exists",
    "CONTAINS": "contains", "NOT_CONTAINS": "contains", "BEGINS_WITH": "begins_with",
}  # fmt: skip
_OPERAND_COUNTS: Final = {"NULL": 0, "NOT_NULL": 0, "BETWEEN": 2}
_KEY_OPERATORS: Final = ("EQ", "LE", "LT", "GE", "GT", "BEGINS_WITH", "BETWEEN")


def _malformed_parameter(message: str) -> Failure:
    return malformed(f"{INVALID_PARAMETER}{message}")


def filter_condition(conditions: dict[str, Any], operator: str | None) -> Condition:
    """Convert a QueryFilter or ScanFilter and its ConditionalOperator to a condition."""
    return _joined([_test(name, condition) for name, condition in conditions.items()], operator)


def expected_condition(expected: dict[str, Any], operator: str | None) -> Condition:
    """Convert Expected and its ConditionalOperator to a condition."""
    return _joined(
        [_expected_test(name, expectation) for name, expectation in expected.items()], operator
    )


def _joined(tests: list[OperatorCall], operator: str | None) -> Condition:
    if operator and len(tests) < 2:
        raise malformed(
            "ConditionalOperator can only be used when Filter or Expected has two or more elements"
            if tests
            else "ConditionalOperator cannot be used without Filter or Expected"
        )
    inner = [
        operand for test in tests for operand in test.operands if isinstance(operand, OperatorCall)
    ]
    return Condition(OperatorCall(operator or "AND", tuple(tests)), [*tests, *inner])


def _expected_test(name: str, expected: dict[str, Any]) -> OperatorCall:
    """Convert one entry of Expected, which uses either a ComparisonOperator or Value and Exists."""
    check_name(name)
    comparison, values = expected.get("ComparisonOperator"), expected.get("AttributeValueList")
    value, exists = expected.get("Value"), expected.get("Exists")
    if values is not None and value is not None:
        fault = "Value and AttributeValueList cannot be used together"
    elif comparison is not None and exists is not None:
        fault = "Exists and ComparisonOperator cannot be used together"
    elif comparison is not None:
        if values is None and value is None and _OPERAND_COUNTS.get(comparison, 1):
            fault = (
                f"Value or AttributeValueList must be used with ComparisonOperator: {comparison}"
            )
        else:
            operands = values if value is None else [value]
            return _test(
                name, {"ComparisonOperator": comparison, "AttributeValueList": operands or []}
            )
    elif values is not None:
        fault = "AttributeValueList can only be used with a ComparisonOperator"
    elif exists is False:
        if value is None:
            return OperatorCall("attribute_not_exists", ((name,),))
        fault = "Value cannot be used when Exists is false"
    elif value is not None:
        return OperatorCall("=", ((name,), checked(value)))
    else:
        fault = f"Value must be provided when Exists is {'true' if exists else 'null'}"
    raise _malformed_parameter(f"{fault} for Attribute: {name}")


def _test(name: str, condition: dict[str, Any]) -> OperatorCall:
    """Convert a legacy condition on one attribute to an expression tree."""
    check_name(name)
    operator, values = _checked_condition(condition)
    test = OperatorCall(_EXPRESSION_OPERATORS[operator], ((name,), *values))
    if operator != "NOT_CONTAINS":
        return test
    return OperatorCall(
        "AND", (OperatorCall("attribute_exists", ((name,),)), OperatorCall("NOT", (test,)))
    )


def _checked_condition(condition: dict[str, Any]) -> tuple[str, list[Value]]:
    operator: str = condition["ComparisonOperator"]
    values = [checked(value) for value in condition.get("AttributeValueList") or []]
    if len(values) != _OPERAND_COUNTS.get(operator, 1) and (operator != "IN" or not values):
        raise _malformed_parameter(
            f"Invalid number of argument(s) for the {operator} ComparisonOperator"
        )
    kinds = [type_of(value) for value in values]
    if len(set(kinds)) > 1:
        raise _malformed_parameter("AttributeValues inside AttributeValueList must be of same type")
    allowed = ("S", "B") if operator == "BEGINS_WITH" else comparisons.ORDERED
    if operator not in ("EQ", "NE") and kinds and kinds[0] not in allowed:
        raise _malformed_parameter(
            f"ComparisonOperator {operator} is not valid for {kinds[0]} AttributeValue type"
        )
    if operator == "BETWEEN" and comparisons.less(values[1], values[0]):
        raise malformed(
            "The BETWEEN condition was provided a range where the lower bound is greater than the"
            " upper bound"
        )
    return operator, values


def key_condition(conditions: dict[str, Any]) -> KeyCondition:
    """Convert the KeyConditions parameter."""
    tests = {}
    for name, condition in conditions.items():
        operator, values = _checked_condition(condition)
        if operator not in _KEY_OPERATORS:
            raise invalid("Attempted conditional constraint is not an indexable operation")
        tests[name] = KeyTest(_EXPRESSION_OPERATORS[operator], values)
    return KeyCondition(tests)


def attribute_updates(updates: dict[str, Any]) -> ItemUpdate:
    """Convert the AttributeUpdates parameter to an update."""
    return ItemUpdate(
        [_change(name, update) for name, update in updates.items()],
        mismatch="Type mismatch for attribute to update",
    )


def _change(name: str, update: dict[str, Any]) -> UpdateAction:
    check_name(name)
    action, value = update.get("Action") or "PUT", update.get("Value")
    if value is None:
        if action != "DELETE":
            raise invalid_parameter(
                "Only DELETE action is allowed when no attribute value is specified"
            )
        return UpdateAction("REMOVE", (name,), None)
    kind = type_of(checked(value))
    if action == "DELETE" and kind not in SETS:
        raise invalid_parameter(f"DELETE action with value is not supported for the type {kind}")
    if action == "ADD" and kind not in (*SETS, "N", "L"):
        raise invalid_parameter(f"ADD action is not supported for the type {kind}")
    return UpdateAction("SET" if action == "PUT" else action, (name,), value)


def attributes_to_get(names: list[str]) -> Projection:
    """Convert the AttributesToGet parameter to a projection."""
    seen: dict[str, None] = {}
    for name in names:
        check_name(name)
        if name in seen:
            raise invalid_parameter(f"Duplicate value in attribute name: {name}")
        seen[name] = None
    return Projection((name,) for name in names)
