"""Key conditions, which select the partition key and the range of sort keys that a Query reads."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from kvorum.dynamodb.operations.errors import invalid, invalid_parameter
from kvorum.dynamodb.operations.expressions.conditions import bound_condition, meets
from kvorum.dynamodb.operations.expressions.parser import (
    ExpressionInvalid,
    Operand,
    OperatorCall,
    read_condition,
)
from kvorum.dynamodb.operations.expressions.placeholders import Placeholders, invalid_expression
from kvorum.dynamodb.operations.schema.attribute_values import Item, Value, type_of
from kvorum.dynamodb.operations.schema.key_encoding import KeySchema, key_bytes
from kvorum.dynamodb.operations.store.index_maintenance import ATTRIBUTE_END, escaped

_MIRRORED: Final = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


class KeyRange(NamedTuple):
    """The range of items that a Query reads.

    A bound of None means that the range is open at that end. ``prefix`` is the operand of
    ``begins_with``. If the sort key has several attributes, ``equal`` holds the values of the
    leading attributes, and the bounds and the prefix apply to the next attribute.
    """

    partition: list[Value]
    low: Value | None = None
    low_included: bool = True
    high: Value | None = None
    high_included: bool = True
    prefix: Value | None = None
    equal: Sequence[Value] = ()

    def sort_keys(self, schema: KeySchema) -> tuple[bytes, bytes | None]:
        """Return the range as encoded sort keys of a table. An end of None means unbounded."""
        return self._bounds(schema.ranges[0].name) if schema.ranges else (b"", None)

    def entries(self, schema: KeySchema) -> tuple[bytes, bytes | None]:
        """Return the range as sort keys of ``index_position``. An end of None means unbounded."""
        if len(schema.ranges) == len(self.equal):
            return b"", None
        parts = zip(schema.ranges, self.equal, strict=False)
        before = b"".join(
            [
                escaped(key_bytes(attribute.name, value)) + ATTRIBUTE_END
                for attribute, value in parts
            ]
        )
        first, end = self._bounds(schema.ranges[len(self.equal)].name)
        low = before + escaped(first)
        high = end_of_prefix(before) if end is None else before + escaped(end)
        return low, high

    def _bounds(self, name: str) -> tuple[bytes, bytes | None]:
        if self.prefix is not None:
            first = key_bytes(name, self.prefix)
            return first, end_of_prefix(first)
        first, end = b"", None
        if self.low is not None:
            first = key_bytes(name, self.low) + (b"" if self.low_included else b"\0")
        if self.high is not None:
            end = key_bytes(name, self.high) + (b"\0" if self.high_included else b"")
        return first, end


def end_of_prefix(prefix: bytes) -> bytes | None:
    """Return the smallest key above all keys with this prefix, or None if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


class KeyTest(NamedTuple):
    """A condition on one key attribute: an operator or ``begins_with``, and its operands."""

    operator: str
    values: list[Value]


