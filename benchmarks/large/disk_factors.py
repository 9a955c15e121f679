"""Measure the factors of the manual's table "Disk size": bytes on one node for each byte of data.

One LMDB node receives each kind of data through its API. Its write buffer is
scaled down with the data, so that many flushes fill the pages as they do in a
large store. DynamoDB tables have a stream, and the node keeps all their changes.

The stopped node's rows are then copied into RocksDB. Both engines are measured
with the stored changes, and again after these have been removed. LMDB counts
with the pages that are in use, and RocksDB with its files after a compaction.
The write-ahead log, the ballast and the summary of the records are left out.
The summary takes about 1 MB at these sizes, and would distort the factors.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple, TypeVar

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import Cluster, ClusterFailed
from benchmarks.harness.options import Results
from benchmarks.harness.progress import reporting
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.large.data_kinds import KINDS, Items, Values
from benchmarks.requests.dynamodb_client import Servers
from kvorum.local.child_processes import LocalCluster, NodeProcess
from kvorum.model.keyspace import KEY_SUMMARY, SPACE_LOG
from kvorum.server.disk.engine_registry import open_engine
from kvorum.server.disk.folders import engine_folder
from kvorum.storage.engine import Engine
from kvorum.testing.processes import running

FIGURE: Final = "Bytes on one node for each byte of data"
TABLE: Final = "orders"
# Each partition has a Raft log, whose fixed costs would distort the factors of a small load.
PARTITIONS: Final = 4
FLUSHES_MIN: Final = 8
BATCH_RECORDS: Final = 100
RECORDS_MIN: Final = 60
# A node may discard changes after twice its retry window, which would depend on the load's speed.
RETRY_WINDOW_MS: Final = 3_600_000
LOG_RANGE: Final = (SPACE_LOG, bytes([SPACE_LOG[0] + 1]))
SUMMARY_RANGE: Final = (KEY_SUMMARY, KEY_SUMMARY + b"\xff")
UNFLUSHED_BYTES_MAX: Final = 5000  # A node that has just started writes a little by itself.
FLUSH_SECONDS_MAX: Final = 120
T = TypeVar("T")


class Factors(NamedTuple):
    """The columns of the manual's table, in order."""

    lmdb: float
    rocksdb: float
    lmdb_with_changes: float
    rocksdb_with_changes: float


def _take(records: Iterator[T], size_of: Callable[[T], int], size: int) -> tuple[list[T], int]:
    """Return the first records that together have at least this size, and their exact size."""
    taken: list[T] = []
    total = 0
    while total < size or len(taken) < RECORDS_MIN:
        taken.append(next(records))
        total += size_of(taken[-1])
    return taken, total


def _load_values(node: NodeProcess, kind: Values, size: int) -> int:
    records, total = _take(kind.records(), lambda one: len(one[0]) + len(one[1]), size)
    remaining, step = iter(records), min(BATCH_RECORDS, len(records) // FLUSHES_MIN)
    with kvorum.connect(node.address, timeout_seconds=120.0) as client:
        client.create_table(TABLE, resolution=kind.resolution)
        while batch := list(islice(remaining, step)):
            client.table(TABLE).put_many(batch)
    return total


def _load_items(node: NodeProcess, kind: Items, size: int) -> int:
    items, total = _take(kind.records(), kind.size_of, size)
    assert node.dynamodb is not None
    servers = Servers(Cluster([], [node.pid], (node.dynamodb.port,)))
    servers.call(
        "CreateTable",
        TableName=TABLE,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
        **kind.definition,
    )
    step = min(BATCH_RECORDS, len(items) // FLUSHES_MIN)
    for first in range(0, len(items), step):
        servers.put_all(TABLE, items[first : first + step])
    return total


def _flush_and_stop(cluster: LocalCluster, node: NodeProcess) -> None:
    node.stop()
    node.start()  # This moves the write-ahead log into the engine.
    cluster.wait_until_ready()
    deadline = time.monotonic() + FLUSH_SECONDS_MAX
    with kvorum.connect(node.address, timeout_seconds=FLUSH_SECONDS_MAX) as client:
        while client.status(node.name).overlay_bytes > UNFLUSHED_BYTES_MAX:
            if time.monotonic() > deadline:
                raise ClusterFailed("the node does not flush its write buffer")
            time.sleep(0.05)
    node.stop()


def _copy(source: Engine, target: Engine) -> None:
    start = b"\x00"
    while rows := source.scan(start, b"\xff", BATCH_RECORDS):
        target.commit([], [], rows)
        start = rows[-1][0] + b"\x00"


def _bytes_in_use(lmdb: Engine, rocksdb: Engine) -> tuple[int, int]:
    is_compacting = rocksdb.compact(True)
    while is_compacting:
        is_compacting = rocksdb.compact(False)
    stats = lmdb.stats()
    return stats.used_bytes - stats.reusable_bytes, rocksdb.stats().used_bytes


def measure(kind: Values | Items, size: int) -> Factors:
    """Load about ``size`` bytes of one kind of data, and return the factors."""
    config = {"flush_bytes": size // FLUSHES_MIN, "retry_window_ms": RETRY_WINDOW_MS}
    with running(
        LocalCluster, 1, "lmdb", n=1, partitions=PARTITIONS, config=config, dynamodb=True
    ) as cluster:
        (node,) = cluster.processes.values()
        if isinstance(kind, Values):
            total = _load_values(node, kind, size)
        else:
            total = _load_items(node, kind, size)
        _flush_and_stop(cluster, node)
        with (
            TemporaryDirectory() as folder,
            closing(open_engine("lmdb", str(engine_folder(node.data, "lmdb")), "")) as lmdb,
            closing(open_engine("rocksdb", folder, "")) as rocksdb,
        ):
            lmdb.commit([SUMMARY_RANGE], [], [])
            _copy(lmdb, rocksdb)
            with_changes = _bytes_in_use(lmdb, rocksdb)
            for engine in (lmdb, rocksdb):
                engine.commit([LOG_RANGE], [], [])
            return Factors(*[one / total for one in (*_bytes_in_use(lmdb, rocksdb), *with_changes)])


def run(size: int, only: str, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows: list[dict[str, Any]] = []
    names = [name for name in KINDS if only.lower() in name.lower()]
    if not names:
        raise typer.BadParameter(f"no kind of data matches {only!r}: choose from {list(KINDS)}")
    for name in names:
        with reporting(console, name):
            rows.append({"data": name} | measure(KINDS[name], size)._asdict())
    show(FIGURE, rows, console)
    append("disk-factors", [{"figure": FIGURE, "bytes": size} | row for row in rows], results)
    return rows


def command(
    kilobytes: Annotated[int, typer.Option(min=100, help="Size of each kind of data.")] = 4000,
    only: Annotated[str, typer.Option(help="Load only the kinds whose name has this text.")] = "",
    results: Results = RESULTS,
) -> None:
    """Measure the disk space that values, DynamoDB items and vectors take on LMDB and RocksDB."""
    run(kilobytes * 1000, only, Console(), results)
