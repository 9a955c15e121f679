"""Classifies the errors of all storage engines as transient or permanent.

An error is treated as transient unless it proves corruption or misconfiguration. A futile retry
costs little, because the write-ahead log keeps everything that the engine has not accepted. In
contrast, giving up because of a lock, a server restart, a full disk or an unknown error would stop
the node's writes until an operator restarts it.
"""

import errno
import os
from typing import Final

from kvorum.storage.engine import EngineDamaged, EngineFailed, EngineFull, StorageError

# The operations that can fail. Each value completes the sentence "The engine cannot ...".
OPEN: Final = "be opened"
READ: Final = "read"
COMMIT: Final = "commit"
# A disk with less free space than this counts as full, because some engines then report misleading
# errors.
FREE_BYTES_MIN: Final = 16 << 20

# Text as a code: some engines report an operating system error only by its text, which this maps
# to the name of the error.
_SYSTEM: Final = {
    os.strerror(number): errno.errorcode[number]
    for number in (
        errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EACCES, errno.EPERM, errno.EROFS,
        errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.ENOENT,
        errno.EMFILE, errno.ENFILE, errno.ENOMEM,
    )
}  # fmt: skip
_FULL: Final = frozenset(
    ("ENOSPC", "EDQUOT", "SQLITE_FULL", "SQLITE_IOERR_SHMSIZE", "DBNoSpaceError")
)
_DAMAGE: Final = frozenset((
    "CorruptedError", "PageNotFoundError", "InvalidError", "BadTxnError", "BadDbiError",  # LMDB
    "PageFullError", "CursorFullError",
    "SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_FORMAT", "SQLITE_IOERR_SHORT_READ",
    "SQLITE_READONLY_DBMOVED",
    "Corruption",  # RocksDB
    "DBPageNotFoundError", "DBVerifyBadError",  # Berkeley DB
    # MySQL: corrupt table, index or tablespace
    1033, 1034, 1035, 1194, 1195, 1712, 1812, 1817, 1877,
))  # fmt: skip
# RocksDB reports any failure to open one of its files as corruption, even for these causes.
_LACK_OF_RESOURCES: Final = frozenset(("EMFILE", "ENFILE", "ENOMEM", "EACCES", "EPERM"))
_MISCONFIGURATION: Final = frozenset((
    "EACCES", "EPERM", "EROFS", "ENOTDIR", "EISDIR", "ELOOP", "ENAMETOOLONG", "ENOENT",
    "UnicodeEncodeError",  # The directory's name is not valid UTF-8.
    # Files from an incompatible version, or keys, values or tables that kvorum did not create.
    "VersionMismatchError", "IncompatibleError", "DBOldVersionError", "BadValsizeError",
    "SQLITE_ERROR", "SQLITE_MISMATCH", "SQLITE_CONSTRAINT", "SQLITE_TOOBIG",
    # MySQL: unknown user, host, database, table or column; missing privilege; expired password; or
    # a value that is too large for its column or for a packet.
    1044, 1045, 1049, 1054, 1130, 1142, 1143, 1146, 1227, 1251, 1286, 1698, 1820, 1862, 1932,
    1048, 1118, 1153, 1406,
    "RuntimeError",  # PyMySQL lacks a package that the server's authentication method needs.
))  # fmt: skip
# I/O errors, and errors that require recovery. After such an error, it is unknown how much of a
# write reached the disk. They count as transient only when opening the engine, because a missing
# disk may be back at the next start.
_IO_ERRORS: Final = frozenset((
    "EIO", "DBRunRecoveryError", "SQLITE_IOERR", "SQLITE_IOERR_READ", "SQLITE_IOERR_WRITE",
    "SQLITE_IOERR_FSYNC", "SQLITE_IOERR_DIR_FSYNC", "SQLITE_IOERR_TRUNCATE",
    "SQLITE_IOERR_CORRUPTFS", "SQLITE_IOERR_DATA",
))  # fmt: skip
_PERMANENT: Final = {
    OPEN: _DAMAGE | _MISCONFIGURATION,
    # For reads, misconfiguration does not count as a permanent error. A permanent read error would
    # mark the record as damaged, although misconfiguration leaves the record intact.
    READ: _DAMAGE | _IO_ERRORS,
    COMMIT: _DAMAGE | _MISCONFIGURATION | _IO_ERRORS,
}
_ADVICE: Final = {
    "UnicodeEncodeError": (
        ". The directory name must be valid UTF-8 for this engine: rename the directory"
    ),
    "SQLITE_BUSY": " by another program, which must finish its transaction or close the file",
    "EMFILE": "; raise the limit of open files (ulimit -n, LimitNOFILE= in a systemd unit)",
}


