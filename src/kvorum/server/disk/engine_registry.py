"""Finds a storage engine by its name, and opens it.

kvorum's own engines stand in ``OWN``. Another package publishes one by an entry point, whose name
is the engine's and whose object is a subclass of `kvorum.storage.engine.Engine`::

    [project.entry-points."kvorum.engines"]
    paper = "paper_engine:PaperEngine"

An engine is only imported when it is asked for: most of them need a package that few have.
"""

from collections.abc import Callable
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points
from typing import Final, cast

from kvorum.errors import SettingsInvalid
from kvorum.storage.engine import Engine
from kvorum.storage.engines.memory import MemoryEngine

GROUP: Final = "kvorum.engines"
# Name: module:class, and the package and the extra that bring what the module imports.
OWN: Final = {
    "lmdb": ("kvorum.storage.engines.lmdb:LmdbEngine", "lmdb", ""),
    "rocksdb": ("kvorum.storage.engines.rocksdb:RocksdbEngine", "rocksdict", "rocksdb"),
    "bdb": ("kvorum.storage.engines.bdb:BdbEngine", "berkeleydb", "bdb"),
    "mysql": ("kvorum.storage.engines.mysql:MysqlEngine", "PyMySQL", "mysql"),
    "sqlite": ("kvorum.storage.engines.sqlite:SqliteEngine", "sqlite3", ""),
}
VOLATILE: Final = "memory"  # for nodes that keep nothing


def published() -> dict[str, EntryPoint]:
    """Return the engines of other packages by name."""
    return {each.name: each for each in entry_points(group=GROUP)}


def engine_names() -> list[str]:
    """Return the names of all engines that can be chosen, kvorum's own first."""
    return [*OWN, VOLATILE, *sorted(set(published()) - {*OWN, VOLATILE})]


def check_name(name: str) -> None:
    """Raise ``ValueError`` if no engine has this name."""
    if name not in OWN and name != VOLATILE and name not in published():
        raise ValueError(f"engine {name!r} is unknown; there are {', '.join(engine_names())}")


def find_engine(name: str) -> type[Engine]:
    """Return the class of an engine. ``SettingsInvalid`` says what is to be installed for it."""
    try:
        check_name(name)
    except ValueError as error:
        raise SettingsInvalid(str(error)) from None
    if name == VOLATILE:
        return MemoryEngine
    if name not in OWN:
        found = published()[name].load()
        if not (isinstance(found, type) and issubclass(found, Engine)):
            raise SettingsInvalid(f"the entry point {name!r} of {GROUP} names no storage engine")
        return found
    place, package, extra = OWN[name]
    module, _, kind = place.partition(":")
    try:
        return cast("type[Engine]", getattr(import_module(module), kind))
    except ImportError as error:
        wanted = f"kvorum with the extra [{extra}]" if extra else package
        raise SettingsInvalid(
            f"the engine {name} needs the package {package}, which cannot be imported ({error}): "
            f"install {wanted} into the environment of this node"
        ) from None


def open_engine(name: str, folder: str, url: str) -> Engine:
    """Open an engine in its folder or, if it keeps its data elsewhere, at ``url``.

    Raises ``SettingsInvalid`` or ``EngineFailed``.
    """
    kind = find_engine(name)
    if not kind.capabilities.file and not url:
        raise SettingsInvalid(
            f"the engine {name} keeps its data in a server: say where, with the setting engine_url "
            "or the environment variable KVORUM_ENGINE_URL"
        )
    make = cast("Callable[[str], Engine]", kind)
    return make(folder if kind.capabilities.file else url)
