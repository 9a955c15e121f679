"""Count instructions and system calls per request. Instruction counts do not depend on load.

1. Three nodes with flushed LMDB files run under valgrind (``flushed_nodes.py``). Only this part
   includes the checks of reads, large keys and a low request rate.
2. The three in-memory nodes of ``coordination.py`` run under valgrind. Only the functions that
   handle requests, batches and responses are counted. The client, which runs in the same process,
   is excluded, and so are system calls, event loops and the disk.
3. A real single-node cluster runs under valgrind and receives requests on 64 connections at once.
   This count covers all user-space work, including connections and the event loop.
4. Three real nodes run under load while their reads, writes and sleeps are counted. Each read is
   one event loop callback, and a node sleeps when no more input is waiting. Lower counts therefore
   mean that more requests share a loop iteration.
"""

import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import typer
from mypyc.namegen import make_module_translation_map
from rich.console import Console

from benchmarks.harness.c_programs import FLAGS
from benchmarks.harness.clusters import HELLO, kvorum_cluster
from benchmarks.harness.installations import copy_package
from benchmarks.harness.load import Load, Step
from benchmarks.harness.options import BASELINE, Build, Records, Results, require_some
from benchmarks.harness.progress import reporting
from benchmarks.harness.results import RESULTS, ROOT, append, show
from benchmarks.requests import flushed_nodes
from benchmarks.requests.coordination import BATCH, VALUE
from kvorum.compiler.modules import compiled_modules
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.node import Node
from kvorum.wire.batch_client import Link
from kvorum.wire.batch_server import BatchServer
from kvorum.wire.client_frames import DEFAULT, READ_FIRST, get_frame, put_frame
from kvorum.wire.framing import GET_OK, PUT_OK, WELCOME
from scripts import compiled

FIGURE: Final = "Instructions per request, summed over all nodes"
FLUSHED: Final = "Instructions per request on flushed LMDB files, summed over three nodes"
SYSTEM_CALLS: Final = "System calls and sleeps per request"
PERCENTS: Final = {"puts": 100, "gets": 0}
CONNECTIONS: Final = 256
KEYS: Final = 20_000
VALGRIND: Final = ("valgrind", "--tool=callgrind", "--callgrind-out-file=/dev/null")
# The loop iterations of two runs. Subtracting their counts removes the startup cost.
TURNS: Final = (5, 45)
HANDLERS: Final = (Node.on_client, BatchServer.on_batch, Link.take_frames, Link.on_responses)
PROGRAM: Final = """
import gc, sys
from benchmarks.requests import coordination
gc.disable()  # Collections would happen at different points in each run.
repeat = getattr(coordination, sys.argv[1])()
repeat(int(sys.argv[2]))
"""


class Plan(NamedTuple):
    """The parameters of the cases with flushed LMDB files."""

    build: Path | None = None  # A kvorum package. The default is the compiled working tree.
    baseline: Path | None = None
    records: int = flushed_nodes.RECORDS
    only: tuple[str, ...] = ()

    def chosen(self) -> list[flushed_nodes.Case]:
        """Return the cases whose name contains all texts in ``only``."""
        return [
            case for case in flushed_nodes.CASES if all(text in case.name for text in self.only)
        ]


