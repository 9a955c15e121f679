"""Compare the CPU time of the table layout with that of the ring layout.

Two single nodes with 1,024 partitions hold the same records, one in each layout. With up to ten
tables, all have the same size. With more, three tables hold nine tenths of the records, and the
others are small. The nodes are restarted before the measurements, and flush after every 4 MB, so
that puts include their flush.

Both nodes take each step at the same time, so other activity on the machine affects both alike.
Single requests are sent at up to 200 a second. The join moves half of the partitions to another
node, and includes their removal from the first. Each row has the CPU time of the first node only,
and the median of the ratios within each round.
"""

import shutil
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.everyday.session import HOST, Session, process_cpu_seconds
from benchmarks.harness.options import IsCompiled, Records, Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from scripts import compiled

FIGURE: Final = "CPU time of the table layout, relative to the ring layout"
LAYOUTS: Final = ("ring", "table")
EQUAL_TABLES_MAX: Final = 10
LARGE_TABLES: Final = 3
VALUE_BYTES: Final = 200
FLUSH_BYTES: Final = 4 << 20
RATE: Final = 200  # Single requests a second, for each node.
BATCH: Final = 500
BATCHED_PER_SINGLE: Final = 20  # A round sends this many times as many requests in batches.
QUIET_SHARE: Final = 0.02  # Of a core.
POLL_SECONDS: Final = 0.5


class Plan(NamedTuple):
    """The data and the number of rounds."""

    tables: tuple[int, ...] = (10, 500)
    records: int = 200_000
    requests: int = 1_000  # Single requests of each kind in a round.
    rounds: int = 3
    engine: str = "lmdb"
    is_compiled: bool = False
    # A node that is idle for this long has finished its work. It takes up to two seconds to begin
    # the flush that removes moved partitions.
    quiet_seconds: float = 2.5


class Requests(NamedTuple):
    """A step that sends requests."""

    name: str
    are_puts: bool
    batch: int


REQUESTS: Final = (
    Requests("single gets", False, 1),
    Requests("batched gets", False, BATCH),
    Requests("single puts", True, 1),
    Requests("batched puts", True, BATCH),
)


