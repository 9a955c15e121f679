"""Paces the Merkle diffs through which this node receives many records, as in a refill or a join.

The diffs with different peers start at different partitions, but a fast diff eventually reaches the
keys that a slow one is fetching. Both peers would then send the same records. A diff therefore
*claims* the key range that it is fetching in bulk, and other diffs wait until the claim has moved
on. A claim expires, so a peer that has stopped responding delays the other diffs only briefly.

Peers can also send records faster than the storage engine stores them. A diff that is fetching in
bulk waits for the flush, because the write buffer would otherwise fill up and refuse clients' puts.

Both rules only delay queries. Every diff still compares every leaf with its own peer.
"""

from typing import Final, NamedTuple

from kvorum.protocol.shared_state import SharedState

# A claim expires after this time. It is longer than a peer may work on one query.
CLAIM_US: Final = 2_000_000
WAIT_US: Final = 5_000  # How long a waiting diff pauses before it checks again.


class _Claim(NamedTuple):
    """A range of engine keys that one diff is fetching."""

    start: bytes
    end: bytes
    expires_at: int


class BulkTransfers:
    """The key ranges that this node is fetching in bulk, with at most one range for each peer."""

    def __init__(self, shared: SharedState) -> None:
        self._env = shared.env
        self._buffer = shared.store.buffer
        self._claims: dict[int, _Claim] = {}

    def claim(self, member: int, start: bytes, end: bytes) -> None:
        """Record that ``member`` has been asked for the keys from ``start`` to ``end``."""
        self._claims[member] = _Claim(start, end, self._env.now + CLAIM_US)

    def release(self, member: int) -> None:
        self._claims.pop(member, None)

    def is_claimed(self, start: bytes, end: bytes) -> bool:
        """Return whether any key from ``start`` to ``end`` is being fetched."""
        now = self._env.now
        return any(
            claim.start < end and start < claim.end and now < claim.expires_at
            for claim in self._claims.values()
        )

    @property
    def is_flush_behind(self) -> bool:
        """Whether the active memtable is full while the previous one is still being flushed."""
        buffer = self._buffer
        frozen = buffer.frozen
        return frozen is not None and buffer.bytes - frozen.bytes >= buffer.freeze_bytes
