"""Spares a read of a change feed the owners whose logs have no new entry of its table.

This is the change feed's part of ``targeted_search.py``. An owner's result says between which two
indexes each of its logs has no change of the table. It stands in for the response to any position
between them, and advances that position only over entries that the owner has read. A late report of
a write can thus delay a change, but never skip it.
"""

from typing import Final

from kvorum.features.targeted_search import TargetedSearch
from kvorum.protocol.core import Core
from kvorum.wire.messages.changes import NO_ANSWER, ChangesAnswer, ChangesQuery

# If one owner has passed this many entries, the next read asks all owners. Otherwise the entries of
# other tables would accumulate in the skipped logs, and delay the next change.
PASSED_ENTRIES_MAX: Final = 100

# For each partition, the indexes after which and up to which its log has no change of the table.
_Spans = dict[int, tuple[int, int]]


class QuietLogs:
    """One round of queries for changes."""

    def __init__(self, core: Core, table_id: bytes, queries: dict[int, ChangesQuery]) -> None:
        self._me = core.me
        self._search = TargetedSearch(core, [table_id], "changes")
        self._positions = {member: query.position for member, query in queries.items()}

    def recall(self, local: ChangesAnswer | None) -> dict[int, ChangesAnswer]:
        """Return the responses of the owners that need not be asked. ``local`` is this node's."""
        if local is not None:
            self.keep(self._me, local)
        responses = {}
        for member, position in self._positions.items():
            spans: _Spans | None = self._search.recall(member)
            if spans is not None and (reached := _advanced(position, spans)) is not None:
                responses[member] = ChangesAnswer(0, reached, [])
        return responses

    def keep(self, member: int, response: ChangesAnswer) -> None:
        """Remember an owner's response, if the owner has read its logs to their ends."""
        spans = {
            partition: (index, response.position[partition])
            for partition, index in enumerate(self._positions[member])
            if index != NO_ANSWER
        }
        if any(reached < index for index, reached in spans.values()) or response.ahead:
            return
        # A log's first index is far above 0, which says nothing about the number of its entries.
        passed = sum(reached - index for index, reached in spans.values() if index)
        if passed - len(response.changes) >= PASSED_ENTRIES_MAX:
            self._search.ask_all_next_time()
        elif not response.unread:
            for partition, *_ in response.changes:
                spans[partition] = spans[partition][1], spans[partition][1]
            self._search.keep(member, spans)


def _advanced(position: list[int], spans: _Spans) -> list[int] | None:
    """Return the position at the ends of the spans, or None if it is not within all of them."""
    reached = position[:]
    for partition, index in enumerate(position):
        if index != NO_ANSWER:
            span = spans.get(partition)
            if span is None or not span[0] <= index <= span[1]:
                return None
            reached[partition] = span[1]
    return reached
