"""Parses a SearchConditionExpression, and checks it against the search schema of an index."""

from collections.abc import Iterator
from typing import Final

from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.expressions.conditions import Condition, parse_condition
from kvorum.dynamodb.operations.expressions.parser import OperatorCall
from kvorum.dynamodb.operations.expressions.placeholders import Placeholders
from kvorum.dynamodb.operations.schema.attribute_values import Value, type_of
from kvorum.dynamodb.operations.store.index_types import IndexKeys

PARAMETER: Final = "SearchConditionExpression"
_LOGICAL: Final = ("AND", "OR", "NOT")
_ORDERING: Final = ("<", "<=", ">", ">=", "BETWEEN")
_ALLOWED: Final = (*_ORDERING, "=", "<>", "IN", "attribute_exists", "attribute_not_exists")


def parse_search_condition(text: str, placeholders: Placeholders) -> Condition:
    """Parse a condition, and validate it as far as possible without its index."""
    condition = parse_condition(text, placeholders, PARAMETER)
    for test in _tests(condition.root):
        paths = [operand for operand in test.operands if isinstance(operand, tuple)]
        calls = [test, *[one for one in test.operands if isinstance(one, OperatorCall)]]
        if refused := [call.name for call in calls if call.name not in _ALLOWED]:
            fault = f"The function is not allowed in a search condition; function: {refused[0]}"
        elif any(len(path) > 1 for path in paths):
            fault = f"{PARAMETER} cannot have conditions on nested attributes"
        elif not paths:
            fault = f"Invalid condition in {PARAMETER}: No attribute names used in a condition"
        elif len(paths) > 1:
            fault = (
                f"Invalid condition in {PARAMETER}: Multiple attribute names used in one condition"
            )
        else:
            continue
        raise invalid(f"Invalid {PARAMETER}: {fault}")
    return condition


def search_key(condition: Condition | None, index: IndexKeys) -> Value | None:
    """Return the value of the index's HASH attribute, if it has one. Raises ``Failure``."""
    assert index.vector is not None
    key = _hash_value(condition, index.schema.names[0]) if index.schema.hashes else None
    types = dict([*index.schema.hashes, *index.vector.filters])
    for test in _tests(condition.root) if condition else ():
        name = _attribute_of(test)
        if name not in types:
            raise invalid(
                f"{PARAMETER} must not contain any attributes that is not in SearchSchema. Invalid"
                f" attribute: {name}"
            )
        if test.name in _ORDERING and types[name] != "N":
            raise invalid(
                f"{PARAMETER} allows this operator only on Number (N) attributes; operator:"
                f" {test.name}, attribute: {name}, attribute type: {types[name]}"
            )
        for value in _values_of(test):
            if types[name] not in value:
                raise invalid(
                    f"Type of '{name}' attribute in {PARAMETER} ({type_of(value)}) does not match"
                    f" type in search schema ({types[name]})"
                )
    return key


def _hash_value(condition: Condition | None, name: str) -> Value:
    if condition is None:
        raise invalid(f"{PARAMETER} must be provided when SearchSchema has a HASH key")
    tests = [test for test in _tests(condition.root) if _attribute_of(test) == name]
    required = list(_tests(condition.root, ("AND",)))
    if not tests:
        raise invalid(f"{PARAMETER} must have all HASH attributes in configured SearchSchema")
    if any(test.name != "=" or test not in required for test in tests):
        raise invalid(
            f"{PARAMETER} must use = on the HASH attribute, not inside OR or NOT; HASH attribute:"
            f" {name}"
        )
    if len(tests) > 1:
        raise invalid(
            f"{PARAMETER} must contain only one condition on the HASH attribute; to search more"
            " than one HASH value, make one SearchVectors call for each value"
        )
    return _values_of(tests[0])[0]


def _tests(call: OperatorCall, through: tuple[str, ...] = _LOGICAL) -> Iterator[OperatorCall]:
    """Yield the parts of a condition that the operators in ``through`` join, from left to right."""
    if call.name not in through:
        yield call
        return
    for operand in call.operands:
        assert isinstance(operand, OperatorCall)
        yield from _tests(operand, through)


def _attribute_of(test: OperatorCall) -> str:
    return next(str(operand[0]) for operand in test.operands if isinstance(operand, tuple))


def _values_of(test: OperatorCall) -> list[Value]:
    return [operand for operand in test.operands if isinstance(operand, dict)]
