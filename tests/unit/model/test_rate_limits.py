"""Human-readable formatting of rate limits."""

import pytest

from kvorum.model.rate_limits import BYTES, REQUESTS, limit_text, limits_text


@pytest.mark.parametrize(
    ("kind", "limit", "text"),
    [(REQUESTS, 500, "500/s"), (BYTES, 2_000_000, "2MB/s"), (BYTES, 1_500, "1500B/s")],
)
def test_limit_is_formatted_in_the_largest_exact_unit(kind: str, limit: int, text: str) -> None:
    assert limit_text(kind, limit) == text


def test_request_and_byte_limits_are_formatted_together() -> None:
    assert limits_text({"requests": 5, "bytes": 3_000}) == "5/s and 3kB/s"
