"""Which segments of the write-ahead log are kept for backups."""

from unittest.mock import Mock

import pytest

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.wal_replay import segment_name
from kvorum.storage.wal_retention import (
    FREE_BYTES_MIN,
    RETAINED_PREFIX,
    Reader,
    Readers,
    WalRetention,
    retained_name,
)

NAMES = [retained_name(number) for number in range(3)]


@pytest.fixture
def disk():
    disk = Disk()
    for name in NAMES:
        disk.write(name, bytes(10))
    return disk


def retention_for(disk, *segments):
    return WalRetention(disk, Readers(by_id={str(one): Reader(one, 100) for one in segments}))


def test_start_removes_only_the_retained_segments_that_no_reader_needs(disk):
    others = [segment_name(0), RETAINED_PREFIX + "notes"]
    for name in others:
        disk.write(name, b"x")
    retention = retention_for(disk, 1, 2)
    assert set(disk.names()) == {*NAMES[1:], *others}
    assert [retention.has(number) for number in range(3)] == [False, True, True]


def test_segments_are_kept_until_the_lease_has_ended(disk):
    retention = retention_for(disk, 0)
    retention.pass_time(99)
    assert retention.take_surplus() == []
    retention.pass_time(1)
    assert retention.take_surplus() == NAMES


@pytest.mark.parametrize(("excess", "count"), [(0, 0), (1, 1), (10, 1), (11, 2)])
@pytest.mark.parametrize("limit", ["size", "free space"])
def test_no_more_segments_are_given_up_than_a_limit_requires(disk, limit, excess, count):
    retention = retention_for(disk, 0)
    if limit == "size":
        retention.bytes_max = 30 - excess
    else:
        disk.free_bytes = FREE_BYTES_MIN - excess
    assert retention.take_surplus() == NAMES[:count]


def test_all_segments_are_given_up_if_the_free_space_is_unknown(disk):
    retention = retention_for(disk, 0)
    disk.free_space = Mock(side_effect=OSError)
    assert retention.take_surplus() == NAMES
    assert retention.take_surplus() == []
    assert disk.free_space.call_count == 1, "without segments, no system call is needed"


def test_discarding_all_segments_reports_whether_it_freed_space(disk):
    retention = retention_for(disk, 0)
    assert retention.discard_all()
    assert (disk.names(), retention.size) == ([], 0)
    assert not retention.discard_all()
