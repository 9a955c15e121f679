"""The branches of ``operating_system`` for other systems, with their calls replaced or removed."""

import errno
import fcntl
import os
import resource
import socket
import sys
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.base import operating_system
from kvorum.server.disk.filesystem import DiskFolder

F_FULLFSYNC = 51


@pytest.fixture
def calls(monkeypatch):
    """Pretend to be macOS, and record the calls that sync or remove files."""
    recorded = []
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda _, command: recorded.append(command))
    monkeypatch.setattr(os, "fsync", lambda _: recorded.append("fsync"))
    return recorded


def test_macos_flushes_the_drive_cache_for_log_and_directory(calls, tmp_path):
    with closing(DiskFolder(str(tmp_path / "new"))) as folder:
        assert calls == [F_FULLFSYNC], "for the entry of the new directory"
        folder.replace("file", b"data")
    assert calls == [F_FULLFSYNC] * 4, "also for the file, and before and after its renaming"


def test_macos_flushes_the_drive_cache_before_a_log_segment_is_removed(
    calls, tmp_path, monkeypatch
):
    with closing(DiskFolder(str(tmp_path))) as folder, monkeypatch.context() as patch:
        patch.setattr(os, "unlink", lambda name, dir_fd: calls.append(name))
        folder.remove("segment")
    assert calls == [F_FULLFSYNC, "segment"]


def fail_with(code):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    return fail


def test_macos_uses_fsync_on_a_file_system_without_fullfsync(calls, monkeypatch):
    monkeypatch.setattr(fcntl, "fcntl", fail_with(errno.ENOTSUP))
    operating_system.sync_file(0)
    assert calls == ["fsync"]


def test_macos_does_not_hide_a_failed_sync(calls, monkeypatch):
    monkeypatch.setattr(fcntl, "fcntl", fail_with(errno.EIO))
    with pytest.raises(OSError, match="Input/output error"):
        operating_system.sync_file(0)
    assert calls == []


def test_macos_raises_the_limit_on_open_files_without_a_hard_limit(calls, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limits: calls.append(limits))
    assert operating_system.raise_open_files_limit() == 10_240
    assert calls == [(10_240, resource.RLIM_INFINITY)]


def test_open_file_is_recognized_under_another_path(tmp_path):
    (tmp_path / "link").symlink_to(tmp_path)
    with (tmp_path / "file").open("w"):
        assert operating_system.has_file_open(os.getpid(), tmp_path / "link/file")
        for absent in (-1, 0, 2**22 + 1, 2**70):
            assert not operating_system.has_file_open(absent, tmp_path / "file")
    assert not operating_system.has_file_open(os.getpid(), tmp_path / "file")


def test_shared_locks_conflict_only_with_exclusive_locks(tmp_path):
    path = tmp_path / "file"
    with path.open("wb") as first, path.open("rb") as second, path.open("rb") as third:
        operating_system.lock_file(first.fileno(), shared=True)
        operating_system.lock_file(second.fileno(), shared=True)
        with pytest.raises(BlockingIOError):
            operating_system.lock_file(third.fileno())


def test_macos_does_not_take_over_the_port_of_another_program(calls):
    class LenientSocket(socket.socket):
        """Binds despite another listener, as macOS does if that one listens on all addresses."""

        def bind(self, address):
            calls.append(address)

    with LenientSocket() as server:
        with socket.create_server(("127.0.0.1", 0)) as other:
            address = other.getsockname()
            with pytest.raises(OSError, check=lambda error: error.errno == errno.EADDRINUSE):
                operating_system.bind_server_socket(server, address)
        operating_system.bind_server_socket(server, address)
    assert calls == [address]


def test_private_file_needs_no_memfd_create(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with operating_system.private_file(b"key") as path:
        assert Path(path).read_bytes() == b"key"
    assert not Path(path).exists()
