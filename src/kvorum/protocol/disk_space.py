"""Decides which writes a node accepts as its disk fills. ``storage/space.py`` measures the level.

Writes stop in the order of their importance: first incoming partitions, then the new data of
clients and hints, and last the records that another replica has already accepted. Everything that
frees space or changes the cluster continues, because ``Store.writable`` stays true.

A full node tells its peers, so that they refuse a write which cannot reach its quorum before they
store it. Such a write would otherwise have an unknown outcome, and would block a Raft log.
"""

from collections.abc import Callable
from typing import Final

from kvorum.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.protocol.disk_sharing import DiskSharing
from kvorum.protocol.environment import Environment
from kvorum.protocol.peer_features import PeerFeatures
from kvorum.storage.space import SpaceLevel, SpaceMeter
from kvorum.storage.store import Store
from kvorum.wire.messages.disk_space import SpaceNotice

NOTICE_INTERVALS: Final = 4  # For how many probe intervals a notice is valid.
REMEDIES: Final = "delete keys, let them expire, drop a table, add nodes or enlarge the disks"


class DiskSpace:
    """The space level of this node, and those of its full peers."""

    def __init__(
        self,
        env: Environment,
        store: Store,
        ring: Ring,
        config: NodeConfig,
        me: int,
        peer_features: PeerFeatures,
    ) -> None:
        self._env = env
        self._ring = ring
        self._me = me
        self._notice_us = NOTICE_INTERVALS * config.probe_interval_ms * 1000
        self.meter = SpaceMeter(store.buffer, env.free_disk_space, config.disk_reserve_bytes)
        self.sharing = DiskSharing(env, ring, me, self.meter, peer_features)
        self._data_bytes: Callable[[], int | None] = lambda: None
        # The level of each member whose disk is full. This node can be one of these members.
        self.full_members: dict[int, int] = {}
        self._valid_until: dict[int, int] = {}

    def start(self, data_bytes: Callable[[], int | None]) -> None:
        """Begin to measure. ``data_bytes`` returns the size of all records, if it is known."""
        self._data_bytes = data_bytes
        self._measure()

    # Measuring.

    def refresh(self) -> None:
        """Call this before accepting writes. It is cheap unless much has been written."""
        if self.meter.is_outdated:
            self._measure()

    def on_probe_interval(self) -> None:
        self._measure()
        self.sharing.on_probe_interval()
        if self.is_full:
            self._notify_peers()
        for member in [peer for peer, end in self._valid_until.items() if end <= self._env.now]:
            del self._valid_until[member]
            self._set_level(member, SpaceLevel.AMPLE)

    def on_notice(self, member: int, notice: SpaceNotice) -> None:
        self._valid_until[member] = self._env.now + notice.valid_us
        self._set_level(member, notice.level)

    def _measure(self) -> None:
        meter, before = self.meter, self.meter.level
        meter.measure(self._data_bytes())
        if meter.level != before:
            self._set_level(self._me, meter.level)
            self._env.report("disk_space", state=meter.level.name.lower(), room_bytes=meter.room)
            if max(before, meter.level) >= SpaceLevel.FULL:
                self._notify_peers()

    def _set_level(self, member: int, level: int) -> None:
        if level >= SpaceLevel.FULL:
            self.full_members[member] = level
        else:
            self.full_members.pop(member, 0)

    def _notify_peers(self) -> None:
        notice = SpaceNotice(self.meter.level.value, self._notice_us)
        for link in self._env.permanent_links:
            self._env.send(link.peer, notice)

    # Decisions.

    @property
    def is_low(self) -> bool:
        return self.meter.level is not SpaceLevel.AMPLE

    @property
    def is_full(self) -> bool:
        return self._me in self.full_members

    @property
    def is_critical(self) -> bool:
        return self.meter.level is SpaceLevel.CRITICAL

    def refuses_replica(self, record_bytes: int) -> bool:
        """Return whether there is no room for new data that another replica has accepted."""
        meter = self.meter
        return meter.level is SpaceLevel.CRITICAL or record_bytes > meter.record_bytes_max

    def pauses(self, partition: int) -> bool:
        """Return whether the transfer of a partition to this node must wait for space.

        The node still receives the partition's new writes, because their quorums may depend on it.
        """
        return self.is_low and self._is_incoming(partition)

    def fetches_itself(self, partition: int) -> bool:
        """Return whether only this node's own Merkle diffs may bring in a partition's records.

        In a peer's diff, this node would ask for records without knowing their size. This includes
        a partition that the node drains, because it may be incoming again when the records arrive.
        """
        lacks_room = self.is_low or self.meter.has_shrunk_buffer
        return lacks_room and self._me not in self._ring.owners(partition)

    def _is_incoming(self, partition: int) -> bool:
        ring = self._ring
        return self._me in ring.next_owners(partition) and self._me not in ring.owners(partition)

    def sits_out(self, partition: int) -> bool:
        """Return whether this node must leave a partition's Raft log to the other owners.

        If they have no majority without it, it takes part, so that reads and deletes continue.
        """
        if not self.is_critical:
            return False
        owners = self._ring.owners(partition)
        return 2 * self._count_below(SpaceLevel.CRITICAL, owners) > len(owners)

    def lacks_quorum(self, members: tuple[int, ...], quorum: int) -> bool:
        """Return whether full disks leave fewer than ``quorum`` of these members for new data."""
        return (
            any(member in self.full_members for member in members)
            and self._count_below(SpaceLevel.FULL, members) < quorum
        )

    def lacks_machines(self, members: tuple[int, ...], owners: tuple[int, ...], w: int) -> bool:
        """Return whether full disks leave too few machines for a put, each of which counts once."""
        if not any(member in self.full_members for member in members):
            return False
        machines = self._ring.machines
        with_room = machines.count(self._below(SpaceLevel.FULL, members))
        return with_room < min(w, machines.spanned_by(owners))

    def _count_below(self, level: int, members: tuple[int, ...]) -> int:
        return len(self._below(level, members))

    def _below(self, level: int, members: tuple[int, ...]) -> list[int]:
        return [
            member
            for member in members
            if self.full_members.get(member, 0) < level
            and (member == self._me or self._env.reaches(member))
        ]

    def refusal_text(self, members: tuple[int, ...] = ()) -> str:
        """Return the error for a write that these members, or else this node, have no room for."""
        full = [member for member in members if member in self.full_members] or [self._me]
        names = ", ".join([node.name for node in self._ring.topology.members if node.id in full])
        return f"disk full on {names}. No space left for new data until you {REMEDIES}"
