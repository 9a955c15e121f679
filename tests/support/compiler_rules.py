"""Checks the rules in ``kvorum/compiler/modules.py`` on syntax trees, without a compiler."""

import ast
import re
from collections.abc import Container, Iterator, Mapping

SERIALIZING_CALLS = ("Decoder", "convert", "decode", "defstruct", "encode", "to_builtins")


class Program:
    """The classes and aliases of some modules, by qualified name."""

    def __init__(self, modules: Mapping[str, ast.Module], compiled: Container[str]) -> None:
        self._modules = modules
        self._compiled = compiled
        self._imports: dict[str, str] = {}
        self._aliases: dict[str, ast.expr] = {}
        self._classes: dict[str, ast.ClassDef] = {}
        for module, tree in modules.items():
            for node in ast.walk(tree):
                if isinstance(node, ast.ClassDef):
                    self._classes[f"{module}.{node.name}"] = node
                elif isinstance(node, ast.Import | ast.ImportFrom):
                    prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
                    for name in node.names:
                        self._imports[f"{module}.{name.asname or name.name}"] = prefix + name.name
            for node in tree.body:
                if isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(
                    node.value, ast.Name | ast.Subscript | ast.BinOp
                ):
                    target = node.targets[0] if isinstance(node, ast.Assign) else node.target
                    self._aliases[f"{module}.{ast.unparse(target)}"] = node.value

    def forbidden_subclasses(self) -> list[str]:
        """Describe each interpreted class whose compiled base class does not allow that."""
        return [
            f"{name}({base})"
            for name in self._classes
            if not self._is_compiled(name)
            for base in self._bases(name)
            if self._is_compiled(base) and not self._allows_subclasses(base)
        ]

    def compiled_exception_methods(self) -> list[str]:
        """Return the methods of compiled exception classes, other than constructors."""
        return [
            f"{name}.{node.name}"
            for name, definition in self._classes.items()
            if self._is_compiled(name) and self._is_exception(name)
            for node in definition.body
            if isinstance(node, ast.FunctionDef) and node.name != "__init__"
        ]

    def compiled_msgspec_types(self) -> list[str]:
        """Return the compiled classes that msgspec handles, directly or as the type of a field."""
        pending = [name for name in self._classes if "msgspec.Struct" in self._ancestors(name)]
        for module, tree in self._modules.items():
            for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
                function = self._resolve(module, call.func)
                if function.startswith("msgspec.") and function.endswith(SERIALIZING_CALLS):
                    pending += self._names_in(module, call)
        reached: set[str] = set()
        while pending:
            if (name := pending.pop()) in reached:
                continue
            reached.add(name)
            if name in self._aliases:
                pending += self._names_in(_module_of(name), self._aliases[name])
            elif name in self._classes:
                pending += self._bases(name)
                for field in self._classes[name].body:
                    if isinstance(field, ast.AnnAssign):
                        pending += self._names_in(_module_of(name), field.annotation)
        return sorted(
            name
            for name in reached
            if self._is_compiled(name)
            # mypyc leaves enumerations as ordinary classes.
            and not any(base.startswith("enum.") for base in self._ancestors(name))
        )

    def _is_compiled(self, name: str) -> bool:
        return name in self._classes and _module_of(name) in self._compiled

    def _allows_subclasses(self, name: str) -> bool:
        decorators = " ".join(map(ast.unparse, self._classes[name].decorator_list))
        return "allow_interpreted_subclasses=True" in decorators

    def _is_exception(self, name: str) -> bool:
        return any(
            base not in self._classes and base.endswith(("Error", "Exception"))
            for base in self._ancestors(name)
        )

    def _bases(self, name: str) -> list[str]:
        return [self._resolve(_module_of(name), base) for base in self._classes[name].bases]

    def _ancestors(self, name: str) -> Iterator[str]:
        for base in self._bases(name):
            yield base
            if base in self._classes:
                yield from self._ancestors(base)

    def _names_in(self, module: str, expression: ast.expr) -> Iterator[str]:
        for node in ast.walk(expression):
            if isinstance(node, ast.Name | ast.Attribute):
                yield self._resolve(module, node)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                for word in re.findall(r"\w+", node.value):  # This may be a forward reference.
                    yield self._resolve(module, ast.Name(word))

    def _resolve(self, module: str, node: ast.expr) -> str:
        """Return the qualified name of the definition that an expression refers to."""
        if isinstance(node, ast.Subscript):
            return self._resolve(module, node.value)
        if isinstance(node, ast.Attribute):
            name = f"{self._resolve(module, node.value)}.{node.attr}"
        elif isinstance(node, ast.Name):
            name = f"{module}.{node.id}"
        else:
            return ""
        while self._imports.get(name, name) != name:
            name = self._imports[name]
        alias = self._aliases.get(name)
        return self._resolve(_module_of(name), alias) if isinstance(alias, ast.Name) else name


def _module_of(name: str) -> str:
    return name.rpartition(".")[0]
