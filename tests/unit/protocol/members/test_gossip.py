"""Tests gossip: which updates are broadcast, how often, and how push-pull repairs missed ones."""

from kvorum.model.cluster.member_status import INCARNATION_MAX, MemberState, MemberStatus
from kvorum.model.tables import TableSettings
from kvorum.protocol.broadcast_queue import RETRANSMIT_FACTOR, UPDATES_PER_MESSAGE_MAX
from kvorum.wire.messages.gossip import Probe, ProbeAck, PushPull, PushPullResponse, TopologyPush
from tests.support.fakes.membership import EPOCH, VERSION, OneMember, news_of, word_of

MINUTE = 60_000_000


def told_to(one: OneMember, member: int) -> list[MemberStatus]:
    return one.gossip.news_for(member).statuses


def test_a_later_word_is_passed_on_by_those_too_who_had_not_heard_of_the_member() -> None:
    """Otherwise most updates would stop spreading when a thousand nodes have just started."""
    one = OneMember()
    one.learn(word_of(3, incarnation=2))
    assert told_to(one, 5) == [word_of(3, incarnation=2)]


def test_what_a_new_node_is_told_in_a_push_pull_it_does_not_pass_on() -> None:
    one = OneMember()
    dead = word_of(4, incarnation=3, state=MemberState.DEAD)
    one.hear(2, PushPullResponse(5, news_of(2, word_of(3, incarnation=6), dead)))
    assert one.state(4) == MemberState.DEAD
    assert told_to(one, 5) == []
    one.hear(2, PushPullResponse(6, news_of(2, word_of(3, incarnation=7))))
    assert told_to(one, 5) == [word_of(3, incarnation=7)], "but what was different it does"


def test_a_rumour_is_told_about_four_times_log_n_times_and_a_suspicion_half_as_often() -> None:
    for members in (5, 100):
        for state, share in ((MemberState.DEAD, 1), (MemberState.SUSPECT, 2)):
            one = OneMember(members)
            one.learn(word_of(3, state=state, by=4))
            times = 1  # The update was already sent once, in the response to its sender.
            while told_to(one, 5):
                times += 1
            assert times == RETRANSMIT_FACTOR * members.bit_length() // share


def test_refutations_go_before_suspicions() -> None:
    one = OneMember(members=60)
    one.learn(*(word_of(member, state=MemberState.SUSPECT, by=2) for member in range(3, 23)))
    one.learn(word_of(40, incarnation=2))
    assert told_to(one, 50)[0] == word_of(40, incarnation=2)


def test_what_was_told_least_often_goes_first_and_messages_have_a_bound() -> None:
    one = OneMember(members=60)
    one.learn(*(word_of(member, state=MemberState.SUSPECT, by=2) for member in range(3, 23)))
    second, third = told_to(one, 50), told_to(one, 50)
    assert len(second) == len(third) == UPDATES_PER_MESSAGE_MAX
    # The response carried eight of the 20 updates. The second message carries eight others, and the
    # third starts with the remaining four.
    told = {belief.member for belief in [*second, *third[:4]]}
    assert len(told) == 12
    one.learn(word_of(40, state=MemberState.DEAD, by=2))
    assert 40 in {belief.member for _ in range(2) for belief in told_to(one, 50)}


def test_whoever_is_doubted_hears_it_with_every_message() -> None:
    one = OneMember()
    probe_soon = word_of(3, state=MemberState.SUSPECT, by=4)
    one.learn(probe_soon)
    for _ in range(100):
        assert told_to(one, 3).count(probe_soon) == 1
    one.env.sent.clear()
    assert told_to(one, 5) == [], "while others have long heard it often enough"


def test_a_teller_that_has_missed_something_hears_it_in_the_answer() -> None:
    one = OneMember()
    one.hear(2, PushPullResponse(1, news_of(2, word_of(3, incarnation=4))))
    stale = word_of(3, incarnation=3, state=MemberState.DEAD)
    answer = one.hear(2, Probe(1, 0, news_of(2, stale)))
    assert isinstance(answer, ProbeAck)
    assert word_of(3, incarnation=4) in answer.gossip.statuses
    assert told_to(one, 2) == [], "once"


def test_nobody_speaks_for_another_member() -> None:
    one = OneMember()
    one.hear(2, Probe(1, 0, news_of(2, own=word_of(3, incarnation=9))))
    belief = one.members.of(3)
    assert belief.incarnation == 0


def test_what_no_honest_member_can_have_said_is_not_believed() -> None:
    one = OneMember()
    one.learn(
        word_of(3, incarnation=INCARNATION_MAX + 1),
        word_of(3, incarnation=-1),
        MemberStatus(3, MemberState.ALIVE, 2, b"x" * 17),
        MemberStatus(3, MemberState.ALIVE, 2, b"", 0, b"x" * 17),
        MemberStatus(3, MemberState.SUSPECT, 2, by=1 << 16),
        word_of(1, incarnation=INCARNATION_MAX + 1),
    )
    assert one.members.of(3) == MemberStatus(3)
    assert one.gossip.own.incarnation == 1


# Push-pull synchronization.


def test_one_is_made_at_long_intervals_longer_in_a_large_cluster() -> None:
    for members, longest in ((5, MINUTE), (1000, 8 * MINUTE)):
        one = OneMember(members)
        one.hang(longest * 9 // 8)
        ((_, asked),) = one.sent(PushPull)
        assert len(asked.gossip.statuses) == members - 1
        assert one.env.counters.push_pulls == 1


def test_whoever_has_older_documents_is_told_the_newer_ones() -> None:
    one = OneMember()
    one.documents.known = [TableSettings("carts", b"table 01", 2, 2)]
    news = news_of(2)
    news.tables_version = VERSION + 1
    news.topology_epoch = EPOCH - 1
    told = one.hear(2, PushPull(5, news))
    assert isinstance(told, PushPullResponse)
    assert told.gossip.tables == one.documents.known
    assert told.document == b"epoch 3"


def test_the_asker_learns_and_tells_what_the_other_lacks() -> None:
    one = OneMember()
    carts = TableSettings("carts", b"table 01", 2, 2)
    news = news_of(2)
    news.tables.append(carts)
    news.tables_version = VERSION + 1
    one.hear(2, PushPullResponse(5, news, b"epoch 4"))
    assert one.documents.learned == [carts, b"epoch 4"]
    assert one.documents.told == [2]
    news.topology_epoch = EPOCH - 1
    one.hear(2, PushPullResponse(6, news))
    assert one.sent(TopologyPush) == [(2, TopologyPush(b"epoch 3"))]
    one.hear(2, TopologyPush(b"epoch 5"))
    assert one.documents.learned[-1] == b"epoch 5"
