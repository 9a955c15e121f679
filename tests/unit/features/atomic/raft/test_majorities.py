"""Votes, commits and reads wait for the disk, and for more than half of the owners."""

import pytest
from msgspec.structs import replace

from kvorum.features.atomic.raft.append_entries import LOG_MISMATCH, encode_rejection
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.hung_disks import HungDisks
from kvorum.features.atomic.raft.log import Role
from kvorum.features.rebalancing.primary_region_change import start_promotion
from kvorum.model.cluster.topology import HomeChange
from kvorum.model.records.record import NO_PUT_ID
from kvorum.protocol.replicas.reap_generations import make_generation as term_of
from kvorum.storage.flush import sync_now
from kvorum.wire.messages.raft import RequestVote, RequestVoteResponse
from tests.support.fakes.raft_owner import PARTITION, Owner, Read
from tests.support.fakes.recording import a_record
from tests.support.members import next_epoch, some_topology

UNSYNCED = {"granted": False, "is_unsynced": True}
LOST_DATA = {"is_voting": False}


def test_vote_is_sent_only_after_its_term_is_synced():
    voter = Owner()
    voter.receive_request()
    voter.end_turn()
    assert not voter.sent(RequestVoteResponse)
    voter.sync()
    assert [vote.granted for vote in voter.sent(RequestVoteResponse)] == [True]
    assert voter.restart(clean=False).log.term == term_of(9, 2)


def test_voter_whose_disk_hangs_says_so_without_granting_its_vote(monkeypatch):
    voter = Owner()
    monkeypatch.setattr(HungDisks, "is_own_hung", True)
    voter.receive_request()
    (vote,) = voter.sent(RequestVoteResponse)
    assert (vote.granted, vote.is_unsynced) == (False, True)


def test_owner_that_may_not_vote_does_not_respond(monkeypatch):
    voter = Owner()
    monkeypatch.setattr(RaftGroups, "open_to_vote", lambda groups, partition: None)
    voter.receive_request()
    voter.sync()
    assert not voter.sent(RequestVoteResponse)


@pytest.mark.parametrize(
    ("fields", "is_granted", "campaigns"),
    [
        ({}, True, False),
        ({"last_term": term_of(6, 2), "last_index": 1}, True, False),
        ({"last_index": 1}, False, True),
        ({"last_term": term_of(4, 2), "last_index": 9}, False, True),
        ({"term": term_of(4, 2)}, False, False),
        ({"term": term_of(5, 2), "last_index": 1}, False, False),
        ({"epoch": 99}, False, False),
        ({"member": 3}, False, False),
        ({"member": 3, "transferred_by": 2}, True, False),
    ],
    ids=str,
)
def test_voter_supports_only_a_current_candidate_with_all_entries(fields, is_granted, campaigns):
    voter = Owner().with_entries()
    voter.receive_request(**fields)
    voter.sync()
    assert any(vote.granted for vote in voter.sent(RequestVoteResponse)) == is_granted
    assert bool(voter.sent(RequestVote)) == campaigns


def test_voter_gives_its_candidate_time_to_win():
    voter = Owner()
    voter.receive_request()
    assert not voter.campaign().sent(RequestVote)


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_candidate_requests_votes_after_its_sync_unless_a_later_term_has_begun(is_overtaken):
    candidate = Owner()
    candidate.raft.elections.campaign(candidate.log)
    assert not candidate.sent(RequestVote)
    if is_overtaken:
        candidate.receive_request()
    candidate.sync()
    assert len(candidate.sent(RequestVote)) == (0 if is_overtaken else 2)


@pytest.mark.parametrize(
    ("owners", "votes", "role"),
    [
        (2, [], Role.CANDIDATE),
        (3, [(2, {})], Role.LEADER),
        (4, [(2, {}), (2, {})], Role.CANDIDATE),
        (4, [(2, {}), (3, {})], Role.LEADER),
        (3, [(2, {"epoch": 99})], Role.CANDIDATE),
        (3, [(2, {"term": 1})], Role.CANDIDATE),
        (3, [(2, {"granted": False, "current_term": term_of(9, 3)})], Role.FOLLOWER),
        (3, [(2, LOST_DATA)], Role.CANDIDATE),
        (3, [(2, LOST_DATA), (3, {"granted": False})], Role.CANDIDATE),
        (3, [(2, LOST_DATA), (3, UNSYNCED)], Role.LEADER),
        (2, [(2, UNSYNCED)], Role.CANDIDATE),
        (3, [(2, UNSYNCED), (3, UNSYNCED)], Role.CANDIDATE),
        (3, [(2, UNSYNCED), (3, UNSYNCED), (3, LOST_DATA)], Role.LEADER),
        (5, [(2, {}), (2, UNSYNCED), (3, {})], Role.LEADER),
    ],
)
def test_election_needs_an_intact_majority_or_all_owners_with_most_synced(owners, votes, role):
    candidate = Owner(owners).campaign()
    for member, fields in votes:
        candidate.receive_vote(member, **fields)
    assert candidate.log.role is role


@pytest.mark.parametrize("has_entries", [False, True])
@pytest.mark.parametrize("is_only_behind", [False, True])
@pytest.mark.parametrize("fields", [{}, UNSYNCED])
def test_leader_skips_indexes_only_if_most_owners_lost_entries(has_entries, is_only_behind, fields):
    candidate = (Owner().with_entries() if has_entries else Owner()).campaign()
    candidate.receive_vote(2, **LOST_DATA)
    candidate.receive_vote(3, **LOST_DATA, **fields, is_only_behind=is_only_behind)
    assert candidate.log.role is Role.LEADER
    assert ("changes_forgotten" in candidate.env.events) == (has_entries and not is_only_behind)


