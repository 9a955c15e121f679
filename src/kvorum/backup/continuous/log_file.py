"""The numbered, immutable log files of a continuous backup, ``log/NUMBER.log``.

    file    "KVLG" | u16 format | u32 length of the header | checksum 16 | header | body
    header  a ``Header`` in MessagePack, compressed with zlib
    body    a list of ``Batch`` in MessagePack, compressed with zstd (not in format 1)

The checksum is the XXH3-128 of the header, seeded with the format.

Numbers are little-endian, and times are microseconds since 1970 on the service's clock. A header
has the checksums of its body and of the previous file's header, so the files form a chain. It also
has all that a restarted service needs to continue. The field names below are part of the format.

The header has these fields:

- ``number``: The number of the file.
- ``previous``: The checksum of the previous file. It is empty in the first file, and after a file
  that the service could not read.
- ``body_checksum``: The XXH3-128 of the stored body.
- ``points``: Restore points, with their numbers and times, and with the tables and users if those
  have changed. A point needs no later file than the one that lists it.
- ``spans``: The most recent runs of points that have the same base and, for a gap, the same cause.
  A span can also mark a loss of data.
- ``earlier_spans``: The number of the file whose header has the spans before these.
- ``checkpoint``: The log position and disk of each node, and the bases in use, from which a
  restarted service continues.

A batch is a map with the ``records`` and ``reap_notes`` that one node logged after the point
``after``, and by the point ``point``. Both are lists of engine key, partition key and record.
"""

import zlib
from struct import Struct
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_128_digest

from kvorum.backup.continuous.machine_history import MachineHistory
from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.formats.compression import zstd
from kvorum.backup.formats.manifest import BackupTable, SavedUsers
from kvorum.errors import SettingsInvalid
from kvorum.wire.messages import DiskMark
from kvorum.wire.messages.backup_log import LogPosition

FOLDER: Final = "log"
MAGIC: Final = b"KVLG"
FORMAT_UNCOMPRESSED: Final = 1
FORMAT: Final = 2

_prefix: Final = Struct("<4sHI16s")

Row = tuple[bytes, bytes, bytes]  # Engine key, partition key and record.


class Batch(msgspec.Struct):
    """Records that one node has logged after the point ``after``, and by the point ``point``."""

    after: int
    point: int
    records: list[Row]
    reap_notes: list[Row]


# The ``unbroken_since`` of a member whose log has been fetched ever since the member joined.
SINCE_ORIGIN: Final = 0


class Cursor(msgspec.Struct, frozen=True):
    """How far one node's log has been fetched."""

    position: LogPosition
    point: int  # The last point up to which the log has been fetched entirely.
    unbroken_since: int  # The point since which nothing of the log is missing.


class BaseId(msgspec.Struct, frozen=True):
    """A base backup, and the place where the log that belongs to it begins."""

    name: str  # The name of the manifest.
    start: int  # The number of the starting point.
    first_file: int


class Base(msgspec.Struct):
    """The facts that decide which points can be restored from a base backup."""

    id: BaseId
    began_us: int
    # The topology at the starting point: its version, the number of failovers and recoveries so
    # far, the primary region, and the id that the next new member would get.
    epoch: int
    losses: int
    primary: str
    next_member: int
    responded: list[int]  # The members whose logs were fetched up to the starting point.
    # These three fields cover the whole time since the starting point.
    members: dict[int, tuple[str, str]] = {}  # The name and region of each member.
    fewest_owners: dict[str, int] = {}  # Of any partition, by region.
    lowest_w: dict[bytes, int] = {}  # By table id.
    # For each member, the partitions whose records or hints the base could not read from it.
    unread: dict[int, list[int]] = {}
    first_point: int = 0  # The first point that began after the base had ended.
    # For the members that have joined since, the last point that began before they had started.
    started_after: dict[int, int] = {}
    # For the members that have left after handing over their data, an epoch that lacks them.
    left_by: dict[int, int] = {}
    machines: MachineHistory | None = None  # None if each node has had a machine of its own.
    # The part of ``unread`` that the base has read for atomic tables, from nodes that had crashed.
    restarted: dict[int, list[int]] = {}


class Verdict(msgspec.Struct, frozen=True):
    """Whether a point can be restored, and from which base."""

    base: BaseId | None
    cause: GapCause | None = None  # None if all tables can be restored.
    # The remaining fields describe a gap.
    nodes: tuple[str, ...] = ()
    regions: tuple[str, ...] = ()
    partitions: int = 0  # The number of partitions that may lack writes.
    complete_tables: tuple[bytes, ...] = ()  # The ids of the tables that the gap does not affect.
    is_silent: bool = False  # Whether no node responded to the poll.
    # Whether ``nodes`` have lost their disks, so that later points may lack earlier writes.
    is_data_loss: bool = False

    @property
    def shown_cause(self) -> GapCause | None:
        return GapCause.DATA_LOST if self.is_data_loss else self.cause


