"""The workload for an atomic table, and the checks of its responses.

The history of each key must be linearizable (``checks/linearizable.py``), and all owners must apply
the same record for each Raft log index.

Keys that begin with ``k`` hold unique values. Keys that begin with ``n`` hold numbers, which the
clients increment.
"""

from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.probes import probe
from kvorum.client.arguments import CURRENT_VALUES, PutOptions
from kvorum.client.ops.requests import Put, Request, make_delete, make_get, make_put
from kvorum.errors import Conflict, KvorumError, OutcomeUnknown, UnknownTable
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET, engine_key
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.records.causal_context import ABSENT
from kvorum.model.records.record import Value, order_of, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import TableSettings
from kvorum.simulator.allowances import COMPLETION_TIMEOUT_US
from kvorum.simulator.checks.availability.calls import Call, call_of
from kvorum.simulator.checks.linearizable import (
    ADD,
    NEVER,
    PUT,
    READ,
    Held,
    HistoryOperation,
    linearizability_error,
)
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND, PlannedWork, TablePlan
from kvorum.simulator.workloads.change_feed import FeedConsumer
from kvorum.wire.client_frames import CHANGE

if TYPE_CHECKING:
    from kvorum.client.results import Found
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World
    from kvorum.simulator.workloads.key_value import SimulatedClient

TABLE: Final = "seats"
TABLE_ID: Final = b"seats\0\0\0"
PLAN: Final = TablePlan(TABLE, 0, 0, Durability.QUORUM, atomic=True)
# The number of attempts for a final read. It allows two attempts per node, because the first
# attempt can time out while a connection to a remote region is being opened.
READ_TRIES: Final = 16
# Maps each kind of operation in the simulation plan to the corresponding operation on an atomic
# table.
KINDS: Final = {
    "get": "read", "reread": "read", "put": "swap", "update": "read and swap", "blind": "put",
    "delete": "remove", "remove": "claim",
}  # fmt: skip


def held_in(found: "Found[Any]") -> Held:
    """Return the state of the key that a get returned."""
    return (found.put_ids[0], found.data[0]) if found.data else None


def written_by(record: bytes) -> tuple[bytes, Held]:
    """Return the id of the put that wrote a record, and the resulting state of the key."""
    value = Value(split_values(record)[0])
    return value.put_id, None if value.tombstone else (value.put_id, value.data)


@dataclass(slots=True, eq=False)
class PendingOperation:
    """A client's request, and the entry that represents it in the key's history."""

    client: "SimulatedClient"
    key: str
    operation: HistoryOperation
    request: Request[Any]
    call: Call
    # Whether this read is followed by a conditional put that uses the context returned by the read.
    swaps: bool


@dataclass(frozen=True, slots=True)
class AcknowledgedWrite:
    """A write whose client was told that it succeeded."""

    put_id: bytes
    text: str
    key: bytes  # The engine key.
    index: int
    leader: "Machine"  # The first machine that applied the write.
    sent_at: int
    acked_at: int


