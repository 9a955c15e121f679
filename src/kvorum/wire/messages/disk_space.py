"""The messages with which members report their disk space. See ``protocol/disk/space.py``."""

from kvorum.wire.messages import Message


class SpaceNotice(Message, tag=440):
    """Member to member: the sender's disk is full, or no longer is. There is no response."""

    level: int  # A ``SpaceLevel``.
    valid_us: int


class DiskUsageNotice(Message, tag=751):
    """Member to member on the same host: the sender's use of its file system.

    See ``protocol/disk/sharing.py``. The sizes are those of ``storage/space.py:DiskUsage``.
    """

    file_system: str  # Equal for nodes that share a file system, and empty without a disk.
    files: int
    needed: int
    claimed: int
    wants_reply: bool  # Whether the sender lacks the receiver's notice.
