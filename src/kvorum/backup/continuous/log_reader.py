"""Lists and reads the log files of a location, whether or not they have been merged."""

import re
from collections.abc import Iterator, Set
from contextlib import contextmanager
from functools import partial
from typing import Final, NamedTuple

from kvorum.backup.continuous.log_file import (
    FOLDER,
    Batch,
    Header,
    LogFile,
    LogFileInvalid,
    decode_body,
    first_part_end,
    log_name,
    unpack_header,
    unpack_log_file,
)
from kvorum.backup.continuous.merged_file import (
    EVERYTHING,
    Run,
    Wanted,
    end_of_records,
    merged_name,
    unpack_run,
)
from kvorum.backup.stores.location import BackupPath, store_of
from kvorum.backup.stores.parallel import delete_all, run_ahead
from kvorum.backup.stores.store import BackupDamaged
from kvorum.errors import SettingsInvalid

NAME: Final = re.compile(r"([0-9]{12})\.(?:log|merged-([0-9]{12}))")
UNFINISHED_NAME: Final = re.compile(NAME.pattern + r"(\.[0-9a-f]+)?\.part")
FIRST_READ_BYTES: Final = 2 << 10  # Enough for most headers and summaries.
MERGED_FILES_MAX: Final = 1_024  # The number of log files that one merged file can replace.
NUMBER_MAX: Final = 10**12 - 1


class StoredLog(NamedTuple):
    """A log file, or a merged file with the log files from ``first`` to ``last``."""

    first: int
    last: int
    size: int = 0

    @property
    def is_merged(self) -> bool:
        return self.first != self.last

    @property
    def name(self) -> str:
        return merged_name(self.first, self.last) if self.is_merged else log_name(self.first)


class LogDamaged(BackupDamaged):
    """The log file ``number`` is missing or damaged."""

    def __init__(self, message: str, number: int) -> None:
        super().__init__(message)
        self.number = number


