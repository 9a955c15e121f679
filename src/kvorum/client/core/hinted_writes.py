"""Keeps a client from missing its own writes that fallback nodes have acknowledged.

A node includes the hints of all nodes that it reaches (``protocol/hints/holders.py``). But a client
can reach the owners although they do not reach the nodes that took its write: for a moment while a
network partition heals, or if the partition separates only the nodes. Until the node that took the
write has served an exact read of that key, the client therefore reads the key and lists its table
there. If that node lacks a quorum, the read fails. If it does not respond, other nodes are used.

A write that has accepted an offer (``partial_reads.py``) binds reads like that only while its
outage lasts. Its hints are delivered soon afterwards, and a later failure of its node is no reason
to refuse a read.

An ``update`` in a last-write-wins table would destroy a write that it has missed, so its get has a
stricter rule, however long ago the write was. The result must have at least the timestamp of the
write, or else be an exact read through the node that took it, as after a delete that was reaped.
The rule ends when that node leaves the cluster.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.ops.requests import Get, Put, Request, decode_found, decode_stored
from kvorum.model.key_hashing import blake2b
from kvorum.model.quorum import Resolution
from kvorum.model.records.causal_context import context_clock
from kvorum.wire.client_frames import TOMBSTONE, TOUCH

# Beyond these limits, a write is left to the nodes, which include it once they have reconnected.
REMEMBERED_US: Final = 60_000_000
KEYS_PER_TABLE_MAX: Final = 10_000
# A node that has just been cut off needs less than this time to give up on the owners.
PATIENCE_US: Final = 1_000_000
# The number of last-write-wins records whose timestamps are remembered, at about 300 bytes each.
TIMESTAMPS_MAX: Final = 100_000
MISSES_OWN_WRITE: Final = (
    "this client has written the key to fallback nodes, and the key's owners do not show that "
    "write, so the update could replace it unseen; nothing was written. Try again when node {} is "
    "available, or replace the value with set()"
)


def _record_id(request: Get[Any] | Put[Any]) -> bytes:
    key = request.partition_key
    place = request.table_id + len(key).to_bytes(4, "big") + key + request.sort_key
    return blake2b(place, digest_size=16).digest()


def _is_responsive(connection: NodeConnection, now: int) -> bool:
    is_silent = 0 < (connection.silent_since or connection.awaiting_since) < now - PATIENCE_US
    return connection.ready and not (is_silent or connection.is_fenced)


class HintedWrites:
    """The nodes that have acknowledged a session's writes with too few owners."""

    def __init__(self) -> None:
        self._active_until = 0  # After this time, no write is remembered.
        # By table and key, oldest first: the node, until when the write is remembered, and whether
        # it has accepted an offer.
        self._holders: dict[str, dict[bytes, tuple[NodeConnection, int, bool]]] = {}
        # For each last-write-wins record, oldest first: the node, the timestamp of the write, and
        # whether it is a delete.
        self.timestamps: OrderedDict[bytes, tuple[NodeConnection, int, bool]] = OrderedDict()

    def is_active(self, now: int) -> bool:
        """Return whether any write is remembered."""
        if self._holders and now >= self._active_until:
            self._holders = {}
        return len(self._holders) > 0 or len(self.timestamps) > 0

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

    def note_timestamp(
        self, put: Request[Any], response: bytes, holder: NodeConnection | None
    ) -> None:
        """Note an acknowledged write. ``holder`` is None if enough owners have it."""
        if not isinstance(put, Put) or put.resolution is not Resolution.LWW:
            return
        context = decode_stored(response, b"").context
        if not context:
            return  # A touch has found no value.
        record, clock = _record_id(put), context_clock(context)
        earlier = self.timestamps.get(record)
        if earlier is not None:
            if clock < earlier[1]:
                return
            del self.timestamps[record]
        if holder is not None:
            self.timestamps[record] = holder, clock, put.flags & (TOMBSTONE | TOUCH) == TOMBSTONE
            if len(self.timestamps) > TIMESTAMPS_MAX:
                self.timestamps.popitem(last=False)

    def holder_of_missed(
        self, read: Request[Any], response: bytes, exact_at: NodeConnection | None
    ) -> int:
        """Return the member with a write that the get of an update lacks, or 0 if it lacks none.

        ``exact_at`` is the node that has responded, or None if the read has lacked owners.
        """
        write = self._timestamp_for(read)
        if write is None or (exact_at is not None and exact_at.member == write[0].member):
            return 0
        found = decode_found(response)
        is_included = context_clock(found.context) >= write[1] or (write[2] and not found)
        return 0 if is_included else write[0].member

    def _timestamp_for(self, read: Request[Any]) -> tuple[NodeConnection, int, bool] | None:
        if isinstance(read, Get) and read.is_for_update:
            return self.timestamps.get(_record_id(read))
        return None

    def holder_for(self, request: Request[Any], now: int) -> NodeConnection | None:
        """Return the node that has taken a write which a read must include, if there is one."""
        holder = self._write_for(request)
        if holder is None or now >= holder[1]:
            return None
        return holder[0] if _is_responsive(holder[0], now) else None

    def preferred_for(self, request: Request[Any], now: int) -> NodeConnection | None:
        """Return the node to which a request should go first, if there is one."""
        write = self._timestamp_for(request)
        if write is not None and _is_responsive(write[0], now):
            return write[0]
        return self.holder_for(request, now)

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
