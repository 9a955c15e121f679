"""Resolves the placeholders ``#name`` and ``:value`` in the expressions of a request."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from kvorum.dynamodb.operations.errors import Failure, invalid, malformed
from kvorum.dynamodb.operations.expressions.parser import (
    ExpressionInvalid,
    Operand,
    OperatorCall,
    Path,
)
from kvorum.dynamodb.operations.schema.attribute_values import Value, check_name, checked, size_of

_NAME: Final = re.compile(r"#[A-Za-z0-9_]+")
_VALUE: Final = re.compile(r":[A-Za-z0-9_]+")
PLACEHOLDER_BYTES_MAX: Final = 255
VALUES_BYTES_MAX: Final = 2 << 20  # Limit on the total size of ExpressionAttributeValues.

# The number of operands of each function.
_OPERAND_COUNTS: Final = {
    "attribute_exists": 1, "attribute_not_exists": 1, "size": 1, "attribute_type": 2,
    "begins_with": 2, "contains": 2, "if_not_exists": 2, "list_append": 2,
}  # fmt: skip
_PATH_FUNCTIONS: Final = (
    "attribute_exists",
    "attribute_not_exists",
    "attribute_type",
    "if_not_exists",
)


class Placeholders:
    """The placeholders of one request, with a record of which ones have been used."""

    __slots__ = ("names", "nested", "unused_names", "unused_values", "values")

    def __init__(self, names: dict[str, str] | None, values: dict[str, Value] | None) -> None:
        self.names = names or {}
        self.values = values or {}
        self.unused_names = dict.fromkeys(self.names)
        self.unused_values = dict.fromkeys(self.values)
        # The top-level attributes that an expression uses as a map or list, such as "a" in "a.b".
        self.nested: set[str] = set()

    def path(self, path: Path) -> Path:
        """Substitute the name placeholders in a path. Raises ``ExpressionInvalid``."""
        path = tuple(
            [self._name(part) if type(part) is str and part[0] == "#" else part for part in path]
        )
        if len(path) > 1:
            self.nested.add(str(path[0]))
        return path

    def _name(self, placeholder: str) -> str:
        name = self.names.get(placeholder)
        if name is None:
            raise ExpressionInvalid(
                "An expression attribute name used in the document path is not defined; attribute"
                f" name: {placeholder}"
            )
        self.unused_names.pop(placeholder, None)
        return name

    def operand(self, operand: Operand, calls: list[OperatorCall]) -> Operand:
        """Substitute all placeholders in an operand.

        The operand's operators and functions are appended to ``calls``. Raises
        ``ExpressionInvalid``.
        """
        if isinstance(operand, tuple):
            return self.path(operand)
        if isinstance(operand, str):
            value = self.values.get(operand)
            if value is None:
                raise ExpressionInvalid(
                    "An expression attribute value used in expression is not defined; attribute"
                    f" value: {operand}"
                )
            self.unused_values.pop(operand, None)
            return value
        if isinstance(operand, OperatorCall):
            operands = []
            for child in operand.operands:
                operands.append(self.operand(child, calls))
            operand = OperatorCall(operand.name, tuple(operands))
            calls.append(operand)
        return operand

    def check_all_used(self) -> None:
        """Reject the request if it defines a placeholder that no expression uses."""
        for kind, unused in (("Names", self.unused_names), ("Values", self.unused_values)):
            if unused:
                raise malformed(
                    f"Value provided in ExpressionAttribute{kind} unused in expressions: keys:"
                    f" {{{', '.join(unused)}}}"
                )


def check_placeholders(
    names: dict[str, str] | None, values: dict[str, Value] | None, size: int | None = None
) -> None:
    """Validate the placeholders of a request, and normalize their values in place.

    ``size`` is the length of the request, if it is known. The values cannot be larger.
    """
    if names is not None:
        _check_placeholder_syntax("ExpressionAttributeNames", names, _NAME)
        for placeholder, name in names.items():
            if not name:
                raise malformed(
                    "ExpressionAttributeNames contains invalid value: Empty attribute name for key"
                    f" {placeholder}"
                )
            check_name(name)
    if values is not None:
        _check_placeholder_syntax("ExpressionAttributeValues", values, _VALUE)
        for placeholder, value in values.items():
            try:
                checked(value)
            except Failure as failure:
                kind = malformed if failure.is_malformed else invalid
                located = kind(
                    f"ExpressionAttributeValues contains invalid value: {failure.message} for key"
                    f" {placeholder}"
                )
                # ``with_error_count`` needs the cause, which "from" does not set in compiled code.
                located.__cause__ = failure
                raise located from failure
        may_be_large = size is None or size > VALUES_BYTES_MAX
        if may_be_large and size_of(values, VALUES_BYTES_MAX) > VALUES_BYTES_MAX:
            raise malformed("ExpressionAttributeValues exceeds max size")


def _check_placeholder_syntax(
    parameter: str, placeholders: Iterable[str], pattern: re.Pattern[str]
) -> None:
    if not placeholders:
        raise malformed(f"{parameter} must not be empty")
    for placeholder in placeholders:
        if len(placeholder) > PLACEHOLDER_BYTES_MAX:
            raise malformed(
                f"{parameter} contains invalid key: The expression attribute map contains a key"
                " that is too long"
            )
        if pattern.fullmatch(placeholder) is None:
            raise malformed(f'{parameter} contains invalid key: Syntax error; key: "{placeholder}"')


def check_parameters(
    request: Mapping[str, Any], expressions: Iterable[str], others: Iterable[str]
) -> None:
    """Reject expressions mixed with legacy parameters, and placeholders without expressions.

    ``expressions`` and ``others`` are the names of the operation's expression parameters and legacy
    parameters.
    """
    used_expressions = [name for name in expressions if request.get(name) is not None]
    used_legacy = [name for name in others if request.get(name) is not None]
    if "KeyConditions" in used_legacy and "KeyConditionExpression" not in used_expressions:
        # KeyConditions may be combined with a FilterExpression.
        used_legacy.remove("KeyConditions")
    if used_expressions and used_legacy:
        raise malformed(
            "Can not use both expression and non-expression parameters in the same request:"
            f" Non-expression parameters: {{{', '.join(used_legacy)}}}"
            f" Expression parameters: {{{', '.join(used_expressions)}}}"
        )
    if request.get("ExpressionAttributeNames") is not None and not used_expressions:
        raise malformed("ExpressionAttributeNames can only be specified when using expressions")
    with_values = [name for name in expressions if name != "ProjectionExpression"]
    if request.get("ExpressionAttributeValues") is not None and not set(used_expressions) & set(
        with_values
    ):
        missing = f": {' and '.join(with_values)} {'are' if len(with_values) > 1 else 'is'} null"
        raise malformed(
            "ExpressionAttributeValues can only be specified when using expressions"
            # DynamoDB's error message lists the missing expressions for read operations, but not
            # for writes.
            f"{missing if 'ProjectionExpression' in expressions else ''}"
        )


def check_counts(calls: Iterable[OperatorCall]) -> None:
    """Raise ``ExpressionInvalid`` if a function has the wrong number or kind of operands."""
    for call in calls:
        if len(call.operands) != _OPERAND_COUNTS.get(call.name, len(call.operands)):
            raise ExpressionInvalid(
                "Incorrect number of operands for operator or function; operator or function:"
                f" {call.name}, number of operands: {len(call.operands)}"
            )
    for call in calls:
        if call.name in _PATH_FUNCTIONS and not isinstance(call.operands[0], tuple):
            raise ExpressionInvalid(
                f"Operator or function requires a document path; operator or function: {call.name}"
            )


def wrong_type(function: str, kind: str) -> ExpressionInvalid:
    """Return the error for an operand of a type that an operator or function does not accept."""
    return ExpressionInvalid(
        "Incorrect operand type for operator or function; operator or function:"
        f" {function}, operand type: {kind}"
    )


def invalid_expression(parameter: str, error: ExpressionInvalid) -> Failure:
    """Return the API error for an invalid expression in the named parameter."""
    return malformed(f"Invalid {parameter}: {error}")
