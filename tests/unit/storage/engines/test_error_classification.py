"""Engine errors are treated as transient unless they prove corruption or misconfiguration."""

import errno
import os

import lmdb
import pymysql
import pytest

from kvorum.storage.engine import EngineFull
from kvorum.storage.engines.error_classification import COMMIT, OPEN, READ, failure


def os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


@pytest.mark.parametrize(
    ("error", "passes"),
    [  # Whether the error is transient on open, on read and on commit.
        (os_error(errno.ENOSPC), "yes yes yes"),
        (os_error(errno.EMFILE), "yes yes yes"),
        (os_error(errno.EIO), "yes no no"),
        (os_error(errno.EACCES), "no yes no"),
        (lmdb.MemoryError("mdb_env_open"), "yes yes yes"),
        (lmdb.Error(f"mdb_txn_commit: {os.strerror(errno.EDQUOT)}"), "yes yes yes"),
        (lmdb.Error(f"mdb_txn_commit: {os.strerror(errno.EIO)}"), "yes no no"),
        (lmdb.CorruptedError("mdb_get"), "no no no"),
        (Exception("Corruption: block checksum mismatch"), "no no no"),
        (Exception("IO error: While open a file: Too many open files"), "yes yes yes"),
        (pymysql.OperationalError(1290, "running with the --read-only option"), "yes yes yes"),
        (pymysql.OperationalError(1213, "Deadlock found"), "yes yes yes"),
        (pymysql.OperationalError(2003, "Can't connect (Permission denied)"), "yes yes yes"),
        (pymysql.OperationalError(1045, "Access denied"), "no yes no"),
        (pymysql.InterfaceError(0, ""), "yes yes yes"),
        (pymysql.OperationalError(9999, "not known yet"), "yes yes yes"),
        (pymysql.OperationalError(1877, "Table is corrupt"), "no no no"),
    ],
)
def test_error_is_transient_unless_it_proves_corruption_or_misconfiguration(
    error: Exception, passes: str
) -> None:
    transient = [
        "yes" if isinstance(failure("it", operation, error), EngineFull) else "no"
        for operation in (OPEN, READ, COMMIT)
    ]
    assert transient == passes.split()


def test_io_error_on_a_full_disk_is_reported_as_out_of_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk = os.statvfs_result((4096, 4096, 1000, 1, 1, 0, 0, 0, 0, 255))  # One block is free.
    monkeypatch.setattr(os, "statvfs", lambda folder: disk)
    full = failure("it", COMMIT, os_error(errno.EIO), "folder")
    assert isinstance(full, EngineFull)
    assert str(full).startswith("it is out of disk space: ")
    damaged = failure("it", COMMIT, lmdb.CorruptedError("mdb_get"), "folder")
    assert not isinstance(damaged, EngineFull)
