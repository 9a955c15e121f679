"""The message with which a member reports a full disk. See ``protocol/disk_space.py``."""

from kvorum.wire.messages import Message


class SpaceNotice(Message, tag=440):
    """Member to member: the sender's disk is full, or no longer is. There is no response."""

    level: int  # A ``SpaceLevel``.
    valid_us: int
