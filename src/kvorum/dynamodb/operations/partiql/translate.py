"""Parsed PartiQL statements, and their translation to DynamoDB expressions.

A statement either reads one table or index, or writes a single item whose full primary key it
specifies.
"""

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.expressions.conditions import Condition
from kvorum.dynamodb.operations.expressions.document_paths import value_at
from kvorum.dynamodb.operations.expressions.key_conditions import joined_by
from kvorum.dynamodb.operations.expressions.parser import Operand, OperatorCall, Path
from kvorum.dynamodb.operations.expressions.updates import UpdateAction
from kvorum.dynamodb.operations.schema.attribute_values import Item, Value

PARTITIONS_MAX: Final = 50


class Statement(NamedTuple):
    """A parsed statement. ``kind`` is its first keyword, for example "SELECT"."""

    kind: str
    table: str
    index_name: str = ""
    columns: tuple[Path, ...] = ()  # Empty for ``SELECT *``.
    where: Condition | None = None
    # The ORDER BY clause, as pairs of a key attribute and whether the order is descending.
    order: tuple[tuple[str, bool], ...] = ()
    item: Item | None = None
    changes: tuple[UpdateAction, ...] = ()
    returning: str = "NONE"  # The RETURNING clause, as a ReturnValues value of UpdateItem.

    def row(self, item: Item) -> Item:
        """Return the selected columns of an item. The column for the path ``a.b`` is named "b"."""
        if not self.columns:
            return item
        row = {}
        for path in self.columns:
            value = value_at(item, path)
            if value is not None:
                row[_column(path)] = value
        return row

    def attributes(self, projected: Collection[str]) -> list[str]:
        """Return the attributes to read from an index that includes only ``projected``."""
        columns = [str(path[0]) for path in self.columns] or projected
        tested = [name for name in self.tested_attributes if name in projected]
        return list(dict.fromkeys([*columns, *tested]))

    @property
    def tested_attributes(self) -> list[str]:
        """The top-level attributes that the WHERE clause uses."""
        return [str(name) for name in self.where.attributes] if self.where else []

    def key(self, names: list[str]) -> Item:
        """Return the primary key that WHERE specifies. Raises ``Failure`` if it is incomplete."""
        equal: Item = {}
        for test in self._tests():
            path, value = test.operands[0], test.operands[-1]
            if test.name == "=" and isinstance(path, tuple) and isinstance(value, dict):
                equal[str(path[0]) if len(path) == 1 else ""] = value
        if not all(name in equal for name in names):
            raise invalid(
                "Where clause does not contain a mandatory equality on all key attributes"
            )
        return {name: equal[name] for name in names}

    def partitions(self, partition_key: str, sort_key: str | None) -> list[OperatorCall] | None:
        """Return a key condition for each partition key that WHERE allows, or None for all keys.

        The items that these conditions select must still be filtered by the WHERE clause.
        """
        tests = self._tests()
        values = next(filter(None, (values_of(partition_key, test) for test in tests)), None)
        if values is None:
            return None
        if len(values) > PARTITIONS_MAX:
            raise invalid(f"A statement can name at most {PARTITIONS_MAX} partition keys")
        narrower = [test for test in tests if _is_range_of(sort_key, test)][:1]
        return [
            OperatorCall("AND", (OperatorCall("=", ((partition_key,), value)), *narrower))
            for value in values
        ]

    def _tests(self) -> list[OperatorCall]:
        return [] if self.where is None else joined_by("AND", self.where.root)


class Expressions:
    """Formats conditions and updates as expressions, and collects their placeholders."""

    def __init__(self) -> None:
        self.names: dict[str, str] = {}
        self.values: dict[str, Value] = {}
        self._known: dict[str, str] = {}

    def update(self, changes: Iterable[UpdateAction]) -> str:
        """Format update actions as an UpdateExpression."""
        clauses: dict[str, list[str]] = {}
        for change in changes:
            clause, path, operand = change.clause, change.path, change.operand
            text = self.text(path)
            if operand is not None:
                text += (" = " if clause == "SET" else " ") + self.text(operand)
            clauses.setdefault(clause, []).append(text)
        return " ".join(f"{clause} {', '.join(texts)}" for clause, texts in clauses.items())

    def text(self, operand: Operand) -> str:
        """Format a path, a value or a condition."""
        if isinstance(operand, tuple):
            parts = [f"[{part}]" if isinstance(part, int) else self._name(part) for part in operand]
            return ".".join(parts).replace(".[", "[")
        if isinstance(operand, dict):
            placeholder = f":{len(self.values)}"
            self.values[placeholder] = operand
            return placeholder
        assert isinstance(operand, OperatorCall)
        name, operands = operand.name, operand.operands
        if len(operands) == 1 and name in ("AND", "OR"):
            return self.text(operands[0])
        texts = [self._inner(child, name) for child in operands]
        if name == "NOT":
            return f"NOT {texts[0]}"
        if name == "BETWEEN":
            return f"{texts[0]} BETWEEN {texts[1]} AND {texts[2]}"
        if name == "IN":
            return f"{texts[0]} IN ({', '.join(texts[1:])})"
        return f" {name} ".join(texts) if not name[0].islower() else f"{name}({', '.join(texts)})"

    def _inner(self, operand: Operand, around: str) -> str:
        """Format an operand, in parentheses if its precedence is lower than that of ``around``."""
        text = self.text(operand)
        looser = ("OR",) if around == "AND" else ("AND", "OR") if around == "NOT" else ()
        return f"({text})" if isinstance(operand, OperatorCall) and operand.name in looser else text

    def _name(self, name: str) -> str:
        placeholder = self._known.get(name)
        if placeholder is None:
            placeholder = self._known[name] = f"#{len(self.names)}"
            self.names[placeholder] = name
        return placeholder


def _column(path: Path) -> str:
    last = max(position for position, part in enumerate(path) if isinstance(part, str))
    return str(path[last]) + "".join(f"[{index}]" for index in path[last + 1 :])


def values_of(name: str, test: OperatorCall) -> list[Value]:
    """Return the values that a condition allows for an attribute, or [] if it lists none."""
    values: list[Value] = []
    for alternative in joined_by("OR", test):
        if alternative.name not in ("=", "IN") or alternative.operands[0] != (name,):
            return []
        for value in alternative.operands[1:]:
            if not isinstance(value, dict):
                return []
            if value not in values:
                values.append(value)
    return values


def _is_range_of(name: str | None, test: OperatorCall) -> bool:
    """Return whether a condition confines a sort key to a range."""
    return (
        test.operands[0] == (name,)
        and test.name in ("=", "<", "<=", ">", ">=", "BETWEEN", "begins_with")
        and all(isinstance(value, dict) for value in test.operands[1:])
    )
