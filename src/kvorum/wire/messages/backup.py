"""Messages with which a client takes a backup: it reads whole records from each owner.

A partition consists of leaves (``model/merkle.py``), whose hashes tell the client which records it
needs, and whether it has those of one moment. A field ``request`` numbers a question, and its
answer repeats the number.
"""

from kvorum.wire.messages import Message


class HashesQuery(Message, tag=94):
    """Client to an owner: asks for the hashes of some partitions. Answered by ``HashesAnswer``.

    When a backup is complete, the client tells every node by a last one, without partitions.
    """

    request: int
    partitions: list[int]
    ended: int = 0  # when the backup did, in seconds since 1970
    every: int = 0  # after so many seconds another one is to follow; 0: as before
    # Replaces ``ended`` for an incomplete backup, which earlier releases therefore do not count.
    incomplete_ended: int = 0
    missing_regions: list[str] = []  # The regions whose writes the incomplete backup may lack.


class HashesAnswer(Message, tag=95):
    """Answers ``HashesQuery`` with what the node holds in this moment."""

    request: int
    partitions: list[int]  # those asked for of which the node knows the hashes
    hashes: bytes  # of each leaf of these partitions, eight bytes each, little-endian
    behind: list[int]  # those of them in which the node may lack acknowledged writes
    wall: int = 0  # The node's clock in microseconds since 1970; 0 from earlier releases.


class CopyQuery(Message, tag=96):
    """Client to an owner: asks for the records in some leaves.

    Answered by ``CopyAnswer``, at the pace of background work.
    """

    request: int
    leaves: list[int]  # ascending
    start: bytes = b""  # engine key to go on from; empty: the first leaf's first one


class CopyAnswer(Message, tag=97):
    """Answers ``CopyQuery`` with one page."""

    request: int
    rows: list[tuple[bytes, bytes]]  # engine key and copy, as nodes send it to each other
    next: bytes  # where the next page begins; empty: all has been read


BackupQuery = HashesQuery | CopyQuery
BackupMessage = BackupQuery | HashesAnswer | CopyAnswer
