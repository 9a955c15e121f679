"""The messages with which members report their disk space. See ``protocol/disk/space.py``."""

from kvorum.wire.messages import Message


class SpaceNotice(Message, tag=440):
    """Member to member: the sender is short of disk space, or no longer is. It has no response."""

    level: int  # A ``SpaceLevel``.
    valid_us: int
    # The largest Raft write that the sender has room for, or None if it has room for any.
    raft_bytes_max: int | None = None
    flushing_bytes: int = 0  # By how much a running flush may raise that limit.
    is_compacting: bool = False  # Whether the level is below FULL again after a compaction.


class DiskUsageNotice(Message, tag=751):
    """Member to member on the same host: the sender's use of its file system.

    See ``protocol/disk/sharing.py``. The sizes are those of ``storage/space.py:DiskUsage``.
    """

    file_system: str  # Equal for nodes that share a file system, and empty without a disk.
    files: int
    needed: int
    claimed: int
    wants_reply: bool  # Whether the sender lacks the receiver's notice.
    recoverable: int = 0