class LogFiles:
    """The log files of one location. Reading a missing or damaged file raises ``BackupDamaged``."""

    def __init__(self, location: BackupPath) -> None:
        self.store = store_of(location)
        self._merged_headers: dict[int, Header] = {}  # Those of the most recently used file.
        self._merged: set[StoredLog] = set()  # The merged files that listings have shown.

    # Listing.

    def all_stored(self, first: int = 0, last: int = NUMBER_MAX) -> list[StoredLog]:
        """List a range of the log, including files that an unfinished merge has replaced."""
        until = min(last + MERGED_FILES_MAX, NUMBER_MAX)
        files = (
            StoredLog(int(match[2] or match[1]), int(match[1]), size)
            for name, size in self.store.list(FOLDER, f"{first:012}", f"{until:012}")
            if (match := NAME.fullmatch(name))
        )
        return [file for file in files if file.first <= last]

    def stored(self, first: int = 0, last: int = NUMBER_MAX) -> list[StoredLog]:
        """List a range of the log, in ascending order and without duplicates."""
        files: list[StoredLog] = []
        for file in self.all_stored(first, last):
            while files and files[-1].first >= file.first:
                files.pop()
            files.append(file)
        self._merged.update(file for file in files if file.is_merged)
        return files

    def numbers(self) -> list[int]:
        """Return the numbers of all existing files, in ascending order."""
        return [number for file in self.stored() for number in range(file.first, file.last + 1)]

    def remove_before(self, number: int) -> None:
        """Remove the files before a number, including unfinished ones."""
        names = [
            f"{FOLDER}/{name}"
            for name, _ in self.store.list(FOLDER, until=f"{number:012}")
            if (match := NAME.fullmatch(name) or UNFINISHED_NAME.fullmatch(name))
            and int(match[1]) < number
        ]
        delete_all(self.store, names)

    # Reading one file.

    def header(self, number: int) -> Header:
        if number not in self._merged_headers:
            merged = (file for file in self._merged if file.first <= number <= file.last)
            file = next(merged, StoredLog(number, number))
            run: Run | LogDamaged
            try:
                with self._naming(file):
                    if not file.is_merged:
                        return unpack_header(number, self._read_first_part(file))
                    run = _unpack(file, self.store.read(file.name), EVERYTHING)
            except FileNotFoundError:
                [run] = self.load(number, number)
            if isinstance(run, LogDamaged):
                raise run
            self._merged_headers = {header.number: header for header in run.headers}
        return self._merged_headers[number]

    def read(self, number: int) -> LogFile:
        """Read a file that has not been merged, such as the last one."""
        try:
            with self._naming(StoredLog(number, number)):
                return unpack_log_file(number, self.store.read(log_name(number)))
        except FileNotFoundError:
            raise self.damage(number, "is missing") from None

    # Reading a range.

    def batches(self, first: int, last: int, leaves: Set[int] | None = None) -> Iterator[Batch]:
        """Yield the batches of some consecutive files, and check that the files form a chain.

        With ``leaves``, batches without a record in those Merkle tree leaves may be left out.
        """
        for run, index in self._each_file(first, last, Wanted(headers=False, leaves=leaves)):
            yield from decode_body(run.bodies[index])

    def read_range(self, first: int, last: int) -> Iterator[tuple[Header, list[Batch]]]:
        """Like ``batches``, but yield the header and the batches of each file."""
        for run, index in self._each_file(first, last, EVERYTHING):
            yield run.headers[index], decode_body(run.bodies[index])

    def _each_file(self, first: int, last: int, wanted: Wanted) -> Iterator[tuple[Run, int]]:
        for run in self.load(first, last, wanted):
            if isinstance(run, BackupDamaged):
                raise run
            while first <= last and first - run.first < len(run.bodies):
                yield run, first - run.first
                first += 1

    def load(
        self, first: int, last: int, wanted: Wanted = EVERYTHING
    ) -> Iterator[Run | LogDamaged]:
        """Read ahead through a range, and yield the contents or the problem of each stored file.

        A merged file can begin before the range, or before the end of the previous result.
        """
        fetch = partial(self._fetch, wanted)
        checksum = b""
        relisted_at = None
        while first <= last:
            files = self.stored(first, last)
            if relisted_at == first and (not files or files[0].first > first):
                following = files[0].first if files else last + 1
                yield from (self.damage(number, "is missing") for number in range(first, following))
                first, checksum = following, b""
            for file, result in run_ahead(self.store, fetch, files, lambda file: file.size):
                # A file that seems to be missing may just have been merged, so list again first.
                if file.first > first:
                    break
                try:
                    with self._naming(file):
                        run = _unpack(file, result(), wanted)
                        if checksum and file.first == first and run.previous not in (b"", checksum):
                            raise LogFileInvalid(
                                "does not continue the previous file; one was replaced"
                            )
                except FileNotFoundError:
                    if relisted_at != first:
                        break
                    checksum = b""
                    yield self.damage(first, "is missing")
                except BackupDamaged as error:
                    checksum = b""
                    yield LogDamaged(str(error), file.last)
                else:
                    checksum = run.checksum
                    yield run
                first = file.last + 1
            relisted_at = first

    def _fetch(self, wanted: Wanted, file: StoredLog) -> bytes:
        if wanted.headers or not file.is_merged:
            return self.store.read(file.name)
        data = self._read_first_part(file)
        return self._read_on(file, data, end_of_records(data, wanted.leaves))

    def _read_first_part(self, file: StoredLog) -> bytes:
        data = self.store.read(file.name, 0, FIRST_READ_BYTES)
        return self._read_on(file, data, first_part_end(data))

    def _read_on(self, file: StoredLog, data: bytes, end: int) -> bytes:
        """Extend the start of a file up to ``end``, unless damage has put that beyond the file."""
        if len(data) < end <= (file.size or self.store.size(file.name)):
            data += self.store.read(file.name, len(data), end - len(data))
        return data

    # Errors.

    def damage(self, number: int, problem: str) -> LogDamaged:
        return LogDamaged(
            f"{self.store.describe(log_name(number))}: this log file {problem}", number
        )

    @contextmanager
    def _naming(self, file: StoredLog) -> Iterator[None]:
        """Add the name of a file to the errors about its contents."""
        try:
            yield
        except LogFileInvalid as error:
            raise BackupDamaged(
                f"{self.store.describe(file.name)}: this log file {error}"
            ) from None
        except SettingsInvalid as error:
            raise SettingsInvalid(f"{self.store.describe(file.name)}: {error}") from None


def _unpack(file: StoredLog, data: bytes, wanted: Wanted) -> Run:
    if file.is_merged:
        return unpack_run(file.first, file.last, data, wanted)
    header, body, checksum = unpack_log_file(file.first, data)
    return Run(file.first, header.previous, checksum, [body], [header])