class KeyCondition:
    """The key conditions of a Query, by attribute name."""

    __slots__ = ("tests",)

    def __init__(self, tests: dict[str, KeyTest]) -> None:
        self.tests = tests

    def range(self, schema: KeySchema) -> KeyRange:
        """Return the range to read. Raises ``Failure`` if the conditions do not fit the schema."""
        keys, hashes = schema.names, len(schema.hashes)
        if not self.tests:
            raise invalid("Conditions can be of length 1 or 2 only")
        if len(self.tests) > len(keys):
            raise invalid(
                f"The number of query conditions ({len(self.tests)}) exceeds the number of key"
                f" attributes defined in the schema ({len(keys)})"
            )
        self._check_ranges(schema)
        for key in keys[: max(hashes, len(self.tests))]:
            if key not in self.tests:
                raise invalid(f"Query condition missed key schema element: {key}")
        tests = [self.tests[key] for key in keys[: len(self.tests)]]
        for attribute, test in zip(schema.attributes, tests, strict=False):
            if any(type_of(value) != attribute.kind for value in test.values):
                raise invalid_parameter("Condition parameter type does not match schema type")
        if any(test.operator != "=" for test in (*tests[:hashes], *tests[:-1])):
            raise invalid("Query key condition not supported")
        partition = [test.values[0] for test in tests[:hashes]]
        if len(tests) == hashes:
            return KeyRange(partition)
        equal = tuple([test.values[0] for test in tests[hashes:-1]])
        operator, values = tests[-1]
        value = values[0]
        if operator == "begins_with":
            return KeyRange(partition, prefix=value, equal=equal)
        if operator in ("=", "BETWEEN"):
            return KeyRange(partition, low=value, high=values[-1], equal=equal)
        if operator in ("<", "<="):
            included = operator == "<="
            return KeyRange(partition, high=value, high_included=included, equal=equal)
        return KeyRange(partition, low=value, low_included=operator == ">=", equal=equal)

    def _check_ranges(self, schema: KeySchema) -> None:
        """Reject a condition on a sort key attribute unless all earlier attributes use "="."""
        names = [attribute.name for attribute in schema.ranges]
        last = max(
            [position for position, name in enumerate(names) if name in self.tests], default=0
        )
        equal = [name for name, test in self.tests.items() if test.operator == "="]
        if missing := [name for name in names[:last] if name not in equal]:
            raise invalid(
                f"RANGE key attributes {', '.join(missing)} must have equality conditions specified"
                f" in the query because a condition is present on key attribute {names[last]}"
            )

    def holds(self, item: Item, keys: Iterable[str]) -> bool:
        """Return whether an item meets the conditions on these keys."""
        tests = [(item.get(key), self.tests[key]) for key in keys if key in self.tests]
        return all(meets(test.operator, [value, *test.values]) for value, test in tests)


def joined_by(operator: str, test: Operand) -> list[OperatorCall]:
    """Flatten nested uses of ``operator`` into a list of the conditions that they join."""
    assert isinstance(test, OperatorCall)
    if test.name != operator:
        return [test]
    return [condition for operand in test.operands for condition in joined_by(operator, operand)]


def parse_key_condition(text: str, placeholders: Placeholders) -> OperatorCall:
    """Parse a KeyConditionExpression into a tree. Raises ``Failure`` if it is invalid."""
    try:
        # Each part is validated separately, so that the first error in the text is the one
        # reported.
        parts = joined_by("AND", read_condition(text))
        tests = [bound_condition(part, placeholders)[0] for part in parts]
        return tests[0] if len(tests) == 1 else OperatorCall("AND", tuple(tests))
    except ExpressionInvalid as error:
        raise invalid_expression("KeyConditionExpression", error) from error


def key_condition(root: OperatorCall) -> KeyCondition:
    """Convert a parsed expression to conditions by key attribute. Raises ``Failure``."""
    tests: dict[str, KeyTest] = {}
    try:
        for call in joined_by("AND", root):
            name, test = _test(call)
            if name in tests:
                raise ExpressionInvalid(
                    "KeyConditionExpressions must only contain one condition per key"
                )
            tests[name] = test
    except ExpressionInvalid as error:
        raise invalid_expression("KeyConditionExpression", error) from error
    return KeyCondition(tests)


def _test(call: OperatorCall) -> tuple[str, KeyTest]:
    """Return the name of the attribute in a comparison, and the condition on that attribute."""
    if call.name not in _MIRRORED and call.name not in ("BETWEEN", "begins_with"):
        raise invalid(f"Invalid operator used in KeyConditionExpression: {call.name}")
    paths = [operand for operand in call.operands if isinstance(operand, tuple)]
    if any(len(path) > 1 for path in paths):
        raise ExpressionInvalid(
            "KeyConditionExpressions cannot have conditions on nested attributes"
        )
    if any(isinstance(operand, OperatorCall) for operand in call.operands):
        raise ExpressionInvalid("KeyConditionExpressions cannot contain nested operations")
    if len(paths) != 1:
        fault = (
            "Multiple attribute names used in one condition"
            if paths
            else "No key attribute specified"
        )
        raise invalid(f"Invalid condition in KeyConditionExpression: {fault}")
    operator = call.name
    if call.operands[0] is not paths[0]:
        if operator not in _MIRRORED:
            raise invalid("Invalid condition in KeyConditionExpression: No key attribute specified")
        operator = _MIRRORED[operator]
    values = [operand for operand in call.operands if isinstance(operand, dict)]
    return str(paths[0][0]), KeyTest(operator, values)
