"""The MySQL and MariaDB storage engine, for users who already operate such a server.

A node's data is one InnoDB table, in a database that no other node may use. This module works
around the following pitfalls:

- A server can be reconfigured at any time to acknowledge commits before they are on disk, or to
  accept only small statements. Each commit therefore begins by checking these settings.
- If the connection is lost during a commit, the outcome is unknown, so the commit is repeated.
- Servers close idle connections, which is common in a quiet cluster. A read that finds its
  connection closed is retried immediately on a new one.
- Some reads run on the event loop, which must not block on an unreachable server. Another thread
  therefore reconnects, and until it succeeds, the engine is unavailable for reads and writes.
- The server reads every value that a statement mentions, and sends all rows of a result. A scan
  therefore streams its rows and cancels the remainder, and counting uses only the keys.
- Each statement takes a round trip, so a scan of many ranges, such as one for each table, combines
  them.
"""

from contextlib import closing, suppress
from copy import copy
from functools import partial
from itertools import chain
from threading import Event, Lock, Thread
from time import monotonic
from typing import TYPE_CHECKING, Any, ClassVar, Final
from urllib.parse import parse_qsl, unquote, urlsplit

import pymysql
from pymysql.cursors import SSCursor

from kvorum.base.overrides import override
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
from kvorum.storage.key_ranges import is_cut_short, size_of

if TYPE_CHECKING:
    from collections.abc import Callable

NAME: Final = "the database server"
URL_FORMAT: Final = (
    "mysql://USER:PASSWORD@HOST:PORT/DATABASE, with ?unix_socket=PATH for a local server"
)
# The minimum packet size that the server must accept. `check_record` may raise the requirement.
RECORD_BYTES: Final = 128 << 20
LARGEST_PACKET: Final = 1 << 30  # The largest packet size that any server supports.
# Values larger than this are sent in pieces. Escaping can double a value's size, and building one
# huge SQL statement would block the event loop.
PIECE_BYTES: Final = 4 << 20
# If more than this many bytes of an unneeded result remain, the query is canceled rather than read
# to the end.
DISCARD_BYTES_MAX: Final = 1 << 20
RUNS_PER_STATEMENT: Final = 64
CONNECT_SECONDS: Final = 2
COMMIT_TIMEOUT_SECONDS: Final = 30
READ_TIMEOUT_SECONDS: Final = 5  # The longest time for which a read may block the event loop.
QUICK_FAILURE_SECONDS: Final = 0.5  # A read that fails within this time is retried immediately.
CANCELLED: Final = 1317  # MySQL's error number for a killed query.
RECONNECT_PAUSE_SECONDS: Final = 0.2  # The pause between attempts to reconnect.

# PyMySQL raises RuntimeError if a package that an authentication method needs is missing, which may
# affect only some connections.
_ERRORS: Final = (pymysql.MySQLError, RuntimeError)

_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS kvorum_records "
    f"(k VARBINARY({MAX_KEY_BYTES}) NOT NULL PRIMARY KEY, v LONGBLOB NOT NULL) "
    "ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
)
# The settings of each connection. Lock timeouts are short, because a failed operation is retried
# later. MySQL's cache of table statistics is disabled, because the cached statistics could be a day
# old. MariaDB has no such setting, and treats that part of the statement as a comment.
_SESSION: Final = (
    "SET lock_wait_timeout = 1, innodb_lock_wait_timeout = 1 "
    "/*!80000 , information_schema_stats_expiry = 0 */"
)
_SETTINGS: Final = "SELECT @@innodb_flush_log_at_trx_commit, @@max_allowed_packet"
_STATS: Final = (
    "SELECT data_length + index_length, table_rows, "
    f"(SELECT COUNT(*) FROM (SELECT k FROM kvorum_records LIMIT {SAMPLE}) AS few) "
    "FROM information_schema.tables "
    "WHERE table_schema = DATABASE() AND table_name = 'kvorum_records'"
)
_PUT: Final = (
    "INSERT INTO kvorum_records (k, v) VALUES (%s, {}) ON DUPLICATE KEY UPDATE v = VALUES(v)"
)


