"""Validates an UpdateExpression and applies it to an item.

All operands are evaluated against the item as it was before the update. The actions that write are
then applied in the order of their paths, so that elements beyond the end of a list are appended in
order. List elements are removed last, so that removals do not shift the indexes of other actions.
"""

from functools import lru_cache
from operator import itemgetter
from typing import Any, Final

from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.expressions.document_paths import Projection, Tree, member, value_at
from kvorum.dynamodb.operations.expressions.parser import (
    CACHED_LONG_EXPRESSIONS,
    SIZE_MAX,
    ExpressionInvalid,
    Operand,
    OperatorCall,
    Path,
    read_update,
)
from kvorum.dynamodb.operations.expressions.placeholders import (
    Placeholders,
    check_counts,
    invalid_expression,
    wrong_type,
)
from kvorum.dynamodb.operations.schema import numbers
from kvorum.dynamodb.operations.schema.attribute_values import (
    ITEM_BYTES_MAX,
    SETS,
    Item,
    Value,
    check_depth,
    in_order,
    size_of,
    size_of_value,
    type_of,
)

_LONG_NAMES: Final = {
    "S": "STRING", "N": "NUMBER", "B": "BINARY", "SS": "STRING_SET", "NS": "NUMBER_SET",
    "BS": "BINARY_SET", "M": "MAP", "L": "LIST", "BOOL": "BOOLEAN", "NULL": "NULL",
}  # fmt: skip


WRONG_OPERAND: Final = "An operand in the update expression has an incorrect data type"


class UpdateAction:
    """One action of an update, with its placeholders resolved. REMOVE has no operand."""

    __slots__ = ("clause", "operand", "path")

    def __init__(self, clause: str, path: Path, operand: Operand | None) -> None:
        self.clause = clause
        self.path = path
        self.operand = operand


class ItemUpdate:
    """The changes that a request makes to an item.

    ``mismatch`` is the error message to use if ADD or DELETE finds a value of a different type.
    """

    __slots__ = ("changes", "mismatch", "parts", "touched")

    def __init__(
        self,
        changes: list[UpdateAction],
        mismatch: str = WRONG_OPERAND,
        touched: Projection | None = None,
    ) -> None:
        self.changes = changes
        # The updated item consists of at most this many parts: the old item, and one value for each
        # action. The count gives an upper bound on the size of the updated item.
        self.parts = 1 + len(changes)
        self.mismatch = mismatch
        self.touched = touched or Projection(change.path for change in changes)

    def known_values(self) -> Item:
        """Return a sample value for each attribute whose type after the update is already known."""
        known: Item = {}
        for change in self.changes:
            operand = change.operand
            if isinstance(operand, OperatorCall) and operand.name != "if_not_exists":
                operand = {"L": []} if operand.name == "list_append" else {"N": "0"}
            if len(change.path) == 1 and change.clause != "DELETE" and isinstance(operand, dict):
                known[str(change.path[0])] = operand
        return known

    def old_parts(self, item: Item) -> Item:
        """Return the parts of the old item that UPDATED_OLD returns."""
        return self.touched.of(item)

    def new_parts(self, item: Item) -> Item:
        """Return the parts of the updated item that UPDATED_NEW returns.

        They may include a list element that has moved to the index of a removed element.
        """
        return self.touched.of(item)

    def apply(self, item: Item, size: int = ITEM_BYTES_MAX) -> Item:
        """Return the updated item without modifying ``item``. Raises ``Failure``.

        ``size`` is the length of JSON that contains both the item and all new values.
        """
        written: list[tuple[Path, Value]] = []
        removed = []
        for change in self.changes:
            clause, path, operand = change.clause, change.path, change.operand
            value = None if operand is None else _value(operand, item)
            if clause in ("ADD", "DELETE") and value is not None:
                value = self._combined(clause, value_at(item, path), value)
            if value is None:
                removed.append(path)
            else:
                written.append((path, value))
        changed = _copied({"M": item}, self.touched.tree)
        for path, value in sorted(written, key=itemgetter(0)):
            _write(changed, path, value)
        _remove(changed, removed)
        result: Item = changed["M"]
        # A short expression can create many copies of a large value, so check the size before
        # anything traverses the whole result.
        size_bound = size * self.parts
        if size_bound > ITEM_BYTES_MAX:
            calls = [
                change.operand
                for change in self.changes
                if isinstance(change.operand, OperatorCall)
            ]
            is_large = size_of(result, ITEM_BYTES_MAX) > ITEM_BYTES_MAX
            if is_large or any(map(_has_large_value, calls)):
                raise _too_large()
        for path, value in written:
            if len(path) > 1:
                check_depth(value, len(path))
        return result

    def _combined(self, clause: str, present: Value | None, value: Value) -> Value | None:
        """Return an attribute's value after ADD or DELETE, or None if the attribute is removed."""
        if present is None:
            return value if clause == "ADD" else None
        kind = type_of(value)
        if kind not in present:
            raise invalid(self.mismatch)
        if kind == "N":
            return {"N": numbers.total(present["N"], value["N"])}
        if kind == "L":
            return {"L": present["L"] + value["L"]}
        if clause == "ADD":
            return {kind: in_order(kind, list({*present[kind], *value[kind]}))}
        deleted = set(value[kind])
        remaining = [element for element in present[kind] if element not in deleted]
        return {kind: remaining} if remaining else None


