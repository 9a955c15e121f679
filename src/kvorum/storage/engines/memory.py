"""The memory engine, for volatile nodes, the simulator and tests.

`DurableMemoryEngine` simulates a disk: the simulator keeps the object when a node crashes, and
records have checksums, so that tests can damage them.
"""

from itertools import islice
from typing import ClassVar, Final

from mypy_extensions import mypyc_attr

from kvorum.overrides import override
from kvorum.storage.engine import SCAN_BYTES, Capabilities, Engine, EngineStats, Ranges, Rows
from kvorum.storage.sorted_keys import KeyOrder

DURABLE = Capabilities("memory", durable=True, trusted=False, instant=True)
SAMPLE: Final = 1000  # records that the size of all is estimated from
VOLATILE = Capabilities("memory", durable=False, trusted=True, instant=True)


@mypyc_attr(allow_interpreted_subclasses=True)
class MemoryEngine(Engine):
    """A dict, with an order of its keys that only scans update."""

    __slots__ = ("_order", "records")
    capabilities: ClassVar = VOLATILE

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}  # open to fault injection; keys leave by `commit`
        self._order = KeyOrder(self.records)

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

    def keep_up(self) -> None:
        """Do now what the next scan would have to do if many keys were added."""
        self._order.keep_up()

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
        some = list(islice(records.values(), SAMPLE))  # counting all would block the event loop
        return EngineStats(len(records), sum(map(len, some)) * len(records) // len(some), 0)

    @override
    def close(self) -> None:
        """Do nothing: the contents live as long as the object."""


@mypyc_attr(allow_interpreted_subclasses=True)
class DurableMemoryEngine(MemoryEngine):
    """A memory engine that claims to be durable, for simulated disks."""

    __slots__ = ()
    capabilities: ClassVar = DURABLE
