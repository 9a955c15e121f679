"""Looks up a storage engine by name and opens it.

The built-in engines are listed in ``BUILT_IN``. Another package can provide an engine through an
entry point that maps the engine's name to a subclass of `kvorum.storage.engine.Engine`::

    [project.entry-points."kvorum.engines"]
    paper = "paper_engine:PaperEngine"

Engines are imported on demand, because most of them depend on an optional package.
"""

from collections.abc import Callable
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points
from typing import Final, NamedTuple, cast

from kvorum.errors import SettingsInvalid
from kvorum.storage.engine import Engine
from kvorum.storage.engines.memory import MemoryEngine

GROUP: Final = "kvorum.engines"
# For each built-in engine: its class as "module:class", the third-party package that it needs, and
# the pip extra that installs that package, unless it is installed with kvorum.
BUILT_IN: Final = {
    "lmdb": ("kvorum.storage.engines.lmdb:LmdbEngine", "lmdb", ""),
    "rocksdb": ("kvorum.storage.engines.rocksdb:RocksdbEngine", "rocksdict", ""),
    "bdb": ("kvorum.storage.engines.bdb:BdbEngine", "berkeleydb", "bdb"),
    "mysql": ("kvorum.storage.engines.mysql:MysqlEngine", "PyMySQL", "mysql"),
    "sqlite": ("kvorum.storage.engines.sqlite:SqliteEngine", "sqlite3", ""),
}
VOLATILE: Final = "memory"  # The engine of nodes that do not persist their data.
DEFAULT: Final = "rocksdb"
# The engine of the commands for development, on systems where the default cannot be used.
SUBSTITUTE: Final = "lmdb"


class PackageProblem(NamedTuple):
    """Why the package of a built-in engine cannot be used."""

    is_installed: bool
    text: str  # A sentence that begins with the name of the package.
    remedy: str


def package_problem(name: str = DEFAULT) -> PackageProblem | None:
    """Import the package of a built-in engine, and return why that has failed, if it has.

    pip omits rocksdict where that has no wheel. An installed package can fail too, for example
    because the system lacks a shared library, and only an import reveals that.
    """
    _, package, extra = BUILT_IN[name]
    try:
        import_module(package.lower())
    except ImportError as error:
        wanted = f"kvorum[{extra}]" if extra else package
        if isinstance(error, ModuleNotFoundError) and error.name == package.lower():
            remedy = f"install {wanted} into the environment of this node"
            if name == DEFAULT:
                remedy += ", which needs Python 3.11 to 3.14 with the GIL, on x86-64 or ARM64"
            return PackageProblem(False, f"{package} is not installed", remedy)
        return PackageProblem(
            True,
            f"{package} is installed, but cannot be loaded ({error})",
            f"install or update the system library that this error names, or reinstall {wanted}",
        )
    return None


def default_engine() -> str:
    """Return the engine for a new data directory for which the user has not chosen one.

    Raises ``SettingsInvalid`` if it cannot be used, because no other engine is equally safe.
    """
    if problem := package_problem():
        raise SettingsInvalid(
            f"a new data directory uses the engine {DEFAULT} by default. Its package "
            f"{problem.text}: {problem.remedy}. Alternatively, pass --engine {SUBSTITUTE}. LMDB "
            "cannot detect every disk fault, and may then return outdated or deleted records"
        )
    return DEFAULT


def development_engine() -> str:
    """Return the engine for the new nodes of local clusters, which must run on every system."""
    return SUBSTITUTE if package_problem() else DEFAULT


def substitute_notice(problem: PackageProblem) -> str:
    """Return the text that tells a user why `development_engine` is not the default one."""
    return (
        f"new nodes use LMDB instead of the default engine RocksDB, whose package {problem.text}. "
        "LMDB is fine for development, but cannot detect every disk fault"
    )


def published() -> dict[str, EntryPoint]:
    """Return the entry points of third-party engines by name."""
    return {entry_point.name: entry_point for entry_point in entry_points(group=GROUP)}


def engine_names() -> list[str]:
    """Return the names of all known engines, starting with the built-in ones."""
    return [*BUILT_IN, VOLATILE, *sorted(set(published()) - {*BUILT_IN, VOLATILE})]


def check_name(name: str) -> None:
    """Raise ``ValueError`` if no engine has this name."""
    if name not in BUILT_IN and name != VOLATILE and name not in published():
        raise ValueError(
            f"engine {name!r} is unknown; the known engines are {', '.join(engine_names())}"
        )


def find_engine(name: str) -> type[Engine]:
    """Return the class of an engine.

    Raises ``SettingsInvalid`` if the engine is unknown, or its package cannot be imported.
    """
    try:
        check_name(name)
    except ValueError as error:
        raise SettingsInvalid(str(error)) from None
    if name == VOLATILE:
        return MemoryEngine
    if name not in BUILT_IN:
        engine_class = published()[name].load()
        if not (isinstance(engine_class, type) and issubclass(engine_class, Engine)):
            raise SettingsInvalid(
                f"the Python entry point {name!r} in the group {GROUP} does not refer to a "
                "storage engine class"
            )
        return engine_class
    if problem := package_problem(name):
        raise SettingsInvalid(
            f"the engine {name} cannot be used, because its package {problem.text}: "
            f"{problem.remedy}"
        )
    module, _, class_name = BUILT_IN[name][0].partition(":")
    return cast("type[Engine]", getattr(import_module(module), class_name))


def open_engine(name: str, folder: str, url: str) -> Engine:
    """Open an engine in its folder or, if it keeps its data elsewhere, at ``url``.

    Raises ``SettingsInvalid`` or ``EngineFailed``.
    """
    engine_class = find_engine(name)
    if not engine_class.capabilities.file and not url:
        raise SettingsInvalid(
            f"the engine {name} keeps its data in a database server: specify the server with the "
            "setting engine_url or the environment variable KVORUM_ENGINE_URL"
        )
    constructor = cast("Callable[[str], Engine]", engine_class)
    return constructor(folder if engine_class.capabilities.file else url)
