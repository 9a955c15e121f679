"""Atomic records that have overtaken their Raft entries, or become unreadable when they expire."""

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.mutations import is_alive
from kvorum.model.records.stored_record import record_of
from kvorum.storage.wal_records import Logged
from kvorum.wire.client_frames import DEFAULT
from tests.support.fakes.wired_nodes import Cluster
from tests.support.log_reader import poll, rows_since


def put(cluster, table, value, ttl=0):
    """Put a value on the only node, and return its stored record."""
    one = cluster[1]
    one.put(value=value, table=table, sloppy=DEFAULT, ttl=ttl)
    while not one.client.payloads:
        cluster.advance(10_000)
        cluster.sync()
    one.client.stored()
    return one.store.get(one.key(table=table))


def test_entry_that_is_skipped_for_a_newer_record_is_logged_for_backups():
    cluster = Cluster(1, 1)
    one, table = cluster[1], cluster.create("seats", resolution="atomic")
    locked, unlocked = put(cluster, table, b"locked"), put(cluster, table, b"unlocked")
    key, start = one.key(table=table), poll(one).end
    assert one.node.feature(AtomicTables).groups.state_machine._write(key, locked)
    assert one.store.get(key) == unlocked
    assert rows_since(one, start) == [(Logged.RECORD, key, locked)]


def test_expired_record_that_is_unreadable_for_a_while_is_deleted_afterwards():
    cluster = Cluster(1, 1)
    one, table = cluster[1], cluster.create("seats", resolution="atomic")
    key, stored = one.key(table=table), put(cluster, table, b"held", ttl=1_000_000)
    one.env.wall += 2_000_000
    one.damage(key)
    for _ in range(3):
        cluster.advance(1_000_000)
    one.store.put(key, stored)
    one.env.wall += one.config.max_clock_skew_ms * 1000
    for _ in range(5):
        cluster.advance(1_000_000)
        cluster.sync()
    assert not is_alive(record_of(one.store.get(key)))
