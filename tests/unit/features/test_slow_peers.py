"""Which peers count as outliers, and what it costs to find them."""

from itertools import product
from statistics import median_high

from kvorum.features.slow_peers import OUTLIER_FACTOR, OUTLIER_MARGIN_US, outliers_among
from tests.support.function_calls import calls_of


def stands_out(member: int, delays: dict[int, int | None]) -> bool:
    own = delays[member]
    others = [delay for peer, delay in delays.items() if peer != member and delay is not None]
    if own is None or not others:
        return False
    return own > OUTLIER_FACTOR * median_high(others) + OUTLIER_MARGIN_US


def test_outlier_is_compared_with_the_median_of_the_other_peers():
    limit = OUTLIER_FACTOR * 1000 + OUTLIER_MARGIN_US
    for peers in range(6):
        for values in product((None, 0, 1000, limit, limit + 1, 100 * limit), repeat=peers):
            delays = dict(enumerate(values))
            assert outliers_among(delays) == {one for one in delays if stands_out(one, delays)}


def test_median_is_computed_once_however_many_peers_are_slow():
    def cost(peers: int) -> int:
        delays: dict[int, int | None] = dict.fromkeys(range(peers), 10 * OUTLIER_MARGIN_US)
        return calls_of(lambda: outliers_among(delays))

    assert cost(63) == cost(3)
