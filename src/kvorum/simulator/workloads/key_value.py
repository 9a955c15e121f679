"""The clients of a simulated cluster, which run the real client library on virtual time.

Each client follows the plan. It often starts several operations at once on a few keys, and reuses
old contexts. The operations are gets, puts with the context of an earlier get or put, puts that
replace the current value, read-modify-write updates, blind puts, and deletes with and without a
context. Some override ``r``, ``w`` or the durability level, and some puts may be retried on other
nodes. A plan with ``default_calls`` has only ``get``, ``put``, ``update`` and ``delete``, without
options. Every outcome is passed to the checkers.
"""

from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

from mypy_extensions import mypyc_attr

from kvorum.base.overrides import override
from kvorum.client.arguments import BYTES, CURRENT_VALUES, put_options
from kvorum.client.listing import PAGE_ROWS, RangeWalk, range_query
from kvorum.client.net.addresses import Address
from kvorum.client.ops.control_requests import (
    ControlRequest,
    GetAfter,
    make_drop_table,
    make_get_after,
)
from kvorum.client.ops.requests import (
    Get,
    Put,
    Request,
    decode_found,
    make_delete,
    make_get,
    make_put,
)
from kvorum.errors import OutcomeUnknown
from kvorum.model.cluster.ring import Ring
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.model.users import OWNER, key_of
from kvorum.simulator.checks.availability.calls import Call, call_of
from kvorum.simulator.checks.key_history import OK, REFUSED, UNKNOWN, Write
from kvorum.simulator.checks.requests.read_your_writes import check_get_after, check_update
from kvorum.simulator.plans.plan import FIRST_CLIENT, LISTING_KINDS, SECRET, PlannedWork, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.workloads.listing import SimulatedListing
from kvorum.wire.client_frames import FALLBACK_READ, MAY_MISS, READ_FIRST, PutRequest
from kvorum.wire.framing import LENGTH_BYTES, PUT
from kvorum.wire.messages import TableAnswer
from kvorum.wire.messages.ranges import RangeAnswer

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

# The operations that take the place of others in a plan with ``default_calls``. A "replace" is
# ``table.put(key, value)``, and a "remove" is ``table.delete(key)``.
DEFAULT_KINDS: Final = {"put": "replace", "blind": "replace", "delete": "remove", "reread": "get"}


def key_name(number: int, keys: int) -> str:
    """Return the name of a key. With eight or more keys, groups of three share a partition key."""
    return f"k{number}" if keys < 8 else f"k{number // 3}/s{number % 3}"


class WorkloadOperation:
    """A client operation, which consists of one or two requests."""

    def __init__(
        self, client: "SimulatedClient", kind: str, table: TablePlan, key: str, dice: int = 0
    ) -> None:
        self.client = client
        self.kind = kind
        self.table = table
        self.key = key
        self.name = f"{table.name}/{key}"
        self.random = Random(dice)
        self.request: Request[Any] | None = None
        self.started_at = client.world.schedule.now
        self.write: Write | None = None
        self.call: Call | None = None


