"""The hybrid clock always increases, regardless of what the wall clock does."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.records.hybrid_clock import (
    LEASE_SPAN_US,
    HybridClock,
    floor_after_crash,
    median_offset,
)

wall_times = st.integers(0, 1_000)


@given(
    st.integers(0, 1_000),
    st.lists(st.tuples(st.sampled_from(["tick", "above"]), wall_times, wall_times)),
)
def test_new_timestamp_is_greater_than_all_earlier_timestamps(
    floor: int, steps: list[tuple[str, int, int]]
) -> None:
    clock = HybridClock(floor, max_clock_skew=100)
    highest = floor
    for step, wall, other in steps:
        if step == "above":
            ticked = clock.tick_above(wall, other)
            highest = max(highest, other)
        else:
            ticked = clock.tick(wall)
        assert ticked == max(wall, highest + 1)
        highest = ticked


@given(st.lists(wall_times))
def test_first_timestamp_after_restart_exceeds_all_reserved_timestamps(seen: list[int]) -> None:
    clock = HybridClock(0, max_clock_skew=100, lease_span=200)
    issued = [0]
    for wall in seen:
        new_lease = clock.needs_lease(wall)
        if new_lease:
            clock.extend_lease(new_lease)
        issued.append(clock.tick(wall))
        assert issued[-1] <= clock.lease
    successor = HybridClock(clock.lease, max_clock_skew=100)
    assert successor.tick(0) > max(issued)


@given(st.lists(st.integers(-1000, 1000), min_size=1))
def test_median_offset_has_at_most_half_of_the_offsets_on_each_side(offsets: list[int]) -> None:
    median = median_offset(offsets)
    assert 2 * sum(offset < median for offset in offsets) <= len(offsets)
    assert 2 * sum(offset > median for offset in offsets) <= len(offsets)


@given(st.integers(-3 * LEASE_SPAN_US, 3 * LEASE_SPAN_US), st.integers(1, 2 * LEASE_SPAN_US))
def test_clock_accepts_its_earlier_timestamps_after_a_crash(elapsed: int, skew: int) -> None:
    renewed_at = 100 * LEASE_SPAN_US
    lease, wall = HybridClock(0, skew).needs_lease(renewed_at), renewed_at + elapsed
    clock = HybridClock(floor_after_crash(lease, wall, skew), skew)
    assert lease <= clock.last or not clock.is_ahead(lease, wall + clock.lease_span)
    if elapsed > 0:
        assert clock.tick(wall) == wall
