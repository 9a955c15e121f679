"""When an owner votes and campaigns, after restarts, with slow disks and with an active leader."""

from functools import partial

import pytest

from kvorum.base.durations import ELECTION_TIMEOUT, HEARTBEAT_RESPONSE, LEADER_CONTACT
from kvorum.features.atomic.raft.log import NO_LEADER_ID, Role
from kvorum.features.atomic.raft.terms import next_term
from kvorum.protocol.health.rollbacks import Rollbacks
from kvorum.protocol.replicas.reap_generations import make_generation as term_of
from kvorum.storage.damage_report import DamageReport
from kvorum.wire.client_frames import DEFAULT
from kvorum.wire.messages.raft import RequestVote, RequestVoteResponse
from tests.support.fakes.raft_owner import PARTITION, Owner
from tests.support.fakes.recording import WALL


def votes_of(voter):
    voter.sync()
    return [vote.granted for vote in voter.sent(RequestVoteResponse)]


def test_restarted_owner_responds_to_a_candidate_once_its_disk_is_confirmed():
    voter = Owner()
    voter.node.confirmation.witnesses.add(3)
    voter.node.conditions.changed()
    voter.receive_request()
    assert votes_of(voter) == []
    voter.node.confirmation.witnesses.clear()
    voter.node.conditions.changed()
    voter.raft.on_connected(3)
    assert votes_of(voter) == [True]


def test_owner_that_may_have_been_rolled_back_votes_only_in_a_timed_term(monkeypatch):
    voter = Owner()
    monkeypatch.setattr(Rollbacks, "unwitnessed_since", lambda rollbacks, partition: WALL)
    voter.receive_request()
    assert votes_of(voter) == [False]
    assert voter.sent(RequestVoteResponse)[0].current_term > WALL


@pytest.mark.parametrize(("last_index", "votes"), [(0, []), (2, [True])])
def test_owner_that_lacks_records_votes_only_if_the_log_has_had_a_leader(last_index, votes):
    voter = Owner()
    voter.node.catch_up.clear_complete_flag(PARTITION)
    voter.receive_request(last_index=last_index)
    assert votes_of(voter) == votes


@pytest.mark.parametrize("has_lost_data", [False, True])
def test_non_voting_owner_tells_the_candidate_whether_it_is_only_behind(has_lost_data):
    voter = Owner().with_entries()
    voter.log.become_non_voting()
    voter.log.history.was_voting = not has_lost_data
    voter.receive_request()
    voter.sync()
    (vote,) = voter.sent(RequestVoteResponse)
    assert (vote.is_voting, vote.is_only_behind) == (False, not has_lost_data)


def test_voter_with_a_slow_disk_gives_its_candidate_more_time():
    voter = Owner()
    voter.receive_request()
    voter.env.now += 2 * ELECTION_TIMEOUT.us
    voter.sync()
    assert not voter.campaign().sent(RequestVote)


@pytest.mark.parametrize(("term", "campaigns"), [(8, False), (10, True)])
def test_voter_campaigns_at_once_against_a_lagging_candidate_unless_that_is_outdated(
    term, campaigns
):
    voter = Owner().with_entries()
    voter.receive_request(2)
    voter.receive_request(3, term=term_of(term, 3), last_index=1)
    voter.sync()
    assert bool(voter.sent(RequestVote)) == campaigns


def test_owner_that_has_lost_records_campaigns_only_to_pass_on_its_entries(monkeypatch):
    owner = Owner().with_entries()
    monkeypatch.setattr(DamageReport, "is_in_place", True)
    owner.node.catch_up.clear_complete_flag(PARTITION)
    assert not owner.campaign().sent(RequestVote)
    owner.receive_request(last_index=1)
    owner.sync()
    assert owner.sent(RequestVote)


def test_candidate_campaigns_again_at_once_if_a_voter_has_begun_timed_terms():
    candidate = Owner().campaign()
    candidate.receive_vote(2, granted=False, current_term=next_term(WALL, NO_LEADER_ID))
    candidate.sync()
    assert candidate.sent(RequestVote)[-1].term > WALL


def test_vote_for_an_unknown_log_is_ignored():
    owner = Owner()
    term = term_of(1, 1)
    owner.node.on_control(2, RequestVoteResponse(PARTITION, owner.epoch, term, True, term))
    assert not owner.raft.groups.has_log(PARTITION)


@pytest.mark.parametrize("is_candidate", [True, False])
def test_candidate_forwards_its_requests_to_a_voter_that_reaches_the_leader(is_candidate):
    owner = Owner(me=3)  # The preferred leader.
    table = owner.create("seats", resolution="atomic")
    keys = (b"%d" % number for number in range(1000))
    key = next(k for k in keys if owner.ring.partition_of_engine_key(owner.key(k, table)) == 0)
    owner.campaign().get(key, table=table, sloppy=DEFAULT)
    if not is_candidate:
        owner.receive_request(1)
    assert not owner.env.forward_wanted
    owner.receive_vote(2, granted=False, leader=1)
    assert owner.env.forward_wanted == ([2] if is_candidate else [])


@pytest.mark.parametrize("is_sync_ack_later", [False, True])
@pytest.mark.parametrize(("responding", "role"), [([2], Role.LEADER), ([], Role.FOLLOWER)])
def test_idle_leader_yields_only_if_its_heartbeats_fail(responding, role, is_sync_ack_later):
    leader = Owner().elect()
    leader.sync()
    leader.replicate_to(2)
    leader.accepts(3)
    leader.env.now += LEADER_CONTACT.us
    challenge = partial(
        leader.receive_request, 3, last_term=leader.log.term, last_index=leader.log.last_index
    )
    sync_ack = partial(leader.marks, 3)  # It is late, and says nothing about the present.
    for event in (challenge, sync_ack) if is_sync_ack_later else (sync_ack, challenge):
        event()
    for member in responding:
        leader.accepts(member)
    leader.env.now += HEARTBEAT_RESPONSE.us + 1
    challenge()
    assert leader.log.role is role


def test_leader_needs_no_periodic_work_once_all_followers_have_its_entries():
    leader = Owner().elect()
    read = leader.begin_read()
    assert PARTITION in leader.raft.groups.active_leaders
    for member in leader.others:
        leader.accepts(member)
    assert read.outcome == "served"
    assert PARTITION not in leader.raft.groups.active_leaders
