"""Replaces runs of small log files by merged files, which take less space and fewer requests.

A merged file is durable before the files that it replaces are deleted, so an interruption loses
nothing. Only the process that has claimed the location for its service may merge.
"""

from collections.abc import Iterator
from typing import Final

from kvorum.backup.continuous.log_file import LogFile, LogFileInvalid, log_name, unpack_log_file
from kvorum.backup.continuous.log_reader import MERGED_FILES_MAX, LogFiles, StoredLog
from kvorum.backup.continuous.merged_file import merged_name, pack_merged_file
from kvorum.backup.stores.parallel import delete_all, run_ahead
from kvorum.backup.stores.store import BackupDamaged

MERGED_FILES_MIN: Final = 8
MERGED_BYTES_MAX: Final = 8 << 20  # Before compression.
SMALL_FILE_BYTES: Final = 128 << 10  # Merging larger files is not worth their transfer.


def merge_log(log: LogFiles, first: int, last: int) -> None:
    """Merge the small files in a range. Damaged files stay, so that a verification names them."""
    _finish_interrupted(log, first, last)
    for run in _runs(log, log.stored(first, last)):
        if len(run) >= MERGED_FILES_MIN:
            numbers = [file.header.number for file in run]
            log.store.create(merged_name(numbers[0], numbers[-1]), pack_merged_file(run))
            delete_all(log.store, map(log_name, numbers))


def _finish_interrupted(log: LogFiles, first: int, last: int) -> None:
    """Delete the files that a merged file has replaced. Raises if that file is damaged."""
    singles: list[int] = []
    for file in log.all_stored(first, last):
        if not file.is_merged:
            singles.append(file.first)
            continue
        if replaced := [number for number in singles if number >= file.first]:
            next(log.read_range(file.last, file.last))
            delete_all(log.store, map(log_name, replaced))
        singles.clear()


def _runs(log: LogFiles, stored: list[StoredLog]) -> Iterator[list[LogFile]]:
    """Read the small files, and yield those that form an unbroken chain together."""
    small = [file for file in stored if not file.is_merged and file.size <= SMALL_FILE_BYTES]
    run: list[LogFile] = []
    size = 0
    for each, data in run_ahead(log.store, lambda file: log.store.read(file.name), small):
        try:
            file = unpack_log_file(each.first, data())
        except (LogFileInvalid, BackupDamaged, FileNotFoundError):
            continue
        is_full = len(run) == MERGED_FILES_MAX or size >= MERGED_BYTES_MAX
        if run and (is_full or file.header.previous != run[-1].checksum):
            yield run
            run, size = [], 0
        run.append(file)
        size += len(file.body)
    yield run
