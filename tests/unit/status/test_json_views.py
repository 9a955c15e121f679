"""Formatting of a value's metadata for display."""

from kvorum.model.quorum import Resolution
from kvorum.status.json_views import written_text


def test_raft_index_of_atomic_value_is_not_formatted_as_a_timestamp() -> None:
    clock = 1_766_451_687_000_000
    assert written_text(clock, Resolution.SIBLINGS) == "2025-12-23 01:01:27.000Z"
    assert written_text(clock, Resolution.ATOMIC) == f"row {clock}"
