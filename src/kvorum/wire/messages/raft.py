"""Raft messages with which the owners of a partition elect the leader of its log.

Log entries travel in batches instead (``features/atomic/raft/append_entries.py``).
"""

from kvorum.wire.messages.base import Message


class RequestVote(Message, tag=140):
    """Asks an owner to vote for the sender in a new term.

    The response is ``RequestVoteResponse``.
    """

    partition: int
    epoch: int  # The epoch in which the partition's assignment last changed.
    term: int
    last_term: int  # The term of the candidate's last log entry.
    last_index: int  # The index of the candidate's last log entry.
    # The leader that transferred its leadership to the candidate, or 0 for a normal election.
    transferred_by: int = 0


class RequestVoteResponse(Message, tag=141):
    """Grants or denies the vote that a ``RequestVote`` asked for."""

    partition: int
    epoch: int
    term: int  # The term of the request.
    granted: bool
    current_term: int  # The voter's current term.
    # If the voter rejects candidates because it has an active leader, this is that leader's id.
    # Otherwise it is 0.
    leader: int = 0
    # False if the voter has lost data, so that its vote does not count toward a majority.
    is_voting: bool = True
    # True if the voter is non-voting only because it has missed entries, and has lost none.
    is_only_behind: bool = False
    # True if the voter would grant its vote, but cannot sync the term because its disk hangs.
    # ``granted`` is then false, so that older candidates ignore the response.
    is_unsynced: bool = False


class RaftWakeUp(Message, tag=142):
    """Asks a leader for a heartbeat, or transfers leadership.

    When a follower sends this message to its leader, the leader sends its latest entries to all
    owners, to show that it is still alive. When a leader sends this message, the receiver is asked
    to take over the leadership, as with Raft's TimeoutNow.
    """

    partition: int


class RaftTerms(Message, tag=143):
    """Tells a member the sender's Raft term for each partition, on connecting or in a move."""

    terms: list[tuple[int, int]]  # Pairs of a partition and the sender's current term for it.


class DiskProbe(Message, tag=460):
    """Asks the receiver to write and sync something."""

    # Whether the sender's disk hangs. If not, the sender wants to transfer a leadership.
    is_hung: bool = True


class DiskProbeResponse(Message, tag=461):
    """Says that the sync which a ``DiskProbe`` asked for has finished."""
