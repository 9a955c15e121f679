"""Messages with which a client waits for changes to an atomic table or to a single key.

A consumer reads a table's change feed from a *position*, which holds the index of the last Raft log
entry that it has seen for each partition. A client that waits for a single key only learns that the
record may have changed.
"""

from typing import Final

from kvorum.wire.messages.base import ClientAnswer, LongPoll

# A special Raft log index in a change feed position: start at the current end of the log.
NOW: Final = -1
# A special log index: the partition is not requested from this node, or the node cannot serve it.
NO_ANSWER: Final = -2
OLDEST: Final = -3  # A special log index: start at the oldest log entry that is still on disk.
# A special log index: the node no longer has the log entries after the requested position.
GONE: Final = -4

# A placeholder in the error messages for clients that do not know ``CHANGES_LOST``. They replace it
# with the key under which the consumer's position is stored, and with that key's table.
POSITION_PLACEHOLDER: Final = "TABLE/NAME --table consumers"
RESTART_ADVICE: Final = (
    "To restart from the oldest available change, start the consumer once with --anew (in "
    "Python, anew=True)"
)
DELETE_ADVICE: Final = "or delete its saved position with: kvorum delete"

# Partition, record index, timestamp, whether the value has expired, engine key, stored record.
Change = tuple[int, int, int, bool, bytes, bytes]


class ChangesQuery(LongPoll, tag=152):
    """Requests the changes after a change feed position. The response is ``ChangesAnswer``.

    A client can send this request to any node. For partitions that it does not store itself, the
    node queries their owners.
    """

    request: int
    table_id: bytes
    position: list[int]  # One log index per partition. A single index applies to all partitions.
    wait_ms: int = 0  # The maximum time to wait for a change. The node may respond earlier.
    # Whether the consumer knows the error code ``CHANGES_LOST``. Otherwise it gets ``BAD_REQUEST``.
    knows_changes_lost: bool = False
    # If not 0, each owner stops reading at about this many changes.
    changes_max: int = 0
    # Whether the consumer will ask again after an empty response, so that the node may skip the
    # members that have reported no write (``features/targeted_search.py``).
    may_skip: bool = False
    # Whether the consumer takes a response without changes and without ``unread`` for the end of
    # the feed. The node then sends one only if no acknowledged write comes after its position, and
    # refuses the request if it cannot tell.
    confirms_end: bool = False

    has_large_response = True


class ChangesAnswer(ClientAnswer, tag=153):
    """The response to ``ChangesQuery``. Each partition's changes are in log order."""

    request: int
    position: list[int]  # The position after these changes.
    changes: list[Change]
    # Partitions whose log on this owner has not reached the requested position yet.
    ahead: list[int] = []
    # For each change, its log index, and the previous stored record if the log entry includes it.
    details: list[tuple[int, bytes]] = []
    # The partitions whose log was not read to the end, because a size limit was reached or an owner
    # was unavailable.
    unread: list[int] = []
    # The partitions in which another owner may know a later ``NOW`` or an earlier ``OLDEST``.
    uncertain: list[int] = []
    # Whether the consumer should send its next request to the same node.
    keep_node: bool = False


# The advice for a client that waits for a lock.
FIRST: Final = 0  # Read the lock. No other waiter at this node is ahead of you.
BEHIND: Final = 1  # Read the lock, but do not join the queue in its record.
FREE: Final = 2  # The lock seems to be free, and it is your turn. Write it without a read.


class WaitQuery(LongPoll, tag=150):
    """Client to node: waits until a key's record may have changed.

    ``mark`` identifies the version that the client saw last. The request is sent only to nodes that
    announce it in ``Welcome``. The response is ``WaitAnswer``, or ``ControlRefused`` if the node
    is shutting down.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    sort_key: bytes
    # The value of ``mark`` in the previous response, which identifies the version that the client
    # saw last.
    mark: int | None = None
    wait_ms: int = 0  # The maximum time to wait. The node may respond earlier.
    # If the key is a lock, the id of the acquisition that waits for it. An owner of the key then
    # ignores ``mark``, and responds at this waiter's turn (``features/locks/lock_line.py``).
    waiter: str = ""
    waited_ms: int = 0  # How long the acquisition has been waiting.
    # Whether the client has just released the lock, and has not read it since.
    follows_release: bool = False


class WaitAnswer(ClientAnswer, tag=151):
    """The response to ``WaitQuery``. Either the record may have changed, or the wait timed out."""

    request: int
    # A number that changes when the key's record changes, or None if this node does not own the
    # key.
    mark: int | None
    advice: int = FIRST  # Only for a query that names a waiter.
