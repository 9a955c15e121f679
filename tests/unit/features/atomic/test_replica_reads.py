"""Replica reads and log surveys never miss an acknowledged write, and ask each node only once."""

import pytest
from msgspec.structs import replace
from xxhash import xxh3_64_digest

from kvorum.base.thresholds import REPLICA_READ_BYTES, TRACKED_TABLES_MAX
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.log_survey import MUST_READ
from kvorum.features.atomic.occupancy import LOCAL_TIMEOUT_US
from kvorum.features.atomic.raft.entry import log_key
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages.replica_reads import LogSurveyQuery, ReplicaReadQuery
from kvorum.wire.scan_result import decode_scan_result
from tests.support.fakes.announcements import learn_peer
from tests.support.fakes.atomic_table import AtomicTable
from tests.support.fakes.cold_disk import ColdDisk

NEEDS_LEADER = {0: None}


class Seats(AtomicTable):
    def feature(self, member):
        return self.cluster[member].node.feature(AtomicTables)

    def start_read(self, member, keys):
        results = []
        gets = [(self.cluster[member].key(key, self.id), b"") for key in keys]
        self.feature(member).replica_reads.read(self.id, gets, results.append)
        return results

    def read(self, member, keys=(b"alice",)):
        results = self.start_read(member, keys)
        self.cluster.settle()
        return results[0]

    def end_of_log(self, partition):
        return self.feature(1).groups.loaded(partition).last_index + 1

    def survey(self, member, partition, position, table_id=None, is_repeat=False):
        results = []
        surveys = self.feature(member).log_surveys
        surveys.survey(table_id or self.id, partition, [position], results.append, is_repeat)
        self.cluster.settle()
        return results[0]

    def skippable(self, member, partition, position, table_id=None):
        return self.survey(member, partition, position, table_id).skippable[0]


def with_applied_value():
    seats = Seats()
    partition = seats.put()
    seats.cluster.live(1)
    assert seats.read(1) == {0: b"ann"}
    return seats, partition


@pytest.mark.parametrize(("count", "n", "queries"), [(1, 1, 0), (3, 3, 1), (5, 3, 4)])
def test_batch_takes_at_most_one_query_for_each_node(count, n, queries):
    seats, keys = Seats(count, n), [b"%d" % number for number in range(20)]
    for key in keys[:10]:
        seats.put(key)
    seats.put(keys[9], flags=TOMBSTONE)
    seats.cluster.live(1)
    results = seats.start_read(1, keys)
    assert len(seats.cluster[1].env.sent) <= queries
    seats.cluster.settle()
    assert results == [dict(enumerate([b"ann"] * 9 + [b""] * 11))]


def test_follower_declines_a_key_with_an_unapplied_write():
    seats, partition = with_applied_value()
    seats.put(flags=TOMBSTONE)
    # The leader has applied the write, but no follower can confirm its result yet.
    assert [seats.read(member) for member in seats.ring.owners(partition)] == [NEEDS_LEADER] * 3
    seats.cluster.live(1)
    assert [seats.read(member) for member in seats.ring.owners(partition)] == [{0: b""}] * 3


def test_second_owner_returns_only_a_digest():
    seats, _ = with_applied_value()
    seats.start_read(1, [b"alice"])
    ((member, query),) = seats.cluster[1].env.sent
    (digest,) = seats.feature(member).replica_reads.on_query(1, query).results
    assert digest == xxh3_64_digest(b"ann")


def test_owner_that_missed_a_write_does_not_confirm_the_old_record():
    seats, partition = with_applied_value()
    reader, other, stale = seats.ring.owners(partition)
    key = seats.cluster[reader].key(b"alice", seats.id)
    old = seats.cluster[reader].store.get(key)
    seats.cluster.stop(stale)
    seats.put(member=reader, flags=TOMBSTONE)
    seats.cluster[reader].store.put(key, old)  # As if a damaged disk returned an old page.
    seats.cluster.join(stale, reader)
    learn_peer(seats.cluster[reader].node, other, without=ReplicaReadQuery)
    seats.feature(reader).groups.step_down(seats.feature(reader).groups.open(partition))
    assert seats.read(reader) == NEEDS_LEADER


@pytest.mark.parametrize("cold_members", [[1], [2, 3], [1, 2, 3]])
def test_cold_owners_read_in_threads_instead_of_declining(cold_members):
    seats, _ = with_applied_value()
    disks = [ColdDisk(seats.cluster[member].store.buffer) for member in cold_members]
    results = seats.start_read(1, [b"alice", b"bob"])
    seats.cluster.settle()
    assert not results
    for disk in disks:
        while disk.reads:
            disk.finish()
    seats.cluster.settle()
    assert results == [{0: b"ann", 1: b""}]


def test_replica_that_missed_a_write_does_not_hide_it():
    seats, partition = with_applied_value()
    position = seats.end_of_log(partition)
    *others, stale = seats.ring.owners(partition)
    assert seats.skippable(stale, partition, position) == 0
    seats.cluster.stop(stale)
    seats.put(member=others[0], flags=TOMBSTONE)
    assert seats.read(stale) == NEEDS_LEADER
    for other in others:
        seats.cluster.join(stale, other)
    assert seats.read(stale) == NEEDS_LEADER
    assert seats.skippable(stale, partition, position) == MUST_READ


@pytest.mark.parametrize("members", [[1], [2, 3]])
def test_replica_that_may_have_lost_entries_is_not_counted(members):
    seats, partition = with_applied_value()
    for member in members:
        seats.feature(member).groups.open(partition).become_non_voting()
    assert seats.read(1) == NEEDS_LEADER
    assert seats.skippable(1, partition, seats.end_of_log(partition)) == MUST_READ


