"""Validates and evaluates ConditionExpression and FilterExpression."""

from typing import Final

from kvorum.dynamodb.operations.expressions.document_paths import format_path, value_at
from kvorum.dynamodb.operations.expressions.parser import (
    ExpressionInvalid,
    Operand,
    OperatorCall,
    read_condition,
)
from kvorum.dynamodb.operations.expressions.placeholders import (
    Placeholders,
    check_counts,
    invalid_expression,
    wrong_type,
)
from kvorum.dynamodb.operations.schema import comparisons
from kvorum.dynamodb.operations.schema.attribute_values import TYPES, Item, Value, type_of

OPERANDS_OF_IN_MAX: Final = 100
_COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=")
_ORDERING: Final = ("<", "<=", ">", ">=", "BETWEEN")
_DISTINCT: Final = (*_COMPARISONS, "BETWEEN", "IN", "begins_with", "contains")


class Condition:
    """A condition whose placeholders have been resolved.

    ``calls`` lists all operators and functions in the tree.
    """

    __slots__ = ("calls", "root")

    def __init__(self, root: OperatorCall, calls: list[OperatorCall]) -> None:
        self.root = root
        self.calls = calls

    @property
    def attributes(self) -> list[str]:
        """The names of the top-level attributes that the condition refers to."""
        operands = [operand for call in self.calls for operand in call.operands]
        return list(dict.fromkeys(str(path[0]) for path in operands if isinstance(path, tuple)))

    def holds(self, item: Item) -> bool:
        """Return whether an item meets the condition. Pass ``{}`` if the item does not exist."""
        return _holds(self.root, item)


def parse_condition(
    text: str, placeholders: Placeholders, parameter: str = "ConditionExpression"
) -> Condition:
    """Parse and validate a condition. Raises ``Failure``, whose message names ``parameter``."""
    try:
        return Condition(*bound_condition(read_condition(text), placeholders))
    except ExpressionInvalid as error:
        raise invalid_expression(parameter, error) from error


def bound_condition(
    tree: Operand, placeholders: Placeholders
) -> tuple[OperatorCall, list[OperatorCall]]:
    """Resolve a condition's placeholders, and validate the condition.

    Return the root of the expression tree, and all operators and functions in the tree. Raises
    ``ExpressionInvalid``.
    """
    calls: list[OperatorCall] = []
    root = placeholders.operand(tree, calls)
    assert isinstance(root, OperatorCall)
    check_counts(calls)
    for call in calls:
        _check_distinct(call)
    for call in calls:
        _check_types(call)
    return root, calls


def _check_distinct(call: OperatorCall) -> None:
    first = call.operands[0]
    if call.name in _DISTINCT and isinstance(first, tuple) and first in call.operands[1:]:
        raise ExpressionInvalid(
            "The first operand must be distinct from the remaining operands for this operator or"
            f" function; operator: {call.name}, first operand: {format_path(first)}"
        )


def _check_types(call: OperatorCall) -> None:
    """Reject a call whose constant operands are invalid for its operator or function."""
    name = call.name
    kinds = [_known_type(operand) for operand in call.operands]
    check_order(call)
    if name == "size" and kinds[0] in ("N", "BOOL", "NULL"):
        raise wrong_type(name, kinds[0])
    if name == "IN" and len(kinds) - 1 > OPERANDS_OF_IN_MAX:
        raise ExpressionInvalid(
            "The IN operator is provided with too many operands; number of operands:"
            f" {len(kinds) - 1}"
        )
    if name == "attribute_type":
        _check_type_name(call.operands[1])
    if name == "BETWEEN":
        _check_bounds(call.operands[1], call.operands[2])


def check_order(call: OperatorCall) -> None:
    """Reject operands whose type cannot be ordered, or cannot be used with ``begins_with``."""
    name = call.name
    if name not in _ORDERING and name != "begins_with":
        return
    allowed = comparisons.ORDERED if name in _ORDERING else ("S", "B")
    for operand in call.operands:
        kind = _known_type(operand)
        if kind and kind not in allowed:
            raise wrong_type(name, kind)


def _known_type(operand: Operand) -> str:
    if isinstance(operand, OperatorCall):
        return "N" if operand.name == "size" else ""
    return type_of(operand) if isinstance(operand, dict) else ""


def _check_type_name(operand: Operand) -> None:
    if not isinstance(operand, dict):
        raise ExpressionInvalid(
            "Operator or function requires a value; operator or function: attribute_type"
        )
    if "S" not in operand:
        raise wrong_type("attribute_type", type_of(operand))
    if operand["S"] not in TYPES:
        raise ExpressionInvalid(
            f"Invalid attribute type name found; type: {operand['S']}, valid types:"
            " {B,NULL,SS,BOOL,L,BS,N,NS,S,M}"
        )


def _check_bounds(low: Operand, high: Operand) -> None:
    if not isinstance(low, dict) or not isinstance(high, dict):
        return
    if type_of(low) != type_of(high):
        fault = "same data type for lower and upper bounds"
    elif comparisons.less(high, low):
        fault = "upper bound to be greater than or equal to lower bound"
    else:
        return
    raise ExpressionInvalid(
        f"The BETWEEN operator requires {fault}; lower bound operand: AttributeValue:"
        f" {_format_value(low)}, upper bound operand: AttributeValue: {_format_value(high)}"
    )


def _format_value(value: Value) -> str:
    ((kind, content),) = value.items()
    return f"{{{kind}:{content}}}"


def _holds(call: Operand, item: Item) -> bool:
    assert isinstance(call, OperatorCall)
    name, operands = call.name, call.operands
    if name in ("AND", "OR"):
        for operand in operands:
            if _holds(operand, item) == (name == "OR"):
                return name == "OR"
        return name == "AND"
    if name == "NOT":
        return not _holds(operands[0], item)
    return meets(name, [_value(operand, item) for operand in operands])


def _value(operand: Operand, item: Item) -> Value | None:
    if isinstance(operand, dict):
        return operand
    if isinstance(operand, tuple):
        return value_at(item, operand)
    assert isinstance(operand, OperatorCall)
    return comparisons.size(_value(operand.operands[0], item))


def meets(name: str, values: list[Value | None]) -> bool:
    """Evaluate a comparison or function. None in ``values`` stands for a missing attribute."""
    first = values[0]
    second = values[1] if len(values) > 1 else None
    match name:
        case "=":
            return comparisons.equal(first, second)
        case "<>":
            return not comparisons.equal(first, second)
        case "<" | "<=":
            return comparisons.less(first, second, name == "<=")
        case ">" | ">=":
            return comparisons.less(second, first, name == ">=")
        case "BETWEEN":
            return comparisons.less(second, first, True) and comparisons.less(
                first, values[2], True
            )
        case "IN":
            return any(comparisons.equal(first, candidate) for candidate in values[1:])
        case "attribute_exists":
            return first is not None
        case "attribute_not_exists":
            return first is None
        case "attribute_type":
            return first is not None and second is not None and second.get("S") == type_of(first)
        case "begins_with":
            return comparisons.begins_with(first, second)
        case _:
            return comparisons.contains(first, second)
