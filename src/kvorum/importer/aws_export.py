"""Verifies a downloaded DynamoDB export against its manifests, before anything is imported."""

import hashlib
from base64 import b64encode
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from kvorum.base.bounded_input import read_file
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.importer.readers import GZIP, lines_of, listed
from kvorum.importer.resume_point import CountedFile

MANIFEST: Final = "manifest-files.json"
SUMMARY: Final = "manifest-summary.json"
# Any of these files marks the folder of an export. AWS writes ``_started`` before the others.
MARKERS: Final = (MANIFEST, SUMMARY, "_started")
Time = Annotated[datetime, msgspec.Meta(tz=True)]


class _Entry(msgspec.Struct, rename="camel"):
    """One line of the manifest."""

    data_file_s3_key: str
    item_count: int | None = None
    md5_checksum: str | None = None


class _Summary(msgspec.Struct, rename="camel"):
    item_count: int | None = None
    export_type: str | None = None
    table_id: str | None = None
    output_format: str | None = "DYNAMODB_JSON"
    # Of a full export. Only ``end`` checks it, because an export alone is imported without it.
    export_time: Any = None
    export_from_time: Time | None = None  # Of an incremental export. The start is inclusive.
    export_to_time: Time | None = None


class UnusableExport(SettingsInvalid):
    """An export that cannot be applied. ``cause`` continues the sentence "The export ..."."""

    def __init__(self, folder: Path, cause: str, advice: str = "") -> None:
        super().__init__(f"nothing was imported, because the export in {folder} {cause}{advice}")
        self.folder = folder
        self.cause = cause


class AwsExport:
    """The folder of one export. Its methods raise ``UnusableExport``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.is_incremental = False
        if not (folder / MANIFEST).exists():
            raise UnusableExport(
                folder,
                f"has no {MANIFEST}, so it has failed in AWS, is still running, or was not "
                "downloaded completely",
            )
        self.summary = _Summary()
        file = folder / MANIFEST
        try:
            entries = msgspec.json.Decoder(_Entry).decode_lines(read_file(file))
            if (file := folder / SUMMARY).exists():
                self.summary = msgspec.json.decode(read_file(file), type=_Summary)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise self._incomplete(f"{file.name} is not a valid manifest ({error})") from None
        # Incremental exports share one data folder beside their own folders.
        self.is_incremental = self.summary.export_type == "INCREMENTAL_EXPORT" or any(
            entry.data_file_s3_key.split("/")[-3:-1] == ["AWSDynamoDB", "data"] for entry in entries
        )
        self._data = (folder.resolve().parent if self.is_incremental else folder) / "data"
        self.files = {self._file_of(entry): entry for entry in entries}

    @property
    def end(self) -> datetime:
        """The time of the state that a table has after this export."""
        summary = self.summary
        end = summary.export_to_time
        if not self.is_incremental:
            try:
                end = msgspec.convert(summary.export_time, Time)
            except msgspec.ValidationError:
                end = None
        if end is None or self.is_incremental != (summary.export_from_time is not None):
            raise self._incomplete(f"{SUMMARY} is missing, or lacks the time of the export")
        return end

    def _file_of(self, entry: _Entry) -> Path:
        file = self._data / entry.data_file_s3_key.rpartition("/")[2]
        decompressed = file.with_name(file.name.removesuffix(".gz"))
        return decompressed if decompressed.exists() and not file.exists() else file

    def verify(self) -> None:
        """Check that the manifest is complete, and that all of its files are intact."""
        if missing := [file.name for file in self.files if not file.exists()]:
            raise self._incomplete(f"its data folder lacks {listed(missing)}")
        on_disk = sorted(self.folder.glob("data/[!.]*.gz"))
        if unlisted := [file.name for file in on_disk if file not in self.files]:
            raise self._incomplete(f"{MANIFEST} does not list {listed(unlisted)}")
        if not self.files and self.summary.item_count != 0:
            raise self._incomplete(f"{MANIFEST} is empty")
        total = sum(map(self.verify_file, self.files))
        if self.summary.item_count not in (None, total):
            raise self._incomplete(
                f"its files have {total:,} items, but {SUMMARY} states {self.summary.item_count:,}"
            )

    def verify_file(self, file: Path) -> int:
        """Check the item count and the checksum of a data file, and return the count."""
        entry = self.files[file]
        with file.open("rb") as stream:
            # The checksum does not apply to a file that was decompressed after the download.
            if entry.md5_checksum and stream.peek().startswith(GZIP):
                digest = hashlib.file_digest(stream, lambda: hashlib.md5(usedforsecurity=False))
                if entry.md5_checksum != b64encode(digest.digest()).decode():
                    raise self._incomplete(f"{file.name} does not match its md5Checksum")
                stream.seek(0)
            try:
                count = sum(not line.isspace() for line in lines_of(CountedFile(stream), ""))
            except CommandFailed as error:
                raise self._incomplete(f"{file.name}: {error}") from None
        if entry.item_count not in (None, count):
            raise self._incomplete(
                f"{file.name} has {count:,} items, but its itemCount is {entry.item_count:,}"
            )
        return count

    def _incomplete(self, cause: str) -> UnusableExport:
        advice = ". To import its data files without this check, move them to a folder of their own"
        return UnusableExport(
            self.folder,
            f"is incomplete or damaged: {cause}. Download the export again",
            "" if self.is_incremental else advice,
        )
