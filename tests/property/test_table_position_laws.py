"""A table scan returns the table's records after any sequence of writes, deletes and scans."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvorum.model.key_hashing import (
    SECOND_HASH_OFFSET,
    SPACE_HINTS,
    SPACE_RECORDS,
    TABLE_ID_OFFSET,
)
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
COPY = encode_stored_record(NO_LOCAL_DOT, b"name", first_record(value(dot(8, 1), b"value")))
LATER = encode_stored_record(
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


class Held:
    """A store with its table statistics, and a dict of the records that it should contain."""

    def __init__(self) -> None:
        self.buffer = VolatileBuffer(MemoryEngine())
        identity = Identity(1, "", 1, "a", "00" * 8, "00" * 8, 1, "00" * 8)
        self.store = Store(self.buffer, None, identity, bytes, None, 0)
        self.inventory = TableStatsIndex()
        self.truth: dict[bytes, bytes] = {}

    def write(self, key: bytes) -> None:
        held = self.truth.get(key)
        self.truth[key] = copy = COPY if held is None else LATER
        self.inventory.change(key, held, copy)
        self.store.put(key, copy)

    def forget(self, key: bytes) -> None:
        held = self.truth.pop(key, None)
        if held is not None:
            self.inventory.change(key, held, None)
            self.store.delete(key)

    def restart(self) -> None:
        """Restart the statistics. They survive only if they were complete, and are
        reset otherwise.
        """
        encoded = self.inventory.encoded()
        self.inventory = TableStatsIndex()
        if encoded is None:
            self.inventory.reset_all()
        else:
            self.inventory.load(encoded)

    def scan(self, most: int) -> None:
        start = self.inventory.counted_to
        if start < SPACE_HINTS:
            rows = self.store.scan(start, SPACE_HINTS, most)
            end = rows[-1][0] + b"\0" if len(rows) == most else SPACE_HINTS
            assert self.inventory.scanned(rows, start, end) == 0

    def read(self, table_id: bytes, start: bytes, most: int) -> dict[bytes, bytes]:
        walk = TableScanner(self.store, self.inventory, table_id, start, SPACE_HINTS)
        found: dict[bytes, bytes] = {}
        while not walk.done:
            found |= dict(walk.read(most))
        return found

    def of(self, table_id: bytes) -> dict[bytes, bytes]:
        return {
            key: copy
            for key, copy in sorted(self.truth.items())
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


@settings(max_examples=300)
@example(
    (4, 2),
    0,
    [("write", KEY), ("forget", KEY), ("read", (TABLES[0], SPACE_RECORDS, 1)), ("write", KEY)],
)
@given(st.sampled_from(((4, 2), (8192, 4096))), st.sampled_from((0, 8)), steps)
def test_a_walk_finds_what_was_written_and_the_figures_are_right(
    kept: tuple[int, int], seek_rows: int, steps: list[tuple[str, Any]]
) -> None:
    with thresholds(UNSORTED_MAX=kept[0], DISTINCT_MAX=kept[1], SEEK_ROWS=seek_rows):
        held = Held()
        for step, argument in [*steps, ("scan", 1000)]:
            if step != "read":
                getattr(held, step)(*([] if argument is None else [argument]))
                continue
            table_id, start, most = argument
            wanted = {key: copy for key, copy in held.of(table_id).items() if key >= start}
            assert list(held.read(table_id, start, most).items()) == list(wanted.items())
        for table_id in TABLES:
            assert held.read(table_id, SPACE_RECORDS, 64) == held.of(table_id)
            copies = held.of(table_id).values()
            assert held.inventory.of(table_id) == (len(copies), sum(map(len, copies)))
