"""Decides which writes a node accepts as its disk fills. ``storage/space.py`` measures the level.

Every writer that adds data calls ``DiskSpace.admit``, which applies the table ``REFUSED_FROM``.
Deletes, drops, expiry, Raft votes and changes of the cluster continue at every level, because the
reserve is kept for them. The log that is retained for backups gives way to all writes
(``wal_retention.py``). ``tests/tidy/test_disk_admission.py`` fails for a writer that does not ask.

A full node tells its peers, so that they refuse a write which cannot reach its quorum before they
store it. Such a write would otherwise have an unknown outcome, and would block a Raft log.
A nearly full node also announces the largest Raft write that it has room for. It must store every
entry of a log whose majority depends on it, so only the leader can protect its disk.

A node whose compaction will make room counts as full only for moments (``storage/write_pace.py``).
It refuses the same writes, but with a text that makes clients wait, and reports no full disk.
"""

from collections.abc import Callable
from enum import IntEnum, auto
from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.base.probes import probe
from kvorum.errors import WAITING_FOR_FLUSH
from kvorum.model.cluster.ring import Ring
from kvorum.protocol.disk.sharing import DiskSharing
from kvorum.protocol.environment import Environment
from kvorum.protocol.peers.features import PeerFeatures
from kvorum.storage.engine import StorageError
from kvorum.storage.space import FLUSH_SPACE_FACTOR, STEP_DIVISOR, SpaceLevel, SpaceMeter
from kvorum.storage.store import Store
from kvorum.storage.write_buffer import FlushTooSlow
from kvorum.wire.messages.disk_space import SpaceNotice

NOTICE_INTERVALS: Final = 4  # For how many probe intervals a notice is valid.
REMEDIES: Final = "delete keys, let them expire, drop a table, add nodes or enlarge the disks"


