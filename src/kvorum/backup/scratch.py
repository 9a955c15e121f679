"""A temporary SQLite database, which keeps the memory of backups and restores bounded."""

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from kvorum.errors import CommandFailed

CACHE_KIB: Final = 4 << 10


class ScratchFailed(CommandFailed):
    """The temporary database cannot be used, usually because its disk is full."""


@contextmanager
def _reporting_errors() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        raise ScratchFailed(
            f"a temporary file cannot be written ({error}). Set the environment variable TMPDIR "
            "to a folder with more free space, and run the same command again"
        ) from None


class Scratch:
    """A private database whose file disappears with the process."""

    def __init__(self, schema: str, **functions: Callable[[bytes, bytes], bytes]) -> None:
        """Create the database. Its SQL statements can call the ``functions``."""
        self._connection = sqlite3.connect("")
        for name, function in functions.items():
            self._connection.create_function(name, 2, function)
        with _reporting_errors():
            self._connection.executescript(
                f"PRAGMA journal_mode = OFF; PRAGMA cache_size = -{CACHE_KIB}; {schema}"
            )

    def write(self, statement: str, rows: Iterable[Sequence[object]]) -> None:
        """Run a statement once for each row of parameters."""
        with _reporting_errors():
            self._connection.executemany(statement, rows)

    def read(self, query: str, *parameters: object) -> Iterator[Any]:
        with _reporting_errors():
            cursor = self._connection.execute(query, parameters)
            # With ``yield from cursor``, an abandoned iterator would close the cursor, which fails
            # once the database is closed.
            yield from iter(cursor.fetchone, None)

    def copy_to(self, other: "Scratch") -> None:
        """Replace the contents of another database by those of this one."""
        with _reporting_errors():
            self._connection.commit()
            self._connection.backup(other._connection)  # noqa: SLF001 (the same class)

    def close(self) -> None:
        self._connection.close()
