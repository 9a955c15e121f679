"""Instructions per request, which do not depend on what else the machine does.

The nodes of ``coordination.py`` run under valgrind. It counts what the functions cost that take in
requests, batches and answers, and not what clients do in the same process. System calls, event
loops and the disk are not part of it.

Another count is that of a whole node, all that it does outside the kernel: a cluster of one, which
64 connections ask at once. It says what connections and turns cost.

A third one is what three nodes under load ask of the kernel. Each read is one callback of the event
loop. Each sleep ends a run of turns: nothing else had arrived. So the fewer there are, the more
requests share a turn.
"""

import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from rich.console import Console

from benchmarks.harness.clusters import HELLO, kvorum_cluster
from benchmarks.harness.load import Load, Step
from benchmarks.harness.micro_cases import BATCH, VALUE
from benchmarks.harness.results import ROOT, append, show
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.client_frames import DEFAULT, READ_FIRST, get_frame, put_frame
from kvorum.wire.framing import GET_OK, PUT_OK, WELCOME
from scripts import compiled

FIGURE: Final = "instructions on all nodes"
ASKED: Final = "what a request asks of the kernel"
PERCENTS: Final = {"puts": 100, "gets": 0}
CONNECTIONS: Final = 256
KEYS: Final = 20_000
VALGRIND: Final = ("valgrind", "--tool=callgrind", "--callgrind-out-file=/dev/null")
TURNS: Final = (5, 45)  # The difference is counted, so that the start is not.
NODE: Final = (
    "CPyDef_node___Node___on_client",
    "CPyDef_batch_server___BatchServer___on_batch",
    "CPyDef_link___Link___take_frames",
    "CPyDef_link___Link___on_answers",
    "CPyDef_protocol___environment___ClientPort___send__ClientPort_glue",  # Not: it is inside.
)
PROGRAM: Final = """
import gc, sys
from benchmarks import coordination
gc.disable()  # It comes at other moments each time.
with getattr(coordination, sys.argv[1]).prepare() as repeat:
    repeat(int(sys.argv[2]))
"""


def measure(case: str, source: Path) -> int:
    """Return the instructions that one operation costs. ``source`` has a compiled package."""
    first, second = (_counted(case, turns, source) for turns in TURNS)
    return (second - first) // (BATCH * (TURNS[1] - TURNS[0]))


def measure_node(case: str, source: Path) -> int:
    """Return the instructions that one put or get costs a whole node that is alone."""
    first, second = (_counted_node(case, turns, source) for turns in TURNS)
    return (second - first) // (BATCH * (TURNS[1] - TURNS[0]))


def _counted_node(case: str, turns: int, source: Path) -> int:
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder, ExitStack() as stack:
        with kvorum_cluster(
            "memory", None, Path(folder), count=1, source=source, under=VALGRIND
        ) as cluster:
            connections = [stack.enter_context(_connected(cluster.ports[0])) for _ in range(BATCH)]
            for turn in range(1, turns + 1):
                # Everything arrives before the node looks, however fast it is.
                os.kill(cluster.pids[0], signal.SIGSTOP)
                for number, connection in enumerate(connections):
                    connection.sendall(_frame(case, b"k%d" % number, turn))
                os.kill(cluster.pids[0], signal.SIGCONT)
                for connection in connections:
                    answer = connection.recv(65536)
                    assert answer[4] in (PUT_OK, GET_OK), answer
        return _collected(Path(folder, "a.log").read_text())


def measure_system_calls(source: Path, engine: str = "memory") -> list[dict[str, Any]]:
    """Return how often three nodes read, write and sleep for a put and a get under load."""
    cores = sorted(os.sched_getaffinity(0))
    durability = Durability.NONE if engine == "memory" else Durability.ONE
    rows: list[dict[str, Any]] = []
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder, ExitStack() as stack:
        cluster = stack.enter_context(kvorum_cluster(engine, cores[0], Path(folder), source=source))
        load = stack.enter_context(Load(cluster, cores[-1], KEYS, len(VALUE), durability))
        load.fill()
        for case, percent in PERCENTS.items():
            before = _asked(cluster.pids)
            done = load.run(Step(CONNECTIONS, 1, percent, 0.0, 1.0))["operations"]
            counts = {
                name: (now - before[name]) / done for name, now in _asked(cluster.pids).items()
            }
            rows.append({"figure": ASKED, "operation": case, "engine": engine, **counts})
    return rows


def _asked(pids: list[int]) -> dict[str, int]:
    """Return what processes have asked of the kernel so far, all threads together."""
    names = {"syscr": "reads", "syscw": "writes", "voluntary_ctxt_switches": "sleeps"}
    asked = dict.fromkeys(names.values(), 0)
    for pid in pids:
        files = [Path(f"/proc/{pid}/io"), *Path(f"/proc/{pid}/task").glob("*/status")]
        for line in "".join(file.read_text() for file in files).splitlines():
            name, _, value = line.partition(":")
            if name in names:
                asked[names[name]] += int(value)
    return asked


def _connected(port: int) -> socket.socket:
    made = socket.create_connection(("127.0.0.1", port))
    made.sendall(HELLO)
    assert made.recv(65536)[4] == WELCOME
    return made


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


def _counted(case: str, turns: int, source: Path) -> int:
    command = [
        *VALGRIND,
        *(f"--toggle-collect={name}" for name in NODE),
        sys.executable,
        "-c",
        PROGRAM,
        case,
        str(turns),
    ]
    environment = os.environ | {"PYTHONPATH": f"{source}:{ROOT}", "PYTHONHASHSEED": "0"}
    done = subprocess.run(command, env=environment, check=True, capture_output=True, text=True)
    return _collected(done.stderr)


def _collected(said: str) -> int:
    found = re.search(r"Collected : (\d+)", said)
    assert found is not None, said
    return int(found[1])


def run(console: Console, results: Path) -> list[dict[str, Any]]:
    """Measure a put and a get, print them, keep them."""
    source = compiled.folder()
    rows = [
        {"figure": FIGURE, "operation": case, "instructions": measure(case, source)}
        for case in ("puts", "gets", "atomic_puts")
    ]
    rows += [
        {"figure": FIGURE, "operation": f"{case}, whole node", "instructions": cost}
        for case in ("puts", "gets")
        if (cost := measure_node(case, source))
    ]
    show(FIGURE, rows, console)
    asked = [row for engine in ("memory", "lmdb") for row in measure_system_calls(source, engine)]
    show(ASKED, asked, console)
    append("instructions", rows + asked, results)
    return rows + asked
