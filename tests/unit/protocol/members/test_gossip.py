"""Tests gossip: which updates are broadcast, how often, and how push-pull repairs missed ones."""

from kvorum.model.cluster.member_status import INCARNATION_MAX, MemberState, MemberStatus
from kvorum.model.tables import TableSettings
from kvorum.protocol.peers.broadcast_queue import RETRANSMIT_FACTOR, UPDATES_PER_MESSAGE_MAX
from kvorum.wire.messages import TablesUpdate
from kvorum.wire.messages.gossip import Probe, ProbeAck, PushPull, PushPullResponse, TopologyPush
from tests.support.fakes.membership import EPOCH, VERSION, OneMember, initial_belief, news_of

MINUTE = 60_000_000


def updates_for(harness: OneMember, member: int) -> list[MemberStatus]:
    return harness.gossip.news_for(member).statuses


def test_newer_incarnation_is_rebroadcast_even_if_member_was_unknown() -> None:
    """Otherwise most updates would stop spreading when a thousand nodes have just started."""
    harness = OneMember()
    harness.learn(initial_belief(3, incarnation=2))
    assert updates_for(harness, 5) == [initial_belief(3, incarnation=2)]


def test_new_node_does_not_gossip_the_membership_from_its_initial_sync() -> None:
    harness = OneMember()
    dead = initial_belief(4, incarnation=3, state=MemberState.DEAD)
    harness.hear(2, PushPullResponse(5, news_of(2, initial_belief(3, incarnation=6), dead)))
    assert harness.state(4) == MemberState.DEAD
    assert updates_for(harness, 5) == []
    harness.hear(2, PushPullResponse(6, news_of(2, initial_belief(3, incarnation=7))))
    assert updates_for(harness, 5) == [initial_belief(3, incarnation=7)], (
        "later changes are rebroadcast"
    )


def test_gossip_repeats_updates_4_log_n_times_and_suspicions_half_as_often() -> None:
    for members in (5, 100):
        for state, share in ((MemberState.DEAD, 1), (MemberState.SUSPECT, 2)):
            harness = OneMember(members)
            harness.learn(initial_belief(3, state=state, by=4))
            times = 1  # The update was already sent once, in the response to its sender.
            while updates_for(harness, 5):
                times += 1
            assert times == RETRANSMIT_FACTOR * members.bit_length() // share


def test_refutations_are_sent_before_suspicions() -> None:
    harness = OneMember(members=60)
    harness.learn(
        *(initial_belief(member, state=MemberState.SUSPECT, by=2) for member in range(3, 23))
    )
    harness.learn(initial_belief(40, incarnation=2))
    assert updates_for(harness, 50)[0] == initial_belief(40, incarnation=2)


def test_successive_gossip_messages_carry_different_updates() -> None:
    harness = OneMember(members=60)
    harness.learn(
        *(initial_belief(member, state=MemberState.SUSPECT, by=2) for member in range(3, 23))
    )
    second, third = updates_for(harness, 50), updates_for(harness, 50)
    assert len(second) == len(third) == UPDATES_PER_MESSAGE_MAX
    # The response carried eight of the 20 updates. The second message carries eight others, and the
    # third starts with the remaining four.
    members = {belief.member for belief in [*second, *third[:4]]}
    assert len(members) == 12
    harness.learn(initial_belief(40, state=MemberState.DEAD, by=2))
    assert 40 in {belief.member for _ in range(2) for belief in updates_for(harness, 50)}


def test_every_message_to_a_suspected_member_includes_the_suspicion() -> None:
    harness = OneMember()
    suspicion = initial_belief(3, state=MemberState.SUSPECT, by=4)
    harness.learn(suspicion)
    for _ in range(100):
        assert updates_for(harness, 3).count(suspicion) == 1
    harness.env.sent.clear()
    assert updates_for(harness, 5) == [], "the broadcast to other members has ended"


def test_peer_that_gossips_outdated_state_receives_the_newer_state() -> None:
    harness = OneMember()
    harness.hear(2, PushPullResponse(1, news_of(2, initial_belief(3, incarnation=4))))
    stale = initial_belief(3, incarnation=3, state=MemberState.DEAD)
    response = harness.hear(2, Probe(1, 0, news_of(2, stale)))
    assert isinstance(response, ProbeAck)
    assert initial_belief(3, incarnation=4) in response.gossip.statuses
    assert updates_for(harness, 2) == [], "this happens only once"


def test_gossip_sender_cannot_pass_off_another_members_state_as_its_own() -> None:
    harness = OneMember()
    harness.hear(2, Probe(1, 0, news_of(2, own=initial_belief(3, incarnation=9))))
    belief = harness.members.of(3)
    assert belief.incarnation == 0


def test_member_states_with_out_of_range_fields_are_ignored() -> None:
    harness = OneMember()
    harness.learn(
        initial_belief(3, incarnation=INCARNATION_MAX + 1),
        initial_belief(3, incarnation=-1),
        MemberStatus(3, MemberState.ALIVE, 2, b"x" * 17),
        MemberStatus(3, MemberState.ALIVE, 2, b"", 0, b"x" * 17),
        MemberStatus(3, MemberState.SUSPECT, 2, by=1 << 16),
        initial_belief(1, incarnation=INCARNATION_MAX + 1),
    )
    assert harness.members.of(3) == MemberStatus(3)
    assert harness.gossip.own.incarnation == 1


# Push-pull synchronization.


def test_interval_of_the_full_state_sync_depends_on_the_cluster_size() -> None:
    for members, longest in ((5, MINUTE), (1000, 8 * MINUTE)):
        harness = OneMember(members)
        harness.hang(longest * 9 // 8)
        ((_, request),) = harness.sent(PushPull)
        assert len(request.gossip.statuses) == members - 1
        assert harness.env.counters.push_pulls == 1


def test_full_state_sync_sends_tables_and_topology_to_an_outdated_requester() -> None:
    harness = OneMember()
    harness.documents.known = [TableSettings("carts", b"table 01", 2, 2)]
    payload = news_of(2)
    payload.tables_version = VERSION + 1
    payload.topology_epoch = EPOCH - 1
    response = harness.hear(2, PushPull(5, payload))
    assert isinstance(response, PushPullResponse)
    assert response.gossip.tables == harness.documents.known
    assert response.document == b"epoch 3"


def test_requester_of_a_full_state_sync_sends_back_what_the_peer_lacks() -> None:
    harness = OneMember()
    carts = TableSettings("carts", b"table 01", 2, 2)
    payload = news_of(2)
    payload.tables.append(carts)
    payload.tables_version = VERSION + 1
    known = harness.documents.known = [TableSettings("orders", b"table 02", 2, 2)]
    harness.hear(2, PushPullResponse(5, payload, b"epoch 4"))
    assert harness.documents.learned == [carts, b"epoch 4"]
    assert harness.sent(TablesUpdate) == [(2, TablesUpdate(0, known, []))]
    payload.topology_epoch = EPOCH - 1
    harness.hear(2, PushPullResponse(6, payload))
    assert harness.sent(TopologyPush) == [(2, TopologyPush(b"epoch 3"))]
    harness.hear(2, TopologyPush(b"epoch 5"))
    assert harness.documents.learned[-1] == b"epoch 5"