def test_nodes_that_have_not_announced_the_query_are_not_asked():
    seats, _ = with_applied_value()
    learn_peer(seats.cluster[1].node, 2, without=ReplicaReadQuery)
    assert seats.read(1) == {0: b"ann"}
    learn_peer(seats.cluster[1].node, 3, without=ReplicaReadQuery)
    assert seats.start_read(1, [b"alice"]) == [NEEDS_LEADER]


def test_read_goes_to_the_leader_if_no_other_owner_responds():
    seats, _ = with_applied_value()
    seats.cluster.cut(1)
    results = seats.start_read(1, [b"alice"])
    seats.cluster.advance(LOCAL_TIMEOUT_US + 10_000)
    assert results == [NEEDS_LEADER]


def test_value_that_may_have_expired_by_another_clock_is_left_to_the_leader():
    seats = Seats(1, 1)
    seats.put(b"soon", ttl=5_000_000)
    seats.put(b"later", ttl=3_600_000_000)
    assert seats.read(1, [b"soon", b"later"]) == {0: None, 1: b"ann"}


def test_damaged_record_is_not_reported_as_missing():
    seats = Seats(1, 1)
    seats.put()
    seats.cluster[1].damage(seats.cluster[1].key(table=seats.id))
    assert seats.read(1) == NEEDS_LEADER


def test_full_response_leaves_later_reads_without_a_result(monkeypatch):
    seats, _ = with_applied_value()
    monkeypatch.setattr(REPLICA_READ_BYTES, "value", 1)
    assert seats.read(1, [b"alice", b"bob"]) == {0: b"ann"}


def test_end_of_a_log_needs_no_leader_once_its_last_entry_is_applied():
    seats, partition = with_applied_value()
    beyond = (log_key(partition, (1 << 63) - 2), log_key(partition, (1 << 63) - 1))
    follower, results = seats.ring.owners(partition)[1], []
    for is_applied in (False, True):
        seats.cluster.live(1) if is_applied else seats.put()
        seats.feature(follower).replica_reads.read(seats.id, [beyond], results.append)
        seats.cluster.settle()
    assert results[0] == NEEDS_LEADER
    assert decode_scan_result(results[1][0]).end == log_key(partition, seats.end_of_log(partition))


def test_survey_skips_only_the_entries_of_other_tables(monkeypatch):
    seats, partition = with_applied_value()
    quiet = seats.cluster.create("quiet", resolution="atomic")
    end = seats.end_of_log(partition)
    assert seats.skippable(1, partition, end - 1) == MUST_READ
    assert seats.skippable(1, partition, end - 1, quiet) == 1
    # These positions belong to another log, so reading must report that changes are gone.
    assert seats.skippable(1, partition, end + 1, quiet) == MUST_READ
    assert seats.skippable(1, partition, end - 100, quiet) == MUST_READ
    monkeypatch.setattr(TRACKED_TABLES_MAX, "value", 0)
    seats.put()
    assert seats.skippable(1, partition, end) == MUST_READ


def test_owners_that_are_catching_up_report_their_logs_but_serve_no_records():
    seats, partition = with_applied_value()
    for member in (1, 2):
        partitions = seats.cluster[member].node.partitions
        partitions.await_members(partitions.get(partition), (3,))
    seats.cluster.stop(3)
    assert seats.read(1) == NEEDS_LEADER
    assert seats.skippable(1, partition, seats.end_of_log(partition)) == 0
    assert seats.skippable(1, partition, seats.end_of_log(partition) - 1) == MUST_READ


def test_restarted_owner_reports_no_log_while_its_disk_is_unconfirmed():
    seats, partition = with_applied_value()
    node = seats.cluster[1].node
    node.confirmation.witnesses.add(3)
    node.conditions.changed()
    assert seats.skippable(1, partition, seats.end_of_log(partition)) == MUST_READ


def test_position_passes_only_the_entries_that_a_majority_has_applied():
    seats, partition = with_applied_value()
    quiet, position = (
        seats.cluster.create("quiet", resolution="atomic"),
        seats.end_of_log(partition),
    )
    seats.put()
    leader = seats.feature(1).groups.loaded(partition).leader_id
    assert seats.skippable(leader, partition, position, quiet) == 0
    seats.cluster.live(1)
    assert seats.skippable(leader, partition, position, quiet) == 1


@pytest.mark.parametrize(("members", "repeated"), [([2], 0), ([2, 3], MUST_READ), ([1], MUST_READ)])
def test_owner_in_another_epoch_leaves_the_log_undecided(members, repeated):
    seats, partition = with_applied_value()
    position = seats.end_of_log(partition)
    learn_peer(seats.cluster[1].node, 3, without=LogSurveyQuery)
    for member in members:
        ring = seats.cluster[member].node.ring
        ring.topology = replace(ring.topology, epoch=ring.epoch + 1)
    survey = seats.survey(1, partition, position)
    assert (survey.skippable, survey.undecided) == ([MUST_READ], 1)
    learn_peer(seats.cluster[1].node, 3)
    assert seats.survey(1, partition, position, is_repeat=True).skippable == [repeated]


def test_survey_is_not_worth_repeating_for_a_change_an_outage_or_an_unknown_table():
    seats, partition = with_applied_value()
    position = seats.end_of_log(partition)
    surveys = [
        seats.survey(1, partition, position - 1),
        seats.survey(1, partition, position, b"12345678"),
    ]
    seats.cluster.stop(1)
    surveys.append(seats.survey(1, partition, position))
    assert [(one.skippable, one.undecided) for one in surveys] == [([MUST_READ], 0)] * 3
