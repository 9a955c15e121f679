"""The tables of an aged store, and the value that each of their keys must have."""

from functools import partial
from random import Random
from typing import NamedTuple

from kvorum import Overloaded, QuorumNotMet
from tests.support.waiting import wait_until

MB = 1 << 20
SMALL_VALUE_BYTES = (20, 200, 1000)
LARGE_VALUE_BYTES = 50_000
ATOMIC_PERIOD = 10  # One in this many tables is atomic.
BATCH_BYTES = MB
BATCH_RECORDS = 500
OWNER_SECONDS_MAX = 120


class Size(NamedTuple):
    tables: int = 500
    records: int = 300_000  # The approximate number of small records in all tables.
    megabytes: int = 600  # The size of one further table, which has large values.
    partitions: int = 1024


class Table(NamedTuple):
    name: str
    records: int
    value_bytes: int
    resolution: str = "lww"

    def value(self, key, version):
        """Return bytes that no engine can compress."""
        return Random(f"{self.name}/{key}/{version}").randbytes(self.value_bytes)


class Contents:
    """The expected records. Different threads may change different keys."""

    def __init__(self, size):
        weights = [1 / rank for rank in range(1, size.tables + 1)]
        self.small_tables = [
            Table(
                f"tenant{number}",
                max(2, round(size.records * weight / sum(weights))),
                SMALL_VALUE_BYTES[number % len(SMALL_VALUE_BYTES)],
                "lww" if number % ATOMIC_PERIOD else "atomic",
            )
            for number, weight in enumerate(weights, 1)
        ]
        self.large_table = Table(
            "files", size.megabytes * MB // LARGE_VALUE_BYTES, LARGE_VALUE_BYTES
        )
        self.tables = [*self.small_tables, self.large_table]
        # The version of each key that has been changed since the load, or None if it is deleted.
        self.versions = {}

    def expected(self, table, key):
        version = self.versions.get((table.name, key), 0)
        return None if version is None else table.value(key, version)

    def load(self, client, dropped_share):
        """Store all tables, and one more that is then dropped. Return its number of records."""
        records = int(self.large_table.records * dropped_share)
        dropped = Table("dropped", records, LARGE_VALUE_BYTES)
        for table in (dropped, *self.tables):
            client.create_table(table.name, resolution=table.resolution)
            step = min(BATCH_BYTES // table.value_bytes, BATCH_RECORDS)
            for first in range(0, table.records, step):
                keys = range(first, min(first + step, table.records))
                _store(client.table(table.name), {str(key): table.value(key, 0) for key in keys})
        client.drop_table(dropped.name)
        return dropped.records

    def check(self, client):
        """Check that listings return every expected record, and no other."""
        for table in self.tables:
            with_owners(partial(self._check_table, client, table))

    def _check_table(self, client, table):
        missing = {key for key in range(table.records) if self.expected(table, key)}
        for key, found in client.table(table.name).items():
            is_right = found.value == self.expected(table, int(key))
            assert is_right, f"the key {key} of {table.name} has a wrong value"
            missing.remove(int(key))
        assert not missing, f"{table.name} has lost the keys {sorted(missing)}"


def with_owners(read):
    """Call ``read``, which needs an owner, and repeat it while an owner is unavailable."""
    results = []

    def has_read():
        try:
            results.append(read())
        except QuorumNotMet:
            return False
        return True

    wait_until(has_read, "an owner remains unavailable", OWNER_SECONDS_MAX)
    return results[0]


def _store(table, records):
    """Store a batch before the drill. On a busy machine, the load can outrun the flushes."""

    def is_stored():
        results = table.set_many(records, return_exceptions=True)
        errors = [result for result in results if isinstance(result, Exception)]
        for error in errors:
            if not isinstance(error, Overloaded) or "cannot keep up" not in str(error):
                raise error
        return not errors

    wait_until(is_stored, "the engine does not catch up with the load", 120)
