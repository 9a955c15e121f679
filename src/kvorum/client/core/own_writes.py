"""Keeps a recently written key on the node that acknowledged it, if its quorums do not intersect.

With ``r + w <= n``, another node may not have the write yet. A get there would miss it. So would
the read with which a ``set``, a delete or a removal begins, which leaves the old value for good.
Avoiding a node that is merely slow is not worth that. An unresponsive node is still avoided.
"""

from __future__ import annotations

from typing import Any, Final

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.ops.requests import Request

# A write is remembered for between one and two periods, which is ample time for its replication.
PERIOD_US: Final = 1_000_000


class OwnWrites:
    """The connections on which a session's recent writes were acknowledged."""

    def __init__(self) -> None:
        self.active_until = 0  # After this time, no write is remembered.
        self._read_quorums: dict[bytes, int] = {}  # The lowest ``r`` in use, by table id.
        self.lowest_r = 255  # The lowest of all tables.
        self._current: dict[bytes, NodeConnection] = {}
        self._previous: dict[bytes, NodeConnection] = {}
        self._period_ends_at = 0

    def note_read_quorum(self, table_id: bytes, r: int) -> None:
        self._read_quorums[table_id] = min(r, self._read_quorums.get(table_id, r))
        self.lowest_r = min(self.lowest_r, r)

    def on_written(
        self, put: Request[Any], connection: NodeConnection, lacking: int, now: int
    ) -> None:
        """Record an acknowledged write that ``lacking`` replicas may not have yet."""
        if lacking < self._read_quorums.get(put.table_id, 255):
            return
        if now >= self._period_ends_at:
            self._previous = self._current if now < self.active_until else {}
            self._current = {}
            self._period_ends_at = now + PERIOD_US
            self.active_until = now + 2 * PERIOD_US
        self._current[put.table_id + put.partition_key] = connection

    def connection_for(self, request: Request[Any], now: int) -> NodeConnection | None:
        """Return the connection of a recent write of the request's key, if there was one."""
        if now >= self.active_until:
            return None
        key = request.table_id + request.partition_key
        return self._current.get(key) or self._previous.get(key)
