"""The manifest of a backup, which describes what it contains and what may be missing.

In all formats, a manifest may also have the fields ``missing_regions``, ``table_limits``,
``users``, ``consumers``, ``snapshot_at``, ``no_snapshot_cause``, ``first_log_file``,
``clock_lag_seconds`` and ``complete_tables``, which are covered by ``full_checksum``.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any, Final

import msgspec
from xxhash import xxh3_128_hexdigest

from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.stores.location import BackupPath
from kvorum.errors import SettingsInvalid
from kvorum.model.dynamodb_names import CATALOG_TABLE, PREFIX, parse_storage_name, public_names
from kvorum.model.users import AclRegister

FORMAT_UNCOMPRESSED: Final = 1
FORMAT: Final = 4  # The format of a newly created backup. The number 3 marks encrypted locations.
# The format of an older backup whose index is stored as a delta (see ``pruning/thinning.py``).
FORMAT_THINNED: Final = 5
AFTER_THINNING: Final = {FORMAT_UNCOMPRESSED: 2, FORMAT: FORMAT_THINNED}


# The ``name`` of a table, its ``id`` in hexadecimal, and the settings that ``create_table`` takes.
# Extra options are listed only if they differ from their defaults, and may be unknown.
BackupTable = dict[str, Any]


def table_ids_named(tables: list[BackupTable], name: str) -> set[bytes]:
    """Return the ids of the tables that a user's name or id refers to.

    Any other name may be that of a DynamoDB table, for which the catalog table stands.
    """
    named = [table for table in tables if name in (table["name"], table["id"])]
    catalogs = [table for table in tables if table["name"] == CATALOG_TABLE]
    return {bytes.fromhex(table["id"]) for table in named or catalogs}


def atomic_table_ids(tables: list[BackupTable]) -> list[str]:
    return [table["id"] for table in tables if table["resolution"] == "atomic"]


def is_named(table: BackupTable, name: str) -> bool:
    """Return whether a table has the records or DynamoDB items of the table that a user names."""
    parts = parse_storage_name(table["name"])
    has_items = parts and not parts.is_index and name in (parts.table, PREFIX + parts.table)
    return bool(has_items) or name in (table["name"], table["id"])


class SavedUsers(msgspec.Struct):
    """The users of a cluster, with their rights and limits (``saved_users.py``)."""

    registers: list[AclRegister]
    # False if removed users are missing from the list, because the nodes ran an earlier release
    # that does not report them.
    has_removed: bool
    secret_id: str  # Fingerprint of the secret in cluster.pem; empty if unknown or without TLS.


class Manifest(msgspec.Struct):
    """The description of one backup, stored as JSON. The field names are part of the format."""

    format: int
    cluster: str
    started_at: str
    finished_at: str
    software: str
    n: int
    partitions: int
    records: int  # Number of records, including tombstones.
    # The total size of the backup's data, including the data that it shares with earlier backups.
    bytes: int
    copied_bytes: int  # The size of the data that this backup added to the folder.
    # The number of hints that had not been delivered when the backup started.
    hints: int
    # The number of partitions that may lack an acknowledged write, because too many of their nodes
    # were unavailable.
    partitions_short: int
    # The number of partitions that changed too often to be captured at a single point in time.
    partitions_moving: int
    tables: list[BackupTable]
    # Names of the data files, indexed by the file numbers in the index. Optional in format 2.
    files: list[str]
    index: str  # Checksum of the index file. Optional in format 2.
    # A checksum that covers the fields above and no others, because the first stored manifests
    # have only those.
    checksum: str = ""
    # The regions that could not be read. Their partitions also count in ``partitions_short``.
    missing_regions: list[str] = []
    table_limits: dict[str, dict[str, int]] = {}  # Rate limits, keyed by table id.
    # None if the backup was made by an earlier release, which did not save users.
    users: SavedUsers | None = None
    consumers: dict[str, list[str]] = {}  # The names of the consumers of ``follow()``, by table id.
    # The time as of which the backup is a snapshot of the whole cluster, or empty if it is none.
    snapshot_at: str = ""
    no_snapshot_cause: str = ""  # The value of a ``GapCause``, if a snapshot was attempted.
    # For the base of a continuous backup, the first log file that belongs to it. Otherwise 0.
    first_log_file: int = 0
    # How far the clock that dated this backup was behind the cluster's. Pruning corrects for it.
    clock_lag_seconds: int = 0
    # If the backup is incomplete: the ids of the tables that have all their writes nevertheless.
    complete_tables: list[str] = []
    full_checksum: str = ""  # Checksum of all other fields, including those of future releases.

    def sum(self) -> str:
        """Return the value that ``checksum`` should have."""
        fields = {name: getattr(self, name) for name in _FIRST_FIELDS} | {"checksum": ""}
        return xxh3_128_hexdigest(msgspec.json.encode(fields))

    @property
    def is_complete(self) -> bool:
        """Whether enough replicas were read in every region to find all acknowledged writes."""
        return not self.partitions_short

    @property
    def incomplete_tables(self) -> list[str]:
        """The names of the tables that may lack acknowledged writes."""
        if self.is_complete:
            return []
        complete = set(self.complete_tables)
        return public_names(table["name"] for table in self.tables if table["id"] not in complete)

    def for_table(self, name: str) -> "Manifest":
        """Return a manifest that is complete if the table that a user names has all its writes."""
        ids = {table_id.hex() for table_id in table_ids_named(self.tables, name)}
        if not (ids and ids.issubset(self.complete_tables)):
            return self
        return msgspec.structs.replace(self, partitions_short=0, missing_regions=[])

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


def read_manifest(path: BackupPath) -> Manifest:
    """Read and check a manifest. Raises ``BackupDamaged``."""
    try:
        fields = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
        manifest = msgspec.convert(fields, Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BackupDamaged(f"{path}: {error}") from None
    if manifest.format > FORMAT_THINNED:
        text = (
            f"{path}: this release cannot read backup format {manifest.format} (it supports "
            f"up to {FORMAT_THINNED})"
        )
        raise SettingsInvalid(f"{text}; use a newer kvorum")
    has_later_fields = bool(fields.keys() - _FIRST_FIELDS)
    if manifest.sum() != manifest.checksum or (
        has_later_fields and _full_sum(fields) != manifest.full_checksum
    ):
        raise BackupDamaged(
            f"{path}: the manifest has been changed or damaged; its checksum does not match"
        )
    return manifest


def readable_manifests(paths: Iterable[BackupPath]) -> Iterator[tuple[BackupPath, Manifest]]:
    """Yield the readable manifests, skipping damaged, inaccessible and deleted files."""
    for path in paths:
        try:
            manifest = read_manifest(path)
        except (BackupDamaged, PermissionError, FileNotFoundError):
            continue
        yield path, manifest
