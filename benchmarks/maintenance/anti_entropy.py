"""Measure the cost of anti-entropy between equal replicas, and of repairing one record.

The benchmark fills simulated nodes and then lets them run on virtual time without clients. It
counts every anti-entropy message at its size on the wire, and the CPU time spent in the
anti-entropy code. The message and byte counts are the same on every machine. CPU times are not, so
compare their ratios.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.options import Results
from benchmarks.harness.results import RESULTS, append, show
from kvorum.config import NodeConfig
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.model.records.record import first_record, pack_value
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.records.version_vector import make_actor, make_dot
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.protocol.replicas.record_sender import RecordSender
from kvorum.simulator.plans.plan import Plan as WorldPlan
from kvorum.simulator.plans.plan import TablePlan
from kvorum.simulator.runtime.process import Process, SimulatedEnvironment
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.wire.batch_client import HEAD_BYTES, OP_HEADER_BYTES
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.anti_entropy import AntiEntropyMessage

SECOND: Final = 1_000_000
N: Final = 3
WARM: Final = 20 * SECOND  # time for all replicas to find that they are equal
TIMEOUT: Final = 60 * SECOND
STEP: Final = SECOND // 20  # polling interval
VALUE_BYTES: Final = 100
ROUNDS: Final = 12  # anti-entropy rounds to observe for each pair of equal replicas
FRAME_BYTES: Final = 4  # length prefix of each message
EQUAL: Final = "Equal replicas, per pair of nodes and round"
DIFFERS: Final = "Repair of a record that only one owner has"
ACTOR: Final = make_actor(b"benchmar", 1)

Call = Callable[..., Any]


class Shape(NamedTuple):
    """The size of one cluster."""

    nodes: int
    partitions: int
    keys: int
    tables: int = 1


class Plan(NamedTuple):
    """The clusters to measure. Each shape differs from the first in only one number."""

    shapes: tuple[Shape, ...] = (
        Shape(3, 64, 1_000),
        Shape(3, 64, 10_000),
        Shape(3, 64, 100_000),
        Shape(3, 64, 1_000, tables=100),
        Shape(3, 1_024, 1_000),
        Shape(3, 16_384, 1_000),
        Shape(9, 64, 1_000),
        Shape(24, 64, 1_000),
    )
    interval_ms: int = NodeConfig().exchange_interval_ms
    differences: int = 5


class Meter:
    """Counts the messages, bytes and CPU time of anti-entropy on all nodes, by patching methods."""

    def __init__(self) -> None:
        self.messages = 0
        self.bytes = 0
        self.nanoseconds = 0
        self._originals: list[tuple[type, str, Call]] = []

    def begin(self) -> None:
        self.messages = self.bytes = self.nanoseconds = 0

    def __enter__(self) -> "Meter":
        for name in ("on_due", "on_message", "work_for"):
            self._replace(AntiEntropy, name, self._timed)
        self._replace(RecordSender, "send", self._counting_records)
        self._replace(SimulatedEnvironment, "send", self._counting)
        return self

    def __exit__(self, *error: object) -> None:
        for patched_class, name, original in self._originals:
            setattr(patched_class, name, original)

    def _replace(self, patched_class: type, name: str, wrapped: Callable[[Call], Call]) -> None:
        original = getattr(patched_class, name)
        self._originals.append((patched_class, name, original))
        setattr(patched_class, name, wrapped(original))

    def _timed(self, original: Call) -> Call:
        def run(*arguments: Any) -> Any:
            began = time.thread_time_ns()
            try:
                return original(*arguments)
            finally:
                self.nanoseconds += time.thread_time_ns() - began

        return run

    def _counting(self, original: Call) -> Call:
        def send(env: SimulatedEnvironment, target: int, message: Message) -> Any:
            if isinstance(message, AntiEntropyMessage):
                self.messages += 1
                self.bytes += FRAME_BYTES + len(encode(message))
            return original(env, target, message)

        return send

    def _counting_records(self, original: Call) -> Call:
        """Count each record as if it were sent in its own batch, with its own response."""

        def send(delivery: RecordSender, copy: bytes, generation: int) -> Any:
            self.messages += 2
            heads = 2 * (FRAME_BYTES + HEAD_BYTES)
            self.bytes += heads + OP_HEADER_BYTES + len(delivery.key) + len(copy) + 1
            return original(delivery, copy, generation)

        return send


class Cluster:
    """A simulated cluster without clients or faults, whose replicas start out equal."""

    def __init__(self, shape: Shape, interval_ms: int) -> None:
        self.shape = shape
        plan = WorldPlan(
            seed=1,
            members=shape.nodes,
            n=N,
            partitions=shape.partitions,
            steady=True,
            tables=(TablePlan("default", 2, 2, Durability.NONE),),
            volatile=tuple(range(1, shape.nodes + 1)),
            config=NodeConfig(exchange_interval_ms=interval_ms),
            freeze_bytes=1 << 30,
            limit_bytes=1 << 31,
        )
        self.world = World(plan, Trace(False))
        self.world.history.watch = _skip_history_check
        self.world.start()
        for number in range(shape.keys):
            self.write(number, N)

    def processes(self) -> list[Process]:
        return [
            machine.process
            for machine in self.world.machines.values()
            if machine.process is not None
        ]

    def write(self, number: int, copies: int) -> bytes:
        """Write a new record directly to ``copies`` of its owners, and return its engine key."""
        table = (number % self.shape.tables).to_bytes(8, "big") if self.shape.tables > 1 else b""
        name = b"key %d" % number
        ring = self.world.ring
        key = engine_key(ring.hash_key, table or DEFAULT_TABLE_ID, name, b"")
        dot = make_dot(ACTOR, 1)
        record = first_record(pack_value(dot, number, 0, dot, False, b"", b"v" * VALUE_BYTES))
        copy = encode_stored_record(NO_LOCAL_DOT, name, record)
        for owner in ring.owners_of_engine_key(key)[:copies]:
            process = self.world.machines[owner].process
            assert process is not None
            process.node.records.write(key, None, copy)
        return key

    def run(self, microseconds: int) -> None:
        self.world.schedule.run_until(self.world.schedule.now + microseconds)

    @property
    def rounds(self) -> int:
        return sum(process.env.counters.exchange_rounds for process in self.processes())

    @property
    def at_rest(self) -> bool:
        """Whether every pair of nodes knows that its replicas are equal."""
        sessions = [
            session
            for process in self.processes()
            for session in process.node.anti_entropy.sessions.values()
        ]
        return all(session.equal_since >= 0 and session.diff is None for session in sessions)

    def run_until_at_rest(self) -> None:
        end = self.world.schedule.now + TIMEOUT
        while not self.at_rest:
            assert self.world.schedule.now < end, "the replicas did not converge"
            self.run(STEP)

    def holders(self, key: bytes) -> int:
        return sum(process.store.get(key) is not None for process in self.processes())


def _skip_history_check(process: Process) -> None:
    """Replace the history checker, which would reject records that no client has written."""


def measure_equal(cluster: Cluster, meter: Meter, interval_ms: int) -> dict[str, Any]:
    """Measure several anti-entropy rounds between equal replicas."""
    before = cluster.rounds
    meter.begin()
    duration = ROUNDS * interval_ms * 1000
    cluster.run(duration)
    rounds = cluster.rounds - before
    assert cluster.at_rest
    seconds = duration / SECOND * cluster.shape.nodes
    return {
        "figure": EQUAL,
        **cluster.shape._asdict(),
        "messages": meter.messages / rounds,
        "bytes": meter.bytes / rounds,
        "cpu_us": meter.nanoseconds / 1000 / rounds,
        "node_bytes_s": meter.bytes / seconds,
        "node_cpu_us_s": meter.nanoseconds / 1000 / seconds,
    }


def measure_difference(cluster: Cluster, meter: Meter, times: int) -> dict[str, Any]:
    """Write a record to only one owner, and measure until all nodes know that they are equal."""
    durations: list[int] = []
    meter.begin()
    for number in range(times):
        key = cluster.write(cluster.shape.keys + number, 1)
        began = cluster.world.schedule.now
        while cluster.holders(key) < N:
            assert cluster.world.schedule.now < began + TIMEOUT, "the record was not repaired"
            cluster.run(STEP)
        durations.append(cluster.world.schedule.now - began)
        cluster.run_until_at_rest()
    return {
        "figure": DIFFERS,
        **cluster.shape._asdict(),
        "messages": meter.messages / times,
        "bytes": meter.bytes / times,
        "cpu_us": meter.nanoseconds / 1000 / times,
        "seconds": sum(durations) / times / SECOND,
    }


def measure(shape: Shape, plan: Plan) -> list[dict[str, Any]]:
    with Meter() as meter:
        cluster = Cluster(shape, plan.interval_ms)
        cluster.run(WARM)
        cluster.run_until_at_rest()
        return [
            measure_equal(cluster, meter, plan.interval_ms),
            measure_difference(cluster, meter, plan.differences),
        ]


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows: list[dict[str, Any]] = []
    for shape in plan.shapes:
        rows += measure(shape, plan)
    for figure in (EQUAL, DIFFERS):
        of_figure = [row for row in rows if row["figure"] == figure]
        for row in of_figure:
            for name in ("bytes", "cpu_us"):
                row[f"{name}_ratio"] = row[name] / of_figure[0][name]
        show(figure, of_figure, console)
    append("exchange", rows, results)
    return rows


def command(
    keys: Annotated[
        list[int] | None,
        typer.Option(help="Measure only three nodes with this many keys. Repeatable."),
    ] = None,
    differences: Annotated[int, typer.Option(help="Differences to repair in each cluster.")] = 5,
    results: Results = RESULTS,
) -> None:
    """Simulate anti-entropy: its cost between equal replicas, and to repair one record."""
    shapes = tuple(Shape(3, 64, count) for count in keys or ())
    plan = Plan(shapes or Plan().shapes, differences=differences)
    run(plan, Console(), results)
