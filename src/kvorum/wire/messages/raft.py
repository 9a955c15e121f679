"""What owners of a partition say to each other about who leads its change log.

The rows themselves travel in batches (``features/atomic/raft/append_entries.py``).
"""

from kvorum.wire.messages import Message


class LogClaim(Message, tag=140):
    """Asks an owner to enter a higher term, in which the sender leads. Answered by ``LogVote``."""

    partition: int
    epoch: int  # of the partition's entry
    term: int
    last_term: int  # of the sender's last row
    last: int  # number of that row
    given_by: int = 0  # the leader that has left its place to the sender; 0: none has


class LogVote(Message, tag=141):
    """Answers ``LogClaim``."""

    partition: int
    epoch: int
    term: int  # of the claim
    granted: bool
    entered: int  # the sender's term
    leader: int = 0  # whom the sender hears as leader, and so refuses others; 0: nobody
    counts: bool = True  # the sender's disk has forgotten nothing


class LogWake(Message, tag=142):
    """Tells a leader that somebody claims its place. It then sends all owners what is new.

    Sent by a leader, it leaves its place to the receiver.
    """

    partition: int


class LogTerms(Message, tag=143):
    """Tells a member which logs the sender knows of; among the first on a control connection."""

    terms: list[tuple[int, int]]  # partition, and the term that the sender has entered


Logging = LogClaim | LogVote | LogWake | LogTerms
