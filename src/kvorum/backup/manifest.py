"""The manifest of a backup: what it is, and what may be missing in it."""

from datetime import datetime
from pathlib import Path
from typing import Any, Final

import msgspec
from xxhash import xxh3_128_hexdigest

from kvorum.backup.data_file import BackupDamaged
from kvorum.errors import SettingsInvalid
from kvorum.model.users import Register

FORMAT: Final = 1  # of each new backup
FORMAT_THINNED: Final = (
    2  # its index says only what differs from the next backup (``index_file.py``)
)


# The ``name`` of a table, its ``id`` in hexadecimal, and the settings that ``create_table`` takes.
BackupTable = dict[str, Any]


class SavedUsers(msgspec.Struct):
    """The users of a cluster, with their rights and limits (``users.py``)."""

    registers: list[Register]
    has_removed: bool  # Nodes of earlier releases do not report removed users.
    secret_id: str  # Fingerprint of the secret in cluster.pem; empty if unknown or without TLS.


class Manifest(msgspec.Struct):
    """The description of a backup in its own folder."""

    format: int
    cluster: str
    started_at: str
    finished_at: str
    software: str
    n: int
    partitions: int
    records: int  # deletes included
    bytes: int  # of all contents
    copied_bytes: int  # of those that this backup has added
    # What may be missing, or not of one moment.
    hints: int  # writes that waited for owners that were away, when the backup began
    partitions_short: int  # so many owners were away that they may have a write alone
    partitions_moving: int  # written too fast for a state of one moment
    tables: list[BackupTable]
    files: list[str]  # data files by their number in the index; format 2: none
    index: str  # checksum of the index; format 2: empty
    checksum: str = ""  # Covers the fields above, which are all that earlier releases know.
    # The regions that could not be read. Their partitions also count in ``partitions_short``.
    missing_regions: list[str] = []
    table_limits: dict[str, dict[str, int]] = {}  # By table id.
    users: SavedUsers | None = None  # None in the backups of earlier releases.
    full_checksum: str = ""  # Covers all other fields, including those of future releases.

    def sum(self) -> str:
        """Return the value that ``checksum`` should have."""
        fields = {name: getattr(self, name) for name in _FIRST_FIELDS} | {"checksum": ""}
        return xxh3_128_hexdigest(msgspec.json.encode(fields))

    @property
    def is_complete(self) -> bool:
        """Whether enough replicas were read in every region to find all acknowledged writes."""
        return not self.partitions_short

    @property
    def began(self) -> datetime:
        return datetime.fromisoformat(self.started_at)

    @property
    def ended(self) -> datetime:
        return datetime.fromisoformat(self.finished_at)


_FIRST_FIELDS: Final = Manifest.__struct_fields__[
    : Manifest.__struct_fields__.index("checksum") + 1
]


def _full_sum(fields: dict[str, Any]) -> str:
    return xxh3_128_hexdigest(msgspec.json.encode(fields | {"full_checksum": ""}))


def pack_manifest(manifest: Manifest) -> bytes:
    """Set the checksums of a manifest, and return the contents of its file."""
    manifest.checksum = manifest.sum()
    manifest.full_checksum = _full_sum(msgspec.to_builtins(manifest))
    return msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"


def read_manifest(path: Path) -> Manifest:
    """Read and check a manifest. Raises ``BackupDamaged``."""
    try:
        fields = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
        manifest = msgspec.convert(fields, Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BackupDamaged(f"{path}: {error}") from None
    if manifest.format > FORMAT_THINNED:
        text = f"{path}: format {manifest.format} is unknown here (known: {FORMAT_THINNED})"
        raise SettingsInvalid(f"{text}; a newer kvorum reads it")
    has_later_fields = bool(fields.keys() - _FIRST_FIELDS)
    if manifest.sum() != manifest.checksum or (
        has_later_fields and _full_sum(fields) != manifest.full_checksum
    ):
        raise BackupDamaged(f"{path}: the manifest has been changed")
    return manifest
