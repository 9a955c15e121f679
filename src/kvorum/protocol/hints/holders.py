"""Tracks which members have hints for which owners, so that reads can include those hints.

A fallback node's ack counts toward ``w``, so an acknowledged write can be on fewer than ``w``
owners until hinted handoff has finished. A read of ``r`` owners could then miss the write although
all nodes are reachable. Each node therefore tells the members of its region for which owners it has
hints. It does so in its handshake, and with a ``HintNotice`` whenever that set of owners changes. A
read that relies on such an owner asks the holder too (``protocol/requests/hint_read.py``).

In a large cluster, announcements reach only a node's neighbors, which include the whole preference
list of each of its partitions (``model/cluster/peer_selection.py``). Any node can coordinate a
range read, so the read also asks each fallback node that is not a neighbor of its coordinator.

The set grows as soon as a hint is stored. An owner leaves it only after a whole probe interval
without hints, so that a read that began before the last delivery still sees the announcement.
"""

from collections.abc import Iterable

from kvorum.base.durations import UNRESPONSIVE_AFTER
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.handoff import HintNotice


class HintHolders:
    """This node's announcement of its hints, and the latest announcements of the other members."""

    __slots__ = ("_heard_at", "_hints", "_notices", "_previous", "_shared", "is_active")

    def __init__(self, shared: SharedState, hints: Hints) -> None:
        self._shared = shared
        self._hints = hints
        hints.load()
        # The owners for which this node had hints in the current probe interval.
        self._previous = self._owners_with_hints()
        notice = HintNotice(shared.store.nonce, 0, sorted(self._previous))
        self._notices: dict[int, HintNotice] = {shared.me: notice}
        self._heard_at: dict[int, int] = {}  # When each member's announcement last arrived.
        self.is_active = bool(notice.owners)  # Whether any member has announced hints.

    # Announcing.

    @property
    def own_notice(self) -> HintNotice | None:
        """This node's announcement, or None if it has had no hints since its start."""
        notice = self._notices[self._shared.me]
        return notice if notice.owners or notice.version else None

    def _owners_with_hints(self) -> set[int]:
        if not self._hints.loaded:
            return set(self._shared.ring.member_ids)
        return {owner for owner, keys in self._hints.backlogs.items() if len(keys) > 0}

    def on_first_hint(self, owner: int) -> None:
        """Announce an owner whose backlog of hints was empty."""
        self._previous.add(owner)
        self._announce({owner, *self._notices[self._shared.me].owners})

    def on_probe_interval(self) -> None:
        """Withdraw the owners whose hints have all been delivered."""
        if self._notices[self._shared.me].owners:
            previous, self._previous = self._previous, self._owners_with_hints()
            self._announce(previous | self._previous)

    def _announce(self, owners: set[int]) -> None:
        shared = self._shared
        last = self._notices[shared.me]
        if sorted(owners) != last.owners:
            self._store(shared.me, HintNotice(last.nonce, last.version + 1, sorted(owners)))
            for link in shared.env.permanent_links:
                self.on_control_open(link.peer)

    def on_control_open(self, member: int) -> None:
        """Send the announcement to a member, whose previous connection may have lost it."""
        shared, notice = self._shared, self.own_notice
        if (
            notice is not None
            and not shared.ring.is_remote(member)
            and member not in shared.env.on_demand
            and shared.peer_features.handles(member, HintNotice)
        ):
            shared.env.send(member, notice)

    # Receiving.

    def on_handshake(self, member: int, nonce: bytes, notice: HintNotice | None) -> None:
        """Record what a member has announced in its ``Welcome``."""
        self.on_notice(member, notice or HintNotice(nonce, 0, []))

    def on_notice(self, member: int, notice: HintNotice) -> None:
        """Record an announcement, unless a later one has arrived on another connection."""
        if member in self._shared.env.on_demand:
            return  # Such a member sends no updates, and shares no partition with this node.
        last = self._notices.get(member)
        self._heard_at[member] = self._shared.env.now
        if last is None or last.nonce != notice.nonce or last.version < notice.version:
            self._store(member, notice)

    def _store(self, member: int, notice: HintNotice) -> None:
        self._notices[member] = notice
        self.is_active = any(one.owners for one in self._notices.values())

    def holders_for(self, partition: int, owners: Iterable[int]) -> list[int]:
        """Return the reachable fallback nodes of a partition that have hints for these owners.

        The result can include this node.
        """
        wanted = set(owners)
        return [
            member
            for member in self._shared.ring.fallbacks(partition)
            if member in self._notices
            and not wanted.isdisjoint(self._notices[member].owners)
            and self._is_reachable(member)
        ]

    def holders_of(self, partition: int) -> list[int]:
        """Like ``holders_for``, for all reachable owners of the partition."""
        shared = self._shared
        if not self.is_active:
            return []
        owners = shared.ring.owners(partition)
        return self.holders_for(
            partition, [one for one in owners if one == shared.me or shared.env.reaches(one)]
        )

    def possible_holders_of(self, partition: int) -> list[int]:
        """Like ``holders_of``, plus the reachable fallback nodes that send no announcements."""
        shared, holders = self._shared, self.holders_of(partition)
        if not shared.env.on_demand:
            return holders
        return holders + [
            member
            for member in shared.ring.fallbacks(partition)
            if member in shared.env.on_demand
            and member not in holders
            and member not in shared.members.gone
            and shared.env.reaches(member)
        ]

    def _is_reachable(self, member: int) -> bool:
        """An announcement can arrive just before the data connection to its sender opens."""
        env = self._shared.env
        return (
            member == self._shared.me
            or env.reaches(member)
            or env.now - self._heard_at[member] < UNRESPONSIVE_AFTER.us
        )
