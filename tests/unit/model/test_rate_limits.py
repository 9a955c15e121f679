"""Human-readable formatting of rate limits."""

import pytest

from kvorum.model.rate_limits import BYTES, REQUESTS, limit_text, limits_text


@pytest.mark.parametrize(
    ("kind", "limit", "text"),
    [(REQUESTS, 500, "500/s"), (BYTES, 2_000_000, "2MB/s"), (BYTES, 1_500, "1500B/s")],
)
def test_a_limit_has_the_largest_unit_that_fits(kind: str, limit: int, text: str) -> None:
    assert limit_text(kind, limit) == text


def test_limits_stand_side_by_side() -> None:
    assert limits_text({"requests": 5, "bytes": 3_000}) == "5/s and 3kB/s"