def test_owner_that_all_others_have_elected_can_vote_again():
    candidate = Owner().with_entries()
    candidate.log.become_non_voting()
    candidate.campaign()
    for member in candidate.others:
        candidate.receive_vote(member, **LOST_DATA)
    assert candidate.log.is_voting
    assert candidate.restart().log.is_voting


@pytest.mark.parametrize("owners", [2, 3, 4, 5])
@pytest.mark.parametrize("last", ["leader", "follower"])
def test_entry_is_committed_once_more_than_half_of_the_disks_have_it(owners, last):
    leader = Owner(owners).elect()
    for member in leader.others:
        leader.accepts(member)
    majority = [leader.me, *leader.others[: owners // 2]]
    for member in majority if last == "follower" else reversed(majority):
        assert not leader.has_committed
        if member == leader.me:
            leader.sync()
        else:
            leader.marks(member)
    assert leader.has_committed


@pytest.mark.parametrize("owners", [2, 3, 4, 5])
def test_read_is_served_once_more_than_half_of_the_owners_confirm_the_leader(owners):
    leader = Owner(owners).elect()
    read = leader.begin_read()
    for member in list(filter(leader.asked, leader.others))[: owners // 2]:
        assert read.outcome == "waiting"
        leader.accepts(member)
    assert read.outcome == "served"


@pytest.mark.parametrize("order", [(3, 5, 2, 4), (2, 4, 6, 3)])
def test_read_needs_a_majority_in_both_regions_while_the_primary_region_changes(order):
    topology = some_topology(6, 3, regions=("eu", "us"))
    begun = start_promotion(next_epoch(topology, voters=(1, 3, 5), next_member=7), 1, "us")
    leader = Owner(topology=topology)
    leader.learn(replace(begun, home_change=HomeChange(begun.epoch, "us", True)), teller=5)
    leader.node.catch_up.on_synced(6, [PARTITION], whole=[PARTITION])
    read = leader.elect().begin_read()
    for member in order:
        assert read.outcome == "waiting"
        leader.accepts(member)
    assert read.outcome == "served"


def test_voter_ignores_a_candidate_with_which_it_has_had_no_handshake():
    voter = Owner()
    del voter.node.confirmation.met[2]
    voter.receive_request()
    voter.sync()
    assert not voter.sent(RequestVoteResponse)


def test_voter_with_an_active_leader_names_it_to_another_candidate():
    voter = Owner().with_entries()
    voter.receive_request(3)
    assert [(vote.granted, vote.leader) for vote in voter.sent(RequestVoteResponse)] == [(False, 2)]


def test_deposed_leader_commits_nothing_on_a_late_acknowledgment():
    leader = Owner().elect()
    leader.sync()
    leader.receive_vote(3, granted=False, current_term=term_of(9, 3))
    leader.replicate_to(2)
    assert not leader.has_committed


def test_sync_of_the_leader_does_not_cover_an_entry_that_was_appended_meanwhile():
    leader = Owner().elect()
    assert sync_now(leader.end_turn().store.buffer)
    leader.log.leadership.append(NO_PUT_ID, [])
    leader.node.on_durable()
    leader.replicate_to(2)
    assert leader.log.applied_index == leader.log.last_index - 1


def test_late_sync_ack_does_not_count_after_the_follower_has_rejected_entries():
    leader = Owner().elect()
    leader.sync()
    leader.accepts(2)
    applied = leader.log.applied_index
    leader.log.leadership.append(NO_PUT_ID, [])
    leader.answers(2, a_record(encode_rejection(LOG_MISMATCH, leader.log.term, 0)))
    leader.marks(2)
    assert leader.log.applied_index == applied


def test_response_waits_for_its_own_cross_check_and_delays_no_other():
    owner = Owner().elect()
    owner.sync()
    leader, checked, plain = owner.log.leadership, Read(), Read()
    leader.wait_for_commit(checked, written=True, check=b"check")
    leader.wait_for_commit(plain, written=True)
    owner.replicate_to(2)
    assert (checked.outcome, plain.outcome) == ("waiting", "served")
    leader.checks.close(checked.check)
    leader.advance_commit_index()
    assert checked.outcome == "served"


def test_learner_in_the_next_primary_region_does_not_vote():
    topology = some_topology(6, 3, regions=("eu", "us"))
    learner = Owner(topology=topology, me=2)
    begun = start_promotion(next_epoch(topology, voters=(1, 3, 5), next_member=7), 1, "us")
    learner.learn(begun, teller=5)
    assert learner.raft.groups.primary_region.accepts_entries(PARTITION)
    learner.receive_request(3)
    learner.sync()
    assert not learner.sent(RequestVoteResponse)


def test_leader_that_steps_down_while_it_responds_serves_no_further_request():
    owner = Owner().elect()
    owner.sync()
    first, second = Read(), Read()
    first.on_committed = lambda leader: owner.raft.groups.step_down(owner.log)
    for read in (first, second):
        owner.log.leadership.wait_for_commit(read, written=True)
    owner.replicate_to(2)
    assert second.outcome == "refused"


def test_candidate_that_catches_up_during_its_election_does_not_count_as_a_lost_disk():
    candidate = Owner().with_entries()
    candidate.log.become_non_voting()
    candidate.log.history.was_voting = True
    candidate.campaign()
    candidate.log.is_voting = True
    candidate.receive_vote(2)
    candidate.receive_vote(3, **LOST_DATA)
    assert candidate.log.role is Role.LEADER
    assert "changes_forgotten" not in candidate.env.events