def table_sizes(tables: int, records: int) -> dict[str, int]:
    if tables <= EQUAL_TABLES_MAX:
        sizes = [records // tables] * tables
    else:
        small = tables - LARGE_TABLES
        sizes = [records * 9 // 10 // LARGE_TABLES] * LARGE_TABLES + [
            records // 10 // small
        ] * small
    return {f"table{number}": max(size, 1) for number, size in enumerate(sizes)}


class _Node:
    """A cluster of one node, and the CPU time of its steps in each round."""

    def __init__(self, session: Session, plan: Plan, layout: str) -> None:
        self._session = session
        self._plan = plan
        self._layout = layout
        self._address = f"{HOST}:{session.port}"
        self.cpu_seconds: dict[str, list[float]] = defaultdict(list)
        self.elapsed_seconds: dict[str, list[float]] = defaultdict(list)
        session.run("init", "topology.json", "--node", f"a={self._address}", "--partitions", 1024)
        self._start()

    def _serve(self, name: str, *options: str) -> None:
        words = ["serve", "--name", name, "--data", name, "--engine", self._plan.engine, *options]
        self._session.start(name, *words, KVORUM_FLUSH_BYTES=str(FLUSH_BYTES))

    def _start(self) -> None:
        self._serve("a", "--topology", "topology.json")
        self._session.wait_for_port(self._session.port)
        self.settle()

    def connect(self) -> kvorum.Client:
        return kvorum.connect(self._address, timeout_seconds=60)

    def _used_seconds(self) -> float:
        return process_cpu_seconds(self._session.process("a").pid)

    def settle(self) -> None:
        def is_quiet() -> bool:
            before = self._used_seconds()
            time.sleep(self._plan.quiet_seconds)
            return self._used_seconds() - before < QUIET_SHARE * self._plan.quiet_seconds

        self._session.wait_until(is_quiet)

    @contextmanager
    def measured(self, step: str) -> Iterator[None]:
        before, began = self._used_seconds(), time.monotonic()
        yield
        self.elapsed_seconds[step].append(time.monotonic() - began)
        self.settle()
        self.cpu_seconds[step].append(self._used_seconds() - before)

    def fill(self, sizes: dict[str, int]) -> None:
        random = Random(0)
        self._session.run("convert-layout", "--to", self._layout, "--nodes", self._address)
        with self.connect() as client:
            for name, size in sizes.items():
                client.create_table(name, resolution="lww")
                records = {f"key {n}": random.randbytes(VALUE_BYTES) for n in range(size)}
                client.table(name).put_many(records, retry=True)
        self._session.stop("a")
        self._start()

    def send(self, requests: Requests, sizes: dict[str, int], seed: int) -> None:
        """Use random keys, so that each table gets requests in proportion to its size."""
        random, calls = Random(f"{requests.name} {seed}"), self._plan.requests
        value = random.randbytes(VALUE_BYTES)
        if requests.batch > 1:
            calls = max(calls * BATCHED_PER_SINGLE // requests.batch, 1)
        with self.connect() as client, self.measured(requests.name):
            began = time.monotonic()
            for done, name in enumerate(random.choices([*sizes], [*sizes.values()], k=calls), 1):
                numbers = random.sample(range(sizes[name]), min(requests.batch, sizes[name]))
                keys = [f"key {number}" for number in numbers]
                if requests.are_puts:
                    client.table(name).put_many(dict.fromkeys(keys, value), retry=True)
                else:
                    found = client.table(name).get_many(keys)
                    assert all(len(one.value) == VALUE_BYTES for one in found)
                time.sleep(max(began + done / RATE - time.monotonic(), 0))

    def backup(self) -> None:
        with self.measured("backup"):
            self._session.run("backup", "backup", "--nodes", self._address)
        shutil.rmtree(self._session.folder / "backup")

    def join(self) -> None:
        """Let a node join, and then go back to the files from before."""
        session, folder = self._session, self._session.folder

        def has_moved() -> bool:
            with suppress(kvorum.KvorumError):  # The new node may not respond yet.
                partitions = client.learn_topology().partitions
                owners = {owner for partition in partitions for owner in partition.owners}
                if len(owners) == 2 and not any(partition.others for partition in partitions):
                    return not client.status("a").partitions_kept
            return False

        session.stop("a")
        shutil.copytree(folder / "a", folder / "before")
        self._start()
        with self.connect() as client, self.measured("join"):
            self._serve("b", "--join", self._address, "--listen", f"{HOST}:{session.port + 1}")
            session.wait_until(has_moved, POLL_SECONDS)
        session.stop("a", "b")
        for name in "ab":
            shutil.rmtree(folder / name)
        (folder / "before").rename(folder / "a")
        self._start()


def measure(plan: Plan, tables: int, folder: Path) -> list[dict[str, Any]]:
    """Return a result row for each step."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    sizes, nodes = table_sizes(tables, plan.records), []
    with ExitStack() as stack:
        for layout in LAYOUTS:
            (folder / layout).mkdir()
            session = stack.enter_context(closing(Session(folder / layout, plan.records, source)))
            nodes.append(_Node(session, plan, layout))
        threads = stack.enter_context(ThreadPoolExecutor(len(nodes)))

        def on_both(step: Callable[[_Node], None]) -> None:
            list(threads.map(step, nodes))

        on_both(partial(_Node.fill, sizes=sizes))
        for seed in range(plan.rounds):
            for requests in REQUESTS:
                on_both(partial(_Node.send, requests=requests, sizes=sizes, seed=seed))
            on_both(_Node.backup)
            on_both(_Node.join)
    rows = []
    for step, ring in nodes[0].cpu_seconds.items():
        table = nodes[1].cpu_seconds[step]
        ratios = [by_table / by_ring for by_ring, by_table in zip(ring, table, strict=True)]
        rows.append(
            {
                "figure": FIGURE,
                "build": "compiled" if plan.is_compiled else "pure",
                "engine": plan.engine,
                "tables": tables,
                "step": step,
                "elapsed s": statistics.median(nodes[1].elapsed_seconds[step]),
                "ring CPU s": statistics.median(ring),
                "table CPU s": statistics.median(table),
                "ratio": statistics.median(ratios),
                "lowest": min(ratios),
                "highest": max(ratios),
            }
        )
    return rows


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = []
    for tables in plan.tables:
        with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
            rows += measure(plan, tables, Path(folder))
    show(FIGURE, rows, console)
    append("layouts", rows, results)
    return rows


def command(
    tables: Annotated[
        list[int] | None, typer.Option(min=1, help="Number of tables, 10 and 500. Repeatable.")
    ] = None,
    records: Records = 200_000,
    rounds: Rounds = 3,
    engine: Annotated[str, typer.Option(help="The storage engine.")] = "lmdb",
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of requests, a backup and a join in the two layouts."""
    counts = tuple(tables) if tables else Plan().tables
    plan = Plan(counts, records, rounds=rounds, engine=engine, is_compiled=is_compiled)
    run(plan, Console(), results)
