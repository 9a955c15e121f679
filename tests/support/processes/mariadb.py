"""A private MariaDB server for tests. It listens only on a Unix socket in a temporary directory."""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

import pymysql

from tests.support.waiting import wait_until

OPTIONS = (
    "--no-defaults", "--skip-networking", "--skip-grant-tables", "--skip-log-bin", "--user=root",
    "--max-allowed-packet=128M", "--innodb-log-file-size=8M", "--innodb-buffer-pool-size=32M",
    "--performance-schema=OFF",
)  # fmt: skip


class MariaDb:
    """A MariaDB server that keeps its data when it is killed and restarted."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._socket = folder / "socket"
        self._numbers = count(1)
        (folder / "data").mkdir()
        # MariaDB cannot recover from being killed until it has shut down cleanly once.
        self._run("--bootstrap").wait()

    def _run(self, *options: str) -> "subprocess.Popen[bytes]":
        command = shutil.which("mariadbd") or "/usr/sbin/mariadbd"
        places = (f"--datadir={self._folder / 'data'}", f"--socket={self._socket}")
        with (self._folder / "log").open("ab") as log:
            return subprocess.Popen(
                [command, *OPTIONS, *places, *options],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def start(self) -> None:
        self._process = self._run()
        wait_until(self._accepts_connections, "MariaDB does not answer")

    def _accepts_connections(self) -> bool:
        assert self._process.poll() is None, (self._folder / "log").read_text()
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(self._socket)) == 0

    def _connect(self) -> "pymysql.Connection":
        return pymysql.connect(unix_socket=str(self._socket), user="root")

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def tell(self, *statements: str) -> None:
        """Run SQL statements on a separate connection, as another application would."""
        with self._connect() as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)

    def end_connections(self) -> None:
        """Close all client connections, as a server does after an idle timeout."""
        with self._connect() as connection, connection.cursor() as cursor:
            cursor.execute(
                "SELECT id FROM information_schema.processlist "
                "WHERE db IS NOT NULL AND id <> CONNECTION_ID()"
            )
            for (number,) in cursor.fetchall():
                cursor.execute(f"KILL {number}")

    def bytes_sent(self) -> int:
        """Return the number of bytes that the server has sent to clients so far."""
        with self._connect() as connection, connection.cursor() as cursor:
            cursor.execute("SHOW GLOBAL STATUS LIKE 'Bytes_sent'")
            return int(cursor.fetchall()[0][1])

    @contextmanager
    def locked(self, url: str) -> Iterator[None]:
        """Hold locks on all rows of a node's table."""
        with self._connect() as connection, connection.cursor() as cursor:
            cursor.execute(f"SELECT k FROM {database_of(url)}.kvorum_records FOR UPDATE")
            yield

    def new_database(self) -> str:
        """Create an empty database and return its URL."""
        name = f"kvorum{next(self._numbers)}"
        with self._connect() as connection, connection.cursor() as cursor:
            cursor.execute(f"CREATE DATABASE {name}")
        return f"mysql://root@localhost/{name}?unix_socket={self._socket}"


def database_of(url: str) -> str:
    """Return the database name in an engine URL."""
    return urlsplit(url).path.strip("/")


@contextmanager
def running_mariadb() -> Iterator[MariaDb]:
    with TemporaryDirectory(prefix="kvorum-mariadb-") as folder:
        server = MariaDb(Path(folder))
        server.start()
        try:
            yield server
        finally:
            server.kill()
