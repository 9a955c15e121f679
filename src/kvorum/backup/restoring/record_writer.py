"""Writes the records of a backup into the tables of a cluster.

A restored table has a new id, so its keys have new positions on the ring, and the order of the
backup's files is of no use. The records are therefore sorted (``restore_order.py``), grouped by
their new partitions, and sent as runs (``features/backup/run_writer.py``).

A record is sent as a put if its run was not stored for any reason, if its partition has too few
records for a run, if it is too large for one, or if its table is atomic. Only puts are retried and
report errors.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.restoring.restore_buffer import RestoreBuffer
from kvorum.backup.restoring.restore_order import POSITION_BITS, Positioned, sorted_bands
from kvorum.base.retry import Retry
from kvorum.base.thresholds import RESTORE_RUN_RECORDS
from kvorum.client.arguments import PutOptions
from kvorum.client.inspection_results import TableDescription
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.ops.multi_request import WINDOW_BYTES
from kvorum.client.ops.requests import Put
from kvorum.client.sync_client import Client
from kvorum.errors import TRANSIENT_ERRORS, CommandFailed, KvorumError, TooLarge
from kvorum.model.key_hashing import SORT_KEY_OFFSET, begin_hash, blake2b
from kvorum.model.records.merge import dot_set_of, encode, values_by_dot
from kvorum.wire.client_frames import TOMBSTONE, WHOLE_RECORD
from kvorum.wire.messages.backup import RUN_BYTES_MAX, RUN_ROWS_MAX, RestoreAnswer, RestoreQuery

# The size of the buffer that groups records by partition. A larger buffer gives longer runs.
BATCH_ROWS: Final = 32_768
BATCH_BYTES: Final = 16 << 20
RUNS_IN_FLIGHT: Final = 24
# Progress is reported after this many runs or puts. The puts of a step are in flight together.
RUNS_PER_STEP: Final = 256
PUTS_PER_STEP: Final = 2_000
# A record of more than this many bytes is split, and each of its siblings is restored by a separate
# write.
PART_BYTES: Final = 1 << 20
RAISE_LIMIT: Final = (
    "Raise that setting on every node to its value in the original cluster, restart the nodes, and "
    "run the same command again"
)


class RecordWriter:
    """Writes records unchanged, with all their version metadata."""

    def __init__(
        self,
        client: Client,
        progress: Callable[[int], None],
        on_read: Callable[[int], None] = lambda records: None,
    ) -> None:
        """``progress`` receives the number of records written, and ``on_read`` the number read."""
        self._on_read = on_read
        self._client = client
        self._progress = progress
        self.written = 0
        # The records that wait to be sent as puts, by table, and their number and total size.
        self._queued: dict[str, list[BackupRow]] = {}
        self._queued_rows = self._queued_bytes = 0

    def write(self, tables: list[TableDescription], rows: Iterable[tuple[str, BackupRow]]) -> None:
        """Write each record into its table, which must be in ``tables``.

        Raises ``CommandFailed``.
        """
        topology = self._client.topology
        hashes = {table.name: begin_hash(topology.hash_key, table.table_id) for table in tables}
        with_runs = {table.name for table in tables if table.options["resolution"] != "atomic"}
        buffer = RestoreBuffer(BATCH_ROWS, BATCH_BYTES)
        for band in sorted_bands(self._positioned(rows, hashes), topology.ring_size):
            for number, (table, partition, row) in enumerate(band):
                # Puts are fastest if they go to many partitions.
                group = partition if table in with_runs else number // PUTS_PER_STEP
                if buffer.add(table, group, row):
                    self._write_largest(buffer, with_runs)
            while buffer.rows:
                self._write_largest(buffer, with_runs)
        self._write_queued()

    def _positioned(
        self, rows: Iterable[tuple[str, BackupRow]], hashes: dict[str, blake2b]
    ) -> Iterator[Positioned]:
        for number, (table, row) in enumerate(rows, 1):
            hashing = hashes[table].copy()
            hashing.update(row.partition_key)
            yield int.from_bytes(hashing.digest()[: POSITION_BITS // 8]), table, row
            if not number % PUTS_PER_STEP:
                self._on_read(number)

    def _write_largest(self, buffer: RestoreBuffer, with_runs: set[str]) -> None:
        for table, groups in buffer.take_largest().items():
            if table in with_runs:
                self._write_runs(table, [run for group in groups for run in _runs(group)])
            else:
                self._queue_puts(table, [row for group in groups for row in group])

    def _write_runs(self, table: str, runs: list[list[BackupRow]]) -> None:
        remaining = [row for run in runs if not _is_worth_a_run(run) for row in run]
        runs = list(filter(_is_worth_a_run, runs))
        for first in range(0, len(runs), RUNS_PER_STEP):
            step = runs[first : first + RUNS_PER_STEP]
            requests = [_run_request(table, run) for run in step]
            responses = self._client.runtime.run_many(requests, True, RUNS_IN_FLIGHT)
            declined: list[BackupRow] = []
            for run, response in zip(step, responses, strict=True):
                if isinstance(response, RestoreAnswer) and response.stored:
                    self.written += len(run)
                else:
                    declined += run
            self._write_puts(table, declined)
            self._progress(self.written)
        self._queue_puts(table, remaining)

    def _queue_puts(self, table: str, rows: list[BackupRow]) -> None:
        """Collect puts across bands, because a few puts at a time would share few disk syncs."""
        for row in rows:
            self._queued.setdefault(table, []).append(row)
            self._queued_rows += 1
            self._queued_bytes += len(row.record)
            if self._queued_rows >= PUTS_PER_STEP or self._queued_bytes >= WINDOW_BYTES:
                self._write_queued()

    def _write_queued(self) -> None:
        queued, self._queued = self._queued, {}
        self._queued_rows = self._queued_bytes = 0
        for table, rows in queued.items():
            self._write_puts(table, rows)

    def _write_puts(self, table: str, rows: list[BackupRow]) -> None:
        for first in range(0, len(rows), PUTS_PER_STEP):
            step = rows[first : first + PUTS_PER_STEP]
            self._put_all(table, step)
            self.written += len(step)
            self._progress(self.written)

    def _put_all(self, table: str, rows: list[BackupRow]) -> None:
        """Put records. Transient failures are retried for as long as the restore makes progress."""
        retry = Retry(self._client.runtime)
        remaining = [(row, part) for row in rows for part in split_record(row.record)]
        while remaining:
            results = self._client.runtime.run_many(
                [_put(table, *write) for write in remaining], True, PUTS_PER_STEP
            )
            failed = []
            errors = []
            for write, result in zip(remaining, results, strict=True):
                if isinstance(result, TRANSIENT_ERRORS):
                    failed.append(write)
                    errors.append(result)
                elif isinstance(result, KvorumError):
                    key = write[0].partition_key
                    advice = f". {RAISE_LIMIT}" if isinstance(result, TooLarge) else ""
                    raise CommandFailed(
                        f"the record of {key!r} cannot be written: {result}{advice}"
                    )
            if failed and not retry.pause(*errors, remaining=len(failed)):
                raise CommandFailed(
                    f"{errors[-1]}. {self.written:,} records had been written; run the same "
                    "command again when the cluster is healthy"
                )
            remaining = failed


def _runs(rows: list[BackupRow]) -> Iterator[list[BackupRow]]:
    """Split the records of one partition into runs. A record that is too large for one is alone."""
    run: list[BackupRow] = []
    run_bytes = 0
    for row in rows:
        size = _size_of(row)
        if run and (len(run) == RUN_ROWS_MAX or run_bytes + size > RUN_BYTES_MAX):
            yield run
            run, run_bytes = [], 0
        run.append(row)
        run_bytes += size
    yield run


def _is_worth_a_run(run: list[BackupRow]) -> bool:
    """Return whether records are cheaper to send as a run, which has a high fixed cost."""
    return RESTORE_RUN_RECORDS.is_reached_by(len(run)) or (
        len(run) > 1 and 2 * sum(map(_size_of, run)) > RUN_BYTES_MAX
    )


def _size_of(row: BackupRow) -> int:
    """Return the total size of a record's partition key, sort key and contents."""
    return len(row.partition_key) + len(row.engine_key) - SORT_KEY_OFFSET + len(row.record)


def _run_request(table: str, run: list[BackupRow]) -> ControlRequest[RestoreAnswer]:
    rows = [(row.partition_key, row.engine_key[SORT_KEY_OFFSET:], row.record) for row in run]
    # The key of the first record makes the client choose an owner of the partition.
    return ControlRequest(RestoreQuery(0, b"", rows), RestoreAnswer, table, run[0].partition_key)


def _put(table: str, row: BackupRow, record: bytes) -> Put[Any]:
    sort_key = row.engine_key[SORT_KEY_OFFSET:]
    flags = TOMBSTONE | WHOLE_RECORD
    return Put(table, row.partition_key, sort_key, record, b"", flags, PutOptions(retry=True))


def split_record(record: bytes) -> Iterable[bytes]:
    """Split a large record into one record per sibling; return a small record unchanged.

    Each part keeps the causal history of the original record, except for the writes that created
    the other siblings. No part therefore overwrites another, and merging the parts yields the
    original record.
    """
    if len(record) <= PART_BYTES:
        return [record]
    seen, values = dot_set_of(record), values_by_dot(record)
    if len(values) == 1:
        return [record]
    return [
        encode(seen.without([other for other in values if other != dot]), {dot: value})
        for dot, value in values.items()
    ]
