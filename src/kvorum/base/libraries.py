"""Loads the compiled extension modules, if this installation has them and they are current.

This module calls them *libraries*. They are in the directory ``_compiled``, where Python does not
find them by itself. Each process decides once, while it imports kvorum, whether it uses all of them
or none. Therefore:

- A running process is not affected when ``kvorum compile`` adds libraries. It would crash if it
  imported a compiled module after the pure versions of others.
- Stale libraries are never loaded. The manifest has the checksums of the source files that were
  compiled, and the process runs pure Python if any of these files has changed.

``kvorum.compiler`` builds the libraries.
"""

import os
import sys
from importlib.machinery import (
    EXTENSION_SUFFIXES,
    SOURCE_SUFFIXES,
    ExtensionFileLoader,
    FileFinder,
    ModuleSpec,
    SourceFileLoader,
)
from types import ModuleType
from typing import Final, NamedTuple
from zlib import crc32

from kvorum.base.overrides import override

DIRECTORY: Final = "_compiled"
MANIFEST: Final = "manifest.json"
# This shared library contains all compiled code. The extension module of each compiled module only
# calls into it.
SHARED_LIBRARY: Final = "kvorum__mypyc"
SUFFIX: Final = EXTENSION_SUFFIXES[0]  # The suffix identifies the Python version and the platform.


class BuildManifest(NamedTuple):
    """Lists the compiled extension modules, and the source files that they were built from.

    The manifest is written last, so its existence proves that the compilation finished.
    """

    suffix: str
    # Maps the name of each compiled module to the file name of its extension module.
    modules: dict[str, str]
    # The checksum of each source file that the compiled code depends on, by its path in the
    # package.
    sources: dict[str, int]


class Build(NamedTuple):
    """Whether this process runs compiled code or pure Python, and why."""

    is_compiled: bool
    problem: str = ""  # If compiled extension modules exist but are not used, this is the reason.


class UnusableLibraries(Exception):
    """A package has compiled extension modules, but they are incomplete or out of date."""


def checksum(path: str) -> int:
    """Return the checksum of a source file.

    Timestamps cannot be used to detect changes, because wheels and container images do not preserve
    them.
    """
    with open(path, "rb", buffering=0) as file:
        return crc32(file.read())


def parse_manifest(directory: str) -> BuildManifest:
    """Read the manifest in a directory of compiled extension modules, without verifying it."""
    import json  # Imported here, so that the pure build starts without it.

    with open(os.path.join(directory, MANIFEST), "rb") as file:
        return BuildManifest(**json.load(file))


def read_manifest(package: str) -> BuildManifest | None:
    """Return the manifest of a package's compiled extension modules, or None if it has none.

    Raises ``UnusableLibraries`` if they are incomplete, or do not match the source or this Python.
    """
    directory = os.path.join(package, DIRECTORY)
    if not os.path.isdir(directory):
        return None
    try:
        manifest = parse_manifest(directory)
        if manifest.suffix != SUFFIX:
            raise UnusableLibraries("they were built for another Python version or platform")
        for name, expected in manifest.sources.items():
            if checksum(f"{package}/{name}") != expected:
                raise UnusableLibraries(f"{name} has changed since they were built")
        for name in {SHARED_LIBRARY + SUFFIX, *manifest.modules.values()}:
            os.stat(os.path.join(directory, name))
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise UnusableLibraries(f"they are incomplete or damaged ({error})") from error
    return manifest


def activate(package: str) -> Build:
    """Make later imports load the package's compiled extension modules, if they are usable."""
    directory = os.path.join(package, DIRECTORY)
    try:
        manifest = read_manifest(package)
        if manifest is None:
            return Build(is_compiled=False)
        _load_shared_library(directory)
    except UnusableLibraries as error:
        return Build(is_compiled=False, problem=str(error))
    modules = manifest.modules

    class Finder(FileFinder):
        @override
        def find_spec(self, name: str, target: ModuleType | None = None) -> ModuleSpec | None:
            if name in modules:
                return _spec(name, os.path.join(directory, modules[name]))
            return super().find_spec(name, target)

    def finder_for(path: str) -> Finder:
        if path != package and not path.startswith(package + os.sep):
            raise ImportError("not a directory of kvorum", path=path)
        return Finder(path, (SourceFileLoader, SOURCE_SUFFIXES))

    # This is a path hook because an entry in sys.meta_path could be bypassed: pytest puts its own
    # finder first, and would load the source of some compiled modules.
    sys.path_hooks.insert(0, finder_for)
    for imported_from in (package, os.path.join(package, "base")):
        sys.path_importer_cache.pop(imported_from, None)
    return Build(is_compiled=True)


def _load_shared_library(directory: str) -> None:
    """Load the shared library with the compiled code before any compiled module is imported.

    If loading fails at this point, the process can still fall back to pure Python.
    """
    from importlib.util import module_from_spec

    spec = _spec(SHARED_LIBRARY, os.path.join(directory, SHARED_LIBRARY + SUFFIX))
    assert spec.loader is not None
    try:
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
    except ImportError as error:
        raise UnusableLibraries(f"they cannot be loaded ({error})") from error
    sys.modules[SHARED_LIBRARY] = module


def _spec(name: str, path: str) -> ModuleSpec:
    spec = ModuleSpec(name, ExtensionFileLoader(name, path), origin=path)
    spec.has_location = True
    return spec


PACKAGE: Final = os.path.dirname(os.path.dirname(__file__))
# kvorum/__init__.py imports this module before any module that may be compiled.
ACTIVE: Final = activate(PACKAGE)
