"""The storage engine of a simulated machine, and the ways in which it can fail or lie."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, ClassVar, Final

from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.model.keyspace import (
    BEYOND_HINTS,
    KEY_SUMMARY,
    SPACE_BY_TABLE,
    SPACE_LOG,
    SPACE_RECORDS,
)
from kvorum.protocol.replicas.record_summary import STALE_LEAVES
from kvorum.storage.engine import SCAN_BYTES, EngineDamaged, EngineFull, EngineStats, Ranges, Rows
from kvorum.storage.engines.memory import DURABLE, DurableMemoryEngine
from kvorum.storage.stored_keys import engine_key_of

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine

# The summary's flags of stale leaves take 64 KiB on a disk of any size. They take no simulated
# space, because the simulated reserve is only an eighth of the smallest real one.
_STALE_FLAGS: Final = KEY_SUMMARY + b"/" + STALE_LEAVES


def _size_of(rows: Iterable[tuple[bytes, bytes]]) -> int:
    return sum(len(key) + len(value) for key, value in rows if not key.startswith(_STALE_FLAGS))


def key_of_place(place: bytes) -> bytes:
    """Return the engine key of the row that an engine holds under a key."""
    return engine_key_of(place) if place.startswith(SPACE_BY_TABLE) else place


class SimulatedEngine(DurableMemoryEngine):
    """An engine whose contents survive a crash, and that can be full, unavailable or damaged.

    Like the default engine, it has checksums for its own structure. The other capabilities of that
    engine concern threads and files, which only the driver of a real node uses.

    Its attributes have the keys that the layout has chosen (``storage/layout.py``), which this
    module calls *places*.
    """

    capabilities: ClassVar = DURABLE._replace(checksummed=True)

    def __init__(self, machine: "Machine") -> None:
        super().__init__()
        self._machine = machine
        self.full = False
        # What reads return instead of the truth in ``records``, until the key is written again.
        self.wrong_rows: dict[bytes, bytes | None] = {}
        self._formerly_wrong: dict[bytes, bytes | None] = {}
        self.unreadable: Ranges = []
        self._summary_rows: dict[bytes, bytes] = {}  # All that a limited disk has ever held.
        # The previous value of each key, if the plan has a fault that brings such values back.
        self.replaced_rows: dict[bytes, bytes] = {}
        self._keeps_replaced = any(fault.kind == "old_rows" for fault in machine.world.plan.faults)

    @property
    def is_damaged(self) -> bool:
        return bool(self.wrong_rows or self.unreadable)

    @property
    def unreadable_rows(self) -> list[bytes]:
        """The places of the stored rows that cannot be read."""
        return [place for place in self.records if self._is_unreadable(place, place + b"\0")]

    def misdirect(self, place: bytes, row: bytes | None) -> None:
        """Damage the structure that leads to a row, so that it leads to ``row`` or to nothing.

        An engine with checksums notices that, and fails the reads instead.
        """
        if self.capabilities.checksummed:
            self.unreadable.append((place, place + b"\0"))
        else:
            self.wrong_rows[place] = row

    def has_damaged(self, lo: bytes, hi: bytes) -> bool:
        """Return whether a fault has ever struck a row whose engine key is in a range."""
        places = [*self.wrong_rows, *self._formerly_wrong, *self.unreadable_rows]
        return self._is_unreadable(lo, hi) or any(lo <= key_of_place(one) < hi for one in places)

    def forget_hidden_rows(self) -> None:
        """Make the loss of the hidden rows final, because the node has had its chance to see it.

        A flush drops only the rows that a scan finds, so such a row would otherwise stay in
        ``records``, where the checkers would take it for a row that the node still has.
        """
        keys = [key for key, row in self.wrong_rows.items() if row is None]
        for key in keys:
            probe("simulator.hidden_row_forgotten")
            self._formerly_wrong[key] = self.wrong_rows.pop(key)
        super().commit([], keys, [])

    @override
    def get(self, key: bytes) -> bytes | None:
        if SPACE_RECORDS <= key < BEYOND_HINTS or key.startswith(SPACE_BY_TABLE):
            self._may_be_unavailable()
        if self.unreadable:
            self._check_readable(key, key + b"\0")
        return self.wrong_rows.get(key, super().get(key))

    @override
    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        if lo.startswith(SPACE_LOG):
            self._may_be_unavailable()
        if not self.is_damaged:
            return super().scan(lo, hi, limit, reverse, most_bytes)
        # One more row shows where the scan stops. Like a real engine, it meets no damage beyond.
        found: dict[bytes, bytes | None] = dict(
            super().scan(lo, hi, limit + len(self.wrong_rows) + 1, reverse, 1 << 40)
        )
        found.update((key, value) for key, value in self.wrong_rows.items() if lo <= key < hi)
        rows: Rows = []
        for key in sorted(found, reverse=reverse):
            if len(rows) >= limit or most_bytes < 0:
                lo, hi = (key + b"\0", hi) if reverse else (lo, key)
                break
            if value := found[key]:
                rows.append((key, value))
                most_bytes -= len(value)
        self._check_readable(lo, hi)
        return rows

    def _is_unreadable(self, lo: bytes, hi: bytes) -> bool:
        return any(max(lo, low) < min(hi, high) for low, high in self.unreadable)

    def _check_readable(self, lo: bytes, hi: bytes) -> None:
        if self._is_unreadable(lo, hi):
            raise EngineDamaged("a block of the engine has a wrong checksum")

    def _may_be_unavailable(self) -> None:
        machine = self._machine
        process = machine.process
        if (
            process is not None
            and not process.is_being_inspected
            and machine.faults.hit("engine.comes_back")
        ):
            raise EngineFull("")

    @override
    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        if self.full:
            raise EngineFull("the engine is out of space")
        if self._keeps_replaced or self.wrong_rows:
            dropped = [key for lo, hi in drops for key in self.wrong_rows if lo <= key < hi]
            for key in (*dropped, *deletes, *dict(puts)):
                if key in self.wrong_rows:
                    # A hidden row never comes back. The node has not seen it being replaced, so
                    # the two faults would cancel out in the Merkle tree, and no scrub could tell.
                    self._formerly_wrong[key] = self.wrong_rows.pop(key)
                elif key in self.records:
                    self.replaced_rows[key] = self.records[key]
        disk = self._machine.disk
        # Like a real engine, this one writes the new records before it frees the old ones.
        # The summary is an exception, because it does not scale down with the reserve either. Each
        # of its rows keeps its space, even while the row is deleted.
        added = (row for row in puts if row[0] not in self._summary_rows)
        if disk.capacity and not disk.check_capacity(_size_of(added)):
            raise EngineFull("No space left on device")
        super().commit(drops, deletes, puts)
        if disk.capacity:
            self._summary_rows.update(row for row in puts if row[0].startswith(KEY_SUMMARY))
            disk.engine_bytes = _size_of((self._summary_rows | self.records).items())

    @override
    def stats(self) -> EngineStats:
        disk = self._machine.disk
        return (
            EngineStats(len(self.records), disk.engine_bytes, 0)
            if disk.capacity
            else super().stats()
        )


class EngineWithoutChecksums(SimulatedEngine):
    """An engine such as LMDB or SQLite, in which damage can hide a row or bring an old one back."""

    capabilities: ClassVar = DURABLE
