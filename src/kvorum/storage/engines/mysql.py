"""MySQL or MariaDB behind the engine contract: for people who run such a server already.

The data of a node is one InnoDB table in a database that no other node may use. Its traps, and what
is done about them:

- A server may be set to acknowledge commits before they are on disk, or to take only small
  statements, and may be set so at any time. So each commit begins by asking for that.
- A connection can be lost while a commit is under way, and nobody knows whether it was made. So it
  is made again.
- Servers end connections that were idle for long, as all of a quiet cluster are. A read that finds
  its connection closed is made again at once on a new one.
- Reads are made on the event loop, which must not wait for a server that is gone. So a thread makes
  the next connection, and until then the engine is *away*: nothing is read or taken.
- The server reads each value that a statement only mentions, and sends all rows of a result. So a
  scan takes rows as they come and has the rest cancelled, and records are counted by their keys.
"""

from contextlib import closing, suppress
from copy import copy
from threading import Event, Lock, Thread
from time import monotonic
from typing import TYPE_CHECKING, Any, ClassVar, Final
from urllib.parse import parse_qsl, unquote, urlsplit

import pymysql
from pymysql.cursors import SSCursor

from kvorum.overrides import override
from kvorum.storage.engine import (
    MAX_KEY_BYTES,
    SAMPLE,
    SCAN_BYTES,
    Capabilities,
    Engine,
    EngineFailed,
    EngineFull,
    EngineStats,
    Ranges,
    Rows,
)
from kvorum.storage.engines.error_classification import COMMIT, OPEN, READ, failure

if TYPE_CHECKING:
    from collections.abc import Callable

NAME: Final = "the database server"
FORM: Final = "mysql://USER:PASSWORD@HOST:PORT/DATABASE, with ?unix_socket=PATH for a local server"
RECORD_BYTES: Final = 128 << 20  # what the server has to take, if `check_record` is not told more
LARGEST_PACKET: Final = 1 << 30  # that any server takes
# Longer values are sent in pieces. In a statement they take twice as much, and to write that one
# down would hold up the event loop.
PIECE_BYTES: Final = 4 << 20
REST_BYTES: Final = 1 << 20  # of a result that nobody wants: more is cancelled
CONNECT_SECONDS: Final = 2
ANSWER_SECONDS: Final = 30
READ_SECONDS: Final = 5  # for which a read may hold the event loop
AGAIN_SECONDS: Final = 0.5  # A read that has failed within this is made again at once.
CANCELLED: Final = 1317  # the number of the error of a query that was killed
PAUSE_SECONDS: Final = 0.2  # between two tries to connect again

# The latter if a package is missing that some ways to log in need, perhaps only now and then.
_ERRORS: Final = (pymysql.MySQLError, RuntimeError)

_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS kvorum_records "
    f"(k VARBINARY({MAX_KEY_BYTES}) NOT NULL PRIMARY KEY, v LONGBLOB NOT NULL) "
    "ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
)
# Locks of others are waited for between two tries. MySQL keeps a table's figures for a day if it is
# not told otherwise; for MariaDB that is a comment.
_SESSION: Final = (
    "SET lock_wait_timeout = 1, innodb_lock_wait_timeout = 1 "
    "/*!80000 , information_schema_stats_expiry = 0 */"
)
_SETTINGS: Final = "SELECT @@innodb_flush_log_at_trx_commit, @@max_allowed_packet"
_FIGURES: Final = (
    "SELECT data_length + index_length, table_rows, "
    f"(SELECT COUNT(*) FROM (SELECT k FROM kvorum_records LIMIT {SAMPLE}) AS few) "
    "FROM information_schema.tables "
    "WHERE table_schema = DATABASE() AND table_name = 'kvorum_records'"
)
_PUT: Final = (
    "INSERT INTO kvorum_records (k, v) VALUES (%s, {}) ON DUPLICATE KEY UPDATE v = VALUES(v)"
)


