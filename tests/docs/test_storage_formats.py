"""Checks that the storage reference lists all key spaces, and that one module names all keys."""

import ast
import re
from pathlib import Path

import pytest

from kvorum.model import keyspace as stored_keys

ROOT = Path(__file__).resolve().parent.parent.parent
STORAGE = (ROOT / "docs" / "reference" / "storage.md").read_text()


def named_keys() -> dict[str, str]:
    """Map every named storage key in the source to the module that defines it."""
    modules: dict[str, str] = {}
    for path in sorted((ROOT / "src").rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Constant) and isinstance(node.value, bytes):
                name = node.value.lstrip(b"\0")
                zeros = len(node.value) - len(name)
                if zeros and name.isalpha():
                    modules[node.value.decode()] = path.name
    return modules


@pytest.mark.long
def test_all_named_storage_keys_are_defined_in_one_module() -> None:
    keys = named_keys()
    assert len(keys) >= 10
    assert set(keys.values()) == {"keyspace.py"}


def test_every_key_space_is_documented() -> None:
    spaces = [value[0] for name, value in vars(stored_keys).items() if name.startswith("SPACE_")]
    table = STORAGE[STORAGE.index("| Space |") : STORAGE.index("## Engine values")]
    assert re.findall(r"^\| (\d) \|", table, re.M) == [str(space) for space in sorted({*spaces})]
