"""A range read skips the tombstones that it has seen before, and still reads a quorum."""

import pytest

from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery
from tests.support.fakes.scanned_rows import scanned_rows
from tests.support.fakes.wired_nodes import Cluster
from tests.support.records import dot, value

pytestmark = pytest.mark.parametrize("reverse", [False, True])
COUNT = 1500
MIDDLE = COUNT // 2


def store(node, numbers, is_deleted):
    record = first_record(value(dot(1, 1 + is_deleted), b"", tombstone=is_deleted))
    for number in numbers:
        key = node.key() + b"%05d" % number
        stored = encode_stored_record(NO_LOCAL_DOT, b"alice", record)
        node.node.records.write(key, node.store.get(key), stored)


def queue(reverse, count=3):
    """Return a cluster in which only the last job is left, and that job. ``MIDDLE`` is unused."""
    cluster, last = Cluster(count), 0 if reverse else COUNT
    for owner in cluster[1].owners_of(b"alice"):
        store(cluster[owner], {*range(COUNT)} - {MIDDLE}, is_deleted=True)
        store(cluster[owner], [last], is_deleted=False)
    return cluster, last


def poll(cluster, member, reverse):
    node = cluster[member]
    node.question(RangeQuery(5, DEFAULT_TABLE_ID, b"alice", b"", None, reverse, 1, False, 3))
    while not node.client.payloads:
        cluster.advance(1)
    ((sort_key, _),) = node.client.message(RangeAnswer).rows
    return int(sort_key)


def test_repeated_poll_does_not_read_the_tombstones_again(reverse):
    cluster, last = queue(reverse, 4)  # One member is not an owner.
    assert poll(cluster, 1, reverse) == last
    for member in cluster.nodes:
        assert poll(cluster, member, reverse) == last
        with scanned_rows() as rows:
            assert poll(cluster, member, reverse) == last
        assert len(rows) < 3 * 2 * ROWS_MAX


@pytest.mark.parametrize("holder", [1, 2])
def test_record_on_one_replica_is_found_among_tombstones(reverse, holder):
    cluster, last = queue(reverse)
    assert poll(cluster, 1, reverse) == last
    store(cluster[holder], [MIDDLE], is_deleted=False)
    assert poll(cluster, 1, reverse) == MIDDLE


def test_skipped_tombstone_still_hides_the_value_of_a_stale_replica(reverse):
    cluster, last = queue(reverse)
    store(cluster[3], [MIDDLE], is_deleted=True)
    store(cluster[2], [MIDDLE], is_deleted=False)
    assert poll(cluster, 1, reverse) == last