def _value(operand: Operand, item: Item) -> Value:
    """Evaluate an operand against an item. Raises ``Failure``."""
    if isinstance(operand, dict):
        return operand
    if isinstance(operand, tuple):
        value = value_at(item, operand)
        if value is None:
            raise invalid(
                "The provided expression refers to an attribute that does not exist in the item"
            )
        return value
    assert isinstance(operand, OperatorCall)
    first, second = operand.operands
    if operand.name == "if_not_exists":
        assert isinstance(first, tuple)
        present = value_at(item, first)
        return present if present is not None else _value(second, item)
    one, other = _value(first, item), _value(second, item)
    kind = "L" if operand.name == "list_append" else "N"
    if kind not in one or kind not in other:
        raise invalid(WRONG_OPERAND)
    if kind == "L":
        if len(one["L"]) + len(other["L"]) > ITEM_BYTES_MAX:
            raise _too_large()
        return {"L": one["L"] + other["L"]}
    return {"N": numbers.total(one["N"], other["N"], minus=operand.name == "-")}


def _has_large_value(call: OperatorCall) -> bool:
    """Return whether any constant operand, even an unused one, exceeds the item size limit."""
    return any(
        _has_large_value(operand)
        if isinstance(operand, OperatorCall)
        else isinstance(operand, dict) and size_of_value(operand, ITEM_BYTES_MAX) > ITEM_BYTES_MAX
        for operand in call.operands
    )


def _copied(value: Value, tree: Tree) -> Value:
    """Copy a value along the paths in ``tree``, so that those parts can be modified."""
    parts: Any
    if "M" in value:
        parts = dict(value["M"])
        existing = [name for name in tree if name in parts]
    elif "L" in value:
        parts = list(value["L"])
        existing = [index for index in tree if isinstance(index, int) and index < len(parts)]
    else:
        return value
    for part in existing:
        if tree[part]:
            parts[part] = _copied(parts[part], tree[part])
    return {type_of(value): parts}


def _container(item: Value, path: Path) -> Any:
    """Return the map or list that contains the last element of a path. Raises ``Failure``."""
    value: Value | None = item
    for part in path[:-1]:
        value = None if value is None else member(value, part)
    kind = "M" if isinstance(path[-1], str) else "L"
    if value is None or kind not in value:
        raise invalid("The document path provided in the update expression is invalid for update")
    return value[kind]


def _write(item: Value, path: Path, value: Value) -> None:
    parts, last = _container(item, path), path[-1]
    if isinstance(last, int) and last >= len(parts):
        parts.append(value)
    else:
        parts[last] = value


def _remove(item: Value, paths: list[Path]) -> None:
    """Remove the values at these paths. Each list is rebuilt only once, since lists can be long."""
    lists: dict[Path, list[Value | None]] = {}
    for path in paths:
        parts, last = _container(item, path), path[-1]
        if isinstance(last, str):
            parts.pop(last, None)
        elif last < len(parts):
            parts[last] = None
            lists[path[:-1]] = parts
    for elements in lists.values():
        elements[:] = [element for element in elements if element is not None]


def _too_large() -> Failure:
    return invalid("Item size to update has exceeded the maximum allowed size")


class _Targets:
    """The paths that an expression changes. Requests that differ only in values share them."""

    __slots__ = ("nested", "paths", "touched", "used_names")

    def __init__(self, text: str, names: tuple[tuple[str, str], ...]) -> None:
        placeholders = Placeholders(dict(names), None)
        self.paths = [placeholders.path(action.path) for action in read_update(text)]
        self.touched = Projection(self.paths)
        self.nested = placeholders.nested
        self.used_names = [name for name, _ in names if name not in placeholders.unused_names]


_cached_targets: Final = lru_cache(CACHED_LONG_EXPRESSIONS)(_Targets)


def _bind_targets(text: str, placeholders: Placeholders) -> _Targets | None:
    """Return the expression's targets, or None if they are invalid or too large for the cache."""
    names = placeholders.names
    if len("".join(names)) + len("".join(names.values())) > SIZE_MAX:
        return None
    try:
        targets: _Targets = _cached_targets(text, tuple(sorted(names.items())))
    except ExpressionInvalid:
        return None  # The caller reports the first error in the text, which may concern a value.
    placeholders.nested.update(targets.nested)
    for name in targets.used_names:
        placeholders.unused_names.pop(name, None)
    return targets


def parse_update(text: str, placeholders: Placeholders) -> ItemUpdate:
    """Parse and validate an UpdateExpression. Raises ``Failure``."""
    calls: list[OperatorCall] = []
    try:
        actions = read_update(text)
        targets = _bind_targets(text, placeholders)
        changes = [
            UpdateAction(
                action.clause,
                placeholders.path(action.path) if targets is None else targets.paths[number],
                None if action.value is None else placeholders.operand(action.value, calls),
            )
            for number, action in enumerate(actions)
        ]
        update = ItemUpdate(changes, touched=None if targets is None else targets.touched)
        update.parts += len(calls)
        check_counts(calls)
        for call in calls:
            _check_types(call)
        for change in update.changes:
            _check_change(change)
        return update
    except ExpressionInvalid as error:
        raise invalid_expression("UpdateExpression", error) from error


def _check_types(call: OperatorCall) -> None:
    if call.name == "if_not_exists":
        return
    expected_type = "L" if call.name == "list_append" else "N"
    for operand in call.operands:
        if isinstance(operand, dict) and expected_type not in operand:
            raise wrong_type(call.name, type_of(operand))


def _check_change(change: UpdateAction) -> None:
    if change.clause not in ("ADD", "DELETE") or not isinstance(change.operand, dict):
        return
    kind = type_of(change.operand)
    if kind not in SETS and (kind != "N" or change.clause == "DELETE"):
        raise ExpressionInvalid(
            "Incorrect operand type for operator or function; operator:"
            f" {change.clause}, operand type: {_LONG_NAMES[kind]}, typeSet:"
            f" ALLOWED_FOR_{change.clause}_OPERAND"
        )
