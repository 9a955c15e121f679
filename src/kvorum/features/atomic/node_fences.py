"""Fences that hold for all partitions that a node leads, and cost a message for each node.

``description_fences.py`` explains fences. If every member of the cluster responds, a fence is
raised by having each one store it, instead of by a write to every partition. No leader accepts an
outdated write from then on, however long the write was delayed:

- A member that restarts finds the fence on its disk.
- A member that joins later, or has lost its disk, cannot lead without the vote of another owner.
  Each member sends its fences at the start of every control connection, and thus before any vote.
- The members are asked twice. Otherwise, one could lose its disk and reconnect to its peers before
  they have the fence. For the same reason, all must have the topology of the asking node.

Writes that a leader has appended before remain in its log, where a backfill's reads settle them.

The format is 1: the key is ``SPACE_FENCES`` and a table's id, and the value is the version (u64).
A fence is removed when its table is dropped. The catalog's own fence is a cut (``cut_guard.py``).
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.features.atomic.occupancy import REMOTE_TIMEOUT_US
from kvorum.model.keyspace import SPACE_FENCES
from kvorum.protocol.core import Core
from kvorum.protocol.peers.queries import NoResponse
from kvorum.wire.messages.dynamodb import FenceQuery, FenceResponse

ROUNDS: Final = 2
SCAN_ROWS: Final = 1024
TABLE_ID_BYTES: Final = 8
VERSION_BYTES: Final = 8
NO_RESPONSE_ID: Final = 0


class NodeFences:
    """The lowest description version that this node accepts for each table."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The fenced description version of each table, by table id.
        self.versions: dict[bytes, int] = {}
        start, end = SPACE_FENCES, SPACE_FENCES + b"\xff" * (TABLE_ID_BYTES + 1)
        while rows := core.store.scan(start, end, SCAN_ROWS):
            for key, value in rows:
                self.versions[key[len(SPACE_FENCES) :]] = int.from_bytes(value, "little")
            start = rows[-1][0] + b"\0"

    def raise_everywhere(
        self, table_id: bytes, version: int, on_done: Callable[[bool], None]
    ) -> None:
        """Tell ``on_done`` whether all members have stored a fence, possibly before returning."""
        core = self._core
        if not core.store.writable or not all(
            core.peer_features.handles(member, FenceQuery) and core.env.reaches(member)
            for member in core.peer_ids
        ):
            on_done(False)
            return
        epoch, query = core.ring.topology.epoch, FenceQuery(0, {table_id: version})
        is_waiting_for_disk = True

        def stop_waiting(is_on_disk: bool) -> None:
            nonlocal is_waiting_for_disk
            if is_waiting_for_disk:
                is_waiting_for_disk = False
                proceed(ROUNDS, is_on_disk)

        def proceed(rounds_left: int, is_stored: bool) -> None:
            is_stored = is_stored and core.ring.topology.epoch == epoch
            if is_stored and rounds_left:
                queries = dict.fromkeys(core.peer_ids, query)
                on_round = partial(on_results, rounds_left - 1)
                core.queries.ask_all(queries, FenceResponse, on_round, REMOTE_TIMEOUT_US)
            else:
                on_done(is_stored)

        def on_results(rounds_left: int, results: dict[int, FenceResponse | NoResponse]) -> None:
            epochs = [one.epoch for one in results.values() if isinstance(one, FenceResponse)]
            proceed(rounds_left, epochs.count(epoch) == len(results))

        self.store(query.versions)
        core.timers.at(core.env.now + REMOTE_TIMEOUT_US, partial(stop_waiting, False))
        core.when_durable.then(partial(stop_waiting, True))

    def on_query(self, member: int, query: FenceQuery) -> None:
        """Store a member's fences, and respond when they are on disk."""
        core = self._core
        self.store(query.versions)
        if query.query_id != NO_RESPONSE_ID:
            response = FenceResponse(query.query_id, core.ring.topology.epoch)
            core.when_durable.then(partial(core.env.send, member, response))

    def on_connected(self, member: int) -> None:
        self.send_to(member)

    def send_to(self, member: int) -> None:
        """Send all fences to a member, which then has them before any later vote of this node."""
        if self.versions and self._core.peer_features.handles(member, FenceQuery):
            self._core.env.send(member, FenceQuery(NO_RESPONSE_ID, dict(self.versions)))

    def on_dropped(self, table_id: bytes) -> None:
        if self.versions.pop(table_id, 0):
            self._core.store.delete(SPACE_FENCES + table_id)

    def store(self, versions: dict[bytes, int]) -> None:
        """Raise this node's fences, without waiting for the disk."""
        core = self._core
        for table_id, version in versions.items():
            is_live = len(table_id) == TABLE_ID_BYTES and table_id not in core.registry.dropped_ids
            if is_live and version > self.versions.get(table_id, 0):
                self.versions[table_id] = version
                core.store.put(SPACE_FENCES + table_id, version.to_bytes(VERSION_BYTES, "little"))
