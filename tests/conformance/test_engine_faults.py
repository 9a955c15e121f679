"""Checks that crashes and damaged files never cause silent data loss or wrong values in engines."""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from kvorum.server.disk.engine_registry import open_engine
from kvorum.simulator.exemptions import Exemption
from kvorum.storage.engine import EngineFailed, EngineFull
from tests.support.processes.engine_child import batch, classify_records, fill
from tests.support.processes.mariadb import MariaDb, database_of, running_mariadb
from tests.support.processes.shim import READS, SYNCS, WRITES, Shim
from tests.support.requirements import require, requires
from tests.support.waiting import wait_until

FILE_ENGINES = ("lmdb", "rocksdb", "sqlite", pytest.param("bdb", marks=requires("bdb")))
COMMITS = 60
FLIPS = 12


def start(*arguments: str) -> "subprocess.Popen[str]":
    return subprocess.Popen(
        [sys.executable, "-m", "tests.support.processes.engine_child", *arguments],
        stdout=subprocess.PIPE,
        text=True,
        cwd=Path(__file__).parents[2],
    )


def write_until_killed(name: str, location: str) -> int:
    """Kill a process that is writing batches, and return the number of its last committed batch."""
    with start("write", name, location, "0") as child:
        last = -1
        for line in child.stdout:
            last = int(line)
            if last >= COMMITS:
                child.kill()
    assert last >= COMMITS, "it ended by itself"
    return last


def check_batches(name: str, location: str, last: int) -> None:
    """Assert that all committed batches are present, and that the interrupted batch is atomic."""
    engine = open_engine(name, location, location)
    try:
        for number in range(last + 1):
            for key, value in [*batch(number).items()][:4]:
                assert engine.get(key) == value
        following = [engine.get(key) == value for key, value in batch(last + 1).items()]
        assert len(set(following)) == 1
        newest = last + following[0]
        assert engine.get(b"\x01shared0") == batch(newest)[b"\x01shared0"]
    finally:
        engine.close()


@pytest.mark.long
@pytest.mark.parametrize("name", FILE_ENGINES)
def test_every_commit_survives_sigkill(name: str, tmp_path: Path) -> None:
    location = str(tmp_path / "engine")
    check_batches(name, location, write_until_killed(name, location))


@pytest.mark.long
@requires("mariadb")
# PyMySQL leaves the socket of a failed connection attempt to the garbage collector.
@pytest.mark.filterwarnings(
    "ignore:Exception ignored in. <socket.socket:pytest.PytestUnraisableExceptionWarning"
)
def test_mysql_commits_survive_a_crash_of_the_server() -> None:
    with running_mariadb() as server:
        url = server.new_database()
        last = write_until_killed("mysql", url)
        engine = open_engine("mysql", "", url)
        server.kill()
        with pytest.raises(EngineFailed):
            engine.get(b"\x01shared0")
        assert "cannot read" in engine.away, "nothing is damaged"
        with pytest.raises(EngineFull):
            engine.commit([], [], [(b"\x01late", b"value")])
        server.start()
        engine.commit([], [], [(b"\x01late", b"value")])
        wait_until(lambda: not engine.away, "it does not connect again")
        assert engine.get(b"\x01late") == b"value", "it goes on by itself"
        engine.close()
        check_batches("mysql", url, last)


ROW = (b"\x01key", b"value")
LATER = (b"\x01later", b"value")


@pytest.fixture(scope="module")
def mariadb() -> Iterator[MariaDb]:
    require("mariadb")
    with running_mariadb() as server:
        yield server


@pytest.mark.long
@pytest.mark.parametrize(
    ("setting", "wrong", "right"),
    [
        ("tx_read_only", 1, 0),
        ("max_allowed_packet", 1 << 20, 128 << 20),
        ("innodb_flush_log_at_trx_commit", 2, 1),
    ],
)
def test_mysql_engine_refuses_commits_only_while_server_settings_are_unsuitable(
    mariadb: MariaDb, setting: str, wrong: int, right: int
) -> None:
    engine = open_engine("mysql", "", mariadb.new_database())
    engine.commit([], [], [ROW])
    mariadb.tell(f"SET GLOBAL {setting} = {wrong}")
    try:
        # The other two settings apply only to new connections.
        if not setting.startswith("innodb"):
            mariadb.end_connections()
        with pytest.raises(EngineFull):
            engine.commit([], [], [LATER])
        assert engine.get(ROW[0]) == ROW[1]
    finally:
        mariadb.tell(f"SET GLOBAL {setting} = {right}")
    engine.commit([], [], [LATER])
    assert engine.scan(b"\x01", b"\x02", 9) == [ROW, LATER]
    engine.close()


