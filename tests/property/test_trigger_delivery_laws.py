"""The delivery rules of triggers, on virtual time, for any mix of outages and bad changes."""

import math
from bisect import bisect
from itertools import accumulate
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.triggers.delivery import Delivery
from kvorum.triggers.event import Event
from kvorum.triggers.scheduler import Scheduler
from kvorum.triggers.suspects import RetryPolicy
from kvorum.triggers.targets.target import PartialFailure, Target, Unavailable
from kvorum.triggers.window import BATCH_BYTES_MAX, Window

SEEDS = st.integers(0, 2**32)
BATCH_SIZES = st.sampled_from([1, 3, 100])
KEYS = st.lists(st.integers(0, 30), min_size=1, max_size=60)
ERRORS = st.sampled_from([ValueError, Unavailable, PartialFailure])
CALL_SECONDS = st.sampled_from([0.001, 0.1, 2])
laws = settings(max_examples=100, deadline=None, derandomize=True)


class World(Target):
    """The log, the clock, the dead letters and the target of one trigger."""

    is_log = True
    is_listing = False
    page_size = 7

    def __init__(self, keys, seed=0, error=ValueError, *, bad=(), call_seconds=0.01, value=b""):
        self.log = [Event(b"%d" % key, b"", str(at), (value,)) for at, key in enumerate(keys)]
        self.random_below = Random(seed).randrange
        self.error, self.bad, self.call_seconds = error, bad, call_seconds
        self.is_down = lambda: False
        self.microseconds = self.position = self.fetched = 0
        self.calls, self.finished, self.dead = [], [], []

    def run(self, batch_size=1, retry_for=math.inf, on_failure="dead-letter"):
        """Finish all changes, and check that each was finished once and in its key's order."""
        window, delivery = Window(self, self, self.wants), Delivery(self, self, self, self)
        policy = RetryPolicy.of(retry_for, True, on_failure)
        scheduler = Scheduler(window, delivery, self, policy, batch_size)
        while scheduler.step():
            assert self.seconds < 10_000, "the trigger is blocked"
        by_key = sorted(self.finished, key=lambda event: event.key)
        assert by_key == sorted(self.log, key=lambda event: event.key)

    def deliver(self, events):
        self.calls.append(events)
        self.pause(int(self.call_seconds * 1e6))
        is_down = self.is_down()
        for at, event in enumerate(events):
            if is_down or int(event.index) in self.bad:
                if self.error is not PartialFailure:
                    raise self.error("failed")
                self.finished += events[:at]
                raise PartialFailure("failed", at)
        self.finished += events

    # The source.

    def read(self, limit):
        if self.position == self.fetched:
            self.read_ahead()
        return self.log[self.position : self.fetched][:limit]

    def read_ahead(self):
        self.fetched = min(len(self.log), self.fetched + self.page_size)

    def acknowledge(self, count):
        assert set(self.log[self.position :][:count]) <= set(self.finished), "a crash loses changes"
        self.position += count

    def check(self):
        """The lease is never lost."""

    # The pacing.

    @property
    def seconds(self):
        return self.microseconds / 1e6

    def now(self):
        return self.microseconds

    def pause(self, duration_us):
        self.microseconds += duration_us

    def despite_outages(self, call):
        return call()

    def raise_if_stopped(self):
        """The trigger is never stopped."""

    # The dead letters.

    def add(self, event, error):
        self.dead.append(int(event.index))
        self.finished.append(event)

    def note_delivered(self, events):
        """No dead letter is retried, so none can be superseded."""

    def streak(self):
        return 0

    def set_streak(self, count):
        """``test_run_trigger.py`` covers streaks."""


@pytest.fixture(autouse=True)
def _quiet_log(caplog):
    caplog.set_level("CRITICAL", "kvorum.triggers")


@laws
@given(KEYS, SEEDS, ERRORS, BATCH_SIZES, st.lists(st.integers(1, 12), max_size=4))
def test_outages_that_begin_and_end_between_any_two_attempts_create_no_dead_letter(
    keys, seed, error, batch_size, calls_per_phase
):
    world, edges = World(keys, seed, error), [0, *accumulate(calls_per_phase)]
    world.is_down = lambda: len(world.calls) <= edges[-1] and bisect(edges, len(world.calls)) % 2
    world.run(batch_size, retry_for=900)
    assert world.dead == []


@laws
@given(KEYS, SEEDS, ERRORS, CALL_SECONDS, st.data())
def test_flapping_target_creates_no_dead_letter(keys, seed, error, call_seconds, data):
    world, chance = World(keys, seed, error, call_seconds=call_seconds), Random(seed + 1)
    period, share = data.draw(st.integers(2, 20)), data.draw(st.floats(0.1, 0.9))
    admitted = [0.0]

    def exceeds_rate_limit():
        if world.seconds < admitted[-1] + period:
            return True
        admitted.append(world.seconds)
        return False

    patterns = [
        lambda: len(world.calls) % period > 0,
        lambda: world.seconds % period < share * period,
        lambda: chance.random() < share,
        exceeds_rate_limit,
    ]
    flaps = data.draw(st.sampled_from(patterns))
    world.is_down = lambda: world.seconds < 600 and flaps()
    world.run(data.draw(BATCH_SIZES), retry_for=900)
    assert world.dead == []


