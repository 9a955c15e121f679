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
from importlib.util import find_spec
from typing import Final, cast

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
# The engine of the commands for development, on systems for which the default has no package.
SUBSTITUTE: Final = "lmdb"


def is_default_installed() -> bool:
    """Return whether RocksDB is available. pip omits its package where that has no wheel."""
    return find_spec(BUILT_IN[DEFAULT][1]) is not None


def default_engine() -> str:
    """Return the engine for a new data directory for which the user has not chosen one.

    Raises ``SettingsInvalid`` if it is not installed, because no other engine is equally safe.
    """
    if not is_default_installed():
        raise SettingsInvalid(
            "a new data directory uses the engine rocksdb by default, but its package rocksdict "
            "is not installed. Either install kvorum on a system for which rocksdict has a wheel "
            "(Python 3.11 to 3.14 with the GIL, on x86-64 or ARM64), or pass --engine lmdb. LMDB "
            "cannot detect every disk fault, and may then return outdated or deleted records"
        )
    return DEFAULT


def development_engine() -> str:
    """Return the engine for the new nodes of local clusters, which must run on every system."""
    return DEFAULT if is_default_installed() else SUBSTITUTE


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

    Raises ``SettingsInvalid`` if the engine is unknown or not installed.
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
    class_path, package, extra = BUILT_IN[name]
    module, _, class_name = class_path.partition(":")
    try:
        return cast("type[Engine]", getattr(import_module(module), class_name))
    except ImportError as error:
        wanted = f"kvorum[{extra}]" if extra else package
        raise SettingsInvalid(
            f"the engine {name} needs the package {package}, which cannot be imported ({error}): "
            f"install {wanted} into the environment of this node"
        ) from None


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
