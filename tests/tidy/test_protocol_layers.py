"""No subpackage of the protocol calls a higher layer through ``Core``.

The import linter cannot see such calls, because they need no import.
"""

import ast
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent.parent
PROTOCOL = ROOT / "src" / "kvorum" / "protocol"


def layer_numbers() -> dict[str, int]:
    """Return the layer of each subpackage in the import contract. The lowest layer is 0."""
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    [layers] = [
        contract["layers"]
        for contract in contracts["contracts"]
        if contract.get("containers") == ["kvorum.protocol"]
    ]
    return {
        package: number
        for number, layer in enumerate(reversed(layers))
        for package in layer.split(" | ")
    }


def packages_of_components() -> dict[str, str]:
    """Return the subpackage of each component of ``Core``, by field name."""
    nodes = list(ast.walk(ast.parse((PROTOCOL / "core.py").read_text())))
    packages = {
        name.name: node.module.split(".")[2]
        for node in nodes
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith("kvorum.protocol.")
        for name in node.names
    }
    return {
        ast.unparse(node.target): packages[node.annotation.value]
        for node in nodes
        if isinstance(node, ast.AnnAssign) and isinstance(node.annotation, ast.Constant)
    }


LAYERS = layer_numbers()
COMPONENTS = packages_of_components()


def calls_upward(package: str, source: str) -> list[str]:
    """Return the expressions in a module of ``package`` that use a component of a higher layer."""
    return [
        f"{node.lineno}: {ast.unparse(node)}"
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute)
        and node.attr in COMPONENTS
        and ast.unparse(node.value).endswith(("core", "node"))
        and LAYERS[COMPONENTS[node.attr]] > LAYERS[package]
    ]


@pytest.mark.long
def test_no_subpackage_uses_a_component_of_a_higher_layer() -> None:
    calls = [
        f"{path.relative_to(ROOT)}:{call}"
        for path in sorted(PROTOCOL.rglob("*.py"))
        if (package := path.relative_to(PROTOCOL).parts[0].removesuffix(".py")) != "__init__"
        for call in calls_upward(package, path.read_text())
    ]
    assert not calls, "move the shared code to a lower layer, or use an event:\n" + "\n".join(calls)


def test_call_to_a_higher_layer_is_detected() -> None:
    source = "self._core.requests.sweep()\ncore.records.get(key)\n"
    assert calls_upward("replicas", source) == ["1: self._core.requests"]
