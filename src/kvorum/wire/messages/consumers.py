"""Messages for the consumers of ``table.follow()`` (``features/follow/``).

They are sent only to nodes that announce them in ``Welcome``. A worker reads
records and writes its receipts and its lease with ordinary gets and puts.
"""

from typing import Final

import msgspec

from kvorum.base.overrides import override
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer, LongPoll, Message, ReadRequest

CANDIDATES_MAX: Final = 1000  # The highest ``limit`` of a ``CandidatesQuery``.
# The partition key and sort key of a record that differs from its receipt. The third item is the
# digest of the record if it was found by the owner's first scan and has not been written since,
# and is empty otherwise. ``skip_existing`` skips only such states. It is ``REDELIVER`` if the
# owner's receipt is damaged.
Candidate = tuple[bytes, bytes, bytes]


class ConsumerEntry(msgspec.Struct, array_like=True, gc=False):
    """One consumer in a ``ConsumerAnswer``. Only ``ConsumerList`` sets the last three fields."""

    table: str  # The name of the followed table.
    receipts_table: str  # The name of the internal table of receipts (``model/consumers.py``).
    created: int  # When the consumer was created, as a hybrid clock timestamp.
    is_atomic: bool  # Whether the followed table is atomic.
    backlog: int = 0  # The number of keys that are known to await delivery.
    is_exact: bool = False  # No further keys await delivery.
    # Microseconds since a worker last asked for changes, or -1 if no running node has seen one.
    idle_for: int = -1


class ConsumerOpen(ChangeRequest, tag=190):
    """Client to node: looks up a consumer, and optionally creates it.

    The response is ``ConsumerAnswer``, which is empty if the consumer does not exist.
    """

    request: int
    table_id: bytes
    name: str
    create: bool
    # Before a creation, wait until earlier writes have reached all owners (``ReplicationQuery``).
    awaits_replication: bool = False

    is_audited = False
    is_repeatable = True

    @property
    @override
    def changes_state(self) -> bool:
        return self.create


class ConsumerDrop(ChangeRequest, tag=191):
    """Client to node: drops a consumer with its receipts and its lease.

    The response is ``ConsumerAnswer``, which is empty if the consumer did not exist.
    """

    request: int
    table_id: bytes
    name: str

    # A repetition on another node could drop the next consumer of the same name.
    is_repeatable = False


class ConsumerList(ReadRequest, tag=192):
    """Client to node: lists consumers. The response is ``ConsumerAnswer``."""

    request: int
    table_id: bytes  # Empty for the consumers of all tables.
    with_backlog: bool


class ConsumerAnswer(ClientAnswer, tag=193):
    """The response to ``ConsumerOpen``, ``ConsumerDrop`` and ``ConsumerList``."""

    request: int
    consumers: list[ConsumerEntry]
    wall: int  # The node's wall clock in microseconds.
    max_clock_skew: int  # The node's bound on clock skew in microseconds.
    is_unconfirmed: bool = False  # In a list: the node has a new disk, and may lack consumers.


class CandidatesQuery(LongPoll, tag=194):
    """Client to node: requests keys whose records differ from a consumer's receipts.

    The response is ``CandidatesAnswer``. It is sent when there are such keys, or after ``wait_ms``.
    """

    request: int
    receipts_table: str
    limit: int  # The maximum number of keys.
    wait_ms: int
    # Whether the consumer will ask again after an empty response, so that the node may skip the
    # members that have reported no write (``features/targeted_search.py``).
    may_skip: bool = False
    # Whether the consumer may take an empty response for the end, so that one owner of each
    # partition is not enough.
    confirms_end: bool = False
    footprint: bytes = b""  # From the consumer's lease (``features/follow/receipt_losses.py``).


class CandidatesAnswer(ClientAnswer, tag=195):
    """The response to ``CandidatesQuery``."""

    request: int
    candidates: list[Candidate]
    wall: int  # The node's wall clock in microseconds.
    table: str  # The current name of the followed table.
    unread: int  # The number of partitions for which no owner has responded.
    is_searching: bool  # An owner has records that it has yet to compare with their receipts.
    in_first_scan: bool  # An owner has not finished its first scan, or still offers its results.
    # Whether the consumer should send its next request to the same node.
    keep_node: bool = False
    footprint: bytes = b""  # The consumer's new footprint, or empty if it has not changed.
    loss: str = ""  # Why the consumer's receipts may have been lost, if they may.
    has_receipts: bool = False  # An owner stores receipts of the consumer.


class DiskReport(msgspec.Struct, array_like=True, gc=False):
    """An owner's description of its disk in ``LocalCandidates``."""

    synced_id: int  # Changes whenever the node may have lost synced writes.
    unsynced_id: int  # Changes whenever the node may have lost any writes, as in a crash.
    has_caught_up: bool  # Whether all replicas of the node have caught up.


class LocalCandidatesQuery(Message, tag=196):
    """Member to member: requests the receiver's candidates in some of its partitions.

    The response is ``LocalCandidates``.
    """

    request: int
    receipts_table: str
    partitions: list[int]
    limit: int  # The maximum number of keys. 0 requests only the backlog, and is not from a worker.
    caught_up_only: bool  # Refuse the partitions that may lack acknowledged writes.
    # Whether the response may end a consumer's run. A replica that has merely crashed then counts
    # as caught up, and the keys of unapplied Raft entries are candidates too.
    confirms_end: bool = False


class LocalCandidates(Message, tag=197):
    """The response to ``LocalCandidatesQuery``."""

    request: int
    refused: list[int]  # The requested partitions that the response does not cover.
    candidates: list[Candidate] = []
    backlog: int = 0  # The number of keys that are known to differ from their receipts.
    is_searching: bool = False  # As in ``CandidatesAnswer``.
    is_full: bool = False  # A scan is paused until some of its results have been delivered.
    in_first_scan: bool = False  # As in ``CandidatesAnswer``.
    idle_for: int = -1  # As in ``ConsumerEntry``.
    expires_in: int = -1  # Unused, but keeps the positions of later fields.
    disk: DiskReport | None = None
    has_receipts: bool = False  # As in ``CandidatesAnswer``.


class ReplicationQuery(Message, tag=198):
    """Member to member: waits for the receiver's writes (``features/follow/replication_wait.py``).

    The response is ``ReplicationDone``.
    """

    request: int


class ReplicationDone(Message, tag=199):
    """The response to ``ReplicationQuery``: the responsive owners have the sender's writes."""

    request: int
