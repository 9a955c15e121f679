"""Stores the records of a restore in bulk, as sorted runs of one partition.

An owner merges the run into its own store and sends it to the other owners, in the same way as
anti-entropy does. It reports success only if *all* owners have stored the run, and have it on disk
unless the table's durability is ``none``. That satisfies every write quorum, so this module needs
no fallback nodes and no rules for moving partitions.

In every other situation, such as an unreachable owner, a moving partition, an atomic table or an
invalid record, the node responds that the run was not stored. The client then sends each record as
a put, which handles that situation or explains the error. Storing a record twice is harmless.

Runs are background work. The node that receives a run from the client charges its budget for the
work of all owners, because they take turns in that role. Records keep their timestamps and expiry
times, so the node's clock does not affect them.
"""

from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Final

from kvorum.base.overrides import override
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import TableSettings, is_internal
from kvorum.model.users import AccessLevel
from kvorum.protocol.background.scheduler import BYTES_SHIFT, RECORD_SENT, RUN_RECEIVED, Task
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.request_handlers import RequestHandler, RequiredRight, right_for_table
from kvorum.protocol.requests.cross_region_write import replicate_to_regions
from kvorum.protocol.requests.key_observers import report_key
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.protocol.requests.validation import record_error
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.batch_client import OK, OP_HEADER_BYTES, ReplyHandler
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.backup import RUN_BYTES_MAX, RUN_ROWS_MAX, RestoreAnswer, RestoreQuery
from kvorum.wire.record_runs import pack_run

QUEUED_RUNS_MAX: Final = 256
# The cost of validating, hashing and encoding one record, in units of the background budget.
RECORD_PREPARED: Final = 8


def _table_admins(shared: SharedState, query: RestoreQuery) -> list[RequiredRight]:
    """Require the same right as for a put of a whole record."""
    return [right_for_table(shared, AccessLevel.ADMIN, query.table_id)]


class RunWriter(Task, Feature):
    """Responds to the ``RestoreQuery`` of a client that restores a backup."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.requests = OpenRequests(core, "a restore", in_flight=True)
        self._queued: deque[tuple[OpenRequest, RestoreQuery]] = deque()
        # The runs that are being replicated, in the order of their deadlines.
        self._open: deque[_RunReplication] = deque()

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {RestoreQuery: RequestHandler(self._on_query, _table_admins, is_counted=True)}

    def _on_query(self, client: ClientChannel, query: RestoreQuery) -> None:
        size = sum([len(key) + len(sort_key) + len(record) for key, sort_key, record in query.rows])
        if (
            not 0 < len(query.rows) <= RUN_ROWS_MAX
            or size > RUN_BYTES_MAX
            or len(self._queued) >= QUEUED_RUNS_MAX
            # The rights of the user could not be checked if the table is unknown.
            or self._core.registry.live(query.table_id) is None
        ):
            client.send(encode(RestoreAnswer(query.request, False)))
            return
        self._queued.append((self.requests.admit(client, query.request), query))
        self._core.background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        """Store the next run, and start its replication."""
        if not self._queued:
            return 0
        request, query = self._queued.popleft()
        with request:
            return self._store(request, query)
        return len(query.rows) * RECORD_PREPARED

    @override
    def on_error(self, error: Exception) -> None:
        self.requests.fail_all(error)
        self._queued.clear()

    def _store(self, request: OpenRequest, query: RestoreQuery) -> int:
        """Store a run or decline it. Return the cost, including the work of the other owners."""
        core = self._core
        cost = len(query.rows) * RECORD_PREPARED
        table = core.registry.live(query.table_id)
        rows = self._stored_records(query, table) if table and request.is_awaited else []
        if table is None or not rows or (replicas := self._replicas(rows[0][0], table)) is None:
            _decline(request, query)
            return cost
        first = rows[0][0]
        generation = core.partitions.owned[core.ring.partition_of_engine_key(first)]
        operation = pack_run(rows, replicas.epoch, generation)
        body = operation[OP_HEADER_BYTES + len(first) :]
        request.may_have_written = True
        core.replica_handler.begin()
        # This also refuses a run that has duplicate keys, or keys of several partitions.
        if core.replica_handler.on_run(body, replicas.epoch, generation) != OK:
            _decline(request, query)
            return cost
        if core.key_observers:  # The client sends the records of a declined run again, as puts.
            for partition_key, _, _ in query.rows:
                report_key(core, table.name, partition_key, is_write=True)
        replication = _RunReplication(core, request, query.request, first, replicas, generation)
        self._open.append(replication)
        core.schedule_sweep()
        replication.begin(operation, table.durability != Durability.NONE)
        if replicas.regions:
            for key, stored in rows:
                replicate_to_regions(core, key, stored, generation, replicas.regions)
        per_owner = len(rows) * RUN_RECEIVED + (len(body) >> BYTES_SHIFT)
        return cost + replicas.n * per_owner + len(replicas.regions) * len(rows) * RECORD_SENT

    def _stored_records(
        self, query: RestoreQuery, table: TableSettings
    ) -> list[tuple[bytes, bytes]]:
        """Return the sorted engine keys with their stored records, or nothing if one is invalid."""
        config, hash_key = self._core.config, self._core.ring.hash_key
        rows = []
        for partition_key, sort_key, record in query.rows:
            if (
                not 0 < len(partition_key) <= config.partition_key_bytes_max
                or len(sort_key) > config.sort_key_bytes_max
                or len(record) > config.value_bytes_max + config.context_bytes_max
                or record_error(record, table)
            ):
                return []
            key = engine_key(hash_key, table.id, partition_key, sort_key)
            rows.append((key, encode_stored_record(NO_LOCAL_DOT, partition_key, record)))
        rows.sort()
        return rows

    def _replicas(self, key: bytes, table: TableSettings) -> ReplicaSet | None:
        """Return the key's replicas if this node is an owner, and all owners can store a run."""
        core = self._core
        if (
            table.id not in core.registry.plain
            or is_internal(table)
            or core.partitions.owned[core.ring.partition_of_engine_key(key)] < 0
        ):
            return None
        replicas = core.requests.replica_sets.of(key)
        lacks_disk = core.store.volatile or replicas.volatile & replicas.owner_mask
        if (
            replicas.sets
            or core.space.full_members
            or replicas.alive() != replicas.owner_mask
            or (lacks_disk and table.durability != Durability.NONE)
        ):
            return None
        return replicas

    @override
    def on_sweep(self) -> bool:
        now = self._core.env.now
        while self._open and (not self._open[0].request.is_open or self._open[0].deadline <= now):
            self._open.popleft().respond(False)
        return bool(self._open)

    @property
    @override
    def has_pending_requests(self) -> bool:
        return bool(self._queued or self._open)

    @override
    def on_stop(self) -> None:
        while self._queued:
            _decline(*self._queued.popleft())


