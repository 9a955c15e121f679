"""A few requests are enough to find the share of a hot key."""

import pytest

from kvorum.features.load.key_sampler import KeySampler
from kvorum.protocol.requests.key_observers import report_key
from tests.support.fakes.recording import core_on


@pytest.mark.parametrize(("key", "hot_rate"), [(b"hot", 4_000), (b"", 0)])
def test_one_iteration_a_second_gives_the_rates(key, hot_rate):
    core = core_on()
    sampler, observed = KeySampler(core), 0
    for iteration in range(300):
        if iteration % 100 == 0:
            sampler.advance(is_wanted=True)
        core.env.now += 10_000
        for number in range(100):
            if core.key_observers:
                observed += 1
                report_key(core, "carts", key if number >= 60 else bytes([number]), False)
    assert sampler.rates() == (10_000, hot_rate)
    assert observed == 3 * 101

    core.env.now += 60_000_000
    sampler.advance(is_wanted=False)
    assert (sampler.rates(), core.key_observers) == ((0, 0), [])