def measure_flushed(plan: Plan, package: Path) -> dict[str, int]:
    """Return the instructions per request of each case, beyond those of idle nodes."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as name:
        folder, cases = Path(name), plan.chosen()
        library, source = folder / "callgrind.so", copy_package(package, folder / "source")
        code = Path(__file__).with_name("callgrind.c")
        subprocess.run(["gcc", *FLAGS, "-shared", "-fPIC", "-o", library, code], check=True)
        command = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no"]
        command += ["--collect-atstart=no", f"--callgrind-out-file={folder}/profile"]
        command += [sys.executable, "-m", flushed_nodes.__name__, str(library), name]
        command += [str(plan.records), *(case.name for case in cases)]
        environment = os.environ | {"PYTHONPATH": f"{source}:{ROOT}", "PYTHONHASHSEED": "0"}
        subprocess.run(command, env=environment, check=True)
        totals = dict(_total(file.read_text()) for file in folder.glob("profile.*"))
    return {
        case.name: (totals[case.name] - totals[f"idle after {case.name}"]) // case.requests
        for case in cases
    }


def _total(profile: str) -> tuple[str, int]:
    """Return the label of a callgrind profile, and its number of instructions."""
    label = re.search(r"^desc: Trigger: Client Request: (.*)", profile, re.MULTILINE)
    total = re.search(r"^totals: (\d+)", profile, re.MULTILINE)
    assert label is not None
    assert total is not None
    return label[1], int(total[1])


def _flushed_rows(plan: Plan) -> list[dict[str, Any]]:
    counts = measure_flushed(plan, plan.build or compiled.folder() / "kvorum")
    rows: list[dict[str, Any]] = [
        {"figure": FLUSHED, "operation": name, "instructions": count}
        for name, count in counts.items()
    ]
    if plan.baseline is not None:
        for row, old in zip(rows, measure_flushed(plan, plan.baseline).values(), strict=True):
            row |= {"baseline": old, "ratio": row["instructions"] / old}
    return rows


def measure(case: str, source: Path) -> int:
    """Return the instructions per operation. ``source`` must contain a compiled package."""
    first, second = (_counted(case, turns, source) for turns in TURNS)
    return (second - first) // (BATCH * (TURNS[1] - TURNS[0]))


def measure_node(case: str, source: Path) -> int:
    """Return the instructions per put or get of a complete single-node process."""
    first, second = (_counted_node(case, turns, source) for turns in TURNS)
    return (second - first) // (BATCH * (TURNS[1] - TURNS[0]))


def _counted_node(case: str, turns: int, source: Path) -> int:
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder, ExitStack() as stack:
        with kvorum_cluster(
            "memory", None, Path(folder), count=1, source=source, under=VALGRIND
        ) as cluster:
            connections = [stack.enter_context(_connected(cluster.ports[0])) for _ in range(BATCH)]
            for turn in range(1, turns + 1):
                # Pause the node, so that it always finds all requests in one loop iteration.
                os.kill(cluster.pids[0], signal.SIGSTOP)
                for number, connection in enumerate(connections):
                    connection.sendall(_frame(case, b"k%d" % number, turn))
                os.kill(cluster.pids[0], signal.SIGCONT)
                for connection in connections:
                    response = connection.recv(65536)
                    assert response[4] in (PUT_OK, GET_OK), response
        return _collected(Path(folder, "a.log").read_text())


def measure_system_calls(source: Path, engine: str = "memory") -> list[dict[str, Any]]:
    """Return the reads, writes and sleeps per put and per get of three nodes under load."""
    cores = sorted(os.sched_getaffinity(0))
    durability = Durability.NONE if engine == "memory" else Durability.ONE
    rows: list[dict[str, Any]] = []
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder, ExitStack() as stack:
        cluster = stack.enter_context(kvorum_cluster(engine, cores[0], Path(folder), source=source))
        load = stack.enter_context(Load(cluster, cores[-1], KEYS, len(VALUE), durability))
        load.fill()
        for case, percent in PERCENTS.items():
            before = _kernel_counters(cluster.pids)
            operations = load.run(Step(CONNECTIONS, 1, percent, 0.0, 1.0))["operations"]
            counts = {
                name: (now - before[name]) / operations
                for name, now in _kernel_counters(cluster.pids).items()
            }
            rows.append({"figure": SYSTEM_CALLS, "operation": case, "engine": engine, **counts})
    return rows


def _kernel_counters(pids: list[int]) -> dict[str, int]:
    """Return the total reads, writes and sleeps of the processes so far, over all threads."""
    names = {"syscr": "reads", "syscw": "writes", "voluntary_ctxt_switches": "sleeps"}
    totals = dict.fromkeys(names.values(), 0)
    for pid in pids:
        files = [Path(f"/proc/{pid}/io"), *Path(f"/proc/{pid}/task").glob("*/status")]
        for line in "".join(file.read_text() for file in files).splitlines():
            name, _, value = line.partition(":")
            if name in names:
                totals[names[name]] += int(value)
    return totals


def _connected(port: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port))
    connection.sendall(HELLO)
    assert connection.recv(65536)[4] == WELCOME
    return connection


def _frame(case: str, key: bytes, turn: int) -> bytes:
    if case == "gets":
        return get_frame(1, 0, DEFAULT_TABLE_ID, key, b"", 0, DEFAULT)
    return put_frame(
        1,
        READ_FIRST,
        DEFAULT_TABLE_ID,
        key,
        b"",
        b"",
        VALUE,
        b"",
        key.ljust(8),
        turn,
        time.time_ns() // 1000,
        turn,
        0,
        Durability.NONE,
        DEFAULT,
        0,
    )


def _toggled_functions() -> list[str]:
    """Return the names of the C functions at which valgrind starts or stops counting.

    valgrind silently ignores a name that does not exist. The names are therefore derived from the
    Python methods, so that they stay correct when a method is renamed or its module is moved.
    """
    modules = [".".join(path.with_suffix("").parts) for path in compiled_modules()]
    prefixes = make_module_translation_map(modules)

    def c_name(method: Callable[..., object]) -> str:
        return f"CPyDef_{prefixes[method.__module__]}{method.__qualname__}".replace(".", "___")

    # The handlers call the client's send method, so toggling collection there excludes the client.
    client_send = f"{c_name(ClientChannel.send)}__{ClientChannel.__name__}_glue"
    return [*map(c_name, HANDLERS), client_send]


def _counted(case: str, turns: int, source: Path) -> int:
    command = [
        *VALGRIND,
        *(f"--toggle-collect={name}" for name in _toggled_functions()),
        sys.executable,
        "-c",
        PROGRAM,
        case,
        str(turns),
    ]
    environment = os.environ | {"PYTHONPATH": f"{source}:{ROOT}", "PYTHONHASHSEED": "0"}
    process = subprocess.run(command, env=environment, check=True, capture_output=True, text=True)
    return _collected(process.stderr)


def _collected(output: str) -> int:
    match = re.search(r"Collected : (\d+)", output)
    assert match is not None, output
    return int(match[1])


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    with reporting(console, "flushed LMDB files"):
        rows = _flushed_rows(plan)
    show(FLUSHED, rows, console)
    # The other parts depend on the internals of the working tree.
    if not (plan.only or plan.build or plan.baseline):
        rows += _run_other_parts(console)
    append("instructions", rows, results)
    return rows


def _run_other_parts(console: Console) -> list[dict[str, Any]]:
    source = compiled.folder()
    rows = [
        {"figure": FIGURE, "operation": case, "instructions": measure(case, source)}
        for case in ("puts", "sets", "gets", "atomic_puts", "expiring_puts")
    ]
    rows += [
        {"figure": FIGURE, "operation": f"{case}, whole node", "instructions": cost}
        for case in ("puts", "gets")
        if (cost := measure_node(case, source))
    ]
    show(FIGURE, rows, console)
    system_calls = [
        row for engine in ("memory", "lmdb") for row in measure_system_calls(source, engine)
    ]
    show(SYSTEM_CALLS, system_calls, console)
    return rows + system_calls


def command(
    baseline: Annotated[Path | None, BASELINE] = None,
    build: Build = None,
    records: Records = 100_000,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Select the cases with this text, such as get or large. Repeatable."),
    ] = None,
    results: Results = RESULTS,
) -> None:
    """Count the instructions per put and get in the compiled build. Needs valgrind.

    With --baseline, --build or --only, only the cases with flushed LMDB files run.
    """
    plan = Plan(build, baseline, records, tuple(only or ()))
    require_some(plan.chosen(), plan.only)
    run(plan, Console(), results)
