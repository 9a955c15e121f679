"""The history of one key: its writes, their versions, and their acknowledged copies.

The dots of a key are numbered in the order of their creation, and a set of dots is a bit mask over
these numbers. The ``past`` of a dot is the mask of the dots in its writer's context. This
determines the live values of any record: they are the dots that the record covers, except those in
the past of another covered dot.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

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


@dataclass(slots=True, eq=False)
class AcknowledgedCopy:
    """One node's acknowledged copy of a write, and whether it still exists and is durable."""

    machine: "Machine"
    mint: "WrittenVersion"
    # Position in the write-ahead log of the current process, or -1 if an earlier process wrote it.
    position: int
    durable: bool
    taken_at: int
    alive: bool = True
    # Whether the machine ran without interruption from the write to the response.
    unbroken: bool = False


class WrittenVersion:
    """A version of a key: the dot that a coordinator created for a put, and its value."""

    __slots__ = ("dot", "encoded", "index", "member", "minted_at", "order", "past", "write")

    def __init__(
        self, dot: bytes, index: int, encoded: bytes, write: "Write", member: int, now: int
    ) -> None:
        self.dot = dot
        self.index = index
        self.encoded = encoded
        self.write = write
        self.member = member
        self.minted_at = now
        self.past = 0
        self.order = (Value(encoded).clock, dot)

    @property
    def bit(self) -> int:
        return 1 << self.index

    @property
    def without_data(self) -> bytes:
        """The encoded value without its data, as a node may store it after it has expired."""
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
    mints: list[WrittenVersion] = field(default_factory=list)
    copies: list[AcknowledgedCopy] = field(default_factory=list)
    text: str = ""

    def disks_of(self, w: int) -> int:
        """Return how many of ``w`` acks must confirm that the write is on disk."""
        return disk_acks_needed(self.durability, w)


class KeyHistory:
    """All versions that were written under one key, and which of them have been reaped."""

    __slots__ = (
        "_every_reap",
        "_reaps",
        "_undone_reaps",
        "acked",
        "key",
        "lww",
        "mints",
        "past_of_client",
        "reaped",
        "reaped_order",
        "reaped_records",
        "sibling_limit",
        "superseded",
    )  # fmt: skip

    def __init__(self, key: bytes, lww: bool) -> None:
        self.key = key
        self.lww = lww
        self.mints: list[WrittenVersion] = []
        self.acked: list[Write] = []
        self.superseded = 0  # Mask of the dots that were in the context of any write.
        # Upper bound on the number of siblings. It counts each client's first write, and each write
        # whose context lacked an earlier write of the same client.
        self.sibling_limit = 0
        # Mask of the dots that each client has written, by client name.
        self.past_of_client: dict[str, int] = {}
        # The pairs of a member and a record that the member has reaped.
        self.reaped_records: dict[tuple[int, bytes], None] = {}
        # Mask of the dots that an owner has reaped, and that must therefore never reappear.
        self.reaped = 0
        # For a last-write-wins key, the highest clock and dot that have been reaped.
        self.reaped_order = (0, b"")
        self._every_reap: list[tuple[int, int]] = []  # The time and the mask of every reap.
        # The reaps that are still recorded on the disk of some replica.
        self._reaps: list[tuple[int, int]] = []
        # The time and the mask of reaps that were undone by data loss.
        self._undone_reaps: list[tuple[int, int]] = []

    def reap(self, mask: int, now: int) -> None:
        self._every_reap.append((now, mask))
        self._reaps.append((now, mask))
        self.reaped |= mask

    def reaped_before(self, moment: int, behind: "Sequence[Machine]" = ()) -> int:
        """Return the mask of the dots that were reaped before a request began.

        ``behind`` are the lagging replicas that served the request. A reap is omitted if all of
        them have lost it with their disks.
        """
        reaped = 0
        for time, mask in self._reaps:
            is_lost = len(behind) > 0 and all(machine.has_forgotten(time) for machine in behind)
            if time <= moment and not is_lost:
                reaped |= mask
        return reaped

    def reaped_at(self, bit: int) -> int:
        """Return when this dot was last reaped; -1 if it never was."""
        return max((time for time, mask in self._reaps if mask & bit), default=-1)

    def reaped_since(self, moment: int) -> int:
        """Return the reaped dots that a response may lack, including reaps undone
        after ``moment``.
        """
        reaped = self.reaped
        for time, mask in self._undone_reaps:
            if time >= moment:
                reaped |= mask
        return reaped

    @property
    def brought_back(self) -> int:
        """The mask of the reaped dots that may exist again (see ``forget_reaps``).

        Such a value may appear as a sibling of the value that superseded it, because no record
        shows their causal order after the actor has been retired.
        """
        mask = 0
        for _, taken_back in self._undone_reaps:
            mask |= taken_back
        return mask

    def forget_reaps(self, owners: "list[Machine]", others: "list[Machine]", now: int) -> None:
        """Undo the reaps that are no longer recorded on any owner's disk.

        If all owners are restored from backups taken before a reap, the reaped values return.
        Restoring a later backup removes them again. ``others`` are the other nodes that hold the
        partition during a move. They still know of the reap, but cannot prevent the owners from
        bringing the values back.
        """
        known = 0
        for time, mask in self._every_reap:
            if any(not owner.has_forgotten(time) for owner in owners):
                known |= mask
        self._reaps = [
            (time, mask)
            for time, mask in self._every_reap
            if any(not machine.has_forgotten(time) for machine in owners + others)
        ]
        may_return = self.reaped & ~known
        self.reaped = self.reaped_before(FOREVER)
        if may_return:
            self._undone_reaps.append((now, may_return))

    def mask_of_record(self, record: bytes) -> int:
        """Return the dots that a record has seen, or for last-write-wins, all dots
        up to its value.
        """
        if not self.lww:
            return self.mask_of(dot_set_of(record))
        order = order_of(record)
        return sum(mint.bit for mint in self.mints if mint.order <= order)

    def mask_of(self, seen: DotSet) -> int:
        mask = 0
        for mint in self.mints:
            if seen.covers(mint.dot):
                mask |= 1 << mint.index
        return mask

    def expected(self, covered: int) -> int:
        """Return the covered dots that must be live, because no other covered dot
        supersedes them.
        """
        past = 0
        for mint in self.mints:
            if covered >> mint.index & 1:
                past |= mint.past
        return covered & ~past

    def names_of(self, mask: int) -> str:
        return ", ".join(
            f"{mint.write.text} ({mint.dot[6:8].hex()}.{int.from_bytes(mint.dot[8:12], 'big')}"
            f".{int.from_bytes(mint.dot[12:], 'big')})"
            for mint in self.mints
            if mask >> mint.index & 1
        )

    def held_before(self, started_at: int, replicas: tuple[int, ...]) -> Iterator[AcknowledgedCopy]:
        """Yield the copies that ``replicas`` acknowledged before a get began, which it must see."""
        for write in self.acked:
            if write.acked_at <= started_at:
                for copy in write.copies:
                    if (
                        copy.alive
                        and copy.machine.member in replicas
                        and copy.taken_at <= started_at
                    ):
                        yield copy
