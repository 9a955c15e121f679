"""Paces the Merkle diffs through which this node receives records, so that each arrives only once.

**Claims.** Diffs with different peers can reach the same keys, and both peers would then send the
same records. A diff therefore *claims* the key range in which this node expects records, and other
diffs wait until the claim has moved on. A claim expires unless the peer's data keeps arriving, so a
peer that has stopped responding delays the other diffs only briefly.

**Other transfers.** On a slow link, Raft entries, hints and new writes can be on their way for a
long time, and a diff would find all of them missing. Diffs wait while such data is arriving. This
wait has a budget, so that a link that is always busy cannot stop anti-entropy.

**Flushes.** Peers can send records faster than the storage engine stores them. A diff that is
fetching in bulk waits for the flush, because the write buffer would otherwise fill up and refuse
clients' puts.

These rules only delay queries. Every diff still compares every leaf with its own peer.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Final

from kvorum.base.durations import DIFF_CLAIM, SHORT_CLAIM, TRANSFER_PAUSE
from kvorum.model.token_bucket import TokenBucket
from kvorum.protocol.anti_entropy.region_inflow import InflowNotices
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import Bottleneck
from kvorum.wire.progress import TRANSFER_US_MAX

WAIT_US: Final = 5_000  # How long a waiting diff pauses before it checks again.
# Diffs wait for other transfers for up to a minute at once, and for a tenth of the time overall.
YIELD_US_MAX: Final = 60_000_000
YIELD_SHARE: Final = 10


class Initiator(Enum):
    """The node that runs a diff. Both nodes of a pair can run one at the same time."""

    THIS_NODE = 0
    PEER = 1


@dataclass(slots=True)
class _Claim:
    """A range of engine keys that one diff is fetching."""

    start: bytes
    end: bytes
    began_at: int
    expires_at: int
    # Whether the peer's data is known to arrive slowly.
    is_arriving: bool
    # Whether data has arrived for this claim, so that a notice to the region has named it.
    is_announced: bool = False


class BulkTransfers:
    """The key ranges that this node is fetching, with at most one range for each diff."""

    def __init__(self, shared: SharedState) -> None:
        self._env = shared.env
        self._ring = shared.ring
        self.inflow = InflowNotices(shared)
        self._buffer = shared.store.buffer
        self._claims: dict[tuple[int, Initiator], _Claim] = {}
        # Until these times, data that no diff has asked for is arriving from this region (False)
        # and from others (True).
        self._unclaimed_until = {False: 0, True: 0}
        # The end of the wait that has been charged to the budget.
        self._yield_until = 0
        # Each token allows a microsecond of waiting for other transfers.
        self._yield_budget = TokenBucket()

    def claim(
        self, member: int, initiator: Initiator, start: bytes, end: bytes, is_bulk: bool = False
    ) -> None:
        """Record that ``member`` has been asked for keys from ``start`` to ``end``."""
        now = self._env.now
        expires_at = now + (DIFF_CLAIM.us if is_bulk else SHORT_CLAIM.us)
        is_slow = self._env.progress[member].incoming_batches.is_advancing(now)
        if self._ring.is_remote(member) and self.inflow.is_link_slow:
            self.inflow.announce_briefly(start, end)
        if is_slow:
            expires_at += SHORT_CLAIM.us  # The query itself has to pass the link's queue.
        self._claims[member, initiator] = _Claim(start, end, now, expires_at, is_slow)

    def release(self, member: int, initiator: Initiator) -> None:
        claim, now = self._claims.pop((member, initiator), None), self._env.now
        if claim is not None and claim.is_announced and self._ring.is_remote(member):
            self.inflow.announce_briefly(claim.start, claim.end)
        if claim is not None and claim.is_arriving and now < claim.expires_at:
            # Pause briefly, to see whether other data of the member was hidden behind the claim.
            self._note_unclaimed(member, now + min((now - claim.began_at) // 16, SHORT_CLAIM.us))

    def _note_unclaimed(self, member: int, until: int) -> None:
        is_remote = self._ring.is_remote(member)
        self._unclaimed_until[is_remote] = max(self._unclaimed_until[is_remote], until)

    def on_arriving(self, member: int, bytes_per_second: int) -> None:
        """Record that a slow transfer of a member's batches has advanced."""
        now, transfer = self._env.now, self._env.progress[member].incoming_batches
        transfer.record(bytes_per_second, now)
        until, is_new = now + transfer.pause_us, False
        ranges = []
        for initiator in Initiator:
            claim = self._claims.get((member, initiator))
            if claim is not None and now < min(
                claim.expires_at + TRANSFER_PAUSE.us, claim.began_at + TRANSFER_US_MAX
            ):
                claim.expires_at = max(claim.expires_at, until)
                is_new |= not claim.is_announced
                claim.is_arriving = claim.is_announced = True
                ranges.append((claim.start, claim.end))
        if not ranges:
            self._note_unclaimed(member, until)
        if self._ring.is_remote(member):
            self.inflow.announce(ranges, is_new)

    def must_wait(self, member: int, start: bytes, end: bytes, leaves: Iterable[int]) -> bool:
        """Return whether keys that a diff with ``member`` wants to compare may be on their way.

        The keys are those from ``start`` to ``end`` in the given Merkle leaves.
        """
        now = self._env.now
        is_remote = self._ring.is_remote(member)
        for (sender, initiator), claim in self._claims.items():
            if not is_remote and self._ring.is_remote(sender):
                continue  # Repairs within a region are cheap, and make remote ones unnecessary.
            # Two nodes that query each other at the same moment must not wait for each other. The
            # sender then notices the repetition (``repair_batch.py``).
            is_own_query = sender == member and initiator is Initiator.THIS_NODE
            is_in_force = now < claim.expires_at and (claim.is_arriving or not is_own_query)
            if is_in_force and claim.start < end and start < claim.end:
                return True
        is_arriving = now < self._unclaimed_until[is_remote] or (
            is_remote and (self.inflow.is_fetched(start, end) or self.inflow.is_expected(leaves))
        )
        return is_arriving and self._may_yield(now)

    def _may_yield(self, now: int) -> bool:
        """Charge a wait for other transfers to the budget, or return False if that is used up."""
        if now >= self._yield_until:
            # The bucket keeps earning during a wait, so its burst is less than the longest wait.
            burst = YIELD_US_MAX - YIELD_US_MAX // YIELD_SHARE
            if self._yield_budget.wait_us(now, 1_000_000 // YIELD_SHARE, burst):
                return False
            self._yield_until = now + WAIT_US
            self._yield_budget.take(WAIT_US)
        return True

    @property
    def bottleneck(self) -> Bottleneck | None:
        """The resource of this node for which transfers are waiting, if there is one."""
        if self.is_flush_behind:
            return Bottleneck.DISK
        peers = self._env.progress.values()
        is_slow = any(peer.incoming_batches.is_advancing(self._env.now) for peer in peers)
        return Bottleneck.NETWORK if is_slow else None

    @property
    def is_flush_behind(self) -> bool:
        """Whether the active memtable is full while the previous one is still being flushed."""
        buffer = self._buffer
        frozen = buffer.frozen
        return frozen is not None and buffer.bytes - frozen.bytes >= buffer.freeze_bytes
