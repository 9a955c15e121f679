"""Tests that a relayed page of a change feed is truncated without skipping a change."""

import pytest

from kvorum.features.atomic.change_feed_relay import truncate
from kvorum.wire.messages.changes import ChangesAnswer

# The partition and the log index of each change. Entry 7 of partition 0 changes two keys.
ENTRIES = [(0, 5), (0, 7), (0, 7), (2, 3), (2, 4)]
CHANGE_BYTES = 100


@pytest.mark.parametrize(
    ("bytes_max", "kept", "position", "unread"),
    [
        (1, 1, [6, 20, 2], [0, 1, 2]),
        (2 * CHANGE_BYTES, 3, [10, 20, 2], [1, 2]),
        (4 * CHANGE_BYTES, 4, [10, 20, 3], [1, 2]),
        (5 * CHANGE_BYTES, 5, [10, 20, 30], [1]),
    ],
)
def test_truncated_page_keeps_whole_entries_and_resumes_at_the_rest(
    bytes_max, kept, position, unread
):
    changes = [(partition, 1, 0, False, bytes(10), bytes(50)) for partition, _ in ENTRIES]
    details = [(index, bytes(40)) for _, index in ENTRIES]
    page = ChangesAnswer(1, [10, 20, 30], changes[:], details=details[:], unread=[1])
    truncate(page, bytes_max)
    assert page == ChangesAnswer(1, position, changes[:kept], details=details[:kept], unread=unread)
