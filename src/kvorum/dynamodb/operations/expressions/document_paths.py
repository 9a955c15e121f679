"""Document paths and projections. A path such as ``("cart", 0, "price")`` locates a value."""

from collections.abc import Iterable
from typing import Any, TypeAlias

from msgspec import Raw

from kvorum.dynamodb.operations.expressions.parser import ExpressionInvalid, Path, read_projection
from kvorum.dynamodb.operations.expressions.placeholders import Placeholders, invalid_expression
from kvorum.dynamodb.operations.schema.attribute_values import Item, Value
from kvorum.dynamodb.operations.schema.item_json import split_value

# A set of paths as a tree of attribute names and list indexes. Each path ends at an empty dict.
Tree: TypeAlias = dict[str | int, Any]


def value_at(item: Item, path: Path) -> Value | None:
    """Return the value at a path, if there is one."""
    value: Value | None = member({"M": item}, path[0])
    for part in path[1:]:
        if value is None:
            return None
        value = member(value, part)
    return value


def member(value: Value, part: str | int) -> Any:
    """Return a member of a map or an element of a list, or None if there is none."""
    if isinstance(part, str):
        members: dict[str, Any] = value.get("M", {})
        return members.get(part)
    elements: list[Any] = value.get("L", [])
    return elements[part] if part < len(elements) else None


def format_path(path: Path) -> str:
    """Format a path as DynamoDB does in error messages: ``[cart, [0], price]``."""
    return f"[{', '.join(part if isinstance(part, str) else f'[{part}]' for part in path)}]"


def tree_of(paths: Iterable[Path]) -> Tree:
    """Merge paths into a tree. Raises ``ExpressionInvalid`` if two paths overlap or conflict."""
    tree: Tree = {}
    earlier: list[Path] = []
    conflict: ExpressionInvalid | None = None
    for path in paths:
        node = tree
        for depth, part in enumerate(path):
            child = node.get(part)
            if child is None:
                if depth and node and type(next(iter(node))) is not type(part) and not conflict:
                    # One path treats this value as a list, and another path treats it as a map.
                    other = next(
                        earlier_path
                        for earlier_path in earlier
                        if earlier_path[:depth] == path[:depth]
                        and type(earlier_path[depth]) is not type(part)
                    )
                    conflict = _contradiction("conflict", other, path)
                child = node[part] = {}
            elif not child or depth == len(path) - 1:
                other = next(
                    earlier_path
                    for earlier_path in earlier
                    if all(a == b for a, b in zip(earlier_path, path, strict=False))
                )
                raise _contradiction("overlap", other, path)
            node = child
        earlier.append(path)
    if conflict:
        raise conflict
    return tree


def _contradiction(kind: str, one: Path, two: Path) -> ExpressionInvalid:
    return ExpressionInvalid(
        f"Two document paths {kind} with each other; must remove or rewrite one of these paths;"
        f" path one: {format_path(one)}, path two: {format_path(two)}"
    )


class Projection:
    """A set of paths that selects parts of an item."""

    __slots__ = ("attributes", "tree")

    def __init__(self, paths: Iterable[Path]) -> None:
        self.tree = tree_of(paths)
        # The names of the top-level attributes that the paths start with.
        self.attributes = list(self.tree)

    @property
    def depth(self) -> int:
        """The length of the longest path."""
        return _depth_of(self.tree)

    def of(self, item: Item) -> Item:
        """Return the selected parts of an item, nested in maps and lists as in the item.

        The attributes may be JSON (see ``split_item``). The selected parts are then JSON too.
        """
        part = _project({"M": item}, self.tree) if self.tree else None
        members: Item = part["M"] if part else {}
        return members


def _depth_of(tree: Tree) -> int:
    return 1 + max([_depth_of(child) for child in tree.values()]) if tree else 0


def _project(value: Any, tree: Tree) -> Any:
    if not tree:
        return value
    if isinstance(value, Raw):
        value = split_value(value)
    selected = {}
    for step in sorted(tree) if "L" in value else tree:
        child = member(value, step)
        part = None if child is None else _project(child, tree[step])
        if part is not None:
            selected[step] = part
    if not selected:
        return None
    return {"L": list(selected.values())} if "L" in value else {"M": selected}


def parse_projection(text: str, placeholders: Placeholders) -> Projection:
    """Parse a ProjectionExpression. Raises ``Failure`` if it is invalid."""
    try:
        return Projection([placeholders.path(path) for path in read_projection(text)])
    except ExpressionInvalid as error:
        raise invalid_expression("ProjectionExpression", error) from error