class MysqlEngine(Engine):
    """One table in a database server, with a connection for reads and one for commits."""

    capabilities: ClassVar = Capabilities("mysql", durable=True, trusted=False, instant=False)

    def __init__(self, url: str) -> None:
        """Connect, and create the table. Raises `EngineFailed`."""
        self._arguments = connection_arguments(url)
        self._record_bytes = RECORD_BYTES
        self._reading = Lock()
        # Any: the binding has no types.
        self._reader: Any = None
        self._writer: Any = None
        self._closed = Event()
        try:
            # What is connected are copies. To make another would first read all certificates of the
            # machine, which takes longer than anything here.
            self._for_reads = self._unconnected(READ_SECONDS)
            self._for_commits = self._unconnected(ANSWER_SECONDS)
            self._writer = _connected(self._for_commits)
            if problem := self._problem():
                raise EngineFailed(problem)
            with self._writer.cursor() as cursor:
                cursor.execute(_TABLE)
            self._reader = _connected(self._for_reads)
        except EngineFailed:
            self.close()
            raise
        except _ERRORS as error:
            self.close()
            raise failure(NAME, OPEN, error) from error

    @override
    def check_record(self, size: int) -> None:
        self._record_bytes = min(max(size, RECORD_BYTES), LARGEST_PACKET)
        try:
            problem = self._problem()
        except _ERRORS as error:
            raise failure(NAME, OPEN, error) from error
        if problem:
            raise EngineFailed(problem)

    def _unconnected(self, answer_seconds: int) -> Any:
        return pymysql.connect(
            **self._arguments,
            autocommit=True,
            init_command=_SESSION,
            defer_connect=True,
            connect_timeout=CONNECT_SECONDS,
            read_timeout=answer_seconds,
        )

    def _problem(self) -> str:
        """Return what keeps the server's settings from what an engine promises; "" if nothing."""
        with self._writer.cursor() as cursor:
            cursor.execute(_SETTINGS)
            ((flush, packet),) = cursor.fetchall()
        if flush not in (1, 3):  # 3 is MariaDB's, and stricter.
            return (
                f"the database server has innodb_flush_log_at_trx_commit = {flush} and so "
                "acknowledges commits that a power loss takes back: set it to 1"
            )
        if packet < self._record_bytes:
            return (
                f"the database server takes no more than {packet} bytes at once, and the largest "
                f"record that the node's settings allow needs {self._record_bytes}: set "
                "max_allowed_packet to that"
            )
        return ""

    # Reading.

    def _read(self, ask: "Callable[[Any], list[Any]]") -> list[Any]:
        """Return what ``ask`` gets from the connection for reads. Raises `EngineFailed`."""
        with self._reading:
            away = self.away  # Read once: the other thread may connect just now.
            if away:
                raise EngineFull(away)
            since = monotonic()
            try:
                return ask(self._reader)
            except _ERRORS as error:
                failed = failure(NAME, READ, error)
                if not isinstance(failed, EngineFull):
                    raise failed from error
                if monotonic() - since < AGAIN_SECONDS:
                    _close(self._reader)
                    try:
                        self._reader = _connected(self._for_reads)
                        return ask(self._reader)
                    except _ERRORS as other:
                        failed = failure(NAME, READ, other)
                self.away = str(failed)
                Thread(target=self._come_back, name="kvorum-mysql", daemon=True).start()
                raise failed from error

    def _come_back(self) -> None:
        """Connect again for reads, as soon as the server lets us read."""
        while not self._closed.wait(PAUSE_SECONDS):
            _close(self._reader)
            try:
                self._reader = _connected(self._for_reads)
                with self._reader.cursor() as cursor:
                    cursor.execute("SELECT k FROM kvorum_records LIMIT 1")
            except Exception as error:  # Whatever it is, only this thread ends it.
                self.away = str(failure(NAME, READ, error))
            else:
                self.away = ""
                break
        if self._closed.is_set():
            _close(self._reader)

    @override
    def get(self, key: bytes) -> bytes | None:
        def ask(connection: Any) -> list[Any]:
            with connection.cursor() as cursor:
                cursor.execute("SELECT k, v FROM kvorum_records WHERE k = %s", (key,))
                return list(cursor.fetchall())

        rows = self._read(ask)
        return rows[0][1] if rows else None

    @override
    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        if lo >= hi or limit <= 0:
            return []
        statement = (
            "SELECT k, v FROM kvorum_records WHERE k >= %s AND k < %s "
            f"ORDER BY k{' DESC' if reverse else ''} LIMIT %s"
        )

        def ask(connection: Any) -> Rows:
            rows: list[tuple[bytes, bytes]] = []
            size = 0
            cursor = connection.cursor(SSCursor)
            try:
                cursor.execute(statement, (lo, hi, limit))
                while size <= most_bytes and (row := cursor.fetchone()):
                    rows.append(row)
                    size += len(row[1])
                if size > most_bytes and len(rows) < limit:
                    self._skip_rest(connection, cursor, len(rows[-1][1]))
                cursor.close()
            except _ERRORS:
                if cursor._result is not None:
                    # It would read on when it is deleted, from a connection that is gone.
                    cursor._result.unbuffered_active = False
                raise
            return rows

        return self._read(ask)

    def _skip_rest(self, connection: Any, cursor: Any, size: int) -> None:
        """Make a connection usable again whose last result has more rows than anybody wants.

        ``size`` is that of the last value, as the next one may be like it.
        """
        while size <= REST_BYTES:
            if not (row := cursor.fetchone()):
                return
            size += len(row[1])
        # Where that fails the rest is read, which takes longer.
        with suppress(*_ERRORS), closing(_connected(self._for_reads)) as other:
            other.query(f"KILL QUERY {connection.thread_id()}")
        try:
            cursor.close()  # which reads up to the error that the server ends the result with
        except pymysql.MySQLError as error:
            if error.args[0] != CANCELLED:
                raise

    @override
    def stats(self) -> EngineStats:
        def ask(connection: Any) -> list[Any]:
            with connection.cursor() as cursor:
                cursor.execute(_FIGURES)
                return list(cursor.fetchall())

        ((used, about, few),) = self._read(ask)
        return EngineStats(int(few if few < SAMPLE else max(about, few)), int(used), 0)

    # Writing.

    @override
    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        try:
            self._make_ready()
            self._writer.begin()
            with self._writer.cursor() as cursor:
                for lo, hi in drops:
                    cursor.execute("DELETE FROM kvorum_records WHERE k >= %s AND k < %s", (lo, hi))
                if deletes:
                    cursor.execute("DELETE FROM kvorum_records WHERE k IN %s", (deletes,))
                short = [put for put in puts if len(put[1]) <= PIECE_BYTES]
                cursor.executemany(_PUT.format("%s"), short)
                for key, value in puts:
                    if len(value) > PIECE_BYTES:
                        _put_long(cursor, key, value)
            self._writer.commit()
        except _ERRORS as error:
            # This also ends the transaction, whatever state that is in.
            _close(self._writer)
            raise failure(NAME, COMMIT, error) from error

    def _make_ready(self) -> None:
        """Have a connection for commits to a server that is set as it must be.

        Raises `EngineFull` if it is not: others may change that at any time, in either direction,
        and our log has all that was not committed.
        """
        try:
            problem = self._problem()
        except _ERRORS:  # Closed by us after a failure, or by the server as it was idle.
            _close(self._writer)
            self._writer = _connected(self._for_commits)
            problem = self._problem()
        if problem:
            _close(self._writer)  # A new connection has the settings of then.
            raise EngineFull(f"{problem}. Until then nothing is moved there")

    @override
    def close(self) -> None:
        self._closed.set()
        with self._reading:
            _close(self._reader)
        _close(self._writer)


