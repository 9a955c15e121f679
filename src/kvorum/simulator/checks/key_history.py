"""What was written under each key, by whom, and which copies were acknowledged.

The dots of a key are numbered in the order of their creation, and a set of them is a bit mask over
these numbers. ``past`` of a dot is the mask of what its writer's context contained. It follows what
any record must show: of the dots that it covers, those in the past of no other.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from kvorum.model.quorum import disk_acks_needed
from kvorum.model.records.merge import as_tombstone, seen_of
from kvorum.model.records.record import Value, order_of
from kvorum.model.records.version_vector import Seen
from kvorum.simulator.plans.plan import TablePlan

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine

OPEN: Final = "open"
OK: Final = "ok"
REFUSED: Final = "refused"
UNKNOWN: Final = "unknown"
FOREVER: Final = 1 << 62


@dataclass(slots=True, eq=False)
class Copy:
    """One acknowledged copy of a write: whether it still exists, and whether it is durable."""

    machine: "Machine"
    mint: "Mint"
    position: int  # in the log of that run; -1: written by an earlier run
    durable: bool
    taken_at: int
    alive: bool = True
    unbroken: bool = False  # its machine has run from the write to the answer


class Mint:
    """One new dot."""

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
        """The value as a node may keep it once it has expired."""
        return as_tombstone(self.encoded) if Value(self.encoded).expiry else self.encoded


@dataclass(slots=True, eq=False)
class Write:
    """One put or delete of a client."""

    put_id: bytes
    client: str
    name: str  # of the key, as people read it
    table: TablePlan
    value: bytes
    tombstone: bool
    context: bytes
    read_first: bool
    w: int
    durability: int
    sloppy: bool  # fallbacks may count for it
    sent_at: int
    outcome: str = OPEN
    acked_at: int = -1
    key: bytes = b""
    mints: list[Mint] = field(default_factory=list)
    copies: list[Copy] = field(default_factory=list)
    text: str = ""

    def disks_of(self, w: int) -> int:
        """Return how many of ``w`` acks must be of disks."""
        return disk_acks_needed(self.durability, w)


class KeyHistory:
    """All that was written under one key."""

    __slots__ = (
        "_every_reap", "_forgotten", "_reaps", "acked", "key", "let_go", "loose", "lww", "mints",
        "past_of_client", "reaped", "reaped_order", "superseded",
    )  # fmt: skip

    def __init__(self, key: bytes, lww: bool) -> None:
        self.key = key
        self.lww = lww
        self.mints: list[Mint] = []
        self.acked: list[Write] = []
        self.superseded = 0  # every dot that some write's context claimed
        self.loose = 0  # dots whose writer's context lacked an earlier write of the same client
        self.past_of_client: dict[str, int] = {}  # client -> mask of its own dots
        self.let_go: dict[tuple[int, bytes], None] = {}  # (member, record that it let go of)
        self.reaped = 0  # dots that an owner has reaped, so that no copy may come back
        self.reaped_order = (0, b"")  # of an lww key: the highest reaped clock and dot
        self._every_reap: list[tuple[int, int]] = []  # when, and what was reaped then
        self._reaps: list[tuple[int, int]] = []  # of these, what some owner's disk knows of
        self._forgotten: list[tuple[int, int]] = []  # when, and which reaps were taken back then

    def reap(self, mask: int, now: int) -> None:
        self._every_reap.append((now, mask))
        self._reaps.append((now, mask))
        self.reaped |= mask

    def reaped_before(self, moment: int, behind: "Sequence[Machine]" = ()) -> int:
        """Return the dots reaped before a request began.

        Reaps that are lost with the disks of all who are ``behind``, and answered it, are left out.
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
        """Return the reaped dots that a request may lack, also if a reap was taken back since."""
        reaped = self.reaped
        for time, mask in self._forgotten:
            if time >= moment:
                reaped |= mask
        return reaped

    @property
    def brought_back(self) -> int:
        """Return the reaped dots that may exist again: see ``forget_reaps``.

        They may stand beside what superseded them: no record says that any more once the actor is
        retired.
        """
        mask = 0
        for _, taken_back in self._forgotten:
            mask |= taken_back
        return mask

    def forget_reaps(self, owners: "list[Machine]", others: "list[Machine]", now: int) -> None:
        """Take back the reaps that no owner's disk knows any more.

        Backups of all owners from before a reap bring back what it removed. A later backup,
        restored after that, removes it again. Others that have a copy while the partition moves
        still know what was reaped, but cannot keep the owners from bringing it back.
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
            self._forgotten.append((now, may_return))

    def mask_of_record(self, record: bytes) -> int:
        """Return the dots that a record has seen; of an lww record, all that lose to its value."""
        if not self.lww:
            return self.mask_of(seen_of(record))
        order = order_of(record)
        return sum(mint.bit for mint in self.mints if mint.order <= order)

    def mask_of(self, seen: Seen) -> int:
        mask = 0
        for mint in self.mints:
            if seen.covers(mint.dot):
                mask |= 1 << mint.index
        return mask

    def expected(self, covered: int) -> int:
        """Return which of the covered dots must be alive."""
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

    def held_before(self, started_at: int, replicas: tuple[int, ...]) -> Iterator[Copy]:
        """Return the copies acknowledged before a get began, which it must have seen."""
        for write in self.acked:
            if write.acked_at <= started_at:
                for copy in write.copies:
                    if (
                        copy.alive
                        and copy.machine.member in replicas
                        and copy.taken_at <= started_at
                    ):
                        yield copy
