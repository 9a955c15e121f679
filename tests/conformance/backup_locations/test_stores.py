"""Folders and buckets, with and without encryption, behave alike."""

from contextlib import closing
from random import Random

import pytest

from kvorum.backup.stores.encryption import CHUNK_BYTES
from kvorum.backup.stores.location import store_of
from kvorum.errors import InUse, SettingsInvalid

pytestmark = pytest.mark.parametrize(
    "kind", ["folder", "encrypted folder", "bucket", "encrypted bucket"]
)


@pytest.fixture
def store(reopen):
    store = store_of(reopen())
    store.prepare()
    return store


def test_files_are_created_once_replaced_listed_and_deleted(store):
    assert store.list() == store.list("log") == []
    for name in ("log/2", "log/1", "logs"):
        store.create(name, b"first")
    for other in (b"other", b"fir", b""):
        with pytest.raises(FileExistsError) as raised:
            store.create("log/1", other)
        assert raised.value.filename == store.describe("log/1")
    store.replace("log/2", b"second")
    assert (store.read("log/1"), store.read("log/2")) == (b"first", b"second")
    assert (store.list(), store.list("log")) == ([("logs", 5)], [("1", 5), ("2", 6)])
    for access in (store.read, store.size):
        store.delete("log/1")
        with pytest.raises(FileNotFoundError):
            access("log/1")


@pytest.mark.parametrize("size", [0, CHUNK_BYTES, 2 * CHUNK_BYTES + 7])
def test_ranges_are_read_like_slices(store, size):
    data = Random(1).randbytes(size)
    store.create("file", data)
    assert store.size("file") == size
    for offset in (0, CHUNK_BYTES - 1, CHUNK_BYTES, 3 * CHUNK_BYTES):
        for length in (None, 0, 2, CHUNK_BYTES):
            assert store.read("file", offset, length) == data[offset:][:length], (offset, length)


def test_location_with_unrelated_files_is_refused(store, reopen):
    store.create("photos/cat.jpg", b"cat")
    with pytest.raises(SettingsInvalid, match="photos"):
        store_of(reopen()).prepare()


def test_second_writer_and_second_service_are_refused(store, reopen):
    other = store_of(reopen()).locks
    with closing(store.locks.for_service()):
        with closing(store.locks.for_writer()), pytest.raises(InUse):
            other.for_writer()
        other.for_writer().close()
        with pytest.raises(InUse):
            other.for_service()
    other.for_service().close()
