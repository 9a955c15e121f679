"""Limits how long compacted log entries stay on disk for change feed consumers."""

from typing import Final

from kvorum.features.atomic.raft.log import RaftLog

# Applied Raft log entries stay on disk for one day, so that change feed consumers can read them.
RETENTION_US: Final = 86_400_000_000
# The limit on the total size of the old Raft log entries that one node keeps for change feed
# consumers.
RETAINED_BYTES_MAX: Final = 1 << 30


class Retention:
    """Limits the disk space of the old log entries that one node keeps for change feeds."""

    __slots__ = ("_bytes",)

    def __init__(self) -> None:
        self._bytes = 0  # The sum of ``accounted_bytes`` over all logs.

    def enforce(self, log: RaftLog, wall: int, log_count: int) -> bool:
        """Delete a log's compacted entries that are over a day old.

        Newer entries are deleted only if all logs together exceed the node's size limit, and then
        only from logs that use more than an equal share. A few busy partitions can therefore use
        most of the space. Return whether there may be more to delete.
        """
        self._bytes += log.retained_bytes - log.accounted_bytes
        log.accounted_bytes = log.retained_bytes
        excess = max(self._bytes - RETAINED_BYTES_MAX, 0)
        bytes_max = max(log.retained_bytes - excess, RETAINED_BYTES_MAX // log_count)
        return log.delete_compacted(wall - RETENTION_US, bytes_max)

    def forget(self, log: RaftLog) -> None:
        """Subtract the size of a deleted log from the node's total."""
        self._bytes -= log.accounted_bytes
