"""A token bucket allows a burst, and then its rate."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.token_bucket import TokenBucket

SECOND = 1_000_000


def test_bucket_starts_full_and_never_holds_more_than_its_burst():
    bucket = TokenBucket()
    assert [bucket.available(now, 10, 50) for now in (0, 100 * SECOND)] == [50, 50]


def test_debt_is_paid_off_at_the_rate():
    bucket = TokenBucket()
    bucket.take(70)
    assert [bucket.available(n * SECOND, 10, 50) for n in range(4)] == [-20, -10, 0, 10]


def test_frequent_checks_lose_no_fraction_of_a_token():
    bucket = TokenBucket()
    bucket.take(5)
    assert [bucket.available(now, 3, 5) for now in range(0, SECOND + 1, 1000)][-1] == 3


def test_fractions_of_tokens_add_up():
    bucket = TokenBucket()
    for _ in range(8):
        bucket.take(1, 4)
    assert bucket.available(0, 1, 5) == 3


def test_lower_burst_applies_at_once_and_causes_no_debt():
    bucket = TokenBucket()
    bucket.available(0, 1000, 1000)
    bucket.take(500)
    assert bucket.available(0, 10, 10) == 10


@given(st.integers(1, 10**6), st.integers(0, 10**6), st.integers(1, 100))
def test_tokens_are_available_after_the_wait_and_not_much_earlier(rate, taken, wanted):
    bucket = TokenBucket()
    bucket.take(taken)
    wait_us = bucket.wait_us(0, rate, 100, wanted)
    if wait_us > 1:
        assert bucket.available(wait_us - 2, rate, 100) < wanted
    assert bucket.available(wait_us, rate, 100) >= wanted
