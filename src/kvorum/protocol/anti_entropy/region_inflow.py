"""Keeps the nodes of a region from fetching the same records over a slow link between regions.

Each node sees only its own transfers. While records from another region are slowly arriving, a node
therefore tells its peers in its own region. They postpone their repairs with other regions in the
partitions of which this node is the first owner, and get the records from this node instead.

While the link is slow, a node also names each key range that it asks another region for, because it
may not be the first owner. Its peers postpone their repairs in that range too.
"""

from collections.abc import Iterable

from kvorum.base.durations import INFLOW_NOTICE_INTERVAL, SHORT_CLAIM, TRANSFER_PAUSE
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.anti_entropy import RegionInflow

KeyRange = tuple[bytes, bytes]


class InflowNotices:
    """The notices that this node sends and has received."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._next_notice_at = 0
        self._valid_until: dict[int, int] = {}  # By sender.
        # The key ranges that peers are fetching, and until when to expect those records from them.
        self._ranges: dict[KeyRange, int] = {}
        self.peers: Iterable[int] = ()  # The members with which this node runs anti-entropy.

    @property
    def is_link_slow(self) -> bool:
        """Whether records have recently arrived slowly on this node or on a peer."""
        since = self._shared.env.now - TRANSFER_PAUSE.us
        return any(at > since for at in (self._next_notice_at, *self._valid_until.values()) if at)

    def announce(self, ranges: list[KeyRange], is_new: bool) -> None:
        """Tell the peers in this region that records are arriving, some of them in ``ranges``."""
        now = self._shared.env.now
        if is_new or now >= self._next_notice_at:
            self._next_notice_at = now + INFLOW_NOTICE_INTERVAL.us
            self._send(RegionInflow(ranges))

    def announce_briefly(self, start: bytes, end: bytes) -> None:
        """Tell the peers that this node has just asked for a range of keys, or just received it."""
        self._send(RegionInflow([(start, end)], is_arriving=False))

    def _send(self, notice: RegionInflow) -> None:
        for peer in self.peers:
            if not self._shared.ring.is_remote(peer):
                self._shared.env.send(peer, notice)

    def on_notice(self, member: int, notice: RegionInflow) -> None:
        now = self._shared.env.now
        # A short time suffices for a response to begin, or for this node to fetch it from the peer.
        until = now + (TRANSFER_PAUSE.us if notice.is_arriving else 2 * SHORT_CLAIM.us)
        if notice.is_arriving:
            self._valid_until[member] = until
        ranges = self._ranges = {keys: end for keys, end in self._ranges.items() if end > now}
        ranges.update(dict.fromkeys(notice.ranges, until))

    def is_fetched(self, start: bytes, end: bytes) -> bool:
        """Return whether a peer is fetching keys between ``start`` and ``end``."""
        now = self._shared.env.now
        return any(
            now < until and low < end and start < high
            for (low, high), until in self._ranges.items()
        )

    def is_expected(self, leaves: Iterable[int]) -> bool:
        """Return whether the first owner of any of these Merkle leaves is receiving records."""
        ring, now = self._shared.ring, self._shared.env.now
        receivers = {member for member, until in self._valid_until.items() if now < until}
        return bool(receivers) and any(
            not receivers.isdisjoint(ring.owners(partition)[:1])
            for partition in {leaf >> ring.shift for leaf in leaves}
        )
