"""A workload that changes sets, maps and counters under faults, and checks the final state.

The workload records which versions each change had seen on its coordinator. At the end, an element
must be present unless a change that had seen it replaced or removed it.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from random import Random
from typing import Any

import pytest

from kvorum.client.api.crdt_types import Counter, Map, Set, counter_change, map_change, set_change
from kvorum.client.arguments import JSON
from kvorum.client.ops.control_requests import make_create_table
from kvorum.client.ops.requests import Request, make_get
from kvorum.errors import OutcomeUnknown, Refused
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.records.crdt_set_map import name_of
from kvorum.model.records.record import Value, split_values
from kvorum.protocol.replicas import version_writer
from kvorum.protocol.requests.get import GetCoordinator
from kvorum.simulator.checks.requests.outcomes import OutcomeObserver
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.faults.node_faults import inject_fault
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Plan, PlannedFault, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.wire.client_frames import READ_FIRST, TOMBSTONE

CLIENTS = 4
CHANGES = 120
KEYS = ("alice", "bob")
NAMES = ("book", "pen", "lamp", "cup")
TIMEOUT_US = 60 * SECOND
TRIES = 8


class TrackedRequest:
    """A request, with the times at which it began and ended."""

    def __init__(self, world: World, request: Request[Any]) -> None:
        self.world = world
        self.request = request
        self.began_at = world.schedule.now
        self.ended_at = -1
        request.on_done = self._settled

    def _settled(self) -> None:
        self.ended_at = self.world.schedule.now

    @property
    def is_ok(self) -> bool:
        return self.ended_at >= 0 and self.request.error is None

    @property
    def may_be_done(self) -> bool:
        return self.is_ok or isinstance(self.request.error, OutcomeUnknown)

    def may_have_been_after(self, other: "TrackedRequest") -> bool:
        """Return whether some node may have applied this request after ``other``."""
        return self.may_be_done and (not self.is_ok or self.ended_at > other.began_at)


@dataclass
class AppliedChange:
    """The effect of one change, as one coordinator applied it."""

    written: dict[bytes, bytes]  # The name of each element that was written, by dot.
    removed: set[bytes]  # The names of the removed elements.
    replaced: set[bytes]  # The dots of the versions that the change superseded.


def plan_of(seed: int) -> Plan:
    """Generate a plan within the fault model. Some plans also lose one disk."""
    random = Random(f"{seed}/elements")
    plan = next(plan for number in range(100) if (plan := draw_plan(seed * 100 + number)).inside)
    # These faults void guarantees or target clients that this workload does not have.
    excluded = ("clock_skew", "clock_step", "cut_client")
    faults = [fault for fault in plan.faults if fault.kind not in excluded]
    durability = random.choice((Durability.ONE, Durability.ALL))
    if durability is Durability.ALL and plan.n > 2:
        at = random.randrange(plan.duration)
        faults.append(PlannedFault(at, "wiped_disk", random.randint(1, plan.members), dice=seed))
    majority = plan.n // 2 + 1
    tables = (TablePlan("default", majority, majority, durability),)
    faults.sort(key=lambda fault: fault.at)
    return replace(plan, volatile=(), work=(), tables=tables, faults=tuple(faults))


class Run:
    """One simulated cluster with a set, a map and a counter under each key."""

    def __init__(self, seed: int, is_always_writable: bool = False) -> None:
        self.random = Random(f"{seed}/changes")
        self.plan = plan_of(seed)
        self.quorums = {"w": 1} if is_always_writable else {}
        if is_always_writable:
            # A write with w=1 need not survive the loss of a disk.
            faults = [fault for fault in self.plan.faults if fault.kind != "wiped_disk"]
            self.plan = replace(self.plan, faults=tuple(faults))
        self.world = World(self.plan, Trace(False), is_judged=False)
        self.world.observer = self.outcomes = OutcomeObserver(self.world)
        self.clients: list[SimulatedIoAdapter] = []
        self.changes: list[tuple[str, str, TrackedRequest]] = []  # (table, key, request)
        self.applied: dict[bytes, list[AppliedChange]] = {}  # The applied changes, by put id.
        # The ids of puts whose preceding read may have missed a write.
        self.incomplete_reads: set[bytes] = set()
        self.is_strict = self.random.random() < 0.5 and not is_always_writable

    def result(self) -> list[str]:
        """Run the simulation and return the violations."""
        world = self.world
        with self.recording():
            world.start()
            world.schedule.run_until(SECOND)
            addresses = [world.address_of(machine.name) for machine in world.machines.values()]
            for number in range(CLIENTS):
                shell = SimulatedIoAdapter(
                    world,
                    FIRST_CLIENT + number,
                    addresses,
                    b"client %d" % number,
                    self.plan.client_timeout,
                )
                shell.session.routes.only_given = self.plan.only_given
                self.clients.append(shell)
                shell.call_session(lambda session: session.start())
            for resolution in ("set", "map", "counter"):
                options: Any = {"resolution": resolution, "sloppy": not self.is_strict}
                self.create(resolution, options | self.quorums)
            begin = world.schedule.now
            for _ in range(CHANGES):
                world.schedule.at(begin + self.random.randrange(self.plan.duration), self.change)
            for fault in self.plan.faults:
                world.schedule.at(begin + fault.at, inject_fault, world, fault)
            world.points_open = True
            world.schedule.run_until(begin + self.plan.duration)
            world.heal()
            world.schedule.run_until(
                world.schedule.now + TIMEOUT_US,
                lambda: all(change.ended_at >= 0 for _, _, change in self.changes),
            )
            world.schedule.run_until(world.network.all_arrived_at + 10 * SECOND)
            for _, _, change in self.changes:
                self.outcomes.refused_writes.on_outcome(change.request)
            self.outcomes.request_counts.check()
            return [*world.failures, *self.violations()]

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Patch the nodes so that they record the versions that each change has seen."""
        original = version_writer.apply_element_change
        answer = GetCoordinator.on_quorum

        def _answer(read: GetCoordinator) -> None:
            """Record reads whose quorum included an owner that may lack writes
            after a disk loss.
            """
            if read.waiting_put is not None and (
                read.is_lowered or read.counted.bit_count() < read.r
            ):
                self.incomplete_reads.add(read.waiting_put._reading.put_id)
                self.world.exemptions.use(Exemption.STALE_READ)
            answer(read)

        def changed(
            record: bytes,
            read: bytes,
            resolution: Resolution,
            elements: dict[bytes, bytes],
            dot: bytes,
            clock: int,
            expiry: int,
            put_id: bytes,
            wall: int,
            is_exact: bool,
        ) -> tuple[bytes, bytes]:
            seen = {
                value[:16]: value
                for source in (record, read)
                if source
                for value in split_values(source)
            }
            result, last = original(
                record, read, resolution, elements, dot, clock, expiry, put_id, wall, is_exact
            )
            names = [name for name, content in elements.items() if content]
            written = {
                dot[:12] + (int.from_bytes(dot[12:], "big") + place).to_bytes(4, "big"): name
                for place, name in enumerate(names)
            }
            replaced = {
                seen_dot
                for seen_dot, value in seen.items()
                if not Value(value).tombstone and name_of(value, resolution) in elements
            }
            removed = elements.keys() - names
            self.applied.setdefault(put_id, []).append(AppliedChange(written, removed, replaced))
            return result, last

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(version_writer, "apply_element_change", changed)
            patch.setattr(GetCoordinator, "on_quorum", _answer)
            yield

    def change(self) -> None:
        """Make a random client change some elements or a counter."""
        random = self.random
        if random.random() < 0.3:
            self.count()
            return
        names = random.sample(NAMES, random.choice((1, 1, 1, 2)))
        added = [name for name in names if random.random() < 0.6]
        removed = [name for name in names if name not in added]
        table, key = random.choice(("set", "map")), random.choice(KEYS)
        if table == "set":
            tags = Set(None, table, key, b"", JSON)
            request = tags._change(set_change(JSON, added, removed))
        else:
            cart = Map(None, table, key, b"", JSON)
            fields = {name: len(self.changes) for name in added}
            request = cart._change(map_change(JSON, fields, removed))
        self.changes.append((table, key, self.submit(request, random.choice(self.clients))))

    def count(self) -> None:
        """Make a random client increment a counter. The second key's counter is
        sometimes deleted.
        """
        key = self.random.choice(KEYS)
        counter = Counter(None, "counter", key, b"", JSON)
        is_add = key == KEYS[0] or self.random.random() < 0.8
        request = counter._change(counter_change(1)) if is_add else counter._delete()
        shell = self.random.choice(self.clients)
        self.changes.append(("counter", key, self.submit(request, shell)))

    def submit(self, request: Request[Any], client: SimulatedIoAdapter) -> TrackedRequest:
        tracked = TrackedRequest(self.world, request)
        client.call_session(lambda session: session.submit(request))
        return tracked

    def execute(self, request: Request[Any]) -> Any:
        tracked = self.submit(request, self.clients[0])
        schedule = self.world.schedule
        schedule.run_until(schedule.now + TIMEOUT_US, lambda: tracked.ended_at >= 0)
        return request.outcome()

    def create(self, name: str, options: Any) -> None:
        """Create a table, with retries because the network may be slow."""
        for _ in range(TRIES):
            with suppress(OutcomeUnknown, Refused):
                self.execute(make_create_table(name, options))
                return
        pytest.fail(f"table {name} could not be created")

    def violations(self) -> Iterator[str]:
        """Yield the violations in the final state."""
        replaced_ever = {
            dot for attempts in self.applied.values() for mint in attempts for dot in mint.replaced
        }
        yield from self.counter_violations()
        for table in ("set", "map"):
            for key in KEYS:
                result = self.execute(make_get(table, key, b"", self.plan.n, False))
                alive = {
                    sibling.dot: sibling for sibling in result.siblings if sibling.value is not None
                }
                of_key = [change for at, of, change in self.changes if (at, of) == (table, key)]
                acked = [change for change in of_key if change.is_ok]
                for change in acked:
                    mints = self.applied.get(change.request.put_id or b"", [])
                    gone = set.intersection(*(mint.replaced for mint in mints)) if mints else set()
                    if back := gone & alive.keys():
                        yield f"{table} {key}: {len(back)} removed elements are back"
                    names = {name for mint in mints for name in mint.written.values()}
                    for name in names:
                        dots = {
                            dot for mint in mints for dot, of in mint.written.items() if of == name
                        }
                        if not dots & (alive.keys() | replaced_ever):
                            yield f"{table} {key}: {name!r} is lost, although no change had seen it"
                if self.is_strict:
                    yield from self.ordering_violations(table, key, alive, of_key)

    def counter_violations(self) -> Iterator[str]:
        """Yield a violation for each counter whose value is outside its possible range.

        A delete removes the increments that were acknowledged before it began, unless its read may
        have missed them. It never removes an increment that began after it ended.
        """
        for key in KEYS:
            changes = [
                change for table, of, change in self.changes if (table, of) == ("counter", key)
            ]
            deletes = [
                change for change in changes if change.request.flags == TOMBSTONE | READ_FIRST
            ]
            adds = [change for change in changes if change not in deletes]
            least = sum(
                add.is_ok and not any(delete.may_have_been_after(add) for delete in deletes)
                for add in adds
            )
            most = sum(
                add.may_be_done
                and not any(
                    self.is_strict
                    and delete.is_ok
                    and add.is_ok
                    and add.ended_at < delete.began_at
                    and delete.request.put_id not in self.incomplete_reads
                    for delete in deletes
                )
                for add in adds
            )
            result = self.execute(make_get("counter", key, b"", self.plan.n, False, JSON))
            if not least <= (result.value or 0) <= most:
                yield f"counter {key}: {result.value}, expected {least} to {most}"

    def ordering_violations(
        self, table: str, key: str, alive: dict[bytes, Any], changes: list[TrackedRequest]
    ) -> Iterator[str]:
        """Yield a violation for each element that shows an older change than the
        last acknowledged.
        """
        written: dict[bytes, tuple[bytes, TrackedRequest]] = {}  # dot -> name, change
        superseded_by: dict[
            bytes, list[TrackedRequest]
        ] = {}  # name -> what has removed or replaced it
        for change in changes:
            for mint in self.applied.get(change.request.put_id or b"", []):
                written.update({dot: (name, change) for dot, name in mint.written.items()})
                if change.request.put_id in self.incomplete_reads:
                    continue
                for name in (*mint.removed, *(mint.written.values() if table == "map" else ())):
                    superseded_by.setdefault(name, []).append(change)
        shown: dict[bytes, TrackedRequest] = {}
        for sibling in sorted(alive.values(), key=lambda sibling: (sibling.clock, sibling.dot)):
            name, change = written[sibling.dot]
            shown[name] = change
        for name, change in shown.items():
            if change.is_ok and any(
                later.is_ok and change.ended_at < later.began_at
                for later in superseded_by.get(name, ())
            ):
                yield f"{table} {key}: {name!r} shows a change before the last one"
