"""When a call may send its index claims at once, and when it waits for the next batch."""

import pytest

from kvorum.dynamodb.operations.store.claim_batches import (
    BATCH_CALLS_MAX,
    WAIT_US_MAX,
    ClaimBatches,
)
from tests.support.fakes.recording import OneNode


@pytest.fixture
def harness():
    return OneNode()


@pytest.fixture
def batches(harness):
    return ClaimBatches(harness.node.timers)


def test_calls_that_do_not_overlap_never_wait(harness, batches):
    for _ in range(3):
        batch = batches.try_start()
        assert batch
        harness.advance(1)
        batches.finish(batch)


def test_later_calls_start_together_when_the_previous_batch_has_finished(harness, batches):
    first, started = batches.try_start(), []
    assert batches.try_start() == first, "a call of the same iteration joins the batch"
    for _ in range(2):
        harness.advance(1)
        assert not batches.try_start()
        batches.wait(started.append)
    batches.finish(first)
    assert not started
    batches.finish(first)
    assert started == [first + 1, first + 1]


def test_stalled_claim_delays_other_calls_only_once(harness, batches):
    stalled, started = batches.try_start(), []
    harness.advance(1)
    batches.wait(started.append)
    harness.advance(WAIT_US_MAX - 2)
    assert not started
    harness.advance(1)
    batches.finish(*started)
    harness.advance(1)
    assert batches.try_start()
    batches.finish(stalled)
    harness.advance(1)
    assert not batches.try_start(), "the stalled call does not count for a later batch"


def test_call_does_not_wait_for_a_batch_that_is_already_late(harness, batches):
    batches.try_start()
    harness.advance(WAIT_US_MAX)
    assert batches.try_start()


def test_full_batch_starts_at_once(harness, batches):
    started = []
    batches.try_start()
    for _ in range(BATCH_CALLS_MAX):
        batches.wait(started.append)
    harness.advance(0)
    assert len(started) == BATCH_CALLS_MAX
