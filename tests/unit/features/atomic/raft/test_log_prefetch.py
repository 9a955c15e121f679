"""After a start with a cold cache, Raft does not wait for the disk one page at a time."""

import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.append_entries import IN_SYNC, LOG_START, encode_append_entries
from kvorum.features.atomic.raft.entry import encode_entry
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.upkeep import CHECK_PAUSE_US
from kvorum.model.records.record import lww_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.prefetch import Wait
from kvorum.storage.stored_keys import table_key
from kvorum.wire.messages.raft import RaftTerms
from tests.support.fakes.cold_disk import ColdDisk
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology
from tests.support.records import dot, value

TERM, LATER_TERM = make_generation(1, 2), make_generation(5, 2)
PARTITIONS = range(4)


def restarted(is_voting: bool = True) -> tuple[OneNode, RaftGroups, ColdDisk]:
    harness = OneNode(count=3, n=3).connect()
    for partition in PARTITIONS:
        log = harness.node.feature(AtomicTables).groups.open(partition)
        log.is_voting = is_voting
        log.enter_term(TERM)
    assert harness.store.close_clean(0)
    harness.start()
    return harness, harness.node.feature(AtomicTables).groups, ColdDisk(harness.store.buffer)


def test_reported_logs_are_opened_after_threads_have_read_them_together() -> None:
    harness, groups, disk = restarted()
    groups.on_terms(2, RaftTerms([(partition, TERM) for partition in PARTITIONS]))
    harness.node.feature(AtomicTables).upkeep.check_logs()
    assert not any(map(groups.is_loaded, PARTITIONS))
    assert len(disk.reads) == len(PARTITIONS)
    while disk.reads:
        disk.finish()
    harness.advance(2 * CHECK_PAUSE_US)
    assert all(map(groups.is_loaded, PARTITIONS))


def test_non_voting_log_learns_a_reported_term_at_once() -> None:
    _, groups, _ = restarted(is_voting=False)
    groups.on_terms(2, RaftTerms([(0, LATER_TERM)]))
    assert groups.loaded(0).term == LATER_TERM


@pytest.mark.parametrize("is_prefetched", [False, True])
def test_records_of_several_entries_are_read_together(
    monkeypatch: pytest.MonkeyPatch, is_prefetched: bool
) -> None:
    harness, groups, disk = restarted()
    harness.connect().node.confirmation.met |= dict.fromkeys(harness.others, False)
    keys = [harness.key(b"alice") + sort_key for sort_key in (b"1", b"2", b"3")]
    stored = encode_stored_record(NO_LOCAL_DOT, b"alice", lww_record(value(dot(1, 1))))
    entries = [encode_entry(TERM, harness.env.wall, records=[(key, stored)]) for key in keys]
    partition, read = harness.ring.partition_of_engine_key(keys[0]), []
    monkeypatch.setattr(DurableMemoryEngine, "read_ahead", lambda engine, keys: read.append(keys))
    epoch = harness.ring.partition_epoch(partition)
    body = encode_append_entries(TERM, 0, 0, 0, 0, IN_SYNC | LOG_START, entries)
    harness.node.feature(AtomicTables).follower.on_append_entries(partition, epoch, body)
    commit, wait = encode_append_entries(TERM, 3, TERM, 3, 0, IN_SYNC, []), Wait(lambda: None)
    if is_prefetched:
        harness.node.feature(AtomicTables).requests.prefetch_entries(partition, commit, wait)
        assert wait.pending == len(keys)
        while disk.reads:
            disk.finish()
    harness.node.feature(AtomicTables).follower.on_append_entries(partition, epoch, commit)
    assert groups.loaded(partition).applied_index == len(keys)
    assert read == ([] if is_prefetched else [[table_key(key) for key in keys]])


def test_heartbeat_waits_until_a_thread_has_read_its_log() -> None:
    harness, groups, disk = restarted()
    wait, heartbeat = Wait(lambda: None), encode_append_entries(TERM, 0, 0, 0, 0, IN_SYNC, [])
    harness.node.feature(AtomicTables).requests.prefetch_entries(0, heartbeat, wait)
    assert (wait.pending, groups.is_loaded(0)) == (1, False)
    disk.finish()
    assert not wait.pending


def test_many_reported_logs_are_opened_by_the_periodic_check_even_from_memory() -> None:
    harness, partitions = OneNode(topology=some_topology(3, partitions=256)).connect(), range(256)
    for partition in partitions:
        log = harness.node.feature(AtomicTables).groups.open(partition)
        log.is_voting = True
        log.enter_term(TERM)
    assert harness.store.close_clean(0)
    harness.start()
    groups = harness.node.feature(AtomicTables).groups
    groups.on_terms(2, RaftTerms([(partition, TERM) for partition in partitions]))
    assert not any(map(groups.is_loaded, partitions))
    harness.node.feature(AtomicTables).upkeep.check_logs()
    for _ in partitions:
        harness.advance(CHECK_PAUSE_US)
    assert all(map(groups.is_loaded, partitions))