class AtomicWorkload:
    """Runs and checks the operations on the atomic table of one simulation."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._histories: dict[str, list[HistoryOperation]] = {}  # The operations on each key.
        self._keys: dict[str, bytes] = {}  # The engine key of each key name.
        # By client and key: the context and the state that the client saw last.
        self._contexts: dict[tuple[str, str], tuple[bytes, Held]] = {}
        # By engine key and log index: the applied record, and the first node that applied it.
        self._applied: dict[tuple[bytes, int], tuple[bytes, str]] = {}
        self._open: dict[PendingOperation, None] = {}
        self._values = 0
        # By put id: the Raft log index of the put's record, and the first machine that applied the
        # record.
        self._first_applied: dict[bytes, tuple[int, Machine]] = {}
        self.acknowledged: list[AcknowledgedWrite] = []
        # The put ids of the writes that were acknowledged before any owner had applied them.
        self.acknowledged_early: set[bytes] = set()
        # By engine key: the highest Raft log index of a record that was removed for good after a
        # delete.
        self.reaped: dict[bytes, int] = {}
        self._feed: FeedConsumer | None = None

    def create(self, table: TablePlan) -> None:
        """Create the table directly on all nodes, and sync it to their disks."""
        settings = TableSettings(
            table.name,
            TABLE_ID,
            table.r,
            table.w,
            Resolution.ATOMIC,
            table.durability,
            False,
            version=(1, 1),
        )
        for process in self._world.running:
            process.node.tables.learn([settings])
            process.sync_setup()

    # Client operations.

    def work(self, client: "SimulatedClient", work: PlannedWork) -> None:
        """Start a planned operation."""
        if self._feed is None:
            self._feed = FeedConsumer(self._world, client, TABLE)
        random = Random(work.dice)
        kind = KINDS[work.kind]
        if work.key % 3 == 2:
            key = f"n{work.key % self._world.plan.keys}"
            if kind in ("read", "read and swap"):
                self.read(client, key)
            elif kind == "remove":
                self.put(client, key, None)
            else:
                self.add(client, key, random.randrange(1, 9))
            return
        key = f"k{work.key % self._world.plan.keys}"
        known = self._contexts.get((client.name, key))
        if kind in ("read", "read and swap"):
            self.read(client, key, swaps=kind != "read")
        elif kind == "claim":
            self.put(client, key, self._value(client), (ABSENT, None))
        elif kind == "remove":
            self.put(client, key, None, known if random.random() < 0.5 else None)
        else:
            self.put(client, key, self._value(client), known if kind == "swap" else None)

    def _options(self) -> PutOptions:
        """Return the options of the next write. Unusual calls alternate between two kinds."""
        is_default = self._world.plan.default_calls or self._world.operations % 2
        return PutOptions() if is_default else PutOptions(retry=True)

    def _value(self, client: "SimulatedClient") -> bytes:
        self._values += 1
        return f"{client.name}-{self._values}".encode()

    def read(
        self, client: "SimulatedClient", key: str, target: int = 0, swaps: bool = False
    ) -> PendingOperation:
        request = make_get(TABLE, key, b"", None, None)
        request.target = target
        return self._ask(client, key, HistoryOperation(READ), request, swaps)

    def put(
        self,
        client: "SimulatedClient",
        key: str,
        value: bytes | None,
        known: tuple[bytes, Held] | None = None,
        target: int = 0,
    ) -> None:
        """Put a value, or delete the key if ``value`` is None.

        If ``known`` is given, the write succeeds only if the key is still in that state.
        """
        context = None if known is None else known[0]
        options = self._options()
        request: Put[Any]
        if value is None:
            request = make_delete(TABLE, key, context, b"", options)
        else:
            is_default = context is None and self._world.plan.default_calls
            given = CURRENT_VALUES if is_default else context
            request = make_put(TABLE, key, value, given, b"", options)
        request.target = target
        condition = None if known is None else (known[1],)
        self._ask(client, key, HistoryOperation(PUT, value=value, condition=condition), request)

    def add(self, client: "SimulatedClient", key: str, number: int, target: int = 0) -> None:
        request = make_delete(TABLE, key, None, b"", self._options())
        request.flags |= CHANGE
        request.value = b"%d  " % number
        request.target = target
        self._ask(client, key, HistoryOperation(ADD, number=number), request)

    def _ask(
        self,
        client: "SimulatedClient",
        key: str,
        operation: HistoryOperation,
        request: Request[Any],
        swaps: bool = False,
    ) -> PendingOperation:
        world = self._world
        world.operations += 1
        world.count(f"atomic {operation.kind}")
        operation.began = world.schedule.now
        self._histories.setdefault(key, []).append(operation)
        self._keys[key] = engine_key(world.ring.hash_key, TABLE_ID, key.encode(), b"")
        world.exemptions.keys.add(f"{TABLE}/{key}")
        call = call_of(f"{client.name} {operation.kind} {key}", client, PLAN, request)
        asked = PendingOperation(
            client, key, operation, request, world.availability.on_begin(call), swaps
        )
        self._open[asked] = None
        client.ask(request, lambda: self._on_answer(asked))
        if isinstance(request, Put):
            operation.put_id = request.put_id
        return asked

    def _on_answer(self, asked: PendingOperation) -> None:
        del self._open[asked]
        world, request, operation, key = self._world, asked.request, asked.operation, asked.key
        name = asked.call.text
        world.checks.check_deadline(name, operation.began)
        world.history.refused_writes.on_outcome(request)
        error = request.error
        world.availability.on_end(asked.call, None if isinstance(error, Conflict) else error)
        if error is None or isinstance(error, Conflict):
            operation.ended = world.schedule.now
            self._note(asked, error)
            if error is None and operation.put_id not in self._first_applied:
                self.acknowledged_early.add(operation.put_id)
            elif error is None:
                index, leader = self._first_applied[operation.put_id]
                self.acknowledged.append(
                    AcknowledgedWrite(
                        operation.put_id,
                        name,
                        self._keys[key],
                        index,
                        leader,
                        operation.began,
                        operation.ended,
                    )
                )
        else:
            if not isinstance(error, OutcomeUnknown) and operation.kind != READ:
                # The write was definitely refused, so it must not be among the applied writes.
                operation.refused = True
        world.count(f"atomic {operation.kind} {type(error).__name__ if error else 'ok'}")
        world.schedule.note(f"{name} {operation.value!r}: {error or operation.seen or 'ok'}")

    def _note(self, asked: PendingOperation, error: KvorumError | None) -> None:
        operation, request, client = asked.operation, asked.request, asked.client
        if isinstance(error, Conflict):
            operation.refused = True
            operation.seen = held_in(error.found)
            known = error.found.context, operation.seen
        elif operation.kind == ADD:
            stored = request.outcome()
            assert request.put_id is not None
            operation.seen = request.put_id, stored.value
            known = stored.context, operation.seen
        elif operation.kind == PUT:
            context = request.outcome().context
            assert request.put_id is not None
            held = None if operation.value is None else (request.put_id, operation.value)
            known = context, held
        else:
            found = request.outcome()
            operation.seen = held_in(found)
            known = found.context, operation.seen
        self._contexts[client.name, asked.key] = known
        if asked.swaps:
            self.put(client, asked.key, self._value(client), known)

    # Observing the owners.

    def owns(self, key: bytes) -> bool:
        """Return whether an engine key belongs to the atomic table."""
        return key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == TABLE_ID

    def on_record(self, process: "Process", key: bytes, stored: bytes) -> None:
        """Check that an owner has stored the same record for a log index as the other owners."""
        record, name = record_of(stored), process.machine.name
        index = order_of(record)[0]
        known = self._applied.setdefault((key, index), (record, name))
        self._first_applied.setdefault(written_by(record)[0], (index, process.machine))
        if known[0] != record:
            self._world.fail_unless(
                self._world.data_loss.of_atomic_key(key),
                self.name_of(key),
                f"split log: {name} applied another record at log index {index} than {known[1]}",
            )

    def on_delete(self, key: bytes, stored: bytes | None) -> None:
        """Note that an owner has removed a record.

        An owner removes a tombstone once all regions have it.
        """
        if stored and written_by(record_of(stored))[1] is None:
            self.reaped[key] = max(self.reaped.get(key, -1), order_of(record_of(stored))[0])

    def awaits_application(self, put_id: bytes) -> bool:
        """Return whether a write is acknowledged, but is so far only an entry of the Raft log."""
        return put_id in self.acknowledged_early and put_id not in self._first_applied

    def awaits_delete(self, key: bytes) -> bool:
        """Like ``awaits_application``, for any delete of a key."""
        history = self._histories[self.name_of(key).removeprefix(f"{TABLE}/")]
        deletes = [one.put_id for one in history if one.kind == PUT and one.value is None]
        return any(put_id and self.awaits_application(put_id) for put_id in deletes)

    def states_since(self, key: bytes, first_index: int) -> list[Held]:
        """Return the states of a key that owners have applied, from a log index on."""
        return [
            written_by(record)[1]
            for (applied_key, index), (record, _) in self._applied.items()
            if applied_key == key and index >= first_index
        ]

    def unequal(self) -> list[str]:
        """Describe the keys whose owners have different records."""
        problems: list[str] = []
        world = self._world
        for name, key in sorted(self._keys.items()):
            machines = [world.all_machines[owner] for owner in world.ring.owners_of_engine_key(key)]
            records = [machine.stored(key) for machine in machines]
            # An owner with a new disk cannot fetch a record that is corrupt on all the others.
            if len(set(records)) > 1 and (
                any(records)
                or not world.exemptions.use(world.data_loss.of_unreadable_atomic_key(key), name)
            ):
                problems.append(f"{name} of the atomic table differs between its owners")
        return problems

    @property
    def _busy(self) -> list[str]:
        """The nodes that have open requests for the table."""
        return [
            process.machine.name
            for process in self._world.running
            if process.node.feature(AtomicTables).requests.in_flight
        ]

    def name_of(self, key: bytes) -> str:
        """Return the name of an engine key, with its table."""
        return next(f"{TABLE}/{name}" for name, other in self._keys.items() if other == key)

    def check_before_loss(self) -> None:
        """Check the histories so far, which a loss of data at this moment cannot excuse."""
        for name, key in sorted(self._keys.items()):
            is_lost = self._world.data_loss.of_atomic_key(key, before=self._world.schedule.now)
            if not (is_lost or self._has_unapplied_write(name)):
                self._check_history(name, None)

    def _has_unapplied_write(self, name: str) -> bool:
        """Return whether a write that a client has seen is only in the logs, and has no order yet.

        The final check fails if no owner ever applies it.
        """
        history = self._histories[name]
        writes = [one for one in history if one.kind != READ and not one.refused]
        unapplied = [write for write in writes if write.put_id not in self._first_applied]
        if any(write.ended != NEVER for write in unapplied):
            return True
        if any(one.may_have_seen(write) for write in unapplied for one in history):
            probe("checker.unapplied_write_seen")
            return True
        return False

    def _records_of(self, key: bytes) -> list[tuple[int, bytes]]:
        applied = self._applied.items()
        return sorted((index, record) for (other, index), (record, _) in applied if other == key)

    def _check_history(self, name: str, exemption: Exemption | None) -> None:
        history = self._histories[name]
        writes = [written_by(record) for _, record in self._records_of(self._keys[name])]
        # The table has no time to live, so every change must come from a client's call.
        if not {put_id for put_id, _ in writes} <= {operation.put_id for operation in history}:
            self._world.fail(f"not atomic: {name}: the owners applied a write that no client made")
        if text := linearizability_error(writes, history):
            self._world.fail_unless(exemption, f"{TABLE}/{name}", f"not atomic: {name}: {text}")

    # Final checks.

    def check_final_state(self, reader: "SimulatedClient") -> None:
        """Read all keys through several nodes, and check that their histories are linearizable."""
        world = self._world
        for asked in self._open:
            world.fail(f"endless: {asked.client.name} waits for {asked.operation.kind} {asked.key}")
        members = list(world.machines)
        for name in sorted(self._histories):
            for attempt in range(READ_TRIES):
                asked = self.read(reader, name, members[attempt // 2 % len(members)])
                limit = world.schedule.now + COMPLETION_TIMEOUT_US
                world.schedule.run_until(limit, lambda: not self._open)
                if asked.request.error is None:
                    break
                world.schedule.run_until(world.schedule.now + SECOND // 2)
            else:
                is_unknown = isinstance(asked.request.error, UnknownTable)
                if is_unknown and world.exemptions.use(world.data_loss.of_table(TABLE), TABLE):
                    return
                world.fail_unless(
                    world.data_loss.of_unreadable_atomic_key(self._keys[name]),
                    f"{TABLE}/{name}",
                    f"unavailable: {name} of the atomic table cannot be read",
                )
        world.schedule.run_until(world.schedule.now + COMPLETION_TIMEOUT_US, lambda: not self._busy)
        if self._busy:
            world.fail(f"stuck: {', '.join(self._busy)} have open requests for the atomic table")
        if self._feed is not None:
            written = {key: self._records_of(key) for key in self._keys.values()}
            self._feed.check_final_state(reader, written, sorted(self._keys.items()))
        for name, key in sorted(self._keys.items()):
            self._check_history(name, world.data_loss.of_atomic_key(key))
            world.rollbacks.check_later_writes(f"{TABLE}/{name}", key, self._histories[name])
