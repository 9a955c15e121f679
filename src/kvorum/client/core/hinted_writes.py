"""Keeps a client from missing its own writes that fallback nodes have acknowledged.

A node includes the hints of all nodes that it reaches (``protocol/hints/holders.py``). But a client
can reach the owners although they do not reach the nodes that took its write: for a moment while a
network partition heals, or if the partition separates only the nodes. Until the node that took the
write has served an exact read of that key, the client therefore reads the key and lists its table
there. If that node lacks a quorum, the read fails. If it does not respond, other nodes are used.

A write that has accepted an offer (``partial_reads.py``) binds reads like that only while its
outage lasts. Its hints are delivered soon afterwards, and a later failure of its node is no reason
to refuse a read.
"""

from __future__ import annotations

from typing import Any, Final

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.ops.requests import Get, Request

# Beyond these limits, a write is left to the nodes, which include it once they have reconnected.
REMEMBERED_US: Final = 60_000_000
KEYS_PER_TABLE_MAX: Final = 10_000
# A node that has just been cut off needs less than this time to give up on the owners.
PATIENCE_US: Final = 1_000_000


class HintedWrites:
    """The nodes that have acknowledged a session's writes with too few owners."""

    def __init__(self) -> None:
        self._active_until = 0  # After this time, no write is remembered.
        # By table and key, oldest first: the node, until when the write is remembered, and whether
        # it has accepted an offer.
        self._holders: dict[str, dict[bytes, tuple[NodeConnection, int, bool]]] = {}

    def is_active(self, now: int) -> bool:
        """Return whether any write is remembered."""
        if self._holders and now >= self._active_until:
            self._holders = {}
        return len(self._holders) > 0

    def concerns(self, table: str) -> bool:
        """Return whether a listing must ask a particular node, as only a listing of keys can."""
        return table in self._holders

    def on_written(self, put: Request[Any], connection: NodeConnection, now: int) -> None:
        self._active_until = now + REMEMBERED_US
        keys = self._holders.setdefault(put.table, {})
        keys.pop(put.partition_key, None)
        keys[put.partition_key] = connection, self._active_until, put.allows_partial_read
        if len(keys) > KEYS_PER_TABLE_MAX:
            del keys[next(iter(keys))]

    def holder_for(self, request: Request[Any], now: int) -> NodeConnection | None:
        """Return the node that has taken a write which a read must include, if there is one."""
        holder = self._write_for(request)
        if holder is None or now >= holder[1]:
            return None
        connection = holder[0]
        is_silent = 0 < (connection.silent_since or connection.awaiting_since) < now - PATIENCE_US
        return connection if connection.ready and not (is_silent or connection.is_fenced) else None

    def _write_for(self, request: Request[Any]) -> tuple[NodeConnection, int, bool] | None:
        keys = self._holders.get(request.table)
        if keys is None or request.is_write or request.target or request.is_long_poll:
            return None
        return keys.get(next(reversed(keys)) if request.lists_keys else request.partition_key)

    def is_bound_to(
        self, read: Request[Any], connection: NodeConnection, now: int, in_outage: bool
    ) -> bool:
        """Return whether no other node may serve a read.

        The get before a write is never bound, because other nodes can still take the write.
        """
        write = self._write_for(read)
        if write is None or (isinstance(read, Get) and read.flags != 0):
            return False
        return (in_outage or not write[2]) and self.holder_for(read, now) is connection

    def on_read(self, request: Request[Any], connection: NodeConnection, now: int) -> None:
        """Forget the writes whose node reaches the owners again, as a complete read has shown."""
        if self.holder_for(request, now) is connection:
            keys = self._holders[request.table]
            keys.pop(request.partition_key, None)
            if request.lists_keys or not keys:
                del self._holders[request.table]