@mypyc_attr(allow_interpreted_subclasses=True)
class SimulatedClient(SimulatedIoAdapter):
    """A client that performs the plan's operations and reports their outcomes to the checkers."""

    world: "World"

    def __init__(
        self,
        world: "World",
        host: int,
        knows_all: bool = False,
        only: int = 0,
        region: str | None = None,
    ) -> None:
        """``only`` is the only member that the client connects to, or 0 for any member."""
        self.only = only
        self.name = f"client{host - FIRST_CLIENT + 1}"
        self.random = world.schedule.random_for(f"client/{host}")
        self.pending: dict[WorkloadOperation, None] = {}
        # The latest context that the client has received, by key name.
        self.contexts: dict[str, bytes] = {}
        self._written = 0
        topology = world.ring.topology
        self.home = world.plan.region_of(host) if region is None else region
        self.region = self.home if self.home in topology.regions else topology.regions[0]
        there = [member for member in topology.members if member.region == self.region]
        addresses = [Address(member.host, member.port) for member in there]
        self.random.shuffle(addresses)
        known = self.random.randint(1, len(addresses))
        if only:
            addresses = [world.address_of(world.all_machines[only].name)]
        super().__init__(
            world,
            host,
            addresses if knows_all else addresses[:known],
            self.random.randbytes(8),
            world.plan.client_timeout,
        )
        self.session.routes.only_given = only != 0
        if world.plan.zones and self.random.random() < 0.5:
            self.session.routes.zone = world.plan.zone_of(host)
        if world.plan.users:
            self.session.user, self.session.key = OWNER, key_of(SECRET, OWNER, 0)

    @override
    def send(self, channel: int, frame: bytes) -> None:
        if frame[LENGTH_BYTES] == PUT and channel in self.channels:
            put_id = PutRequest(frame[LENGTH_BYTES:]).put_id
            self.world.availability.past.on_sent(put_id, self.channels[channel].attempt.target)
        super().send(channel, frame)

    # Operations.

    @property
    def may_move_home(self) -> bool:
        """Whether the client still uses another region although its own region now exists."""
        return self.region != self.home and self.home in self.world.ring.topology.regions

    def work(self, work: PlannedWork) -> None:
        """Start a planned operation."""
        plan = self.world.plan
        table = next(table for table in plan.tables if table.name == work.table)
        if work.kind == "drop":
            self.drop_table(table)
            return
        if table.atomic and work.kind not in LISTING_KINDS:
            assert self.world.atomic is not None
            self.world.atomic.work(self, work)
            return
        key = key_name(work.key % plan.keys, plan.keys)
        kind = DEFAULT_KINDS.get(work.kind, work.kind) if plan.default_calls else work.kind
        operation = WorkloadOperation(self, kind, table, key, work.dice)
        self.call_session(lambda session: self._do(operation))

    def _do(self, operation: WorkloadOperation) -> None:
        self.world.operations += 1
        self.world.count(f"operation {operation.kind}")
        if operation.kind in ("get", "update", "reread"):
            self.get(operation, None)
        elif operation.kind == "after":
            self.get_after(operation)
        elif operation.kind == "range":
            self.read_range(operation, operation.random.random() < 0.5)
        elif operation.kind in LISTING_KINDS:
            r = operation.random.choice((None, operation.random.randint(1, self.world.plan.n)))
            table, with_values = operation.table, operation.kind == "list"
            is_default = table.atomic or self.world.plan.default_calls
            listing = SimulatedListing(self, table, None if is_default else r, with_values)
            self.world.schedule.after(0, listing.advance)
        else:
            self._put(operation, self.contexts.get(operation.name), b"")

    def get(
        self, operation: WorkloadOperation, r: int | None, target: int = 0, after: bytes = b""
    ) -> None:
        if operation.kind == "reread" and operation.random.random() < 0.5:
            r = operation.random.randint(1, self.world.plan.n)
        key, _, sort_key = operation.key.partition("/")
        # The final reads must reach the owners, not fallback nodes.
        sloppy = False if operation.kind == "final" else None
        request: Get | GetAfter
        if after:
            request = make_get_after(operation.table.name, key, sort_key, after, r, sloppy)
        else:
            request = make_get(operation.table.name, key, sort_key, r, sloppy)
            if operation.kind == "update" and operation.table.lww:
                request.for_update(0)
        request.target = target
        self._submit(operation, request)

    def get_after(self, operation: WorkloadOperation) -> None:
        """Get a key with ``after=`` set to a context that any of the clients has received."""
        random, clients = operation.random, self.world.clients
        known = [
            client.contexts[operation.name]
            for client in clients
            if operation.name in client.contexts
        ]
        self.get(operation, random.choice((None, 1)), after=random.choice([*known] or [b""]))

    def read_range(
        self, operation: WorkloadOperation, reverse: bool, r: int | None = None, target: int = 0
    ) -> None:
        """Read all records of the operation's partition key."""
        key = operation.key.partition("/")[0]
        query = range_query(key, None, None, reverse, r, None)
        request = RangeWalk(operation.table.name, query, PAGE_ROWS, BYTES).next_page()
        request.target = target
        self._submit(operation, request)

    def _submit(
        self, operation: WorkloadOperation, request: Get | Put | ControlRequest[RangeAnswer]
    ) -> None:
        operation.started_at = self.world.schedule.now
        operation.request = request
        request.on_done = partial(self.world.schedule.after, 0, self._conclude, operation)
        self.pending[operation] = None
        text = f"{operation.kind} {operation.name} of {self.name}"
        operation.call = self.world.availability.on_begin(
            call_of(text, self, operation.table, request)
        )
        self.session.submit(request)
        write = operation.write
        if isinstance(request, Put) and write is not None:
            # The session has assigned the put id, but has not sent the request yet.
            write.put_id = request.put_id
            write.text = f"{self.name} {operation.kind} {request.counter} of {operation.name}"
            self.world.history.sent(write)

    def _put(self, operation: WorkloadOperation, context: bytes | None, value: bytes) -> None:
        plan = self.world.plan
        random = operation.random
        w: int | None = None
        durability: str | None = None
        if random.random() < 0.1:
            w = random.randint(1, plan.n)
        if random.random() < 0.1:
            durability = random.choice(("one", "quorum", "all"))
        self._written += 1
        if operation.kind == "blind":
            context = None
        elif operation.kind == "put" and context is None:
            operation.kind = "replace"
        elif operation.kind == "replace" and plan.default_calls:
            context = None
        if not value:
            value = self._value(random)
        dice = random.random()
        retry = True if dice < 0.2 else False if dice < 0.4 else None
        if plan.default_calls:
            w, durability, retry = None, None, None
        self.write(operation, context, value, w, durability, retry)

    def write(
        self,
        operation: WorkloadOperation,
        context: bytes | None,
        value: bytes,
        w: int | None,
        durability: str | None,
        retry: bool | None,
        target: int = 0,
    ) -> None:
        """Send a put or delete: with a context, without one, or replacing the current value."""
        table = operation.table
        kind = operation.kind
        deletes = kind in ("delete", "remove")
        if kind == "remove":
            context = None
        key, _, sort_key = operation.key.partition("/")
        options = put_options(w, durability, None, retry)
        if deletes:
            put = make_delete(table.name, key, context, sort_key, options)
        else:
            given = CURRENT_VALUES if kind == "replace" and context is None else context
            # ``update`` makes its put conditional in a last-write-wins table.
            is_conditional = kind == "merge" and table.lww and self.world.plan.default_calls
            flags = READ_FIRST if kind == "replace" or is_conditional else 0
            put = make_put(table.name, key, value, given, sort_key, options, flags)
        put.target = target
        level = Durability[durability.upper()] if durability else table.durability
        needed = min(w or table.w, self.world.plan.n)
        operation.write = Write(
            b"",
            self.name,
            operation.name,
            table,
            b"" if deletes else value,
            deletes,
            context or b"",
            context is None if deletes else kind == "replace",
            needed,
            int(level),
            table.sloppy,
            self.world.schedule.now,
            retry=retry,
        )
        self._submit(operation, put)

    def send_plain_put(
        self, operation: WorkloadOperation, context: bytes | None, random: Random
    ) -> None:
        """Put a new value with the table's default quorum and durability level."""
        self._written += 1
        value = self._value(random)
        self.call_session(lambda session: self.write(operation, context, value, None, None, False))

    def drop_table(self, table: TablePlan) -> None:
        """Drop a table."""
        drop = make_drop_table(table.name, None)
        began = self.world.schedule.now
        self.world.checks.drop_begun.setdefault(table.name, began)
        self.world.availability.past.dropped_at[table.name] = began
        self.ask(drop, lambda: self._on_dropped(table.name, drop, began))

    def _on_dropped(self, table: str, drop: ControlRequest[TableAnswer], began: int) -> None:
        """Handle the response to a drop, and tell the checkers if every node has confirmed it."""
        world = self.world
        world.checks.check_deadline(f"the drop of {table}", began)
        world.count("table drops" if drop.error is None else "table drops that failed")
        if drop.result is not None and not drop.result.unreached:
            world.schedule.note(f"{table} is dropped everywhere")
            world.checks.dropped_at[table] = world.schedule.now

    def _value(self, random: Random) -> bytes:
        size = self.world.plan.value_bytes
        tail = b"." * random.randrange(size + 1)
        return f"{self.name}-{self._written}".encode() + tail

    def _conclude(self, operation: WorkloadOperation) -> None:
        request = operation.request
        assert request is not None
        assert operation.call is not None
        del self.pending[operation]
        self.world.checks.check_deadline(operation.call.text, operation.started_at)
        self.world.availability.on_end(operation.call, request.error)
        if self.world.liveness is not None:
            self.world.liveness.on_end(operation)
        if isinstance(request, Put):
            self._conclude_put(operation, request)
            return
        error = request.error
        if error is not None:
            self.world.count(f"get {type(error).__name__}")
            self.world.schedule.note(f"{self.name} {operation.kind} {operation.name}: {error}")
            return
        found = request.outcome()
        self.world.count("get ok")
        key = self._engine_key(request)
        if not request.table_id:
            # An earlier attempt has succeeded while the client looks up a dropped table again.
            writes = self.world.history.writes.values()
            key = next((one.key for one in writes if one.name == operation.name and one.key), key)
        if isinstance(request, GetAfter):
            after = request.query.context
            check_get_after(self.world, key, operation.name, operation.started_at, after, found)
        elif isinstance(request, ControlRequest):
            self._check_range(operation, request, found)
            return
        shown = b", ".join(sibling.value or b"-" for sibling in found.siblings)[:80].decode()
        self.world.schedule.note(f"{self.name} {operation.kind} {operation.name}: [{shown}]")
        if self.world.checks.is_checked(found.coordinator, operation.name):
            r = request.query.r if isinstance(request, GetAfter) else 0
            self.world.checks.check_get(
                key, operation.table, operation.name, operation.started_at, found, r
            )
            if operation.kind == "update" and operation.table.lww:
                check_update(
                    self.world, key, operation.name, self.name, operation.started_at, found
                )
        self.contexts[operation.name] = found.context
        if operation.kind == "update":
            operation.kind = "merge"
            value = self._value(operation.random)
            self.call_session(lambda session: self._put(operation, found.context, value))

    def _check_range(
        self,
        operation: WorkloadOperation,
        request: ControlRequest[RangeAnswer],
        answer: RangeAnswer,
    ) -> None:
        """Check each row of a range like a get, and check that the omitted keys were deleted."""
        world = self.world
        table = operation.table
        partition_key = operation.key.partition("/")[0]
        prefix = engine_key(world.ring.hash_key, request.table_id, request.partition_key, b"")
        shown: dict[bytes, None] = {}
        for sort_key, payload in answer.rows:
            shown[prefix + sort_key] = None
            found = decode_found(payload)
            name = f"{table.name}/{partition_key}"
            name += f"/{sort_key.decode()}" if sort_key else ""
            if world.checks.is_checked(found.coordinator, name):
                world.checks.check_get(prefix + sort_key, table, name, operation.started_at, found)
            self.contexts[name] = found.context
        world.schedule.note(f"{self.name} range {operation.name}: {len(shown)} rows")
        # The response does not say which replicas were read for a key that it omits, so look them
        # up in the ring. The lookup is reliable only if all nodes agreed on the topology. Otherwise
        # the read could have gone to former owners with outdated data.
        ring = self.ring_that_answered(request)
        agreed = world.agrees_since(operation.started_at)
        if answer.resume is None:
            may_miss = ring is None or not agreed or bool(answer.flags & (MAY_MISS | FALLBACK_READ))
            r = min(request.query.r or table.r, world.plan.n)
            world.checks.check_omitted_keys(
                prefix, shown, table, operation.started_at, ring or world.ring, r, may_miss
            )

    def ring_that_answered(self, request: Request[Any]) -> Ring | None:
        """Return the ring of the region that served a range read, or None if the region is unknown.

        A range read has to include only the writes of the region that served it. The region can be
        unknown because an empty response names no node, and the session does not always remember
        which connection the response came from.
        """
        if not self.world.plan.regions:
            return self.world.ring
        if (
            request.connection is None
            or request.in_doubt  # The response may be that of an earlier attempt.
            or self.world.all_machines[request.connection.member].is_declared_lost
        ):
            return None
        return self.world.ring_of_member(request.connection.member)

    def _engine_key(self, request: Request[Any]) -> bytes:
        sort_key = request.sort_key if isinstance(request, Get | Put) else b""
        if isinstance(request, GetAfter):
            sort_key = request.query.sort_key
        return engine_key(
            self.world.ring.hash_key, request.table_id, request.partition_key, sort_key
        )

    def _conclude_put(self, operation: WorkloadOperation, put: Put) -> None:
        write = operation.write
        assert write is not None
        world = self.world
        world.history.refused_writes.on_outcome(put)
        error = put.error
        if error is None:
            write.outcome = OK
            write.acked_at = world.schedule.now
            stored = put.outcome()
            if world.checks.is_checked(stored.coordinator, write.name):
                world.checks.check_put(write, stored)
            self.contexts[operation.name] = stored.context
        elif isinstance(error, OutcomeUnknown):
            write.outcome = UNKNOWN
        else:
            write.outcome = REFUSED
            if write.versions:
                world.fail(
                    f"refused appears: {write.text} was stored, but its client saw it "
                    f"refused: {error}"
                )
        world.count(f"put {write.outcome}")
        world.schedule.note(f"{self.name} {write.text}: {write.outcome} {error or ''}")
