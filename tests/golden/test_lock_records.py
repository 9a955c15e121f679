"""Stored locks keep their bytes, because clients of several releases read each other's records."""

import pytest

from kvorum.model.lease_record import RESERVED, LeaseRecord

SAMPLES = {
    "without a queue": (
        b'{"holder":"0a1b","description":"process 7 on a","ttl_us":10000000}\npayload',
        LeaseRecord("0a1b", "process 7 on a", 10_000_000, b"payload"),
    ),
    "with waiters": (
        b'{"holder":"0a1b","description":"","ttl_us":5000000,"n":3,"waiters":["2c3d","4e5f"]}\n',
        LeaseRecord("0a1b", "", 5_000_000, b"", renewal=3, waiters=("2c3d", "4e5f")),
    ),
    "reserved for a waiter": (
        b'{"holder":"2c3d","description":"","ttl_us":2000000,"n":-1,"waiters":["4e5f"]}\n',
        LeaseRecord("2c3d", "", 2_000_000, b"", renewal=RESERVED, waiters=("4e5f",)),
    ),
}


@pytest.mark.parametrize(("stored", "record"), SAMPLES.values(), ids=SAMPLES)
def test_lock_record_is_read_and_written_as_stored(stored, record) -> None:
    assert LeaseRecord.decode(stored) == record
    assert record.encode() == stored
