"""Encrypted locations reveal no contents, detect changes, and accept only their own key."""

import sys
from random import Random

import pytest

from kvorum.backup.repository import BackupRepository
from kvorum.backup.stores.encryption import (
    CHUNK_BYTES,
    HEADER_BYTES,
    MAGIC,
    STORED_CHUNK_BYTES,
    EncryptedStore,
)
from kvorum.backup.stores.files import ENCRYPTED_MARKER, MARKER
from kvorum.backup.stores.folder import FolderStore
from kvorum.backup.stores.key import read_key
from kvorum.backup.stores.store import BackupDamaged
from kvorum.cli.backup.location import open_location
from kvorum.errors import SettingsInvalid

COMMANDS = ("backup", "backup --every 1h", "backup list", "backup verify", "restore")
SECOND, THIRD = HEADER_BYTES + STORED_CHUNK_BYTES, HEADER_BYTES + 2 * STORED_CHUNK_BYTES


@pytest.fixture
def written(s3, tmp_path):
    """A function that returns the names and contents of all uploads and of the folder's files."""

    def collect():
        files = sorted(path for path in (tmp_path / "backups").rglob("*") if path.is_file())
        uploads = [(each.path, each.data) for each in s3.requests if each.method == "PUT"]
        return uploads + [(path.name, path.read_bytes()) for path in files]

    return collect


@pytest.mark.parametrize("kind", ["encrypted folder", "encrypted bucket"])
def test_no_plaintext_reaches_the_location(terminal, arguments, written):
    for _ in range(2):
        assert terminal.run("put", "private-key", "private-value") == 0
        assert terminal.run("backup", *arguments, "--keep", "1d") == 0
    assert any(name.endswith(".data") for name, _ in written())
    for name, data in written():
        assert not any(word in data for word in (b"private", b"default"))
        assert data.startswith(MAGIC) or name.endswith(MARKER) or ".leases/" in name


@pytest.mark.parametrize("kind", ["folder", "bucket", "encrypted folder", "encrypted bucket"])
def test_wrong_missing_or_needless_key_is_refused_before_anything_is_written(
    terminal, kind, arguments, written, tmp_path
):
    other = str(tmp_path / "other.key")
    assert terminal.run("backup", "keygen", other) == terminal.run("backup", *arguments) == 0
    before = written()
    for options in [["--key-file", other], *([[]] if "encrypted" in kind else [])]:
        for command in COMMANDS:
            assert terminal.run(*command.split(), arguments[0], *options) == 2
            assert "--key-file" in terminal.stderr
    assert written() == before


@pytest.mark.parametrize("kind", ["encrypted folder"])
def test_location_stays_encrypted_if_its_markers_are_lost(terminal, arguments, key_file, tmp_path):
    assert terminal.run("backup", *arguments) == 0
    for name in (MARKER, ENCRYPTED_MARKER):
        (tmp_path / "backups" / name).unlink()
    assert terminal.run("backup", arguments[0]) == 2
    assert read_key(key_file).id.hex() in terminal.stderr
    assert terminal.run("backup", "verify", *arguments) == terminal.run("backup", *arguments) == 0


@pytest.mark.parametrize("order", [1, -1])
def test_first_writer_decides_whether_a_new_location_is_encrypted(key_file, tmp_path, order):
    first, second = [open_location(str(tmp_path / "new"), key) for key in (key_file, None)[::order]]
    BackupRepository(first, "cluster").close()
    with pytest.raises(SettingsInvalid, match="--key-file"):
        BackupRepository(second, "cluster")


CHANGES = {
    "salt": lambda data: data[:20] + bytes(8) + data[28:],
    "chunk": lambda data: data[:SECOND] + bytes(8) + data[SECOND + 8 :],
    "order": lambda data: (
        data[:HEADER_BYTES] + data[SECOND:THIRD] + data[HEADER_BYTES:SECOND] + data[THIRD:]
    ),
    "without the last chunk": lambda data: data[:THIRD],
    "only the header": lambda data: data[:HEADER_BYTES],
    "empty": lambda data: b"",
    "extended": lambda data: data + b"x",
}


@pytest.mark.parametrize("change", [*CHANGES, "name"])
def test_changed_file_cannot_be_read(key_file, tmp_path, change):
    store = EncryptedStore(FolderStore(tmp_path), read_key(key_file))
    for name in ("file", "other"):
        store.create(name, bytes(2 * CHUNK_BYTES + 9))
    data, other = store.inner.read("file"), store.inner.read("other")
    assert data[HEADER_BYTES:][:16] not in (other[HEADER_BYTES:][:16], data[SECOND:][:16])
    store.inner.replace("file", other if change == "name" else CHANGES[change](data))
    for span in ((), (CHUNK_BYTES + 1, CHUNK_BYTES)):
        with pytest.raises(BackupDamaged):
            store.read("file", *span)


@pytest.mark.parametrize("kind", ["encrypted folder"])
def test_damaged_chunk_affects_only_its_own_records(terminal, cluster, arguments, tmp_path):
    cluster.client().table("default").set_many(
        [(f"{n}", Random(n).randbytes(40_000)) for n in range(10)], w=3
    )
    assert terminal.run("backup", *arguments) == 0
    [file] = (tmp_path / "backups").glob("*.data")
    file.write_bytes(CHANGES["chunk"](file.read_bytes()))
    assert terminal.run("backup", "verify", *arguments, "--json") == 1
    assert terminal.document()["records"] in (7, 8)


def test_keygen_creates_a_private_file_and_never_overwrites_one(terminal, tmp_path):
    file = tmp_path / "new.key"
    assert terminal.run("backup", "keygen", str(file), "--json") == 0
    key_id = terminal.document()["key_id"]
    assert file.stat().st_mode & 0o777 == 0o600
    assert terminal.run("backup", "keygen", str(file)) == 2
    assert read_key(file).id.hex() == key_id


@pytest.mark.parametrize("contents", [None, "", "hunter2", "ab" * 31, "ab" * 33])
def test_unusable_key_file_is_named_but_not_quoted(tmp_path, contents):
    if contents is not None:
        (tmp_path / "bad-key").write_text(contents)
    with pytest.raises(SettingsInvalid, match="bad-key") as raised:
        read_key(tmp_path / "bad-key")
    assert not contents or contents not in str(raised.value).replace(str(tmp_path), "")


def test_missing_extra_is_named(key_file, monkeypatch):
    monkeypatch.setitem(sys.modules, "cryptography.hazmat.primitives.hashes", None)
    with pytest.raises(SettingsInvalid, match=r"\[secure\]"):
        read_key(key_file)
