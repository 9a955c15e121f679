"""Tests that table settings survive a restart, and that dropped tables stay empty."""

from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Member, make_topology
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID, TableSettings
from kvorum.protocol.background.scheduler import BackgroundScheduler
from kvorum.protocol.tables.table_rules import TABLES_MAX
from kvorum.protocol.tables.table_service import Tables
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.store import Store
from kvorum.wire.messages import TablesUpdate
from tests.support.fakes.recording import OneNode, core_on, record_store_on
from tests.support.fakes.stores import store_on
from tests.support.records import dot, record_of_dots

RING = Ring(make_topology((Member(1, "a", "127.0.0.1", 7401),), 1, 8, bytes(24)))


def tables_on(store: Store) -> Tables:
    core = core_on(store, ring=RING)
    ignored: Any = SimpleNamespace(renew=lambda: None)
    return Tables(core, record_store_on(core), ignored, ignored, ignored, BackgroundScheduler(core))


@pytest.mark.parametrize("first_byte", [0x00, 0x7F, 0xFF])
def test_table_is_loaded_after_restart_for_any_table_id(first_byte: int) -> None:
    """One table id in 256 begins with 0xff, which is the edge of the scanned key range."""
    store = store_on(None, MemoryEngine())
    table_id = bytes((first_byte,)) + b"\xff" * 7
    settings = TableSettings("carts", table_id, 1, 1, durability=Durability.NONE)
    tables_on(store).on_update(TablesUpdate(1, [settings]))
    assert tables_on(store).live(table_id) == settings


def test_table_is_loaded_after_restart_even_with_many_dropped_tables() -> None:
    """Dropped tables are remembered forever, and do not count toward the table limit."""
    store = store_on(None, MemoryEngine())
    dropped = [
        TableSettings(f"t{number}", number.to_bytes(8, "big"), 1, 1, version=(2, 1), dropped=True)
        for number in range(TABLES_MAX)
    ]
    carts = TableSettings("carts", b"carts   ", 1, 1)
    tables = tables_on(store)
    tables.on_update(TablesUpdate(1, [*dropped, carts]))
    while tables.dropped.ids:
        tables.dropped.work_for(1_000)
    restarted = tables_on(store)
    assert restarted.live(carts.id) == carts
    assert restarted.dropped.ids == {}


def test_read_repair_does_not_write_to_a_dropped_table() -> None:
    """A late response to a get may deliver a record after the cleanup has finished."""
    harness = OneNode().connect()
    carts = TableSettings("carts", b"carts   ", 1, 1, version=(2, 1), dropped=True)
    harness.node.tables.on_update(TablesUpdate(1, [carts]))
    record = record_of_dots([dot(1, 1)], [dot(1, 1)])
    for table_id, is_kept in ((carts.id, False), (DEFAULT_TABLE_ID, True)):
        key = engine_key(harness.ring.hash_key, table_id, b"alice", b"")
        harness.node.replica_handler.repair(
            key, encode_stored_record(NO_LOCAL_DOT, b"alice", record), 0
        )
        assert (harness.store.get(key) is not None) == is_kept
