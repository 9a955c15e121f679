"""A flush divides the chunks for which the disk has no room."""

import pytest

from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import KEY_FLUSHED, SPACE_GENERATIONS
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engines.error_classification import EngineOutOfSpace
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain
from tests.support.fakes.stores import store_on

KEYS = [engine_key(bytes(16), b"table 01", b"%d" % number, b"") for number in range(20)]
GENERATION = SPACE_GENERATIONS + b"\0\0"


class CrampedEngine(DurableMemoryEngine):
    def __init__(self):
        super().__init__()
        self.rows_max = 1000
        self.commits = []

    def commit(self, drops, deletes, puts):
        if len(deletes) + len(puts) > self.rows_max:
            raise EngineOutOfSpace("the engine", "too many rows")
        super().commit(drops, deletes, puts)
        self.commits.append([key for key, _ in puts])


def test_divided_chunk_keeps_generations_and_the_flush_marker_for_its_last_commit():
    engine = CrampedEngine()
    store = store_on(Disk(), engine)
    assert drain(store.buffer)
    for key in (GENERATION, *KEYS):
        store.put(key, b"value")
    engine.commits, engine.rows_max = [], 4
    assert drain(store.buffer)
    assert {GENERATION, KEY_FLUSHED} <= {*engine.commits[-1]}
    assert sum(map(len, engine.commits)) == len(KEYS) + 2
    assert all(store.get(key) == b"value" for key in KEYS)


def test_flush_fails_if_no_row_fits_and_continues_later():
    engine = CrampedEngine()
    store = store_on(Disk(), engine)
    for key in KEYS:
        store.put(key, b"value")
    engine.rows_max = 0
    with pytest.raises(EngineOutOfSpace):
        drain(store.buffer)
    engine.rows_max = 1000
    assert drain(store.buffer)
    assert all(store.get(key) == b"value" for key in KEYS)
