"""The memory engine, for volatile nodes, the simulator and tests.

`DurableMemoryEngine` simulates a disk: the simulator keeps the object when a node crashes, and
records have checksums, so that tests can damage them.
"""

from itertools import islice
from typing import ClassVar, Final

from mypy_extensions import mypyc_attr

from kvorum.base.overrides import override
from kvorum.storage.engine import SCAN_BYTES, Capabilities, Engine, EngineStats, Ranges, Rows
from kvorum.storage.sorted_keys import SortedKeys

DURABLE = Capabilities("memory", durable=True, trusted=False, instant=True)
SIZE_SAMPLE_RECORDS: Final = 1000  # The number of records from which the total size is estimated.
VOLATILE = Capabilities("memory", durable=False, trusted=True, instant=True)


@mypyc_attr(allow_interpreted_subclasses=True)
class MemoryEngine(Engine):
    """An engine that stores records in a dict, and sorts the keys lazily for scans."""

    __slots__ = ("_order", "records")
    capabilities: ClassVar = VOLATILE

    def __init__(self) -> None:
        # Public so that tests can inject faults. Keys must be removed only through `commit`.
        self.records: dict[bytes, bytes] = {}
        self._order = SortedKeys(self.records)

    @override
    def get(self, key: bytes) -> bytes | None:
        return self.records.get(key)

    @override
    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        rows: list[tuple[bytes, bytes]] = []
        size = 0
        for key in self._order.between(lo, hi, limit, reverse):
            value = self.records[key]
            rows.append((key, value))
            size += len(value)
            if size > most_bytes:
                break
        return rows

    def sort_new_keys(self) -> None:
        """Sort new keys now if there are many, so that the next scan does not have to."""
        self._order.sort_new_keys()

    @override
    def commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        for lo, hi in drops:
            self._order.remove_between(lo, hi)
        if deletes:
            self._order.remove(deletes)
        self.records.update(puts)

    @override
    def stats(self) -> EngineStats:
        records = self.records
        if not records:
            return EngineStats(0, 0, 0)
        # Estimate the size from a sample, because measuring all records would block the event loop.
        sample = list(islice(records.values(), SIZE_SAMPLE_RECORDS))
        return EngineStats(len(records), sum(map(len, sample)) * len(records) // len(sample), 0)

    @override
    def close(self) -> None:
        """Do nothing, because the contents live as long as the object does."""


@mypyc_attr(allow_interpreted_subclasses=True)
class DurableMemoryEngine(MemoryEngine):
    """A memory engine that claims to be durable, for simulated disks."""

    __slots__ = ()
    capabilities: ClassVar = DURABLE
