"""Messages about rolled-back disks (``protocol/health/rollbacks.py``)."""

from kvorum.wire.messages import DiskMark, Message
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer


class DiskProgress(Message, tag=235):
    """Member to member: reports how much the sender has synced to disk. There is no response."""

    mark: DiskMark
    # Whether the quorums of all writes on the sender have counted machines (``older_writes.py``).
    has_no_older_writes: bool = False


class RollbackClear(ChangeRequest, tag=236):
    """Client to node: accepts the node's disk as it is. The response is ``RollbackCleared``."""

    request: int

    is_repeatable = True


class RollbackCleared(ClientAnswer, tag=237):
    """Confirms that the node no longer reports or suspects a rollback, even after a restart."""

    request: int
