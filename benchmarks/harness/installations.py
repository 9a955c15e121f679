"""Find the kvorum package of another build, and copy it so that it can run beside this one."""

import compileall
import os
import shutil
from contextlib import AbstractContextManager
from pathlib import Path
from unittest.mock import patch

from kvorum.base.libraries import DIRECTORY, UnusableLibraries, read_manifest
from scripts import compiled


class BuildUnusable(Exception):
    """A directory has no kvorum package that this Python can run. The message says why."""


def package_in(folder: Path) -> Path:
    """Return the package in a virtual environment, or in a directory that contains it."""
    for package in (folder / "kvorum", *folder.glob("lib/python*/site-packages/kvorum")):
        if (package / "__init__.py").is_file():
            is_compiled(package)  # Refuse a build that would silently run as pure Python.
            return package.absolute()
    raise BuildUnusable(f"{folder} neither contains a kvorum package nor has one installed")


def is_compiled(package: Path) -> bool:
    try:
        return read_manifest(str(package)) is not None
    except UnusableLibraries as error:
        raise BuildUnusable(f"the compiled modules of {package} cannot be used: {error}") from None


def copy_package(package: Path, folder: Path, is_pure: bool = False) -> Path:
    """Copy a package into a new directory for ``PYTHONPATH``, and return that directory.

    The copy runs with this environment's dependencies, so only kvorum differs between two builds.
    """
    left_out = shutil.ignore_patterns("__pycache__", *([DIRECTORY] if is_pure else []))
    shutil.copytree(package, folder / "kvorum", ignore=left_out)
    compileall.compile_dir(folder, quiet=1)  # As pip does. Otherwise the first start would be slow.
    return folder


def running_build(package: Path | None, wants_compiled: bool) -> AbstractContextManager[object]:
    """Have child processes use a given package, or else a build of the working tree."""
    if package is not None:
        source = package.parent
    else:
        source = compiled.folder() if wants_compiled else compiled.SOURCE
    return patch.dict(os.environ, PYTHONPATH=str(source))