class Span(msgspec.Struct, frozen=True):
    """Consecutive points that have the same verdict, and leave no time between them uncovered."""

    verdict: Verdict
    start_us: int
    end_us: int
    first_point: int
    last_point: int
    first_file: int
    last_file: int

    @property
    def order(self) -> tuple[int, int]:
        """Identifies the span while it grows, and sorts spans independently of the clock."""
        return self.first_file, self.first_point


class SavedCatalog(msgspec.Struct):
    """The tables and users at a point, in the form of the manifest's fields of the same names."""

    tables: list[BackupTable]
    table_limits: dict[str, dict[str, int]]
    users: SavedUsers
    consumers: dict[str, list[str]]


class SavedPoint(msgspec.Struct):
    """A restore point. It is stored in the file that completes the following point."""

    number: int
    began_us: int
    ended_us: int
    until_us: int  # The point serves the times from ``ended_us`` to this time.
    catalog_file: int  # The number of the log file that stores this point's catalog.
    # The tables and users. This is None if neither they nor the base backup have changed since the
    # previous point. The last earlier catalog in ``catalog_file`` then applies.
    catalog: SavedCatalog | None


class Disk(msgspec.Struct):
    """What the service knows about the disk of a current or former member."""

    name: str
    region: str
    mark: DiskMark | None  # None if the member was declared lost.
    lost: list[int] = []  # The partitions whose replicas were lost, until they are refilled.


class Checkpoint(msgspec.Struct):
    """The state of the service at the end of a file."""

    reader: bytes  # The id under which the nodes keep their logs for the service.
    next_point: int = 1
    cursors: dict[int, Cursor] = {}
    bases: list[Base] = []
    disks: dict[int, Disk] = {}
    unrecorded_loss: tuple[str, ...] = ()  # The nodes of a loss of data that no span shows yet.


class Header(msgspec.Struct):
    """Everything in a log file except its records."""

    number: int
    previous: bytes  # Empty if the service could not continue from the previous file.
    points: list[SavedPoint]
    # The latest spans. Those before them are in the header of the file ``earlier_spans``, so a
    # listing reads only a few headers.
    spans: list[Span]
    earlier_spans: int
    checkpoint: Checkpoint
    body_checksum: bytes = b""


class LogFile(NamedTuple):
    """A file that has been read and checked."""

    header: Header
    body: bytes  # Uncompressed, but not decoded yet.
    checksum: bytes


class LogFileInvalid(Exception):
    """The contents of a file are wrong. The message completes "this log file ..."."""


decode_header: Final = msgspec.msgpack.Decoder(Header).decode
decode_body: Final = msgspec.msgpack.Decoder(list[Batch]).decode


def log_name(number: int) -> str:
    return f"{FOLDER}/{number:012}.log"


def pack_log_file(header: Header, batches: list[msgspec.Raw]) -> tuple[bytes, bytes]:
    """Return the contents and the checksum of a file with these encoded batches."""
    body = zstd.compress(msgspec.msgpack.encode(batches))
    header.body_checksum = xxh3_128_digest(body)
    start, checksum = with_prefix(MAGIC, zlib.compress(msgspec.msgpack.encode(header)))
    return start + body, checksum


def with_prefix(magic: bytes, part: bytes) -> tuple[bytes, bytes]:
    """Return the first part of a file with the prefix that describes it, and its checksum."""
    checksum = xxh3_128_digest(part, FORMAT)
    return _prefix.pack(magic, FORMAT, len(part), checksum) + part, checksum


def first_part_end(data: bytes) -> int:
    """Return the offset at which a file's first part ends, given the start of the file."""
    if len(data) < _prefix.size:
        raise LogFileInvalid("is damaged")
    length: int = _prefix.unpack_from(data)[2]
    return _prefix.size + length


def first_part(magic: bytes, data: bytes) -> bytes:
    """Check and return a file's first part. Raises ``SettingsInvalid`` for a newer format."""
    part = data[_prefix.size : first_part_end(data)]
    found, version, _, checksum = _prefix.unpack_from(data)
    if found != magic or xxh3_128_digest(part, version) != checksum:
        raise LogFileInvalid("is damaged")
    if version > FORMAT:
        raise SettingsInvalid(
            f"this release cannot read log format {version} (it supports up to {FORMAT}); use a "
            "newer kvorum"
        )
    return part


def unpack_header(number: int, data: bytes) -> Header:
    """Return the header of the file ``number``, given at least its first part."""
    header = decode_header(zlib.decompress(first_part(MAGIC, data)))
    if header.number != number:
        raise LogFileInvalid(f"has the contents of file {header.number}")
    return header


def unpack_log_file(number: int, data: bytes) -> LogFile:
    header, body = unpack_header(number, data), data[first_part_end(data) :]
    if xxh3_128_digest(body) != header.body_checksum:
        raise LogFileInvalid("is damaged")
    _, version, _, checksum = _prefix.unpack_from(data)
    return LogFile(
        header, body if version == FORMAT_UNCOMPRESSED else zstd.decompress(body), checksum
    )
