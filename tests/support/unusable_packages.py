"""Makes rocksdict, the package of the default engine, unusable in the ways that users meet."""

import os
import sys
from pathlib import Path

import pytest

LIBRARY = "rocksdict.so"


def remove_rocksdict(monkeypatch: pytest.MonkeyPatch, folder: Path) -> tuple[str, ...]:
    """Hide the package from this process. Return the terms that a message about it must have."""
    monkeypatch.setitem(sys.modules, "rocksdict", None)
    return ("rocksdict", "not installed")


def break_rocksdict(monkeypatch: pytest.MonkeyPatch, folder: Path) -> tuple[str, ...]:
    """Give this process and its children a package whose library the system's loader refuses."""
    _install_without_library(monkeypatch, folder).joinpath(LIBRARY).write_bytes(bytes(4096))
    return ("rocksdict", "cannot be loaded", LIBRARY)


def install_for_another_python(monkeypatch: pytest.MonkeyPatch, folder: Path) -> tuple[str, ...]:
    """Python then ignores the package's library, and reports a missing module."""
    _install_without_library(monkeypatch, folder)
    return ("rocksdict", "cannot be loaded", "rocksdict.rocksdict")


def _install_without_library(monkeypatch: pytest.MonkeyPatch, folder: Path) -> Path:
    package = folder / "rocksdict"
    package.mkdir()
    (package / "__init__.py").write_text("from .rocksdict import *\n")
    for module in ("rocksdict", "rocksdict.rocksdict"):
        monkeypatch.delitem(sys.modules, module, raising=False)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
    return package


each_fault_of_rocksdict = pytest.mark.parametrize(
    "fault", [remove_rocksdict, break_rocksdict, install_for_another_python]
)
