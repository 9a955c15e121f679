"""Checks that a write which was reported as refused never becomes visible.

Every stored value carries the id of the put that wrote it, in every kind of table. The checker
compares the ids in all records and hints of all nodes with the ids of the puts that clients saw
refused. It makes no difference which of the two comes first. Uncommitted entries of an atomic
table's log are not records, so they do not count.
"""

from typing import TYPE_CHECKING, Any

from kvorum.client.ops.requests import Request
from kvorum.errors import Conflict, Refused
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, engine_key
from kvorum.model.records.hint import stored_record_of_hint
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.simulator.exemptions import Exemption

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


class RefusedWriteChecker:
    """Checks that no node stores a put that was reported to its client as refused."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._refused: dict[bytes, Request[Any]] = {}  # The refused requests, by put id.
        self._stored_by: dict[bytes, str] = {}  # The first node that stored each put, by put id.

    def watch(self, process: "Process") -> None:
        """Inspect every record and hint that a process stores from now on."""
        store = process.store
        put = store.put

        def watched(key: bytes, stored: bytes) -> None:
            put(key, stored)
            if key.startswith(SPACE_RECORDS):
                self._on_record(process, record_of(stored))
            elif key.startswith(SPACE_HINTS):
                self._on_record(process, record_of(stored_record_of_hint(stored)))

        store.put = watched

    def on_outcome(self, request: Request[Any]) -> None:
        """Note the outcome of a client's request."""
        put_id = request.put_id
        if put_id is not None and isinstance(request.error, Refused):
            self._refused[put_id] = request
            self._world.count("refused writes")
            self._check(put_id)

    def _on_record(self, process: "Process", record: bytes) -> None:
        for encoded in split_values(record):
            put_id = Value(encoded).put_id
            if put_id not in self._stored_by:
                self._stored_by[put_id] = process.machine.name
                self._check(put_id)

    def _check(self, put_id: bytes) -> None:
        request, node = self._refused.get(put_id), self._stored_by.get(put_id)
        if request is None or node is None:
            return
        self._world.fail_unless(
            self._lost_commits(request) if isinstance(request.error, Conflict) else None,
            f"{request.table}/{request.partition_key.decode()}",
            f"refused visible: {node} stores a write to {request.table}/"
            f"{request.partition_key.decode()} that its client saw refused: {request.error}",
        )

    def _lost_commits(self, request: Request[Any]) -> Exemption | None:
        """Return how data loss could have left a Raft leader without committed log entries.

        If a client retries a put that had been committed, such a leader can wrongly report a
        conflict.
        """
        world = self._world
        key = engine_key(world.ring.hash_key, request.table_id, request.partition_key, b"")
        return world.data_loss.of_primary_region() or world.data_loss.of_atomic_key(key)
