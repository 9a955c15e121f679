"""Changes the functions of an imported module in memory. No source file is ever written."""

import ast
import gc
import importlib
from collections.abc import Callable, Iterator
from pathlib import Path
from types import CodeType, FunctionType

from scripts.mutation.mutants import Mutation, Node, mutations_of

# The id of a syntax node that was executed, with its truth value if it is a condition. Forked
# processes agree on the ids.
Probe = tuple[int, bool | None]


def probe_of(mutation: Mutation) -> Probe:
    """Return the probe that a test must reach to be affected by a mutation."""
    return id(mutation.node), None if mutation.forced is None else not mutation.forced


class Module:
    """An imported module and its syntax tree. Change it only once, in a forked process."""

    def __init__(self, path: Path) -> None:
        """``path`` is relative to the working directory, and begins with ``src``."""
        self.path = path
        name = ".".join(path.relative_to("src").with_suffix("").parts)
        self._module = importlib.import_module(name.removesuffix(".__init__"))
        self._file = str(self._module.__file__)
        if not path.samefile(self._file):
            raise ValueError(f"{name} is imported from {self._file}. Set PYTHONPATH to src")
        self._tree = ast.parse(path.read_bytes())
        # Replacing the code of these objects also affects the modules that have imported them.
        self._functions = [
            referrer
            for referrer in gc.get_referrers(vars(self._module))
            if isinstance(referrer, FunctionType) and referrer.__code__.co_filename == self._file
        ]

    def mutations(self) -> Iterator[tuple[str, Mutation]]:
        """Yield each mutation with the name of its function or method."""
        for outer in self._tree.body:
            for node in outer.body if isinstance(outer, ast.ClassDef) else [outer]:
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                    yield from ((node.name, mutation) for mutation in mutations_of(node))

    def mutate(self, mutation: Mutation) -> None:
        self._install(lambda node: mutation.replacement if node is mutation.node else node)

    def instrument(self, probes: set[Probe], reached: set[Probe]) -> None:
        """Make the module add these probes to ``reached`` whenever it executes them."""

        def record(node_id: int, is_condition: bool, value: object) -> object:
            reached.add((node_id, None))
            if is_condition:
                reached.add((node_id, bool(value)))
            return value

        def rewrite(node: Node) -> Node:
            is_condition = (id(node), True) in probes or (id(node), False) in probes
            if not is_condition and (id(node), None) not in probes:
                return node
            value = node if isinstance(node, ast.expr) else ast.Constant(True)
            arguments = [ast.Constant(id(node)), ast.Constant(is_condition), value]
            call = ast.Call(ast.Name("_record_probe", ast.Load()), arguments, [])
            return call if isinstance(node, ast.expr) else ast.If(call, [node], [])

        vars(self._module)["_record_probe"] = record
        self._install(rewrite)

    def _install(self, rewrite: Callable[[Node], Node]) -> None:
        tree = ast.fix_missing_locations(_Rewriter(rewrite).visit(self._tree))
        codes = {_identity(code): code for code in _nested(compile(tree, self._file, "exec"))}
        for function in self._functions:
            if function.__name__ != "<lambda>":
                function.__code__ = codes[_identity(function.__code__)]


class _Rewriter(ast.NodeTransformer):
    def __init__(self, rewrite: Callable[[Node], Node]) -> None:
        self._rewrite = rewrite

    def visit(self, node: ast.AST) -> ast.AST:
        self.generic_visit(node)
        return ast.copy_location(self._rewrite(node), node) if isinstance(node, Node) else node


def _identity(code: CodeType) -> tuple[str, int]:
    return code.co_qualname, code.co_firstlineno


def _nested(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)
