"""Decides whether a put may already have been applied by a primary region that was then lost.

Only records cross between regions, and put ids stay in the Raft logs. After a failover, a record
can therefore contain the effect of a put that the new leader does not recognize. A put that may
have been sent before the failover gets an unknown outcome, unless its key has no record.

The retry of an AWS SDK does not say when it was first sent, so it is suspect for a whole retry
window. That window begins when this node last received a record of the lost region. If the outage
has lasted longer than the window, a failover thus refuses no retries.
"""

from typing import Final

from kvorum.features.atomic.mutations import log_index_of
from kvorum.model.cluster.lost_regions import removal_time
from kvorum.model.dynamodb_names import FUNCTION_PREFIX
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.wire.client_frames import AGE_KNOWN, RESENT, PutRequest

# The functions in ``dynamodb/operations/leader_functions.py`` that write an item. The others are
# safe to repeat, or belong to a transaction, whose commit record identifies a retry.
ITEM_WRITES: Final = frozenset(
    FUNCTION_PREFIX + name
    for name in (b"replace", b"put", b"delete", b"update", b"indexed", b"unchanged", b"outcome")
)


class FailoverPuts:
    """Remembers the latest failover. Times are on the clock that measures the age of puts."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._window_us = core.config.retry_window_ms * 1000
        # When this node last stored a record of a DynamoDB table, or may have done so.
        self._stored_at = core.handshakes.steady
        self._failover_at = 0  # 0 if there was no failover.
        self._failover_wall = 0
        # This node has the effects of no DynamoDB write that the lost region has applied later.
        self._items_until = 0
        if core.ring.topology.removals:
            self.on_failover()  # The topology does not say whether the region was the primary.

    def on_failover(self) -> None:
        """Note the latest loss of a region, which may have happened while this node was down."""
        core = self._core
        topology = core.ring.topology
        if wall := removal_time(topology, topology.removals[-1]):
            age_us = max(0, core.env.wall - wall - core.config.max_clock_skew_ms * 1000)
            self._failover_at, self._failover_wall = core.handshakes.steady - age_us, wall
            self._items_until = min(self._stored_at, self._failover_at)

    def on_record(self, key: bytes, stored: bytes) -> None:
        """Note a record that is about to be stored, or that a rebuild of the due index has read."""
        self._stored_at = self._core.handshakes.steady
        if (
            self._items_until < self._failover_at
            and self._stored_at - self._window_us < self._failover_at
            # The new logs start at the wall time, so this record was written by the lost region.
            and log_index_of(record_of(stored)) < self._failover_wall
            and self._core.records.get(key) != stored
        ):
            self._items_until = self._failover_at

    def may_include(self, put: PutRequest) -> bool:
        """Return whether this node's records may include a put whose id is not in the Raft log."""
        if put.first_sent - self._window_us > self._failover_at or not self._failover_at:
            return False
        if not put.content_type.startswith(FUNCTION_PREFIX):
            return put.first_sent <= self._failover_at
        is_age_unknown = put.retry_flags & (RESENT | AGE_KNOWN) == RESENT
        earliest = put.first_sent - self._window_us if is_age_unknown else put.first_sent
        return earliest <= self._items_until and put.content_type in ITEM_WRITES