def _put_long(cursor: Any, key: bytes, value: bytes) -> None:
    cursor.execute("SET @v = %s", (value[:PIECE_BYTES],))
    for begin in range(PIECE_BYTES, len(value), PIECE_BYTES):
        cursor.execute("SET @v = CONCAT(@v, %s)", (value[begin : begin + PIECE_BYTES],))
    cursor.execute(_PUT.format("@v"), (key,))
    cursor.execute("SET @v = NULL")


def connection_arguments(url: str) -> dict[str, Any]:
    """Return the arguments for a connection. Raises `EngineFailed` if the URL is malformed."""
    try:
        parts = urlsplit(url)
        port = parts.port or 3306
    except ValueError as error:
        raise EngineFailed(f"engine_url is not a URL ({error}): it has to be {FORM}") from None
    database = parts.path.strip("/")
    more = dict(parse_qsl(parts.query))
    if parts.scheme != "mysql" or not database or set(more) - {"unix_socket", "read_default_file"}:
        raise EngineFailed(f"engine_url has to be {FORM}")
    return {
        "host": parts.hostname or "localhost",
        "port": port,
        "user": unquote(parts.username) if parts.username else None,
        "password": unquote(parts.password or ""),
        "database": unquote(database),
        **more,
    }


def _connected(unconnected: Any) -> Any:
    connection = copy(unconnected)
    connection.connect()
    return connection


def _close(connection: Any) -> None:
    if connection is not None:
        with suppress(pymysql.MySQLError):
            connection.close()
