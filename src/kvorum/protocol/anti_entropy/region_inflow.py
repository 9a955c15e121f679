"""Keeps the nodes of a region from fetching the same records over a slow link between regions.

Each node sees only its own transfers. While records from another region are slowly arriving, a node
therefore tells its peers in its own region. They postpone their repairs with other regions in the
partitions of which this node is the first owner, and get the records from this node instead.
"""

from collections.abc import Iterable

from kvorum.durations import INFLOW_NOTICE_INTERVAL, TRANSFER_PAUSE
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.anti_entropy import RegionInflow


class InflowNotices:
    """The notices that this node sends and has received."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._next_notice_at = 0
        self._valid_until: dict[int, int] = {}  # By sender.

    def announce(self, peers: Iterable[int]) -> None:
        """Tell those of ``peers`` that are in this region that records are arriving."""
        shared = self._shared
        if shared.env.now < self._next_notice_at:
            return
        self._next_notice_at = shared.env.now + INFLOW_NOTICE_INTERVAL.us
        for peer in peers:
            if not shared.ring.is_remote(peer):
                shared.env.send(peer, RegionInflow())

    def on_notice(self, member: int) -> None:
        self._valid_until[member] = self._shared.env.now + TRANSFER_PAUSE.us

    def is_expected(self, leaves: Iterable[int]) -> bool:
        """Return whether the first owner of any of these Merkle leaves is receiving records."""
        ring, now = self._shared.ring, self._shared.env.now
        receivers = {member for member, until in self._valid_until.items() if now < until}
        return bool(receivers) and any(
            not receivers.isdisjoint(ring.owners(partition)[:1])
            for partition in {leaf >> ring.shift for leaf in leaves}
        )
