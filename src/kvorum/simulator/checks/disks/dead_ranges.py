"""Checks that a Raft leader never exempts a live record from the checks of its reads.

- ``dead range``: a node has accepted a range as confirmed, although it contains a live record.

Scans skip such a range without asking any disk, so they would omit the record for as long as the
node runs. A client sees that only if it happens to scan the range, so this checker compares each
new range with the true records, including those that a damaged engine hides.
"""

from typing import TYPE_CHECKING

from kvorum.base.overrides import override
from kvorum.model.key_hashing import SPACE_RECORDS, table_id_of
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import partition_key_of, record_offset
from kvorum.simulator.observer import SimulationObserver

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process


class DeadRangeChecker(SimulationObserver):
    """Checks the confirmed dead ranges of all nodes (``protocol/replicas/dead_ranges.py``)."""

    def __init__(self) -> None:
        # By table id, the engine keys that any node has ever stored.
        self._keys: dict[bytes, dict[bytes, None]] = {}
        # By node name, the ranges that it had at the end of its last event loop iteration.
        self._checked: dict[str, list[tuple[bytes, bytes, bytes, int]]] = {}

    @override
    def watch(self, process: "Process") -> None:
        put = process.store.put

        def watched(key: bytes, stored: bytes) -> None:
            put(key, stored)
            if key.startswith(SPACE_RECORDS):
                self._keys.setdefault(table_id_of(key), {})[key] = None

        process.store.put = watched

    @override
    def on_turn(self, process: "Process", buffered_before: int) -> None:
        name, ranges = (
            process.machine.name,
            process.node.replica_handler.chunks.confirmed_ranges.bounds(),
        )
        checked, self._checked[name] = self._checked.get(name, []), ranges
        for table_id, low, high, since in [one for one in ranges if one not in checked]:
            for key in self._keys.get(table_id, ()):
                stored = process.stored(key) if low <= key < high else None
                if stored and is_live(stored, record_offset(stored), since):
                    process.world.fail(
                        f"dead range: {name} would skip a live record of "
                        f"{partition_key_of(stored)!r} without a check"
                    )
