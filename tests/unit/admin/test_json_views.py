"""Formatting of a value's metadata for display."""

from kvorum.admin.json_views import written_text
from kvorum.model.quorum import Resolution


def test_a_row_of_a_log_is_no_time_though_its_number_looks_like_one() -> None:
    clock = 1_766_451_687_000_000
    assert written_text(clock, Resolution.SIBLINGS) == "2025-12-23 01:01:27.000Z"
    assert written_text(clock, Resolution.ATOMIC) == f"row {clock}"
