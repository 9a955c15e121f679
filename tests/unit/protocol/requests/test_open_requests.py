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


def acknowledge_all(harness: OneNode, member: int) -> None:
    harness.end_turn()
    batches = harness.unanswered.get((member, False), ())
    while batches:
        batch = batches.popleft()
        statuses = [OK] * len(entries_of(batch))
        harness.env.links[member].on_responses(
            answers_payload(number_of(batch), statuses), harness.env.now
        )
        harness.end_turn()


def test_delete_timeout_does_not_make_the_node_lose_track_of_other_requests() -> None:
    """The delete may be queued or refused while the sweep is handling the timeout of its read."""
    harness = OneNode().connect()
    alive, slow = harness.others
    harness.node.catch_up.await_all()
    deleter, other = RecordingPort(), RecordingPort()
    flags = TOMBSTONE | READ_FIRST  # With a strict quorum, the read has to wait for the slow owner.
    harness.put(harness.owned_key(), b"", flags=flags, client=deleter, durability=0, sloppy=0)
    acknowledge_all(harness, alive)
    harness.advance(20_000)
    harness.put(b"other", b"x", w=3, durability=0, client=other)
    for _ in range(110):
        harness.advance(SECOND // 20)
        acknowledge_all(harness, alive)
        # The slow owner still responds to other requests.
        harness.env.links[slow].last_response_at = harness.env.now
    refusal = deleter.refused()
    assert "nothing was written" in refusal.text
    other.unknown()
    assert other.in_flight == deleter.in_flight == 0
    assert harness.node.requests.in_flight == 0


def test_retried_put_does_not_delay_the_deadlines_of_other_requests() -> None:
    """The retried put has a new deadline, and is in the queue twice, behind an open request."""
    harness = OneNode().connect()
    head, retried, other = RecordingPort(), RecordingPort(), RecordingPort()
    harness.put(b"head", w=3, durability=0, counter=1, client=head)
    harness.end_turn()
    harness.put(b"again", w=3, durability=0, counter=2, client=retried)
    harness.end_turn()
    harness.answers(2, OK)
    harness.answers(2, UNWRITABLE)
    retried.unknown()
    harness.put(b"other", w=3, durability=0, counter=3, client=other)
    harness.advance(4 * SECOND)
    harness.put(b"again", w=3, durability=0, counter=2, client=retried)
    for _ in range(15):
        harness.advance(SECOND // 10)
    head.unknown()
    other.unknown()
    assert retried.in_flight == 1, "the retry has a new deadline"
    for _ in range(50):
        harness.advance(SECOND // 10)
    retried.unknown()
    assert harness.node.requests.in_flight == 0


def test_completed_requests_are_released_while_an_earlier_one_is_still_open() -> None:
    """Completed gets must not hold their records while a put waits for a paused owner."""
    harness = OneNode().connect()
    harness.put(b"head", w=3, durability=0)
    for _ in range(20):
        for _ in range(50):
            harness.get(r=1)
        harness.advance(5_000)
    assert len(harness.client.outcomes()) == 1000
    assert harness.node.requests.in_flight == 1
    assert len(harness.node.requests.open) < 200
