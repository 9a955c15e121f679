"""The pages in ``docs/internals`` refer to code that exists, and quote real traces.

A *full reference* has the form `wire/batch_client.py:Link.take_frames`, with a path relative to
``src/kvorum``. After a full reference, the tour may use the *short reference* `Link.take_frames`.
"""

import ast
import re
import tomllib
from functools import cache
from pathlib import Path

import pytest

from kvorum.features.registry import FEATURES
from kvorum.protocol.feature import Feature

ROOT = Path(__file__).resolve().parent.parent.parent
SOURCE = ROOT / "src" / "kvorum"
INTERNALS = ROOT / "docs" / "internals"
TOUR = (INTERNALS / "tour.md").read_text(encoding="utf-8")
PAGES = ["architecture.md", "testing.md", "../reference/storage.md", "../reference/wire.md"]

INLINE_CODE = re.compile(r"`([^`\n]+)`")
FULL_REFERENCE = re.compile(r"([\w/]+\.py):([\w.]+)")
SHORT_REFERENCE = re.compile(r"[A-Z]\w*\.\w+")
PATH = re.compile(r"tests/[\w/.]+|[\w/]+(\.py|/)")
TRACE_BLOCK = re.compile(r"^```text\n(.*?)^```$", re.M | re.S)


def full_references(text: str) -> list[tuple[str, str]]:
    """Return the file and the symbol of each full reference in a text."""
    matches = [FULL_REFERENCE.fullmatch(code) for code in INLINE_CODE.findall(text)]
    return [(match[1], match[2]) for match in matches if match]


def broken_references(text: str) -> list[str]:
    """Return the full references in a text whose file or symbol does not exist."""
    return [
        f"{file}:{symbol}"
        for file, symbol in full_references(text)
        if symbol not in symbols_in(file) | symbols_in(f"dynamodb/operations/{file}")
    ]


@cache
def symbols_in(file: str) -> frozenset[str]:
    """Return the functions, classes, methods and annotated constants that a file defines."""
    path = SOURCE / file
    if not path.exists():
        return frozenset()
    return frozenset(_defined_names(ast.parse(path.read_text(encoding="utf-8")).body))


def _defined_names(body: list[ast.stmt], prefix: str = "") -> list[str]:
    names = []
    for statement in body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.append(prefix + statement.name)
        elif isinstance(statement, ast.AnnAssign) and isinstance(statement.target, ast.Name):
            names.append(prefix + statement.target.id)
        if isinstance(statement, ast.ClassDef):
            names += _defined_names(statement.body, f"{prefix}{statement.name}.")
    return names


def test_tour_refers_to_existing_symbols() -> None:
    assert full_references(TOUR), "the page does not refer to any code"
    assert broken_references(TOUR) == []


def test_abbreviated_code_reference_must_follow_its_full_form() -> None:
    known = set()
    for code in INLINE_CODE.findall(TOUR):
        if full := FULL_REFERENCE.fullmatch(code):
            known.add(full[2])
        else:
            assert ".py" not in code
            assert code in known or not SHORT_REFERENCE.fullmatch(code)


def test_quoted_traces_appear_in_the_golden_scripts() -> None:
    paths = (ROOT / "tests" / "scripts").rglob("*.script")
    scripts = [path.read_text(encoding="utf-8") for path in paths]
    traces = TRACE_BLOCK.findall(TOUR)
    assert len(traces) >= 3
    assert [trace for trace in traces if not any(trace in script for script in scripts)] == []


@pytest.mark.pure
def test_every_method_of_the_feature_interface_has_a_docstring() -> None:
    methods = {name: method for name, method in vars(Feature).items() if not name.startswith("_")}
    assert "on_topology" in methods
    assert [name for name, method in methods.items() if not method.__doc__] == []


def test_architecture_page_lists_every_feature() -> None:
    text = (INTERNALS / "architecture.md").read_text(encoding="utf-8").partition("\n## Features")[2]
    listed = set(re.findall(r"^\| `(\w+)(?:/|\.py)` \|", text, re.M))
    packages = {path.parent.name for path in (SOURCE / "features").glob("*/__init__.py")}
    # A feature can also be a single module. Its name follows "kvorum.features.".
    registered = {feature.__module__.split(".")[2] for feature in FEATURES}
    of_dynamodb = {
        path.relative_to(SOURCE / "dynamodb/operations").parts[0].removesuffix(".py")
        for path in (SOURCE / "dynamodb").rglob("*.py")
        if "(Feature):" in path.read_text(encoding="utf-8")
    }
    assert listed == packages | registered | of_dynamodb


def test_map_of_the_folders_is_complete_and_has_the_order_of_the_layers() -> None:
    text = (INTERNALS / "architecture.md").read_text(encoding="utf-8").partition("\n## ")[0]
    rows = [line.split("|")[1] for line in text.splitlines() if line.startswith("| `")]
    listed = [
        name.replace("/", ".") for name in re.findall(r"`([\w/]+)(?:/|\.py)`", " ".join(rows))
    ]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    layers = project["tool"]["importlinter"]["contracts"][0]["layers"]
    layer_of = {
        name: -at for at, layer in enumerate(layers) for name in re.findall(r"[\w.]+", layer)
    }
    assert sorted(listed) == sorted(layer_of)
    assert listed == sorted(listed, key=layer_of.get)


@pytest.mark.parametrize("page", PAGES)
def test_page_refers_to_existing_paths_and_symbols(page: str) -> None:
    text = (INTERNALS / page).read_text(encoding="utf-8")
    paths = [code for code in INLINE_CODE.findall(text) if PATH.fullmatch(code)]
    assert paths, "the page does not refer to any path"
    bases = (ROOT, SOURCE, SOURCE / "features", SOURCE / "dynamodb/operations")
    assert [path for path in paths if not any((base / path).exists() for base in bases)] == []
    assert broken_references(text) == []


def test_reference_to_a_missing_symbol_or_file_is_detected() -> None:
    assert broken_references("`wire/batch_client.py:Link.take_frames`") == []
    for reference in ("wire/batch_client.py:Link.missing", "wire/missing.py:Link"):
        assert broken_references(f"`{reference}`") == [reference]
