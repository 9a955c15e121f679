"""Messages by which a client waits for changes: of an atomic table, or of one key.

It follows a table from a *position*, which has, for each partition, the number of the last row of
its log that the program knows. Of a key it only learns that the record may have changed.
"""

from typing import Final

from kvorum.wire.messages import Message

NOW: Final = -1  # in place of a row: follow the log from here on
NO_ANSWER: Final = -2  # this node is not asked for the partition, or cannot answer for it
OLDEST: Final = -3  # in place of a row: follow the log from its first row on disk
GONE: Final = -4  # the node no longer has the rows that follow
UNKNOWN_ROW: Final = 0  # the row of a change that an older node has read

# A placeholder in refusals, which clients replace with the key of the consumer's stored position.
PLACE_KEY: Final = "TABLE/NAME"

# Partition, index, when, whether the value has expired, engine key, copy.
Change = tuple[int, int, int, bool, bytes, bytes]


class ChangesQuery(Message, tag=152):
    """Asks for the changes behind a position. Answered by ``ChangesAnswer``.

    Clients ask any node, which asks owners of the partitions that it lacks.
    """

    request: int
    table_id: bytes
    position: list[int]  # a single number stands for all partitions
    wait_ms: int = 0  # the longest that a client waits for a change; the node may answer before


class ChangesAnswer(Message, tag=153):
    """Answers ``ChangesQuery`` with changes, in the order of each partition's log."""

    request: int
    position: list[int]  # behind these changes
    changes: list[Change]
    ahead: list[int] = []  # partitions whose log has not come to the position at this owner
    # For each change, the number of its log row, and the previous copy if the row has it.
    details: list[tuple[int, bytes]] = []
    # Partitions whose log was not read to its end, because of a size limit or an absent owner.
    unread: list[int] = []

    def all_details(self) -> list[tuple[int, bytes]]:
        """Return ``details``, or placeholders if the response is from an older node."""
        if len(self.details) == len(self.changes):
            return self.details
        return [(UNKNOWN_ROW, b"")] * len(self.changes)


class WaitQuery(Message, tag=150):
    """Client to node: asks for an answer as soon as the mark of a key is no longer ``mark``.

    Sent only to nodes whose ``Welcome`` has ``waits`` set. Answered by ``WaitAnswer``, or by
    ``ControlRefused`` if the node stops.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    sort_key: bytes
    mark: int | None = None  # of the last answer
    wait_ms: int = 0  # the longest that the client waits; the node may answer before


class WaitAnswer(Message, tag=151):
    """Answers ``WaitQuery``: the record may have changed, or the time is over."""

    request: int
    mark: int | None  # what the key's mark is now; None: this node does not own the key
