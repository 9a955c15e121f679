"""A backup that has lost its lease on a bucket neither writes nor deletes anything."""

import errno
from contextlib import closing
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from kvorum.backup.stores import leases
from kvorum.backup.stores.bucket_client import BucketObject
from kvorum.backup.stores.files import LEASES
from kvorum.backup.stores.leases import EXPIRY_SECONDS, BucketLocks
from kvorum.errors import InUse


class Bucket:
    """Empty objects with their modification times, on a clock that the test advances."""

    url = SimpleNamespace(of=lambda name="": f"bucket/{name}")

    def __init__(self):
        self.now = 0
        self.files = {}
        self.writes = 0
        self.is_full = False
        self.response_seconds = 0

    def replace(self, name, contents):
        if self.is_full:
            raise OSError(errno.ENOSPC, "full")
        self.files[name] = datetime.fromtimestamp(self.now, UTC)
        self.writes += 1
        self.now += self.response_seconds

    def size(self, name):
        if name not in self.files:
            raise FileNotFoundError(name)
        return 0

    def delete(self, name):
        self.files.pop(name, None)

    def objects(self, folder):
        files = sorted(self.files.items())
        return [BucketObject(name.removeprefix(f"{folder}/"), 0, time) for name, time in files]


@pytest.fixture
def bucket(monkeypatch):
    bucket = Bucket()

    def pause(seconds):
        bucket.now += 1

    monkeypatch.setattr(leases, "RENEW_SECONDS", 86_400)  # The holder is paused between calls.
    monkeypatch.setattr(leases, "time", lambda: bucket.now)
    monkeypatch.setattr(leases, "monotonic", lambda: bucket.now)
    monkeypatch.setattr(leases, "sleep", pause)
    return bucket


@pytest.fixture
def holder(bucket):
    locks = BucketLocks(bucket)
    with closing(locks.for_writer()):
        yield locks


def take_over(bucket):
    BucketLocks(bucket).for_writer().close()


def test_lease_is_taken_over_only_after_its_expiry_and_then_stays_lost(bucket, holder):
    take_over(bucket)
    assert bucket.now == EXPIRY_SECONDS + 1
    with pytest.raises(InUse):
        holder.require_held()
    writes = bucket.writes
    with pytest.raises(InUse):
        holder.require_held_for_deletion()
    assert (bucket.writes, bucket.files) == (writes, {})


def test_holder_renews_an_old_lease_once_before_it_relies_on_it(bucket, holder):
    for writes in (2, 3):
        bucket.now += EXPIRY_SECONDS - 1
        holder.require_held()
        holder.require_held()
        assert (bucket.writes, len(bucket.files)) == (writes, 1)


def test_deletion_from_a_full_bucket_needs_every_lease_that_was_not_closed(bucket, holder):
    with closing(holder.for_service()):
        BucketLocks(bucket).for_service().close()
        bucket.is_full = True
        with pytest.raises(InUse):
            holder.require_held_for_deletion()
    holder.require_held_for_deletion()


def test_validity_counts_from_the_request_of_a_slow_renewal(bucket, holder):
    bucket.now = bucket.response_seconds = EXPIRY_SECONDS - 1
    holder.require_held()
    bucket.response_seconds = 0
    take_over(bucket)
    with pytest.raises(InUse):
        holder.require_held()


def test_holder_may_delete_from_a_full_bucket_only_until_a_takeover(bucket, holder):
    bucket.now, bucket.is_full = EXPIRY_SECONDS, True
    holder.require_held_for_deletion()
    bucket.is_full = False
    take_over(bucket)
    bucket.is_full = True
    with pytest.raises(InUse):
        holder.require_held_for_deletion()


def test_other_files_among_the_leases_are_ignored(bucket):
    for name in ("writer_notes", "service_00_1"):
        bucket.replace(f"{LEASES}/{name}", b"")
    take_over(bucket)
    assert (bucket.now, len(bucket.files)) == (0, 2)


def test_second_writer_gives_up_at_the_first_renewal_of_the_holder(bucket, holder, monkeypatch):
    pauses = []

    def pause(seconds):
        pauses.append(seconds)
        bucket.now += EXPIRY_SECONDS - 1
        holder.require_held()

    monkeypatch.setattr(leases, "sleep", pause)
    with pytest.raises(InUse):
        take_over(bucket)
    assert len(pauses) == 1


def test_holder_sends_no_request_in_the_first_half_of_its_lease(bucket, holder, monkeypatch):
    bucket.now = EXPIRY_SECONDS / 2
    with monkeypatch.context() as patch:
        for request in ("replace", "size"):
            patch.setattr(bucket, request, lambda *_: pytest.fail("a request was sent"))
        holder.require_held_for_deletion()


def test_closed_lease_is_neither_renewed_nor_required(bucket):
    locks = BucketLocks(bucket)
    lease = locks.for_writer()
    take_over(bucket)
    assert not lease.is_held()
    lease.close()
    locks.require_held()
    reader = locks.for_reader("backup")
    reader.close()
    bucket.now += EXPIRY_SECONDS
    writes = bucket.writes
    reader.is_held()
    assert bucket.writes == writes


def test_reader_of_a_full_bucket_knows_that_it_has_no_lease(bucket):
    bucket.is_full = True
    assert not BucketLocks(bucket).for_reader("backup").is_held()