def _decline(request: OpenRequest, query: RestoreQuery) -> None:
    request.respond(encode(RestoreAnswer(query.request, False)))


class _RunReplication(ReplyHandler):
    """Sends a run that this node has stored to the other owners, and responds to the client."""

    def __init__(
        self,
        core: Core,
        request: OpenRequest,
        number: int,
        key: bytes,
        replicas: ReplicaSet,
        generation: int,
    ) -> None:
        super().__init__()
        self._core = core
        self.request = request
        self._number = number
        self._key = key
        self._replicas = replicas
        self._generation = generation
        self._awaited = replicas.owner_mask  # The owners that have not confirmed the run yet.
        self.deadline = core.env.now + core.requests.timeout_us

    def begin(self, operation: bytes, wants_disk: bool) -> None:
        self.wants_disk = wants_disk
        is_large = len(operation) > self._core.env.large_bytes
        for owner in self._replicas.other_owners:
            if not (owner.large_link if is_large else owner.link).send_put_op(operation, self):
                self.respond(False)
        confirm = partial(self._confirm, self._replicas.my_bit)
        if wants_disk:
            self._core.when_durable.then(confirm, partial(self.respond, False))
        else:
            confirm()

    def respond(self, is_stored: bool) -> None:
        """Respond to the client, unless that has been done."""
        with self.request:
            self.request.respond(encode(RestoreAnswer(self._number, is_stored)))

    def _confirm(self, bit: int) -> None:
        self._awaited &= ~bit
        if self._awaited:
            return
        with self.request:
            # The confirmations do not count if the partition has begun to move in the meantime, or
            # if this node's replica has turned out to be stale.
            core = self._core
            partition = core.ring.partition_of_engine_key(self._key)
            self.respond(
                core.ring.partition_epoch(partition) <= self._replicas.epoch
                and core.partitions.owned[partition] == self._generation
            )

    @override
    def on_ok(self, peer: int) -> None:
        if not self.wants_disk:
            self._confirm(self._replicas.bits[peer])

    @override
    def on_disk(self, peer: int) -> None:
        self._confirm(self._replicas.bits[peer])

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self.respond(False)

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self.respond(False)

    @override
    def on_unresponsive(self, peer: int) -> None:
        self.respond(False)

    @override
    def on_lost(self, peer: int) -> None:
        self.respond(False)
