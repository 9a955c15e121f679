"""The build backend: setuptools, with additional build requirements if ``KVORUM_COMPILE=1``.

``setup.py`` does the compilation. An editable installation is always pure Python.
"""

import os
import re
import sys
import sysconfig
import tomllib
from pathlib import Path
from typing import Any, Final

from setuptools.build_meta import (
    build_editable,
    build_sdist,
    build_wheel,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

ROOT: Final = Path(__file__).resolve().parent.parent


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    """Return the packages to install before a wheel is built."""
    return compilation_requirements() if is_compilation_wanted() else []


def is_compilation_wanted() -> bool:
    """Return whether ``KVORUM_COMPILE`` is on. ``KVORUM_PURE`` overrides it."""
    return _is_on("KVORUM_COMPILE") and not _is_on("KVORUM_PURE")


def _is_on(variable: str) -> bool:
    value = os.environ.get(variable, "").strip("\"' ").lower()
    return value not in ("", "0", "false", "no", "off")


def compilation_requirements() -> list[str]:
    """Return mypy and kvorum's dependencies, at the versions that are tested.

    The dependencies are needed at build time because mypyc reads their types, and because the check
    of the compiled package imports them.
    """
    lines = (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()
    pins = {project_of(line): line for line in lines if "==" in line}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    requirements = []
    for requirement in ["mypy", *installable(project["dependencies"])]:
        wanted, semicolon, marker = requirement.partition(";")
        requirements.append(pins.get(project_of(wanted), wanted) + semicolon + marker)
    return requirements


def installable(requirements: list[str]) -> list[str]:
    """Leave out rocksdict on the Pythons without a wheel that environment markers cannot describe.

    These are free-threaded Pythons, and 32-bit Pythons on a 64-bit kernel.
    """
    if sysconfig.get_config_var("Py_GIL_DISABLED") or sys.maxsize < 1 << 32:
        return [one for one in requirements if project_of(one) != "rocksdict"]
    return requirements


def project_of(requirement: str) -> str:
    """Return the normalized name of the package in a requirement."""
    name = re.match(r"[\w.-]+", requirement)
    return re.sub(r"[-_.]+", "-", name[0]).lower() if name else ""
