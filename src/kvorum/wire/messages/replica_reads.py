"""Messages that read from many partitions of an atomic table with one query for each node.

They are sent only to members that announce them in ``Welcome``. See
``features/atomic/replica_reads.py`` and ``features/atomic/log_survey.py``.
"""

from kvorum.wire.messages import Message


class ReplicaReadQuery(Message, tag=310):
    """Asks a member for the ends of Raft logs, and for data that it has applied."""

    query_id: int
    table_id: bytes
    epoch: int  # The version of the sender's topology.
    partitions: list[int]
    # The engine keys at which each scan starts and ends. A get has a key and an empty end.
    reads: list[tuple[bytes, bytes]]
    # The positions in ``reads`` for which the member returns only the XXH3 digest of the result.
    digested: list[int] = []


class ReplicaReadResponse(Message, tag=311):
    """The response to ``ReplicaReadQuery``."""

    query_id: int
    # The term and the index of each partition's last entry. A partition is missing if the replica
    # cannot be relied on.
    log_ends: dict[int, tuple[int, int]]
    # The results of as many reads as fit: a value, which is empty for a missing key, or an encoded
    # ``LeaderScanResult``. None means that the leader must serve the read.
    results: list[bytes | None]
    is_unproven: bool = False  # Unused, but keeps the positions of later fields.


class LogSurveyQuery(Message, tag=312):
    """Asks a member which Raft logs have changes of a table that a consumer has not read."""

    query_id: int
    table_id: bytes
    epoch: int
    first: int  # The first of the consecutive partitions to which ``positions`` refers.
    positions: list[int]  # The index of the first unread entry in each log.


class LogSurveyResponse(Message, tag=313):
    """The response to ``LogSurveyQuery``. A member that cannot tell sends an empty list."""

    query_id: int
    # For each log without unread changes, the number of committed entries that the consumer can
    # skip. The value is -1 if the log may have changes, or if the member does not own it.
    skippable: list[int]
    times: dict[int, int]  # By partition, the timestamp of the first unread entry, where known.