class MysqlEngine(Engine):
    """A table on a database server, with one connection for each thread that uses it."""

    capabilities: ClassVar = Capabilities(
        "mysql", durable=True, trusted=False, instant=False, read_threads=4, remote=True
    )

    def __init__(self, url: str) -> None:
        """Connect to the server and create the table if necessary. Raises `EngineFailed`."""
        self._arguments = connection_arguments(url)
        self._record_bytes = RECORD_BYTES
        self._read_lock = Lock()
        # Typed as Any, because the binding has no type annotations.
        self._reader: Any = None
        self._writer: Any = None
        self._spare_readers: list[Any] = []  # The idle connections for reads in threads.
        self._closed = Event()
        try:
            # Connections are copied from these templates, because creating a new connection object
            # loads all of the machine's CA certificates, which is slow.
            self._reader_template = self._unconnected(READ_TIMEOUT_SECONDS)
            self._writer_template = self._unconnected(COMMIT_TIMEOUT_SECONDS)
            self._writer = _connected(self._writer_template)
            if settings_error := self._settings_error():
                raise settings_error
            with self._writer.cursor() as cursor:
                cursor.execute(_TABLE)
            self._reader = _connected(self._reader_template)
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
            settings_error = self._settings_error()
        except _ERRORS as error:
            raise failure(NAME, OPEN, error) from error
        if settings_error:
            raise settings_error

    def _unconnected(self, timeout_seconds: int) -> Any:
        return pymysql.connect(
            **self._arguments,
            autocommit=True,
            init_command=_SESSION,
            defer_connect=True,
            connect_timeout=CONNECT_SECONDS,
            read_timeout=timeout_seconds,
        )

    def _settings_error(self) -> EngineFailed | None:
        """Return why the server's settings violate the engine contract, if they do."""
        with self._writer.cursor() as cursor:
            cursor.execute(_SETTINGS)
            ((flush, packet),) = cursor.fetchall()
        if flush not in (1, 3):  # The value 3 exists only in MariaDB, and is stricter than 1.
            return EngineFailed(
                f"the database server has innodb_flush_log_at_trx_commit = {flush}, so "
                "acknowledged commits can be lost in a power failure: set it to 1"
            )
        if packet < self._record_bytes:
            return EngineFailed(
                f"the database server accepts packets of at most {packet} bytes, but a record of "
                f"the maximum size that this node allows needs {self._record_bytes}: set "
                "max_allowed_packet on the server to at least that many bytes"
            )
        return None

    # Reading.

    def _read(self, query: "Callable[[Any], list[Any]]") -> list[Any]:
        """Call ``query`` with the read connection and return its result. Raises `EngineFailed`."""
        with self._read_lock:
            # Read the attribute only once, because the reconnect thread may change it.
            away = self.away
            if away:
                raise EngineFull(away)
            started_at = monotonic()
            try:
                return query(self._reader)
            except _ERRORS as error:
                failed = failure(NAME, READ, error)
                if not isinstance(failed, EngineFull):
                    raise failed from error
                if monotonic() - started_at < QUICK_FAILURE_SECONDS:
                    _close(self._reader)
                    try:
                        self._reader = _connected(self._reader_template)
                        return query(self._reader)
                    except _ERRORS as other:
                        failed = failure(NAME, READ, other)
                self._become_unavailable(failed)
                raise failed from error

    def _become_unavailable(self, failed: EngineFailed) -> None:
        self.away = str(failed)
        Thread(target=self._reconnect_reader, name="kvorum-mysql", daemon=True).start()

    def _reconnect_reader(self) -> None:
        """Keep trying to reconnect the read connection until a test query succeeds."""
        while not self._closed.wait(RECONNECT_PAUSE_SECONDS):
            _close(self._reader)
            try:
                self._reader = _connected(self._reader_template)
                with self._reader.cursor() as cursor:
                    cursor.execute("SELECT k FROM kvorum_records LIMIT 1")
            except Exception as error:
                # Record any exception and keep retrying. This thread must not die, because no other
                # thread can make the engine available again.
                self.away = str(failure(NAME, READ, error))
            else:
                self.away = ""
                break
        if self._closed.is_set():
            _close(self._reader)

    @override
    def get(self, key: bytes) -> bytes | None:
        rows = self._read(partial(_select, key))
        return rows[0][1] if rows else None

    @override
    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        if lo >= hi or limit <= 0:
            return []
        return self._read(lambda reader: self._scan(reader, [(lo, hi)], limit, reverse, most_bytes))

    @override
    def scan_runs(self, runs: Ranges, limit: int, most_bytes: int = SCAN_BYTES) -> Rows:
        return self._read(lambda reader: self._scan(reader, runs, limit, False, most_bytes))

    @override
    def get_in_thread(self, key: bytes) -> bytes | None:
        rows = self._read_in_thread(partial(_select, key))
        return rows[0][1] if rows else None

    @override
    def scan_in_thread(self, runs: Ranges, limit: int, reverse: bool, most_bytes: int) -> Rows:
        return self._read_in_thread(
            lambda reader: self._scan(reader, runs, limit, reverse, most_bytes)
        )

    def _read_in_thread(self, query: "Callable[[Any], list[Any]]") -> list[Any]:
        """Like `_read`, on a connection that no other thread is using."""
        away = "the engine is closed" if self._closed.is_set() else self.away
        if away:
            raise EngineFull(away)
        started_at, connection = monotonic(), None
        with suppress(IndexError):
            connection = self._spare_readers.pop()
        try:
            connection = connection or _connected(self._reader_template)
            rows = query(connection)
        except _ERRORS as error:
            _close(connection)
            failed = failure(NAME, READ, error)
            # The event loop will repeat this read, and must not wait for the same timeout.
            if isinstance(failed, EngineFull) and monotonic() - started_at >= QUICK_FAILURE_SECONDS:
                with self._read_lock:
                    if not self.away:
                        self._become_unavailable(failed)
            raise failed from error
        self._spare_readers.append(connection)
        return rows

    def _scan(
        self, connection: Any, runs: Ranges, limit: int, reverse: bool, most_bytes: int
    ) -> Rows:
        rows: Rows = []
        for first in range(0, len(runs), RUNS_PER_STATEMENT):
            if is_cut_short(rows, limit, most_bytes):
                break
            some, bytes_left = runs[first : first + RUNS_PER_STATEMENT], most_bytes - size_of(rows)
            rows += self._select_runs(connection, some, limit - len(rows), reverse, bytes_left)
        return rows

    def _select_runs(
        self, connection: Any, runs: Ranges, limit: int, reverse: bool, most_bytes: int
    ) -> Rows:
        # Without the hint, the server might prefer reading the whole table to many ranges.
        statement = (
            "SELECT k, v FROM kvorum_records FORCE INDEX (PRIMARY) "
            f"WHERE {' OR '.join(['k >= %s AND k < %s'] * len(runs))} "
            f"ORDER BY k{' DESC' if reverse else ''} LIMIT %s"
        )
        rows: list[tuple[bytes, bytes]] = []
        size = 0
        cursor = connection.cursor(SSCursor)
        try:
            cursor.execute(statement, (*chain.from_iterable(runs), limit))
            while size <= most_bytes and (row := cursor.fetchone()):
                rows.append(row)
                size += len(row[1])
            if size > most_bytes and len(rows) < limit:
                self._skip_rest(connection, cursor, len(rows[-1][1]))
            cursor.close()
        except _ERRORS:
            if cursor._result is not None:
                # Mark the result as finished, so that the cursor's finalizer does not try to
                # read from the lost connection.
                cursor._result.unbuffered_active = False
            raise
        return rows

    def _skip_rest(self, connection: Any, cursor: Any, size: int) -> None:
        """Discard the rest of a streamed result, so that the connection can be used again.

        ``size`` is the size of the last value, which serves as an estimate for the next one.
        """
        while size <= DISCARD_BYTES_MAX:
            if not (row := cursor.fetchone()):
                return
            size += len(row[1])
        # If the query cannot be killed, the remaining rows are read instead, which is slower.
        with suppress(*_ERRORS), closing(_connected(self._reader_template)) as other:
            other.query(f"KILL QUERY {connection.thread_id()}")
        try:
            # Closing the cursor reads the remaining rows, up to the error that the server sends for
            # the killed query.
            cursor.close()
        except pymysql.MySQLError as error:
            if error.args[0] != CANCELLED:
                raise

    @override
    def stats(self) -> EngineStats:
        def query(connection: Any) -> list[Any]:
            with connection.cursor() as cursor:
                cursor.execute(_STATS)
                return list(cursor.fetchall())

        ((used, estimate, exact_count),) = self._read(query)
        return EngineStats(
            int(exact_count if exact_count < SAMPLE else max(estimate, exact_count)), int(used), 0
        )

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
            # Closing the connection also ends the transaction, whatever its state.
            _close(self._writer)
            raise failure(NAME, COMMIT, error) from error

    def _make_ready(self) -> None:
        """Ensure that the commit connection is open and that the server's settings are safe.

        Raises `EngineFull` (a transient error) if the settings are unsafe. An administrator can
        correct the settings at any time, and until then the write-ahead log keeps all uncommitted
        writes.
        """
        try:
            settings_error = self._settings_error()
        except _ERRORS:
            # The connection was closed after a failure, or by the server because it was idle.
            _close(self._writer)
            self._writer = _connected(self._writer_template)
            settings_error = self._settings_error()
        if settings_error:
            # Close the connection. If an administrator corrects the server's settings, only a new
            # connection will see the change.
            _close(self._writer)
            raise EngineFull(f"{settings_error}. Until then, no writes are flushed to the server")

    @override
    def close(self) -> None:
        self._closed.set()
        with self._read_lock:
            _close(self._reader)
        _close(self._writer)
        while self._spare_readers:
            _close(self._spare_readers.pop())


def _select(key: bytes, connection: Any) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT k, v FROM kvorum_records WHERE k = %s", (key,))
        return list(cursor.fetchall())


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
        raise EngineFailed(f"engine_url is not a URL ({error}): it must be {URL_FORMAT}") from None
    database = parts.path.strip("/")
    options = dict(parse_qsl(parts.query))
    if (
        parts.scheme != "mysql"
        or not database
        or set(options) - {"unix_socket", "read_default_file"}
    ):
        raise EngineFailed(f"engine_url must be {URL_FORMAT}")
    return {
        "host": parts.hostname or "localhost",
        "port": port,
        "user": unquote(parts.username) if parts.username else None,
        "password": unquote(parts.password or ""),
        "database": unquote(database),
        **options,
    }


def _connected(unconnected: Any) -> Any:
    connection = copy(unconnected)
    connection.connect()
    return connection


def _close(connection: Any) -> None:
    if connection is not None:
        with suppress(pymysql.MySQLError):
            connection.close()
