"""After any writes and crashes, the expected rows reveal a missing row, and nothing else."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.identity import DirectoryDamaged
from kvorum.storage.store import open_store

STATE = [b"\0gen%d" % number for number in range(3)]
ENTRIES = [b"\5\0\1" + index.to_bytes(8, "big") for index in range(3)]
ACTIONS = st.sampled_from(["put", "put", "delete", "drop", "sync", "flush", "power loss"])


@given(st.lists(st.tuples(ACTIONS, st.sampled_from(STATE + ENTRIES))), st.integers())
def test_only_a_lost_row_counts_as_damage(steps, seed):
    disk, engine, random = Disk(), DurableMemoryEngine(), Random(seed)

    def start():
        store = open_store(
            disk,
            engine,
            cluster_id=b"cluster!",
            member_id=1,
            member_name="a",
            draw=random.randbytes,
            update_summary=lambda summary, changes: summary,
            tolerates_damage=False,
        )
        store.summaries.source = dict
        return store

    store = start()
    for action, key in steps:
        if action == "put":
            store.put(key, random.randbytes(4))
        elif action == "delete":
            store.delete(key)
        elif action == "drop":
            store.drop_range(key, key[:1] + b"\xff")
        elif action == "power loss":
            disk.crash(random)
            store = start()
        else:
            assert (drain if action == "flush" else sync_now)(store.buffer)
        store.end_turn()
        present = [key for key in STATE + ENTRIES if store.get(key)]
        assert not store.buffer.damage
        assert not store.buffer.has_log_from(max([b"\5\0\1", *present]) + b"\0")
    assert drain(store.buffer)
    if lost := [key for key in STATE if key in engine.records][:1]:
        engine.commit([], lost, [])
        with pytest.raises(DirectoryDamaged):
            start()