def test_mysql_lock_wait_timeout_is_a_transient_error(mariadb: MariaDb) -> None:
    url = mariadb.new_database()
    engine = open_engine("mysql", "", url)
    engine.commit([], [], [ROW])
    with mariadb.locked(url):
        with pytest.raises(EngineFull, match="Lock wait timeout"):
            engine.commit([], [], [ROW])
        assert engine.get(ROW[0]) == ROW[1]
    engine.commit([], [], [ROW])
    engine.close()


def test_mysql_engine_reconnects_transparently(mariadb: MariaDb) -> None:
    engine = open_engine("mysql", "", mariadb.new_database())
    engine.commit([], [], [ROW])
    for _ in range(2):
        mariadb.end_connections()
        assert engine.get(ROW[0]) == ROW[1]
        mariadb.end_connections()
        assert engine.stats().records == 1
        mariadb.end_connections()
        engine.commit([(b"\x02", b"\x03")], [], [ROW])
        assert engine.away == ""
    engine.close()


def test_mysql_scan_of_many_ranges_takes_few_statements(mariadb: MariaDb) -> None:
    engine = open_engine("mysql", "", mariadb.new_database())
    rows = [(b"%04d" % number, b"value") for number in range(5000)]
    engine.commit([], [], rows)
    runs = [(key, key + b"\0") for key, _ in rows[::10]]

    def counted(name: str) -> int:
        with engine._reader.cursor() as cursor:
            cursor.execute("SHOW SESSION STATUS LIKE %s", (name,))
            return int(cursor.fetchone()[1])

    statements, steps = counted("Com_select"), counted("Handler_read_next")
    assert engine.scan_runs(runs, 1000) == rows[::10]
    assert counted("Com_select") - statements <= 8
    assert counted("Handler_read_next") - steps <= 2 * len(runs)
    assert engine.scan_runs(runs, 100) == rows[:1000:10]
    assert engine.scan_runs(runs, 1000, 5 * 99) == rows[:1000:10]
    engine.close()


def test_mysql_stats_and_bounded_scans_do_not_fetch_all_values(mariadb: MariaDb) -> None:
    engine = open_engine("mysql", "", mariadb.new_database())
    rows = [(b"\x01%02d" % number, bytes([number]) * 2_000_000) for number in range(15)]
    for row in rows:
        engine.commit([], [], [row])
    before = mariadb.bytes_sent()
    assert engine.stats().records == 15
    assert mariadb.bytes_sent() - before < 100_000
    assert engine.scan(b"\x01", b"\x02", 64, most_bytes=64 << 10) == rows[:1]
    assert engine.scan(b"\x01", b"\x02", 64, reverse=True, most_bytes=3_000_000) == rows[:-3:-1]
    assert mariadb.bytes_sent() - before < 20_000_000
    assert engine.get(rows[7][0]) == rows[7][1], "the connection is as good as before"
    engine.close()