class EngineOutOfSpace(EngineFull):
    """The disk has no room for an operation. A smaller commit may succeed at once."""

    def __init__(self, engine: str, cause: str) -> None:
        super().__init__(
            f"{engine} is out of disk space: {cause}. Free some space; writing then resumes "
            "automatically"
        )


def failure(engine: str, operation: str, error: Exception, folder: str = "") -> EngineFailed:
    """Convert an error of an engine's library to `EngineFull` (transient) or `EngineFailed`.

    ``folder`` is the engine's directory, if it has one. If the disk of that directory is full, an
    ambiguous I/O error is attributed to the full disk.
    """
    identifiers = _identifiers(error)
    cause = str(error) if isinstance(error, OSError) or not error.args else str(error.args[-1])
    cause += "".join(text for identifier, text in _ADVICE.items() if identifier in identifiers)
    if identifiers & _FULL or (identifiers & _IO_ERRORS and is_full(folder)):
        return EngineOutOfSpace(engine, cause)
    is_permanent = not identifiers.isdisjoint(_PERMANENT[operation])
    is_damage = bool(identifiers & _DAMAGE) or (operation == READ and "EIO" in identifiers)
    if is_damage and identifiers.isdisjoint(_LACK_OF_RESOURCES):
        place = f" in {folder}" if operation == OPEN and folder else ""
        return EngineDamaged(f"{engine} cannot {operation}{place}: {cause}")
    if operation == OPEN:
        text = f"{engine} cannot be opened{folder and ' in '}{folder}: {cause}"
        return EngineFailed(text) if is_permanent else EngineFull(text)
    if not is_permanent:
        return EngineFull(
            f"{engine} cannot {operation} now: {cause}. The operation will be retried"
        )
    advice = ". Fix the cause, then restart the node" if operation == COMMIT else ""
    return EngineFailed(f"{engine} cannot {operation}: {cause}{advice}")


def is_transient_at_start(error: Exception) -> bool:
    """Return whether a failure to open the node's data may go away without intervention."""
    if isinstance(error, EngineFull):
        return True
    identifiers = _identifiers(error)
    # This error has already been classified as permanent. However, the classification might not
    # have considered that the cause is a temporary disk problem.
    if isinstance(error, StorageError):
        return not identifiers.isdisjoint((*_FULL, "EIO"))
    return identifiers.isdisjoint(_PERMANENT[OPEN])


def is_full(folder: str) -> bool:
    """Return whether the disk that contains a directory has almost no free space."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return False
    return disk.f_bavail * disk.f_frsize < FREE_BYTES_MIN


def _identifiers(error: Exception) -> set[str | int]:
    """Return the names and numbers that identify an error, for lookup in the sets above."""
    text = str(error)
    identifiers: set[str | int] = {type(error).__name__, text.partition(":")[0]}
    name = getattr(error, "sqlite_errorname", "")
    identifiers.add(name)
    # Do not add the general code SQLITE_IOERR for its subtypes, because some of them (locks, low
    # memory) are transient.
    if "_IOERR_" not in name:
        identifiers.add("_".join(name.split("_")[:2]))
    number = error.args[0] if error.args else None
    if isinstance(number, int) and number >= 0:
        identifiers.add(errno.errorcode.get(number, number))
    else:
        identifiers |= {code for words, code in _SYSTEM.items() if words in text}
    return identifiers
