"""Messages with which a client waits for changes to an atomic table or to a single key.

A consumer reads a table's change feed from a *position*, which holds the index of the last Raft log
entry that it has seen for each partition. A client that waits for a single key only learns that the
record may have changed.
"""

from typing import Final

from kvorum.wire.messages import Message

NOW: Final = -1  # Special index in a position: start at the current end of the log.
# Special index: the partition is not requested from this node, or the node cannot serve it.
NO_ANSWER: Final = -2
OLDEST: Final = -3  # Special index: start at the oldest log entry that is still on disk.
GONE: Final = -4  # Special index: the node no longer has the entries after the requested position.
# The log index of a change that was read by an older node, which does not report indexes.
UNKNOWN_ROW: Final = 0

# A placeholder in refusals, which clients replace with the key of the consumer's stored position.
PLACE_KEY: Final = "TABLE/NAME"

# Partition, record index, timestamp, whether the value has expired, engine key, stored record.
Change = tuple[int, int, int, bool, bytes, bytes]


class ChangesQuery(Message, tag=152):
    """Requests the changes after a position. The response is ``ChangesAnswer``.

    A client can send this to any node. That node queries the owners of the partitions that it does
    not have itself.
    """

    request: int
    table_id: bytes
    position: list[int]  # One log index per partition. A single index applies to all partitions.
    wait_ms: int = 0  # The maximum time to wait for a change. The node may respond earlier.


class ChangesAnswer(Message, tag=153):
    """The response to ``ChangesQuery``. Each partition's changes are in log order."""

    request: int
    position: list[int]  # The position after these changes.
    changes: list[Change]
    # Partitions whose log on this owner has not reached the requested position yet.
    ahead: list[int] = []
    # For each change, its log index, and the previous stored record if the log entry includes it.
    details: list[tuple[int, bytes]] = []
    # Partitions whose log was not read to its end, because of a size limit or an absent owner.
    unread: list[int] = []

    def all_details(self) -> list[tuple[int, bytes]]:
        """Return ``details``, or placeholders if the response is from an older node."""
        if len(self.details) == len(self.changes):
            return self.details
        return [(UNKNOWN_ROW, b"")] * len(self.changes)


class WaitQuery(Message, tag=150):
    """Client to node: waits until a key's change marker differs from ``mark``.

    It is sent only to nodes that set ``waits`` in ``Welcome``. The response is ``WaitAnswer``, or
    ``ControlRefused`` if the node is shutting down.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    sort_key: bytes
    mark: int | None = None  # The marker from the previous response.
    wait_ms: int = 0  # The maximum time to wait. The node may respond earlier.


class WaitAnswer(Message, tag=151):
    """The response to ``WaitQuery``. Either the record may have changed, or the wait timed out."""

    request: int
    mark: int | None  # The key's current change marker, or None if this node does not own the key.
