"""Notices that the syncs of the write-ahead log have stopped returning.

Requests hide such a disk, because the other replicas make up the quorum. It would then show only
when another node stops.
"""

from kvorum.base.durations import DISK_HUNG_AFTER
from kvorum.protocol.shared_state import SharedState


class SyncWatch:
    """Measures for how long written data has waited without any sync finishing."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        # The durable position of the write-ahead log at the last check, or -1 if no data was
        # waiting for a sync at that time.
        self._position = -1
        self._waited_us = 0

    @property
    def hung_us(self) -> int:
        """For how long the disk has hung, or 0 if it works."""
        return self._waited_us if self._waited_us >= DISK_HUNG_AFTER.us else 0

    def on_probe_interval(self) -> None:
        shared, store, hung_us = self._shared, self._shared.store, self.hung_us
        is_synced = store.written_position <= store.durable_position
        if store.volatile or store.failed or is_synced or store.buffer.is_sync_postponed:
            self._position, self._waited_us = -1, 0
        elif store.durable_position != self._position:
            self._position, self._waited_us = store.durable_position, 0
        else:
            # Count intervals instead of time, so that a paused process does not blame its disk.
            self._waited_us += shared.config.probe_interval_ms * 1000
        if self.hung_us and not hung_us:
            shared.env.report("disk_hung")
        elif hung_us and not self.hung_us and not store.failed:
            shared.env.report("disk_resumed", seconds=hung_us // 1_000_000)