@laws
@given(KEYS, SEEDS, ERRORS, BATCH_SIZES, st.data())
def test_exactly_the_bad_changes_become_dead_letters_despite_an_outage(
    keys, seed, error, batch_size, data
):
    bad = data.draw(st.sets(st.integers(0, len(keys) - 1), max_size=3))
    # Several unreachable keys without any other change cannot be told from an outage.
    keys = [100 + at if at in bad and error is Unavailable else key for at, key in enumerate(keys)]
    world = World([*keys, *range(200, 230)], seed, error, bad=bad)
    start, length = data.draw(st.floats(0, 2)), data.draw(st.floats(0, 60))
    world.is_down = lambda: start < world.seconds < start + length
    world.run(batch_size, retry_for=120)
    assert sorted(world.dead) == sorted(bad)


@laws
@given(SEEDS, ERRORS, BATCH_SIZES, st.integers(0, 20), st.integers(3, 50))
def test_bad_change_is_overtaken_and_stored_within_seconds(seed, error, batch_size, before, after):
    world = World(range(before + 1 + after), seed, error, bad={before})
    world.run(batch_size)
    assert world.dead == [before]
    assert world.finished[-1] == world.log[before]
    assert 10 <= world.seconds < 15


def test_target_that_flaps_in_step_with_the_probes_creates_no_dead_letter():
    world = World(range(30), call_seconds=2)
    world.random_below = lambda limit: limit - 1  # Every lot falls on the probe.
    world.is_down = lambda: world.seconds < 60 and len(world.calls) % 2
    world.run()
    assert world.dead == []


@settings(laws, max_examples=20)
@given(SEEDS)
def test_change_that_crashes_the_target_does_not_make_others_look_bad(seed):
    world, restarted_at = World(range(100), seed, Unavailable, bad={0}), [0.0]

    def is_restarting():
        if world.seconds >= restarted_at[-1] and world.log[0] in world.calls[-1]:
            restarted_at.append(world.seconds + 1)
        return world.seconds < restarted_at[-1]

    world.is_down = is_restarting
    world.run(retry_for=900)
    assert world.dead == [0]


@pytest.mark.parametrize(
    ("error", "retry_for", "dead_letters"),
    [(ValueError, 900, 2), (ValueError, math.inf, 0), (Unavailable, 900, 0)],
)
def test_long_outage_costs_few_calls_and_at_most_one_change_per_period(
    error, retry_for, dead_letters
):
    world = World(range(200), error=error)
    world.is_down = lambda: world.seconds < 2000
    world.run(100, retry_for)
    assert len(world.dead) == dead_letters
    assert len(world.calls) < 300
    assert world.seconds < 2035


@pytest.mark.parametrize("keys", [[0] * 6, range(6)])
def test_quick_attempts_outlast_a_brief_outage_if_more_changes_wait(keys):
    world = World(keys)
    world.is_down = lambda: world.seconds < 8
    world.run(100, retry_for=None)
    assert (world.dead, world.finished) == ([], world.log)


@pytest.mark.parametrize("count", [1, 6])
def test_quick_attempts_give_up_on_a_bad_change_within_two_seconds(count):
    world = World(range(count), bad={0})
    world.run(retry_for=None)
    assert (world.dead, world.calls.count(world.log[:1])) == ([0], 5)
    assert world.seconds < 2


@pytest.mark.parametrize(("size", "largest"), [(BATCH_BYTES_MAX // 3, 2), (2 * BATCH_BYTES_MAX, 1)])
def test_batches_are_limited_by_bytes(size, largest):
    world = World(range(7), value=bytes(size))
    world.run(100)
    assert max(map(len, world.calls)) == largest


def test_reading_ahead_of_a_failing_change_is_bounded(monkeypatch):
    monkeypatch.setattr("kvorum.triggers.window.WINDOW_EVENTS_MAX", 30)
    world = World(range(100), bad={0})
    world.run(100)
    assert world.finished.index(world.log[0]) == 29


@laws
@given(KEYS, SEEDS, ERRORS, BATCH_SIZES)
def test_waiting_trigger_delivers_everything_in_order_once_bad_changes_are_accepted(
    keys, seed, error, batch_size
):
    world = World(keys, seed, error, bad={seed % len(keys), len(keys) // 2})
    outages = Random(seed)

    def is_down():
        if world.seconds > 2_000:  # This is longer than the default of --retry-for.
            world.bad = ()
        return outages.random() < 0.1

    world.is_down = is_down
    world.run(batch_size, None, "wait")
    assert (world.finished, world.dead) == (world.log, [])
