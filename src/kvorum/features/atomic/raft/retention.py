"""Limits how long compacted log entries stay on disk for change feed consumers."""

from typing import Final

from kvorum.features.atomic.raft.log import RaftLog

RETENTION_US: Final = 86_400_000_000  # Compacted entries are kept for one day.
RETAINED_BYTES_MAX: Final = 1 << 30  # The limit on the size of all compacted entries on one node.


class Retention:
    """Tracks and limits the size of the compacted entries in all logs of one node."""

    __slots__ = ("_bytes",)

    def __init__(self) -> None:
        self._bytes = 0  # The sum of ``accounted_bytes`` over all logs.

    def enforce(self, log: RaftLog, wall: int, log_count: int) -> bool:
        """Delete a log's compacted entries that are over a day old. Return whether more may be due.

        Newer entries are deleted only if the node's total exceeds the limit, and then only from
        logs that use more than an equal share. This lets a few busy partitions use most of the
        space.
        """
        self._bytes += log.retained_bytes - log.accounted_bytes
        log.accounted_bytes = log.retained_bytes
        excess = max(self._bytes - RETAINED_BYTES_MAX, 0)
        bytes_max = max(log.retained_bytes - excess, RETAINED_BYTES_MAX // log_count)
        return log.delete_compacted(wall - RETENTION_US, bytes_max)

    def forget(self, log: RaftLog) -> None:
        """Remove a deleted log from the total."""
        self._bytes -= log.accounted_bytes
