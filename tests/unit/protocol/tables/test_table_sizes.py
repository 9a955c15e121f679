"""Tests that writes keep each table's size up to date, and that unknown sizes are recounted."""

from random import Random

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.keyspace import KEY_SUMMARY
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.messages import TableAnswer, TableList
from tests.support.fakes.recording import OneNode
from tests.support.records import dot, value

OTHER = b"otherid\0"
TABLES = (DEFAULT_TABLE_ID, OTHER)
STEP = 8  # A small work budget, so that a scan takes many steps.


def write(harness: OneNode, random: Random, times: int = 200) -> None:
    """Randomly create, overwrite and remove records of two tables."""
    records = harness.node.records
    for _ in range(times):
        name = b"%d" % random.randrange(100)
        key = harness.node.requests.locator.engine_key(random.choice(TABLES), name, b"")
        stored = records.get(key)
        if stored and random.random() < 0.3:
            records.forget(key, stored)
            continue
        copy = encode_stored_record(
            NO_LOCAL_DOT, name, first_record(value(dot(8, 1), bytes(random.randrange(99))))
        )
        records.write(key, stored, copy)


def tracked_sizes(harness: OneNode) -> list[tuple[int, int]]:
    return [harness.node.records.table_stats.of(table) for table in TABLES]


def actual_sizes(harness: OneNode) -> list[tuple[int, int]]:
    rows = harness.store.scan(SPACE_RECORDS, SPACE_HINTS, 10_000)
    record_sizes = [
        [len(copy) for key, copy in rows if key[TABLE_ID_OFFSET:][:8] == t] for t in TABLES
    ]
    return [(len(sizes), sum(sizes)) for sizes in record_sizes]


def test_table_sizes_stay_correct_under_random_writes_and_crashes() -> None:
    random = Random(1)
    harness = OneNode()
    for clean, has_summary in ((True, True), (False, True), (False, False), (True, True)):
        write(harness, random)
        assert tracked_sizes(harness) == actual_sizes(harness)
        harness.sync()
        if not has_summary:
            harness.engine.commit([], [KEY_SUMMARY], [])
        harness.restart(clean)
        if not has_summary:
            assert tracked_sizes(harness) != actual_sizes(harness)
            while harness.node.scrub.work_for(STEP):
                # These writes land both before and after the position of the scan.
                write(harness, random, 1)
        assert tracked_sizes(harness) == actual_sizes(harness)


def test_checkpoint_without_table_sizes_causes_a_recount_but_keeps_merkle_trees() -> None:
    """Checkpoints of an earlier release contain no table sizes."""
    harness = OneNode()
    write(harness, Random(2))
    harness.node.records.table_stats.is_estimate = True
    harness.sync()
    harness.restart()
    assert not harness.node.records.trees.stale_count
    while harness.node.scrub.work_for(STEP):
        pass
    assert tracked_sizes(harness) == actual_sizes(harness)


def test_table_sizes_are_estimates_until_recounted_after_a_partition_is_dropped() -> None:
    harness = OneNode()
    write(harness, Random(3), 1000)
    before = tracked_sizes(harness)
    for partition in range(harness.ring.partitions // 2):
        harness.node.records.drop(partition)
    for (records, _), (had, _), (left, _) in zip(
        tracked_sizes(harness), before, actual_sizes(harness), strict=True
    ):
        assert abs(records - left) <= had // 4
    harness.node.scrub.on_timer()
    while harness.node.scrub.work_for(STEP):
        pass
    assert tracked_sizes(harness) == actual_sizes(harness)
    for partition in range(harness.ring.partitions):
        harness.node.records.drop(partition)
    assert tracked_sizes(harness) == [(0, 0), (0, 0)]


def test_table_list_extrapolates_local_sizes_to_the_whole_cluster() -> None:
    for count, share in ((3, 1), (6, 2)):
        harness = OneNode(count=count)
        write(harness, Random(4))
        harness.question(TableList(1))
        harness.advance(QUERY_TIMEOUT.us)
        response = harness.client.message(TableAnswer)
        assert response.about
        (records, size), _ = tracked_sizes(harness)
        ((table_id, reported, reported_size),) = response.sizes
        assert table_id == DEFAULT_TABLE_ID
        assert abs(reported - records * share) <= records * share // 4
        assert abs(reported_size - size * share) <= size * share // 4
