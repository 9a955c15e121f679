"""Decides which failures pass by themselves, for all engines and all calls.

One rule: a failure passes, unless it proves damage or wrong settings. To try again in vain costs
little, since the log keeps what an engine has not taken. To give up for a lock, a restart, a full
disk or an error that nobody has met yet would end a node's writes until somebody restarts it.
"""

import errno
import os
from typing import Final

from kvorum.storage.engine import EngineFailed, EngineFull, StorageError

OPEN: Final = "be opened"  # What an engine was to do ends the sentence "... cannot ...".
READ: Final = "read"
COMMIT: Final = "commit"
ROOM_BYTES: Final = 16 << 20  # With less free space some engines say anything but "disk full".

# Errors of the operating system, which engines tell in its words.
_SYSTEM: Final = {
    os.strerror(number): errno.errorcode[number]
    for number in (
        errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EACCES, errno.EPERM, errno.EROFS,
        errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.ENOENT,
    )
}  # fmt: skip
_FULL: Final = frozenset(("ENOSPC", "EDQUOT", "SQLITE_FULL", "DBNoSpaceError"))
_DAMAGE: Final = frozenset((
    "CorruptedError", "PageNotFoundError", "InvalidError",  # LMDB
    "SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_FORMAT", "SQLITE_IOERR_SHORT_READ",
    "SQLITE_READONLY_DBMOVED",
    "Corruption",  # RocksDB
    "DBPageNotFoundError", "DBVerifyBadError",  # Berkeley DB
    1033, 1034, 1035, 1194, 1195, 1712, 1812, 1817, 1877,  # MySQL: of a table, index or table space
))  # fmt: skip
_SETTINGS: Final = frozenset((
    "EACCES", "EPERM", "EROFS", "ENOTDIR", "EISDIR", "ELOOP", "ENAMETOOLONG", "ENOENT",
    "UnicodeEncodeError",  # of a folder whose name is not UTF-8
    # Files of another version; keys, values or tables that are not ours.
    "VersionMismatchError", "IncompatibleError", "DBOldVersionError", "BadValsizeError",
    "SQLITE_ERROR", "SQLITE_MISMATCH", "SQLITE_CONSTRAINT", "SQLITE_TOOBIG",
    # MySQL: no such user, right, host, database, table or column; a password that is to be changed;
    # values that a column or a packet has no room for.
    1044, 1045, 1049, 1054, 1130, 1142, 1143, 1146, 1227, 1251, 1286, 1698, 1820, 1862, 1932,
    1048, 1118, 1153, 1406,
    "RuntimeError",  # PyMySQL lacks a package that the server's way to log in needs.
))  # fmt: skip
# The disk fails, or something that only recovery mends. After a write nobody knows what of it is on
# the disk. But a disk that is not there when the engine is opened may be there for the next start.
_UNCLEAR: Final = frozenset((
    "EIO", "DBRunRecoveryError", "SQLITE_IOERR", "SQLITE_IOERR_READ", "SQLITE_IOERR_WRITE",
    "SQLITE_IOERR_FSYNC", "SQLITE_IOERR_DIR_FSYNC", "SQLITE_IOERR_TRUNCATE",
    "SQLITE_IOERR_CORRUPTFS", "SQLITE_IOERR_DATA",
))  # fmt: skip
_FINAL: Final = {
    OPEN: _DAMAGE | _SETTINGS,
    READ: _DAMAGE | _UNCLEAR,  # What wrong settings hide is whole, and must not count as damaged.
    COMMIT: _DAMAGE | _SETTINGS | _UNCLEAR,
}
_WAYS_OUT: Final = {
    "UnicodeEncodeError": ". The folder's name has to be UTF-8 for this engine: rename the folder",
    "SQLITE_BUSY": " by another program, which has to end its change or let go of the file",
    "EMFILE": "; raise the limit of open files (ulimit -n, LimitNOFILE= in a systemd unit)",
}


def failure(engine: str, doing: str, error: Exception, folder: str = "") -> EngineFailed:
    """Return what an engine raises for an error of what is below it: `EngineFull` if it passes.

    ``folder`` has the engine's files, if there are any: what may have come from a full disk counts
    as that if the disk is full.
    """
    signs = _signs(error)
    cause = str(error) if isinstance(error, OSError) or not error.args else str(error.args[-1])
    cause += "".join(text for sign, text in _WAYS_OUT.items() if sign in signs)
    if signs & _FULL or (signs & _UNCLEAR and is_full(folder)):
        return EngineFull(f"{engine} finds no space: {cause}. Free some, and it goes on")
    final = not signs.isdisjoint(_FINAL[doing])
    if doing == OPEN:
        text = f"{engine} cannot be opened{folder and ' in '}{folder}: {cause}"
        return EngineFailed(text) if final else EngineFull(text)
    if not final:
        return EngineFull(f"{engine} cannot {doing} now: {cause}. It is tried again until it can")
    way_out = ". See to that, then restart the node" if doing == COMMIT else ""
    return EngineFailed(f"{engine} cannot {doing}: {cause}{way_out}")


def passes_at_start(error: Exception) -> bool:
    """Return whether a node that could not open its data may succeed later, without any help."""
    if isinstance(error, EngineFull):
        return True
    signs = _signs(error)
    if isinstance(error, StorageError):  # Somebody has decided, but may not know of full disks.
        return not signs.isdisjoint((*_FULL, "EIO"))
    return signs.isdisjoint(_FINAL[OPEN])


def is_full(folder: str) -> bool:
    """Return whether the disk that has a folder has next to no space left."""
    try:
        found = os.statvfs(folder)
    except OSError:
        return False
    return found.f_bavail * found.f_frsize < ROOM_BYTES


def _signs(error: Exception) -> set[str | int]:
    """Return by what the sets above know an error: names and numbers, as its library has them."""
    text = str(error)
    signs: set[str | int] = {type(error).__name__, text.partition(":")[0]}
    name = getattr(error, "sqlite_errorname", "")
    signs.add(name)
    if "_IOERR_" not in name:  # Some of these are locks, or too little memory.
        signs.add("_".join(name.split("_")[:2]))
    number = error.args[0] if error.args else None
    if isinstance(number, int) and number >= 0:
        signs.add(errno.errorcode.get(number, number))
    else:
        signs |= {code for words, code in _SYSTEM.items() if words in text}
    return signs
