"""Tests that ``DiskFolder`` fulfills the contract of ``kvorum.storage.filesystem``."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.errors import InUse
from kvorum.server.disk.filesystem import DiskFolder


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[DiskFolder]:
    opened = DiskFolder(str(tmp_path / "data"))
    yield opened
    opened.close()


def test_file_can_be_appended_to_and_truncated_and_reopened(folder: DiskFolder) -> None:
    file = folder.create("a")
    file.append(b"hello ")
    file.append(b"world")
    assert file.size() == 11
    file.truncate(5)
    file.append(b"!")
    file.sync()
    file.close()
    file.close()
    assert folder.read("a") == b"hello!"
    reopened = folder.open("a")
    reopened.append(b"?")
    reopened.close()
    assert folder.read("a") == b"hello!?"


def test_frequently_synced_file_is_preallocated(folder: DiskFolder) -> None:
    """Space is preallocated, because syncing a file whose size changed costs a
    second disk write.
    """
    file = folder.create("a")
    sizes = set()
    for _ in range(100):
        file.append(b"hello")
        file.sync()
        sizes.add(len(folder.read("a")))
    assert len(sizes) == 2
    assert file.size() == 500
    assert folder.read("a").rstrip(b"\0") == b"hello" * 100
    file.truncate(5)
    assert folder.read("a") == b"hello"
    file.close()


def test_files_can_be_created_and_renamed_and_removed(folder: DiskFolder) -> None:
    folder.create("b").close()
    folder.create("a").close()
    with pytest.raises(FileExistsError):
        folder.create("a")
    os.mkdir(Path(folder.path) / "folder")
    assert folder.names() == ["a", "b"]
    folder.rename("a", "b")
    folder.sync_folder()
    assert folder.names() == ["b"]
    folder.remove("b")
    with pytest.raises(FileNotFoundError):
        folder.open("b")
    with pytest.raises(FileNotFoundError):
        folder.read("b")


def test_replace_writes_new_content_and_leaves_no_temporary_file(folder: DiskFolder) -> None:
    folder.create("identity.new").close()  # A temporary file left behind by a crash.
    folder.replace("identity", b"one")
    folder.replace("identity", b"two")
    assert folder.names() == ["identity"]
    assert folder.read("identity") == b"two"


def test_inode_identity_changes_when_file_is_copied_or_overwritten(
    folder: DiskFolder, tmp_path: Path
) -> None:
    folder.replace("identity", b"one")
    file_inode, folder_inode = folder.inode("identity"), folder.inode("")
    assert (folder.inode("identity"), folder.inode("")) == (file_inode, folder_inode)
    shutil.copytree(folder.path, tmp_path / "copy")
    copy = DiskFolder(str(tmp_path / "copy"))
    assert copy.inode("") != folder_inode
    assert copy.inode("identity") != file_inode
    copy.close()
    Path(folder.path, "identity").write_bytes(b"one")
    assert folder.inode("identity") != file_inode, "the same file, written over in place"


def test_folder_lock_is_exclusive_until_closed(folder: DiskFolder) -> None:
    folder.lock()
    second = DiskFolder(folder.path)
    with pytest.raises(InUse, match=rf"in use by another process \(pid {os.getpid()}\)"):
        second.lock()
    folder.close()
    second.lock()
    second.close()


def test_append_continues_after_short_write(
    folder: DiskFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: real_pwrite(fd, bytes(data)[:3], at))
    file = folder.create("a")
    file.append(b"hello world")
    assert file.size() == 11
    file.close()
    assert folder.read("a") == b"hello world"


def test_rewrite_keeps_the_content_and_reports_bytes_that_the_disk_lacks(
    folder: DiskFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.replace("a", b"hello world")
    folder.rewrite("a", 6)
    assert folder.read("a") == b"hello world"
    monkeypatch.setattr(
        "kvorum.server.disk.filesystem.drop_cached_pages", lambda file: os.pwrite(file, b"\0", 8)
    )
    with pytest.raises(OSError, match="has not stored the end of a"):
        folder.rewrite("a", 6)
