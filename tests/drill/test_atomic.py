"""Clients compete for the keys of an atomic table on real nodes while Raft leaders fail.

Two independent checkers verify that the history is linearizable: Porcupine, a third-party tool, and
the simulator's own checker.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Any

from kvorum.simulator.checks.linearizable import (
    ADD,
    PUT,
    READ,
    Held,
    HistoryOperation,
    linearizability_error,
)
from tests.drill.test_networks import isolate, kill, pause, remove_faults
from tests.support.network.cluster import CLIENT, NetworkCluster, network_cluster
from tests.support.requirements import requires
from tests.support.waiting import FairClock, wait_until

pytestmark = requires("root", "namespaces", "packet-filter", "go")

PORCUPINE_SOURCE = Path(__file__).parent.parent / "support" / "porcupine"
CLIENTS = 16
FAULT_SECONDS = 5.0
CALM_SECONDS = 3.0
# Each fault, and the number of seconds within which writes must resume.
FAULTS: list[tuple[Callable[[NetworkCluster, str], None], float]] = [
    (kill, 1.0),
    (pause, 3.0),
    (isolate, 3.0),
]

Line = dict[str, Any]


class OperationLog:
    """The operations that the competing clients have logged so far, one JSON object per line."""

    def __init__(self, file: Path) -> None:
        self._file = file

    def lines(self) -> list[Line]:
        whole, _, _ = self._file.read_text().rpartition("\n")
        return [json.loads(line) for line in whole.split("\n") if line]

    def added(self) -> list[Line]:
        return [line for line in self.lines() if line["kind"] == "add"]

    def wait_for_add_after(self, moment_ns: int) -> None:
        wait_until(
            lambda: any(line["began"] > moment_ns and line["ended"] for line in self.added()),
            "writes do not resume",
        )


def fail_each_leader(cluster: NetworkCluster, log: OperationLog) -> list[tuple[str, float, float]]:
    """Inject each fault into the current leader. Return each fault's name, start and end."""
    times: list[tuple[str, float, float]] = []
    for fault, _ in FAULTS:
        leader = list(cluster.processes)[log.added()[-1]["leader"] - 1]
        began = time.monotonic()
        fault(cluster, leader)
        injected = time.monotonic_ns()
        time.sleep(FAULT_SECONDS)
        times.append((fault.__name__, began, time.monotonic()))
        log.wait_for_add_after(injected)
        remove_faults(cluster)
        cluster.wait_until_caught_up()
        time.sleep(CALM_SECONDS)
    return times


def longest_gap(lines: list[Line], start: float, end: float, clock: FairClock) -> float:
    """Return the longest time without a completed write, excluding waits for a busy CPU."""
    wall = time.time() - time.monotonic()
    ended = sorted(line["ended"] / 1e9 for line in lines if line["ended"])
    within = [start, *(moment for moment in ended if start < moment < end), end]
    moments = [clock.at(moment + wall) for moment in within]
    return max(later - earlier for earlier, later in pairwise(moments))


def simulator_checker_errors(lines: list[Line]) -> list[str]:
    """Return the errors that the simulator's linearizability checker reports, one per key."""
    errors: list[str] = []
    changes: dict[str, dict[int, Held]] = {}
    for line in lines:
        if line["kind"] == "change":
            held = (put_id_of(line["row"]), line["given"].encode()) if line["given"] else None
            changes.setdefault(line["key"], {})[line["row"]] = held
    for key, rows in changes.items():
        writes = [(put_id_of(row), held) for row, held in sorted(rows.items())]
        # Deletes are left out, because their responses do not include the log index.
        completed = [line for line in lines if line["key"] == key and line.get("ended")]
        known = [operation_of(line, rows) for line in completed if line["kind"] != "delete"]
        if text := linearizability_error(writes, known):
            errors.append(f"{key}: {text}")
    return errors


def put_id_of(row: int) -> bytes:
    """Return a substitute for the id of the put that wrote the Raft entry at this index."""
    return row.to_bytes(8, "big")


def operation_of(line: Line, rows: dict[int, Held]) -> HistoryOperation:
    kind = {"get": READ, "add": ADD}.get(line["kind"], PUT)
    operation = HistoryOperation(
        kind, line["began"], b"" if line["refused"] else put_id_of(line["row"])
    )
    operation.ended = line["ended"]
    operation.value = line["given"].encode()
    operation.number = 1
    operation.refused = line["refused"]
    operation.seen = rows.get(line["row"])
    if line["kind"] in ("create", "swap"):
        known = line["known"].encode()
        operation.condition = (
            next((held for held in rows.values() if held and held[1] == known), None),
        )
    return operation


def test_atomic_table_stays_linearizable_while_leaders_fail(tmp_path: Path, is_timed: bool) -> None:
    porcupine = tmp_path / "judge"
    subprocess.run(["go", "build", "-o", porcupine, "."], cwd=PORCUPINE_SOURCE, check=True)
    file = tmp_path / "told"
    with network_cluster() as cluster, file.open("w") as output, FairClock() as clock:
        clients = subprocess.Popen(
            [
                *cluster.hosts.enter(CLIENT),
                sys.executable,
                "-m",
                "tests.support.processes.contending_clients",
                ",".join(cluster.addresses),
                str(CLIENTS),
            ],
            stdin=subprocess.PIPE,
            stdout=output,
        )
        log = OperationLog(file)
        try:
            wait_until(lambda: len(log.added()) > CLIENTS, "the clients completed too few adds")
            times = fail_each_leader(cluster, log)
        finally:
            clients.communicate()
        assert clients.returncode == 0
        lines = log.lines()
        gaps = {name: longest_gap(log.added(), began, ended, clock) for name, began, ended in times}
    history = "\n".join(
        json.dumps(line) for line in lines if line["kind"] not in ("change", "failed")
    )
    result = subprocess.run([porcupine], input=history, capture_output=True, text=True, check=True)
    assert result.stdout == ""
    assert simulator_checker_errors(lines) == []
    added = log.added()
    unknown = sum(not line["ended"] for line in added)
    total = max(int(line["seen"] or 0) for line in added)
    sure = len(added) - unknown
    sys.stdout.write(
        f"{len(lines)} lines, {sure} added, {unknown} unknown, sum {total}; gaps {gaps}\n"
    )
    assert sure <= total <= sure + unknown
    if is_timed:
        for fault, seconds in FAULTS:
            assert gaps[fault.__name__] <= seconds, gaps