class Write(IntEnum):
    """The kinds of write that need disk space. They are integers because those hash faster."""

    MOVE = auto()  # The records and the stored changes of a partition that moves to this node.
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
        self._compacting: set[int] = set()  # Those of them that are full only until a compaction.
        # The notices of the peers that have announced a limit for Raft writes.
        self.limited_peers: dict[int, SpaceNotice] = {}
        # The bytes that this node has accepted as a leader since each of those notices.
        self._promised: dict[int, int] = {}
        # A limit is announced if a leader could reach it with a full write buffer and one value.
        self._announced_below = config.overlay_bytes_max + 2 * config.value_bytes_max
        self._has_announced_limit = False
        self._valid_until: dict[int, int] = {}
        # The bytes that may be admitted without a look at the meter, while space is ample.
        self._credit = 0

    def start(self, data_bytes: Callable[[], int | None]) -> None:
        """Begin to measure. ``data_bytes`` returns the size of all records, if it is known."""
        self._data_bytes = data_bytes
        self.measure()

    # Measuring.

    def on_probe_interval(self) -> None:
        self.meter.on_probe_interval()
        self.measure()
        self.sharing.on_probe_interval()
        if self._me in self.full_members or self._has_limit or self._has_announced_limit:
            self._notify_peers()
        for member in [peer for peer, end in self._valid_until.items() if end <= self._env.now]:
            del self._valid_until[member]
            self.limited_peers.pop(member, None)
            self._set_level(member, SpaceLevel.AMPLE, False)

    def on_control_open(self, member: int) -> None:
        """Announce a limit at once, because the member can accept a write before the next probe."""
        if self._has_limit:
            self._has_announced_limit = True
            self._env.send(member, self._notice())

    def on_notice(self, member: int, notice: SpaceNotice) -> None:
        self._valid_until[member] = self._env.now + notice.valid_us
        self._set_level(member, notice.level, notice.is_compacting)
        self._promised.pop(member, 0)
        if notice.raft_bytes_max is None:
            self.limited_peers.pop(member, None)
        else:
            self.limited_peers[member] = notice

    def measure(self) -> None:
        meter = self.meter
        level, lasting_level = meter.level, meter.lasting_level
        meter.measure(self._data_bytes())
        is_limited = meter.has_shrunk_buffer or meter.pace.is_active
        is_ample = meter.level is SpaceLevel.AMPLE and not is_limited
        step = meter.reserve // STEP_DIVISOR or meter.record_bytes_max
        self._credit = min(step, meter.record_bytes_max) if is_ample else 0
        if meter.level != level or meter.lasting_level != lasting_level:
            self._set_level(self._me, meter.level, not self.is_full)
            if meter.lasting_level != lasting_level:
                state = meter.lasting_level.name.lower()
                self._env.report("disk_space", state=state, room_bytes=meter.room)
            if max(level, meter.level) >= SpaceLevel.FULL:
                self._notify_peers()

    @property
    def is_full(self) -> bool:
        """Whether this node refuses new data, and no compaction will change that."""
        return self.meter.lasting_level >= SpaceLevel.FULL

    def _set_level(self, member: int, level: int, is_compacting: bool) -> None:
        self._compacting.discard(member)
        if level < SpaceLevel.FULL:
            self.full_members.pop(member, 0)
            return
        self.full_members[member] = level
        if is_compacting:
            self._compacting.add(member)

    def _notify_peers(self) -> None:
        self._has_announced_limit = self._has_limit
        notice = self._notice()
        for link in self._env.permanent_links:
            self._env.send(link.peer, notice)

    def _notice(self) -> SpaceNotice:
        limit = self._size_max(Write.RAFT) if self._has_limit else None
        meter, is_compacting = self.meter, self._me in self._compacting
        # A peer's record cannot cause a compaction here, so it waits only for one that is due.
        expected = self._flushing_bytes + (self._compacting_bytes if meter.needs_room else 0)
        return SpaceNotice(meter.level.value, self._notice_us, limit, expected, is_compacting)

    @property
    def _has_limit(self) -> bool:
        return self._size_max(Write.RAFT) < self._announced_below

    @property
    def _flushing_bytes(self) -> int:
        """The size of the write buffer if a flush is running or due. It is 0 if flushes fail."""
        buffer = self._store.buffer
        is_flushing = buffer.wants_freeze or buffer.frozen is not None
        return buffer.bytes if is_flushing and buffer.flush_error is None else 0

    @property
    def _compacting_bytes(self) -> int:
        """By how much a compaction would raise the size of the largest record that fits."""
        return self.meter.recoverable // FLUSH_SPACE_FACTOR

    # Admission.

    def admit(self, kind: Write, size: int) -> bool:
        """Return whether a write of ``size`` bytes may be stored. Call it just before the write.

        Its bytes then count against the room, so that the next write cannot get the same space.
        """
        self._credit -= size
        if self._credit > 0:
            return True
        if self.meter.is_outdated:
            self.measure()
        excess = size - self._size_max(kind)
        if excess > 0 and self._flushing_bytes < excess <= self._expected_bytes:
            self.meter.await_compaction()
        if self.refuses(kind) or not self._store.writable:
            return False
        if excess > 0:
            probe("space.write_exceeds_room")
            return False
        self.meter.pace.allowance -= size
        return True

    @property
    def _expected_bytes(self) -> int:
        return self._flushing_bytes + self._compacting_bytes

    def _size_max(self, kind: Write) -> int:
        meter = self.meter
        size_max = meter.record_bytes_max
        if kind is Write.RAFT:
            # A refused entry can block its log, so it may take the space for compactions too.
            size_max += meter.usage.claimed // FLUSH_SPACE_FACTOR
        return size_max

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
        if not lacks_room or self._me in self._ring.owners(partition):
            return False
        if self._me not in self._ring.next_owners(partition):
            probe("space.draining_node_lacks_room")
        return True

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

    def reserve_on_majority(self, owners: tuple[int, ...], size: int) -> str:
        """Count a Raft write against the followers' limits, or return the error that refuses it.

        The write is refused if those limits leave it without a majority of the reachable owners.
        """
        accepting, majority = self._accepting(Write.RAFT, owners), len(owners) // 2 + 1
        short: list[int] = []
        lasting = 0  # The number of followers for which the write is too large even after a flush.
        for member in accepting:
            notice = self.limited_peers.get(member)
            limit = None if notice is None else notice.raft_bytes_max
            if notice is None or limit is None or size <= limit - self._promised.get(member, 0):
                continue
            short.append(member)
            lasting += int(size > limit + notice.flushing_bytes)
        if short and len(accepting) - len(short) < majority:
            return self._too_large_text(short, len(accepting) - lasting >= majority)
        for member in accepting:
            if member in self.limited_peers and member not in short:
                self._promised[member] = self._promised.get(member, 0) + size
        return ""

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
        if compacting := [member for member in full if member in self._compacting]:
            return self._too_large_text(compacting, True)
        if full[0] in self.full_members:
            names = self._names(full)
            return f"disk full on {names}. No space left for new data until you {REMEDIES}"
        return self.own_refusal_text(Write.CLIENT, 0)

    def own_refusal_text(self, kind: Write, size: int) -> str:
        """Return the error for a write that ``admit`` has refused."""
        if self._me in self.full_members:
            return self.refusal_text()
        expected = self._expected_bytes
        may_fit_soon = expected > 0 and size <= self._size_max(kind) + expected
        if refusal := self._store.refusal:
            return self.store_refusal_text(refusal)
        return self._too_large_text([self._me], may_fit_soon)

    def store_refusal_text(self, refusal: StorageError) -> str:
        """Return the error for a write that the store itself has refused."""
        return self._too_large_text([self._me], True) if self.is_brief(refusal) else str(refusal)

    def is_brief(self, refusal: StorageError | None) -> bool:
        """Return whether the write buffer is full only because the disk has made it small."""
        return isinstance(refusal, FlushTooSlow) and self.meter.has_shrunk_buffer

    def _too_large_text(self, members: list[int], may_fit_soon: bool) -> str:
        names = self._names(members)
        if may_fit_soon:
            return f"no room on {names} until a compaction has advanced or {WAITING_FOR_FLUSH}"
        return f"disk full on {names}. No space left for a record of this size until you {REMEDIES}"

    def _names(self, members: list[int]) -> str:
        return ", ".join([node.name for node in self._ring.topology.members if node.id in members])
