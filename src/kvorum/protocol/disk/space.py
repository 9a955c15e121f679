"""Decides which writes a node accepts as its disk fills. ``storage/space.py`` measures the level.

Every writer that adds data calls ``DiskSpace.admit``, which applies the table ``REFUSED_FROM``.
Deletes, drops, expiry, Raft votes and changes of the cluster continue at every level, because the
reserve is kept for them. The log that is retained for backups gives way to all writes
(``wal_retention.py``). ``tests/tidy/test_disk_admission.py`` fails for a writer that does not ask.

A full node tells its peers, so that they refuse a write which cannot reach its quorum before they
store it. Such a write would otherwise have an unknown outcome, and would block a Raft log.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.protocol.disk.sharing import DiskSharing
from kvorum.protocol.environment import Environment
from kvorum.protocol.peers.features import PeerFeatures
from kvorum.storage.space import FLUSH_SPACE_FACTOR, STEP_DIVISOR, SpaceLevel, SpaceMeter
from kvorum.storage.store import Store
from kvorum.wire.messages.disk_space import SpaceNotice

NOTICE_INTERVALS: Final = 4  # For how many probe intervals a notice is valid.
REMEDIES: Final = "delete keys, let them expire, drop a table, add nodes or enlarge the disks"


class Write(Enum):
    """The kinds of write that need disk space."""

    MOVE = auto()  # The records and the stored changes of a partition that moves to this node.
    COPYING_CONVERSION = auto()  # A conversion whose old rows keep their space until a compaction.
    CONVERSION = auto()  # A conversion of the layout that reuses the space of the moved rows.
    CLIENT = auto()  # A value that this node stores as the coordinator of a put.
    HINT = auto()
    RUN = auto()  # The records of a restore or a repair in bulk. They may still fit one by one.
    RECEIPT = auto()  # A value in an internal table, without which a consumer cannot read.
    REPLICA = auto()  # A record that another node has accepted, from a put, a hint or a repair.
    RAFT = auto()  # The entries of a Raft log.


# The first level at which each kind is refused. At any level, a write is also refused if there is
# no space to flush it.
REFUSED_FROM: Final = {
    Write.MOVE: SpaceLevel.LOW,
    Write.COPYING_CONVERSION: SpaceLevel.LOW,
    Write.CONVERSION: SpaceLevel.FULL,
    Write.CLIENT: SpaceLevel.FULL,
    Write.HINT: SpaceLevel.FULL,
    Write.RUN: SpaceLevel.FULL,
    Write.RECEIPT: SpaceLevel.CRITICAL,
    Write.REPLICA: SpaceLevel.CRITICAL,
    Write.RAFT: SpaceLevel.CRITICAL,
}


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
        self._store = store
        self._ring = ring
        self._me = me
        self._notice_us = NOTICE_INTERVALS * config.probe_interval_ms * 1000
        self.meter = SpaceMeter(store.buffer, env.free_disk_space, config.disk_reserve_bytes)
        self.sharing = DiskSharing(env, ring, me, self.meter, peer_features)
        self._data_bytes: Callable[[], int | None] = lambda: None
        # The level of each member whose disk is full. This node can be one of these members.
        self.full_members: dict[int, int] = {}
        self._valid_until: dict[int, int] = {}
        # The bytes that may be admitted without a look at the meter, while space is ample.
        self._credit = 0

    def start(self, data_bytes: Callable[[], int | None]) -> None:
        """Begin to measure. ``data_bytes`` returns the size of all records, if it is known."""
        self._data_bytes = data_bytes
        self._measure()

    # Measuring.

    def on_converted(self, size: int) -> None:
        """Count the bytes that a conversion has written to the engine, past the write buffer."""
        self.meter.converted_bytes += size
        self._credit -= size

    def on_probe_interval(self) -> None:
        self.meter.on_probe_interval()
        self._measure()
        self.sharing.on_probe_interval()
        if self._me in self.full_members:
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
        is_ample = meter.level is SpaceLevel.AMPLE and not meter.has_shrunk_buffer
        step = meter.reserve // STEP_DIVISOR or meter.record_bytes_max
        self._credit = min(step, meter.record_bytes_max) if is_ample else 0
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

    # Admission.

    def admit(self, kind: Write, size: int) -> bool:
        """Return whether a write of ``size`` bytes may be stored. Call it just before the write.

        Its bytes then count against the room, so that the next write cannot get the same space.
        """
        self._credit -= size
        if self._credit > 0:
            return True
        meter = self.meter
        if meter.is_outdated:
            self._measure()
        size_max = meter.record_bytes_max
        if kind is Write.RAFT:
            # A refused entry can block its log, so it may take the space for compactions too.
            size_max += meter.usage.claimed // FLUSH_SPACE_FACTOR
        return size <= size_max and not self.refuses(kind) and self._store.writable

    def refuses(self, kind: Write) -> bool:
        """Return whether the last measurement rules out a kind of write, whatever its size."""
        return self.meter.level >= REFUSED_FROM[kind]

    def pauses(self, partition: int) -> bool:
        """Return whether the transfer of a partition to this node must wait for space.

        The node still receives the partition's new writes, because their quorums may depend on it.
        """
        ring = self._ring
        return (
            self.refuses(Write.MOVE)
            and self._me in ring.next_owners(partition)
            and self._me not in ring.owners(partition)
        )

    def fetches_itself(self, partition: int) -> bool:
        """Return whether only this node's own Merkle diffs may bring in a partition's records.

        In a peer's diff, this node would ask for records without knowing their size. This includes
        a partition that the node drains, because it may be incoming again when the records arrive.
        """
        lacks_room = self.refuses(Write.MOVE) or self.meter.has_shrunk_buffer
        return lacks_room and self._me not in self._ring.owners(partition)

    # The space of other members.

    def others_have_majority(self, partition: int) -> bool:
        """Return whether a partition's Raft log can do without this node's disk.

        If it cannot, the node stores entries at any level, so that reads and deletes continue.
        """
        owners = self._ring.owners(partition)
        others = [one for one in self._accepting(Write.RAFT, owners) if one != self._me]
        return 2 * len(others) > len(owners)

    def lacks_quorum(self, members: tuple[int, ...], w: int, owners: tuple[int, ...] = ()) -> bool:
        """Return whether full disks leave fewer than ``w`` of these members for new data.

        Those members must also run on ``w`` machines, as far as the ``owners`` span that many.
        """
        if not any(member in self.full_members for member in members):
            return False
        machines, with_room = self._ring.machines, self._accepting(Write.CLIENT, members)
        return len(with_room) < w or machines.count(with_room) < min(w, machines.spanned_by(owners))

    def _accepting(self, kind: Write, members: tuple[int, ...]) -> list[int]:
        return [
            member
            for member in members
            if self.full_members.get(member, 0) < REFUSED_FROM[kind]
            and (member == self._me or self._env.reaches(member))
        ]

    def refusal_text(self, members: tuple[int, ...] = ()) -> str:
        """Return the error for a write that these members, or else this node, have no room for."""
        full = [member for member in members if member in self.full_members] or [self._me]
        names = ", ".join([node.name for node in self._ring.topology.members if node.id in full])
        if full[0] in self.full_members:
            return f"disk full on {names}. No space left for new data until you {REMEDIES}"
        buffer = self._store.buffer
        is_flushing = buffer.wants_freeze or buffer.frozen is not None
        advice = "a flush has finished; try again" if is_flushing else f"you {REMEDIES}"
        text = f"disk full on {names}. No space left for a record of this size until {advice}"
        return str(buffer.refusal or text)
