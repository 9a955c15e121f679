"""A table scan returns the table's records after any sequence of writes, deletes and scans."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvorum.base.thresholds import lowered
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SPACE_HINTS, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas import table_positions, table_stats
from kvorum.protocol.replicas.table_scanner import TableScanner
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.identity import Identity
from kvorum.storage.store import Store
from kvorum.storage.write_buffer import VolatileBuffer
from tests.support.records import dot, value

TABLES = (b"table  a", b"table  b")
FIRST_VERSION = encode_stored_record(
    NO_LOCAL_DOT, b"name", first_record(value(dot(8, 1), b"value"))
)
LATER_VERSION = encode_stored_record(
    NO_LOCAL_DOT, b"name", first_record(value(dot(8, 2), b"a longer value"))
)

# Ring positions that share a Merkle leaf, a hash prefix or a key, and some that are far apart.
positions = st.builds(
    lambda leaf, place, rest: leaf.to_bytes(2, "big") + place.to_bytes(2, "big") + bytes(rest),
    st.sampled_from((0, 1, 2, 300, 301, 65_535)),
    st.integers(0, 3),
    st.just(12),
)
keys = st.builds(
    lambda position, table, sort_key: SPACE_RECORDS + position + table + bytes(8) + sort_key,
    positions,
    st.sampled_from(TABLES),
    st.sampled_from((b"", b"a", b"b")),
)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("write"), keys),
        st.tuples(st.just("forget"), keys),
        st.tuples(st.just("read"), st.tuples(st.sampled_from(TABLES), keys, st.integers(1, 5))),
        st.tuples(st.just("restart"), st.none()),
        st.tuples(st.just("scan"), st.integers(1, 9)),
    ),
    max_size=60,
)


class StoreWithModel:
    """A store with its table statistics, and a dict of the records that it should contain."""

    def __init__(self) -> None:
        self.buffer = VolatileBuffer(MemoryEngine())
        identity = Identity(1, "", 1, "a", "00" * 8, "00" * 8, 1, "00" * 8)
        self.store = Store(self.buffer, None, identity, bytes, None, 0)
        self.stats = TableStatsIndex()
        self.model: dict[bytes, bytes] = {}

    def write(self, key: bytes) -> None:
        previous = self.model.get(key)
        self.model[key] = stored = FIRST_VERSION if previous is None else LATER_VERSION
        self.stats.change(key, previous, stored)
        self.store.put(key, stored)

    def forget(self, key: bytes) -> None:
        previous = self.model.pop(key, None)
        if previous is not None:
            self.stats.change(key, previous, None)
            self.store.delete(key)

    def restart(self) -> None:
        """Restart the statistics. They survive only if they were complete, and are
        reset otherwise.
        """
        encoded = self.stats.encoded()
        self.stats = TableStatsIndex()
        if encoded is None:
            self.stats.reset_all()
        else:
            self.stats.load(encoded)

    def scan(self, limit: int) -> None:
        start = self.stats.counted_to
        if start < SPACE_HINTS:
            rows = self.store.scan(start, SPACE_HINTS, limit)
            end = rows[-1][0] + b"\0" if len(rows) == limit else SPACE_HINTS
            assert self.stats.scanned(rows, start, end) == 0

    def read(self, table_id: bytes, start: bytes, limit: int) -> dict[bytes, bytes]:
        scanner = TableScanner(self.store, self.stats, table_id, start, SPACE_HINTS)
        records: dict[bytes, bytes] = {}
        while not scanner.done:
            records |= dict(scanner.read(limit))
        return records

    def expected_records(self, table_id: bytes) -> dict[bytes, bytes]:
        return {
            key: stored
            for key, stored in sorted(self.model.items())
            if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id
        }


@contextmanager
def thresholds(**changed: int) -> Iterator[None]:
    """Patch the given constants, so that a few records trigger the code paths for large tables."""
    with pytest.MonkeyPatch.context() as patch:
        for name, number in changed.items():
            patch.setattr(
                table_positions if hasattr(table_positions, name) else table_stats, name, number
            )
        yield


KEY = SPACE_RECORDS + bytes(16) + TABLES[0] + bytes(8)


@pytest.mark.long
@settings(max_examples=300)
@example(
    (4, 2),
    0,
    [("write", KEY), ("forget", KEY), ("read", (TABLES[0], SPACE_RECORDS, 1)), ("write", KEY)],
)
@given(st.sampled_from(((4, 2), (8192, 2), (8192, 4096))), st.sampled_from((0, 8)), steps)
def test_table_scan_and_statistics_match_the_model(
    limits: tuple[int, int], seek_rows: int, steps: list[tuple[str, Any]]
) -> None:
    with (
        lowered({"positions_max": limits[0]}),
        thresholds(
            UNSLICED_MAX=limits[1],
            FRESH_MAX=1,
            POSITIONS_PER_CHECK=1,
            SMALL_TABLE_POSITIONS=1,
            SEEK_ROWS=seek_rows,
        ),
    ):
        state = StoreWithModel()
        for step, argument in [*steps, ("scan", 1000)]:
            if step != "read":
                getattr(state, step)(*([] if argument is None else [argument]))
                continue
            table_id, start, limit = argument
            expected = {
                key: stored
                for key, stored in state.expected_records(table_id).items()
                if key >= start
            }
            assert list(state.read(table_id, start, limit).items()) == list(expected.items())
        for table_id in TABLES:
            assert state.read(table_id, SPACE_RECORDS, 64) == state.expected_records(table_id)
            records = state.expected_records(table_id).values()
            assert state.stats.of(table_id) == (len(records), sum(map(len, records)))
