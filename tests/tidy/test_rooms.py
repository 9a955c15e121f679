"""No subpackage of the protocol calls a higher layer through ``Core``.

The import linter cannot see such calls, because they need no import.
"""

import ast
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
PROTOCOL = ROOT / "src" / "kvorum" / "protocol"


def heights() -> dict[str, int]:
    """Return the layer of each subpackage in the import contract. The lowest layer is 0."""
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    [layers] = [
        each["layers"]
        for each in contracts["contracts"]
        if each.get("containers") == ["kvorum.protocol"]
    ]
    return {room: at for at, layer in enumerate(reversed(layers)) for room in layer.split(" | ")}


def rooms_of_components() -> dict[str, str]:
    """Return the subpackage of each component of ``Core``, by field name."""
    nodes = list(ast.walk(ast.parse((PROTOCOL / "core.py").read_text())))
    rooms = {
        name.name: node.module.split(".")[2]
        for node in nodes
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith("kvorum.protocol.")
        for name in node.names
    }
    return {
        ast.unparse(node.target): rooms[node.annotation.value]
        for node in nodes
        if isinstance(node, ast.AnnAssign) and isinstance(node.annotation, ast.Constant)
    }


HEIGHTS = heights()
COMPONENTS = rooms_of_components()


def calls_upward(room: str, source: str) -> list[str]:
    """Return the expressions in a module of ``package`` that use a component of a higher layer."""
    return [
        f"{node.lineno}: {ast.unparse(node)}"
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute)
        and node.attr in COMPONENTS
        and ast.unparse(node.value).endswith(("core", "node"))
        and HEIGHTS[COMPONENTS[node.attr]] > HEIGHTS[room]
    ]


def test_no_room_uses_a_component_of_a_higher_one() -> None:
    found = [
        f"{path.relative_to(ROOT)}:{place}"
        for path in sorted(PROTOCOL.rglob("*.py"))
        if (room := path.relative_to(PROTOCOL).parts[0].removesuffix(".py")) != "__init__"
        for place in calls_upward(room, path.read_text())
    ]
    assert not found, "move what both need down, or tell the node of an event:\n" + "\n".join(found)


def test_a_call_upward_is_found() -> None:
    source = "self._core.requests.sweep()\ncore.records.get(key)\n"
    assert calls_upward("replicas", source) == ["1: self._core.requests"]
