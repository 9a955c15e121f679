"""Tests that every open request meets its deadline, regardless of those ahead of it
in the queue.
"""

from kvorum.wire.batch_client import OK, UNWRITABLE
from kvorum.wire.client_frames import READ_FIRST, TOMBSTONE
from tests.support.fakes.recording import (
    OneNode,
    RecordingPort,
    answers_payload,
    entries_of,
    number_of,
)

SECOND = 1_000_000


def acknowledge_all(one: OneNode, member: int) -> None:
    one.end_turn()
    batches = one.unanswered.get((member, False), ())
    while batches:
        batch = batches.popleft()
        statuses = [OK] * len(entries_of(batch))
        one.env.links[member].on_responses(answers_payload(number_of(batch), statuses), one.env.now)
        one.end_turn()


def test_delete_whose_read_times_out_does_not_drop_other_requests_from_the_queue() -> None:
    """The delete may be queued or refused while the sweep is handling the timeout of its read."""
    one = OneNode().connect()
    alive, slow = one.others
    one.node.catch_up.await_all()
    deleter, other = RecordingPort(), RecordingPort()
    flags = TOMBSTONE | READ_FIRST  # With a strict quorum, the read has to wait for the slow owner.
    one.put(one.owned_key(), b"", flags=flags, client=deleter, durability=0, sloppy=0)
    acknowledge_all(one, alive)
    one.advance(20_000)
    one.put(b"other", b"x", w=3, durability=0, client=other)
    for _ in range(110):
        one.advance(SECOND // 20)
        acknowledge_all(one, alive)
        # The slow owner still responds to other requests.
        one.env.links[slow].last_response_at = one.env.now
    refusal = deleter.refused()
    assert "nothing was written" in refusal.text
    other.unknown()
    assert other.in_flight == deleter.in_flight == 0
    assert one.node.requests.in_flight == 0


def test_retried_put_does_not_delay_the_deadlines_of_other_requests() -> None:
    """The retried put has a new deadline, and is in the queue twice, behind an open request."""
    one = OneNode().connect()
    head, retried, other = RecordingPort(), RecordingPort(), RecordingPort()
    one.put(b"head", w=3, durability=0, counter=1, client=head)
    one.end_turn()
    one.put(b"again", w=3, durability=0, counter=2, client=retried)
    one.end_turn()
    one.answers(2, OK)
    one.answers(2, UNWRITABLE)
    retried.unknown()
    one.put(b"other", w=3, durability=0, counter=3, client=other)
    one.advance(4 * SECOND)
    one.put(b"again", w=3, durability=0, counter=2, client=retried)
    for _ in range(15):
        one.advance(SECOND // 10)
    head.unknown()
    other.unknown()
    assert retried.in_flight == 1, "its own time has begun anew"
    for _ in range(50):
        one.advance(SECOND // 10)
    retried.unknown()
    assert one.node.requests.in_flight == 0


def test_completed_requests_are_released_while_an_earlier_one_is_still_open() -> None:
    """Completed gets must not hold their records while a put waits for a paused owner."""
    one = OneNode().connect()
    one.put(b"head", w=3, durability=0)
    for _ in range(20):
        for _ in range(50):
            one.get(r=1)
        one.advance(5_000)
    assert len(one.client.outcomes()) == 1000
    assert one.node.requests.in_flight == 1
    assert len(one.node.requests.open) < 200
