"""The source reads the table of durations in a way that lets the simulator scale them."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from kvorum.base.durations import DURATIONS, Derived, Scalable

PACKAGE = Path(__file__).parents[2] / "src" / "kvorum"
VARYING = {name.upper() for name, one in DURATIONS.items() if isinstance(one, Scalable | Derived)}


def read_on_import(node: ast.AST) -> Iterator[str]:
    """Yield the varying durations whose values are read outside the bodies of functions."""
    if isinstance(node, ast.Attribute) and node.attr == "us" and ast.unparse(node.value) in VARYING:
        yield ast.unparse(node.value)
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
    for child in [node.args] if is_function else ast.iter_child_nodes(node):
        yield from read_on_import(child)


def test_constants_and_default_arguments_are_recognized() -> None:
    source = "A = 2 * LONG_POLL.us\ndef wait(us=MOVE_STEP.us): return QUERY_TIMEOUT.us"
    assert list(read_on_import(ast.parse(source))) == ["LONG_POLL", "MOVE_STEP"]


def test_no_duration_is_copied_on_import() -> None:
    texts = {path: path.read_text(encoding="utf-8") for path in sorted(PACKAGE.rglob("*.py"))}
    copied = [
        f"{path.relative_to(PACKAGE)}: {name}"
        for path, text in texts.items()
        if "kvorum.base.durations" in text
        for name in read_on_import(ast.parse(text))
    ]
    assert not copied, "read the duration where it is used, or derive a new one in the table"


def test_every_duration_is_read_outside_the_table() -> None:
    """An entry that no code reads would be scaled to no effect, and its rules would be untrue."""
    paths = [path for path in PACKAGE.rglob("*.py") if path.name != "durations.py"]
    source = "\n".join(path.read_text(encoding="utf-8") for path in paths)
    assert {name.upper() for name in DURATIONS} <= set(re.findall(r"\b([A-Z_]+)\.us\b", source))
