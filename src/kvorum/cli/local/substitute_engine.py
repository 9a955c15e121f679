"""The notice that a command for development uses LMDB, because RocksDB is not installed."""

from kvorum.cli.framework.output import out
from kvorum.server.disk.engine_registry import is_default_installed


def note_substitute_engine() -> None:
    """Tell a user who has not chosen an engine if new nodes cannot get the default one."""
    if not is_default_installed():
        out.note(
            "new nodes use LMDB, because rocksdict, the package of the default engine RocksDB, "
            "is not installed. LMDB is fine for development, but cannot detect every disk fault"
        )