@pytest.mark.long
def test_mysql_engine_checks_record_size_against_the_packet_size_limit(
    mariadb: MariaDb, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum.storage.engines.mysql.RECORD_BYTES", 16 << 20)
    mariadb.tell(f"SET GLOBAL max_allowed_packet = {16 << 20}")
    try:
        engine = open_engine("mysql", "", mariadb.new_database())
        with pytest.raises(EngineFailed, match=r"needs 33554432: set max_allowed_packet"):
            engine.check_record(32 << 20)
        engine.check_record(16 << 20)
        # The value becomes twice as long in an SQL statement.
        large = (b"\x01large", Random(1).randbytes(15 << 20))
        engine.commit([], [], [ROW, large])
        assert engine.get(large[0]) == large[1]
        engine.close()
    finally:
        mariadb.tell(f"SET GLOBAL max_allowed_packet = {128 << 20}")


def test_missing_mysql_table_is_a_permanent_error(mariadb: MariaDb) -> None:
    url = mariadb.new_database()
    engine = open_engine("mysql", "", url)
    mariadb.tell(f"DROP TABLE {database_of(url)}.kvorum_records")
    with pytest.raises(EngineFailed, match=r"doesn't exist.*restart the node") as caught:
        engine.commit([], [], [ROW])
    assert not isinstance(caught.value, EngineFull)
    engine.close()


def test_sqlite_file_locked_by_another_program_is_a_transient_error(tmp_path: Path) -> None:
    engine = open_engine("sqlite", str(tmp_path), "")
    engine.commit([], [], [ROW])
    with closing(sqlite3.connect(tmp_path / "records.sqlite", isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(EngineFull, match="locked by another program"):
            engine.commit([(b"\x02", b"\x03")], [], [LATER])
        assert engine.get(ROW[0]) == ROW[1]
        assert engine.stats().records == 1
        other.execute("ROLLBACK")
    engine.commit([], [], [LATER])
    assert engine.scan(b"\x01", b"\x02", 9) == [ROW, LATER]
    engine.close()


@pytest.mark.parametrize("name", ["sqlite", pytest.param("bdb", marks=requires("bdb"))])
def test_moved_folder_is_a_transient_error_for_a_commit(name: str, tmp_path: Path) -> None:
    """A permanent error would hide the cause, which the node reports at its next check."""
    with closing(open_engine(name, str(tmp_path / "engine"), "")) as engine:
        (tmp_path / "engine").rename(tmp_path / "moved")
        with pytest.raises(EngineFull):
            engine.commit([], [], [ROW])
        (tmp_path / "moved").rename(tmp_path / "engine")
        engine.commit([], [], [ROW])
        assert engine.get(ROW[0]) == ROW[1]


NO_FILES = """
import os, resource, sys
from kvorum.server.disk.engine_registry import find_engine, open_engine
from kvorum.storage.engine import EngineFull
find_engine(sys.argv[1])
limits = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/dev/fd")) - 1, limits[1]))
try:
    open_engine(sys.argv[1], sys.argv[2], "")
except EngineFull as full:
    print(full)
resource.setrlimit(resource.RLIMIT_NOFILE, limits)
open_engine(sys.argv[1], sys.argv[2], "").close()
"""


@pytest.mark.long
@pytest.mark.parametrize("name", FILE_ENGINES)
def test_running_out_of_file_descriptors_is_a_transient_error(name: str, tmp_path: Path) -> None:
    command = [sys.executable, "-c", NO_FILES, name, str(tmp_path / "engine")]
    result = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
    assert "cannot be opened" in result.stdout


@pytest.fixture(params=FILE_ENGINES)
def filled(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[str, Path]]:
    fill(request.param, str(tmp_path / "engine"))
    return request.param, tmp_path


@pytest.mark.long
def test_flipped_bit_never_yields_a_wrong_value(filled: tuple[str, Path], record_property) -> None:
    name, folder = filled
    with start("damage", name, str(folder), "1", str(FLIPS)) as child:
        lines = child.stdout.read().splitlines()
    assert len(lines) == FLIPS
    assert not [line for line in lines if "wrong" in line]
    hidden = [line for line in lines if "missing" in line]
    record_property(Exemption.UNNOTICED_DAMAGE.label, len(hidden))
    assert not hidden or name != "rocksdb", "RocksDB has checksums for its keys and structures too"
    assert [line for line in lines if "noticed" in line or "refused" in line]


def test_truncated_file_never_yields_a_wrong_value(filled: tuple[str, Path]) -> None:
    name, folder = filled
    for part in (3, 7):
        copy = folder / f"cut{part}"
        shutil.copytree(folder / "engine", copy)
        largest = max(copy.iterdir(), key=lambda file: len(file.read_bytes().rstrip(b"\0")))
        os.truncate(largest, len(largest.read_bytes().rstrip(b"\0")) * part // 8)
        outcomes = classify_records(name, str(copy))
        assert not outcomes["wrong"]
        assert not outcomes["missing"]
        assert outcomes["refused"] or outcomes["noticed"]


SMALL_DISK = """
import json, sys
from random import Random
from kvorum.server.disk.engine_registry import open_engine
from kvorum.storage.engine import EngineFull
def value(n):
    return Random(n).randbytes(300_000)
def kept():
    return all(engine.get(b"\\x01%04d" % n) == value(n) for n in range(written))
engine = open_engine(sys.argv[1], sys.argv[2], "")
written = 0
try:
    while written < 100:
        engine.commit([], [], [(b"\\x01%04d" % written, value(written))])
        written += 1
except EngineFull:
    pass
print(json.dumps([written, kept()]), flush=True)
sys.stdin.readline()
engine.commit([], [], [(b"\\x01last", b"value")])
print(json.dumps([engine.get(b"\\x01last") == b"value", kept()]), flush=True)
engine.close()
"""


FAILING_DISK = """
import sys
from kvorum.server.disk.engine_registry import open_engine
from kvorum.storage.engine import StorageError
def values():
    for n in range(9):
        yield b"\\x01%d" % n, bytes([n]) * 100_000
def read():
    found = set()
    for key, value in values():
        try:
            found.add("right" if engine.get(key) == value else "wrong")
        except StorageError as error:
            found.add(type(error).__name__)
    try:
        found.add("right" if engine.scan(b"\\x01", b"\\x02", 99) == list(values()) else "wrong")
    except StorageError as error:
        found.add(type(error).__name__)
    return sorted(found)
def commit():
    try:
        engine.commit([], [], [(b"\\x02", b"not on the disk")])
    except StorageError as error:
        return [type(error).__name__, *read()]
    return ["acknowledged"]
engine = open_engine(sys.argv[1], sys.argv[2], "")
engine.commit([], [], list(values()))
engine.close()
engine = open_engine(sys.argv[1], sys.argv[2], "")
print("ready", flush=True)
for line in sys.stdin:
    print(*(read() if line == "read\\n" else commit()), flush=True)
engine.close()
print("closed", flush=True)
"""


@pytest.mark.long
@requires("compiler")
@pytest.mark.parametrize("name", FILE_ENGINES)
@requires("linux")
def test_io_errors_never_cause_a_wrong_value_or_a_falsely_acknowledged_commit(
    name: str, tmp_path: Path
) -> None:
    location = tmp_path / "engine"
    shim = Shim(tmp_path)
    with (
        shim.loaded(location),
        subprocess.Popen(
            [sys.executable, "-c", FAILING_DISK, name, str(location)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as child,
    ):
        assert child.stdout.readline() == "ready\n"
        for failing, request, expected in (
            # LMDB maps its file into memory, so failing read calls do not affect it.
            (
                READS,
                "read",
                "right" if name == "lmdb" else "EngineDamaged",
            ),
            (0, "read", "right"),
            (WRITES, "commit", "EngineFailed right"),
            (SYNCS, "commit", "EngineFailed right"),
        ):
            shim.fail(failing)
            child.stdin.write(f"{request}\n")
            child.stdin.flush()
            assert child.stdout.readline() == f"{expected}\n"
        child.stdin.close()
        assert child.stdout.readline() == "closed\n"
    engine = open_engine(name, str(location), "")
    assert len(engine.scan(b"\x01", b"\x03", 99)) == 9
    engine.close()


@pytest.mark.long
@requires("tmpfs-mounts")
@pytest.mark.parametrize("name", FILE_ENGINES)
def test_engine_recovers_from_a_full_disk_without_data_loss(name: str, tmp_path: Path) -> None:
    mounted = ["mount", "-t", "tmpfs", "-o", "size=20m", "none", str(tmp_path)]
    subprocess.run(mounted, check=True)
    try:
        with subprocess.Popen(
            [sys.executable, "-c", SMALL_DISK, name, str(tmp_path / "engine")],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as child:
            written, is_intact = json.loads(child.stdout.readline())
            assert 0 < written < 100
            assert is_intact
            subprocess.run([*mounted[:4], "remount,size=200m", str(tmp_path)], check=True)
            child.stdin.write("\n")
            child.stdin.flush()
            assert json.loads(child.stdout.readline()) == [True, True]
        assert child.returncode == 0
    finally:
        subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)


@pytest.mark.long
@requires("tmpfs-mounts")
def test_rocksdb_reports_a_compaction_that_runs_out_of_space(tmp_path: Path) -> None:
    def compact() -> None:
        has_more = engine.compact(True)
        while has_more:
            has_more = engine.compact(False)

    mounted = ["mount", "-t", "tmpfs", "-o", "size=200m", "none", str(tmp_path)]
    rows = [(b"\x01%04d" % number, Random(number).randbytes(40_000)) for number in range(1000)]
    subprocess.run(mounted, check=True)
    try:
        with closing(open_engine("rocksdb", str(tmp_path / "engine"), "")) as engine:
            for half in (rows[::2], rows[1::2]):
                engine.commit([], [], half)
                engine.trim()
            (tmp_path / "other").write_bytes(bytes(shutil.disk_usage(tmp_path).free - (20 << 20)))
            engine.data_bytes = 1 << 20  # With this estimate, the compaction seems to fit.
            with pytest.raises(EngineFull, match="cannot compact"):
                compact()
            (tmp_path / "other").unlink()
        with closing(open_engine("rocksdb", str(tmp_path / "engine"), "")) as engine:
            compact()
            assert all(engine.get(key) == value for key, value in rows)
    finally:
        subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)
