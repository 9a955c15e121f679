"""The hybrid clock, its lease, and the detection of clock skew from the peers' clocks."""

from kvorum.model.records.hybrid_clock import HybridClock, is_skewed, median_offset

SECOND = 1_000_000


def test_timestamp_beyond_the_maximum_skew_is_detected() -> None:
    clock = HybridClock(floor=0, max_clock_skew=SECOND)
    assert not clock.is_ahead(5 * SECOND, 4 * SECOND)
    assert clock.is_ahead(5 * SECOND + 1, 4 * SECOND)


def test_new_hybrid_clock_needs_a_lease_before_its_timestamps_are_safe() -> None:
    clock = HybridClock(floor=1000, max_clock_skew=SECOND)
    assert clock.tick(500) > clock.lease
    assert clock.needs_lease(500) == 500 + clock.lease_span
    clock.extend_lease(500 + clock.lease_span)
    assert clock.tick(500) <= clock.lease


def test_hybrid_clock_lease_covers_only_timestamps_up_to_its_upper_bound() -> None:
    clock = HybridClock(floor=0, max_clock_skew=SECOND, lease_span=10)
    clock.extend_lease(10)
    assert clock.tick(10) <= clock.lease
    assert clock.tick(5) > clock.lease


def test_hybrid_clock_lease_is_renewed_when_half_of_it_is_used() -> None:
    clock = HybridClock(floor=0, max_clock_skew=SECOND, lease_span=100)
    clock.extend_lease(100)
    assert clock.needs_lease(49) == 0
    assert clock.needs_lease(50) == 150
    clock.tick(100)
    assert clock.needs_lease(0) == 101


def test_repeated_crashes_do_not_push_the_clock_further_ahead() -> None:
    floor = wall = 1000 * SECOND
    for _ in range(10):
        clock = HybridClock(floor, max_clock_skew=SECOND)
        clock.extend_lease(clock.needs_lease(wall))
        clock.tick(wall)
        assert not clock.is_ahead(clock.last, wall + clock.lease_span)
        assert clock.tick(wall) <= clock.lease
        floor = clock.lease


def test_extending_a_clock_lease_never_shortens_it() -> None:
    clock = HybridClock(floor=0, max_clock_skew=SECOND)
    clock.extend_lease(100)
    clock.extend_lease(50)
    assert clock.lease == 100


def test_unused_clock_lease_is_lowered_once_a_fast_clock_is_corrected() -> None:
    clock = HybridClock(floor=0, max_clock_skew=SECOND, lease_span=100)
    clock.extend_lease(9_100)
    assert clock.needs_lease(8_900) == 0
    assert clock.needs_lease(1_000) == 1_100
    clock.lower_lease(1_100)
    assert clock.lease == 1_100, "a lowered lease applies before it is on disk"
    clock.lower_lease(1_200)
    assert clock.lease == 1_100
    clock.extend_lease(9_100)
    clock.tick(9_000)
    assert clock.needs_lease(1_000) == 0, "the lease has been used"


def test_median_of_an_even_count_is_the_middle_value_closest_to_zero() -> None:
    assert median_offset([10, 20]) == 10
    assert median_offset([-20, -10]) == -10
    assert median_offset([-20, 10]) == 0


def test_clock_is_not_considered_skewed_without_readings_from_peers() -> None:
    assert median_offset([]) == 0
    assert not is_skewed([], 0)


def test_clock_counts_as_skewed_when_too_far_ahead_or_behind() -> None:
    assert not is_skewed([SECOND], SECOND)
    assert is_skewed([SECOND + 1], SECOND)
    assert is_skewed([-SECOND - 1], SECOND)
