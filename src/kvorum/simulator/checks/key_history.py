"""The history of one key: its writes, their versions, and their acknowledged copies.

The dots of a key are numbered in the order of their creation, and a set of dots is a bit mask over
these numbers. The ``past`` of a dot is the mask of the dots in its writer's context. This
determines the live values of any record: they are the dots that the record covers, except those in
the past of another covered dot.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from kvorum.base.probes import probe
from kvorum.model.quorum import disk_acks_needed
from kvorum.model.records.merge import as_tombstone, dot_set_of
from kvorum.model.records.record import Value, order_of
from kvorum.model.records.version_vector import DotSet
from kvorum.simulator.plans.plan import TablePlan

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine

OPEN: Final = "open"
OK: Final = "ok"
REFUSED: Final = "refused"
UNKNOWN: Final = "unknown"
FOREVER: Final = 1 << 62


def _lacks(machine: "Machine", written_at: int) -> bool:
    return machine.world.ledger.lacks(machine, written_at)


@dataclass(slots=True, eq=False)
class AcknowledgedCopy:
    """One node's acknowledged copy of a write, and whether it still exists and is durable."""

    machine: "Machine"
    version: "WrittenVersion"
    # The write's position in the node's write-ahead log, or -1 if the node has restarted since the
    # write.
    position: int
    durable: bool
    taken_at: int
    alive: bool = True
    # Whether the machine ran without interruption from the write to the response.
    unbroken: bool = False
    # Whether the node is known to have had the write in its own replica, and not only in a hint.
    was_in_replica: bool = False


class WrittenVersion:
    """A version of a key: a put's value, and the dot (write id) that the coordinator gave it."""

    __slots__ = ("created_at", "dot", "encoded", "index", "member", "order", "past", "write")

    def __init__(
        self, dot: bytes, index: int, encoded: bytes, write: "Write", member: int, now: int
    ) -> None:
        self.dot = dot
        self.index = index
        self.encoded = encoded
        self.write = write
        self.member = member
        self.created_at = now
        self.past = 0
        self.order = (Value(encoded).clock, dot)

    @property
    def bit(self) -> int:
        return 1 << self.index

    @property
    def without_data(self) -> bytes:
        """The encoded value without its data, which is how a node can store an expired value."""
        return as_tombstone(self.encoded) if Value(self.encoded).expiry else self.encoded


@dataclass(slots=True, eq=False)
class Write:
    """A put or delete that a client has sent."""

    put_id: bytes
    client: str
    name: str  # The human-readable name of the key, including its table.
    table: TablePlan
    value: bytes
    tombstone: bool
    context: bytes
    read_first: bool
    w: int
    durability: int
    sloppy: bool  # Whether fallback nodes may count toward the write quorum.
    sent_at: int
    outcome: str = OPEN
    acked_at: int = -1
    key: bytes = b""
    versions: list[WrittenVersion] = field(default_factory=list)
    copies: list[AcknowledgedCopy] = field(default_factory=list)
    text: str = ""
    retry: bool | None = None  # The caller's option of that name.
    # Whether a majority of the owners has acknowledged it, with at least the default durability.
    is_firm: bool = False

    @property
    def can_lose(self) -> bool:
        """Whether this is a last-write-wins delete that leaves a value which it has not seen."""
        return self.table.lww and self.tombstone and bool(self.context)

    def precedes(self, other: "Write") -> bool:
        """Return whether this write was acknowledged before ``other`` began."""
        return 0 <= self.acked_at <= other.sent_at

    def disks_of(self, w: int) -> int:
        """Return how many of ``w`` acks must confirm that the write is on disk."""
        return disk_acks_needed(self.durability, w)


