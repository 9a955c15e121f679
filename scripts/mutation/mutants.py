"""Lists the small mistakes that can be made in a function."""

import ast
import copy
from collections.abc import Iterator
from typing import Final, NamedTuple

Node = ast.expr | ast.stmt

OPERATORS: Final[dict[type[ast.AST], type[ast.AST]]] = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
    ast.Mult: ast.FloorDiv,
    ast.FloorDiv: ast.Mult,
    ast.BitAnd: ast.BitOr,
    ast.BitOr: ast.BitAnd,
}
FUNCTIONS: Final = {"all": "any", "any": "all", "min": "max", "max": "min"}


class Mutation(NamedTuple):
    """The replacement of one statement or expression."""

    node: Node
    replacement: Node
    description: str
    # The value that a condition is forced to have. This changes nothing in a test in which the
    # condition always has that value anyway.
    forced: bool | None = None


def mutations_of(function: ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[Mutation]:
    """Yield all mutations of a function's body, apart from assertions and type annotations."""
    for statement in function.body:
        yield from _visit(statement, function)


def _visit(node: ast.AST, parent: ast.AST) -> Iterator[Mutation]:
    if isinstance(node, ast.Assert | ast.pattern):
        return
    if isinstance(node, ast.stmt) and _is_removable(node):
        # The statement stays as dead code, so that a generator remains a generator.
        skipped = ast.If(ast.Constant(False), [node], [])
        yield Mutation(node, skipped, f"`{ast.unparse(node)}` is removed")
    if isinstance(node, ast.expr):
        for value in _forced_values(node, parent):
            # The condition is still evaluated, because it may have side effects.
            forced = ast.BoolOp(ast.Or() if value else ast.And(), [node, ast.Constant(value)])
            yield Mutation(node, forced, f"`{ast.unparse(node)}` is always {value}", value)
        for variant in _variants(node):
            yield Mutation(node, variant, f"`{ast.unparse(node)}` becomes `{ast.unparse(variant)}`")
    annotations = getattr(node, "annotation", None), getattr(node, "returns", None)
    for child in ast.iter_child_nodes(node):
        if child not in annotations:
            yield from _visit(child, node)


def _is_removable(node: ast.stmt) -> bool:
    """Exclude assignments to local variables, whose removal mostly causes a ``NameError``."""
    if isinstance(node, ast.Assign):
        return isinstance(node.targets[0], ast.Attribute | ast.Subscript)
    if isinstance(node, ast.Expr):
        return not isinstance(node.value, ast.Constant)
    if isinstance(node, ast.Return):
        return node.value is None
    return isinstance(node, ast.AugAssign | ast.Raise | ast.Delete | ast.Break | ast.Continue)


def _forced_values(node: ast.expr, parent: ast.AST) -> list[bool]:
    if isinstance(parent, ast.BoolOp):
        is_default = isinstance(node, ast.Constant)
        return [] if is_default else [isinstance(parent.op, ast.And)]
    is_condition = (
        isinstance(node, ast.Compare)
        or (isinstance(parent, ast.If | ast.IfExp) and node is parent.test)
        or (isinstance(parent, ast.comprehension) and node in parent.ifs)
    )
    return [True, False] if is_condition else []


def _variants(node: ast.expr) -> Iterator[ast.expr]:
    match node:
        case ast.Constant(value=bool(flag)):
            yield ast.Constant(not flag)
        case ast.Constant(value=int(number)):
            yield ast.Constant(number + 1)
        case ast.Call(func=ast.Name(id=name)) if name in FUNCTIONS:
            yield _with(node, "func", ast.Name(FUNCTIONS[name], ast.Load()))
        case ast.Call(
            func=ast.Attribute(value=ast.Attribute(attr="when_durable"), attr="then"),
            args=[action, *_],
        ):
            yield ast.Call(action, [], [])  # The action does not wait for the sync.
        case ast.BinOp(op=operator) if type(operator) in OPERATORS:
            yield _with(node, "op", OPERATORS[type(operator)]())
        case ast.Compare(ops=comparisons):
            for index, comparison in enumerate(comparisons):
                if other := OPERATORS.get(type(comparison)):
                    changed = [*comparisons[:index], other(), *comparisons[index + 1 :]]
                    yield _with(node, "ops", changed)


def _with(node: ast.expr, field: str, value: object) -> ast.expr:
    changed = copy.copy(node)
    setattr(changed, field, value)
    return changed