class KeyHistory:
    """All versions that were written under one key, and which of them were removed for good."""

    __slots__ = (
        "_every_reap",
        "_reaps",
        "_undone_reaps",
        "acked",
        "key",
        "lww",
        "past_of_client",
        "reaped",
        "reaped_order",
        "reaped_records",
        "sibling_limit",
        "superseded",
        "versions",
    )  # fmt: skip

    def __init__(self, key: bytes, lww: bool) -> None:
        self.key = key
        self.lww = lww
        self.versions: list[WrittenVersion] = []
        self.acked: list[Write] = []
        # Bit mask of the writes that have been replaced. A write is replaced when it is in the
        # causal context of a later write.
        self.superseded = 0
        # Upper bound on the number of siblings. It counts each client's first write, and each write
        # whose context lacked an earlier write of the same client.
        self.sibling_limit = 0
        # Bit mask of the writes that each client has made, by client name.
        self.past_of_client: dict[str, int] = {}
        # The records that were reaped (removed for good after a delete), each with the member that
        # removed it.
        self.reaped_records: dict[tuple[int, bytes], None] = {}
        # Bit mask of the writes that an owner has reaped (removed with their tombstones). They must
        # never reappear.
        self.reaped = 0
        # For a last-write-wins key: the timestamp and dot of the latest write whose record was
        # removed for good.
        self.reaped_order = (0, b"")
        # Every tombstone removal, as its time and the bit mask of the removed writes.
        self._every_reap: list[tuple[int, int]] = []
        # The tombstone removals that are still recorded on the disk of at least one replica.
        self._reaps: list[tuple[int, int]] = []
        # The tombstone removals that were undone by data loss, each as a time and the bit mask of
        # the removed writes.
        self._undone_reaps: list[tuple[int, int]] = []

    def reap(self, mask: int, now: int) -> None:
        self._every_reap.append((now, mask))
        self._reaps.append((now, mask))
        self.reaped |= mask

    def reaped_before(self, moment: int, behind: "Sequence[Machine]" = ()) -> int:
        """Return the bit mask of the writes whose tombstones were removed before ``moment``.

        ``behind`` has the out-of-date replicas that served a request which began at ``moment``. A
        removal is left out if all of these replicas have lost the disk data that recorded it.
        """
        reaped = 0
        for time, mask in self._reaps:
            is_lost = len(behind) > 0 and all(_lacks(machine, time) for machine in behind)
            if time <= moment and not is_lost:
                reaped |= mask
        return reaped

    def reaped_at(self, bit: int) -> int:
        """Return when this write was last removed with its tombstone, or -1 if it never was."""
        return max((time for time, mask in self._reaps if mask & bit), default=-1)

    def reaped_since(self, moment: int) -> int:
        """Return the bit mask of the deleted writes that a response is allowed to lack.

        These are the writes that were removed for good together with their tombstones. A removal
        also counts if data loss undid it after ``moment``.
        """
        reaped = self.reaped
        for time, mask in self._undone_reaps:
            if time >= moment:
                reaped |= mask
        return reaped

    @property
    def brought_back(self) -> int:
        """Bit mask of the removed writes that can reappear after a restore from old backups.

        See ``forget_reaps``. Such a value can appear as a sibling of the value that replaced it,
        because the version vector entry that showed which came first has been removed.
        """
        mask = 0
        for _, taken_back in self._undone_reaps:
            mask |= taken_back
        return mask

    def forget_reaps(self, owners: "list[Machine]", others: "list[Machine]", now: int) -> None:
        """Undo the tombstone removals that are no longer recorded on any owner's disk.

        If all owners are restored from backups taken before a removal, the removed values return.
        Restoring a later backup removes the values again. ``others`` are the additional nodes that
        hold the partition during a move. Those nodes still know of the removal, but cannot prevent
        the owners from bringing the values back.
        """
        known = 0
        for time, mask in self._every_reap:
            if any(not _lacks(owner, time) for owner in owners):
                known |= mask
        self._reaps = [
            (time, mask)
            for time, mask in self._every_reap
            if any(not _lacks(machine, time) for machine in owners + others)
        ]
        may_return = self.reaped & ~known
        if self.reaped_before(FOREVER) & ~self.reaped:
            probe("checker.reap_redone")
        self.reaped = self.reaped_before(FOREVER)
        if may_return:
            probe("checker.reap_undone")
            self._undone_reaps.append((now, may_return))

    def mask_of_record(self, record: bytes) -> int:
        """Return the bit mask of the writes that a record has seen.

        A last-write-wins record has seen all writes up to the one that it holds.
        """
        if not self.lww:
            return self.mask_of(dot_set_of(record))
        order = order_of(record)
        return sum(version.bit for version in self.versions if version.order <= order)

    def mask_of(self, seen: DotSet) -> int:
        mask = 0
        for version in self.versions:
            if seen.covers(version.dot):
                mask |= 1 << version.index
        return mask

    def expected(self, covered: int) -> int:
        """Return the writes that a record must hold if it has seen the writes in ``covered``.

        These are the writes that no other write in ``covered`` replaces. Both sets are bit masks.
        """
        past = 0
        for version in self.versions:
            if covered >> version.index & 1:
                past |= version.past
        return covered & ~past

    def possibly_deleted(self, wall: int) -> int:
        """Return the bit mask of the writes that a delete, or an expiry by ``wall``, may hide."""
        ended = [
            version
            for version in self.versions
            if version.write.tombstone or 0 < Value(version.encoded).expiry <= wall
        ]
        if not ended:
            return 0
        if self.lww:
            last = max(version.order for version in ended)
            return sum(version.bit for version in self.versions if version.order <= last)
        return self.superseded | self.reaped | sum(version.bit for version in ended)

    def names_of(self, mask: int) -> str:
        return ", ".join(
            f"{version.write.text} "
            f"({version.dot[6:8].hex()}.{int.from_bytes(version.dot[8:12], 'big')}"
            f".{int.from_bytes(version.dot[12:], 'big')})"
            for version in self.versions
            if mask >> version.index & 1
        )

    def held_before(self, started_at: int, replicas: tuple[int, ...]) -> Iterator[AcknowledgedCopy]:
        """Yield the writes that ``replicas`` acknowledged before a get began.

        A get that reads these replicas must see all of them.
        """
        for write in self.acked:
            if write.acked_at <= started_at:
                for copy in write.copies:
                    if (
                        copy.alive
                        and copy.machine.member in replicas
                        and copy.taken_at <= started_at
                    ):
                        yield copy
