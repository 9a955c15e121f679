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
from tests.drill.test_networks import cut_off, kill, mend, pause
from tests.support.network.cluster import CLIENT, NetworkCluster, network_cluster
from tests.support.requirements import requires
from tests.support.waiting import FairClock, wait_until

pytestmark = requires("root", "namespaces", "packet-filter", "go")

JUDGE = Path(__file__).parent.parent / "support" / "porcupine"
CLIENTS = 16
FAULT_SECONDS = 5.0
CALM_SECONDS = 3.0
# Each fault, and the number of seconds within which writes must resume.
FAULTS: list[tuple[Callable[[NetworkCluster, str], None], float]] = [
    (kill, 1.0),
    (pause, 3.0),
    (cut_off, 3.0),
]

Line = dict[str, Any]


class Told:
    """The operations that the competing clients have logged so far, one JSON object per line."""

    def __init__(self, file: Path) -> None:
        self._file = file

    def lines(self) -> list[Line]:
        whole, _, _ = self._file.read_text().rpartition("\n")
        return [json.loads(line) for line in whole.split("\n") if line]

    def added(self) -> list[Line]:
        return [line for line in self.lines() if line["kind"] == "add"]


def harm_each_leader(cluster: NetworkCluster, told: Told) -> list[tuple[str, float, float]]:
    """Inject each fault into the current leader. Return each fault's name, start and end."""
    times: list[tuple[str, float, float]] = []
    for fault, _ in FAULTS:
        leader = list(cluster.processes)[told.added()[-1]["leader"] - 1]
        began = time.monotonic()
        fault(cluster, leader)
        time.sleep(FAULT_SECONDS)
        times.append((fault.__name__, began, time.monotonic()))
        mend(cluster)
        cluster.wait_until_whole()
        time.sleep(CALM_SECONDS)
    return times


def longest_gap(lines: list[Line], start: float, end: float, clock: FairClock) -> float:
    """Return the longest time without a completed write, excluding waits for a busy CPU."""
    wall = time.time() - time.monotonic()
    ended = sorted(line["ended"] / 1e9 for line in lines if line["ended"])
    within = [start, *(moment for moment in ended if start < moment < end), end]
    moments = [clock.at(moment + wall) for moment in within]
    return max(later - earlier for earlier, later in pairwise(moments))


def own_verdicts(lines: list[Line]) -> list[str]:
    """Return the errors that the simulator's linearizability checker reports, one per key."""
    found: list[str] = []
    changes: dict[str, dict[int, Held]] = {}
    for line in lines:
        if line["kind"] == "change":
            held = (name_of(line["row"]), line["given"].encode()) if line["given"] else None
            changes.setdefault(line["key"], {})[line["row"]] = held
    for key, rows in changes.items():
        writes = [(name_of(row), held) for row, held in sorted(rows.items())]
        # Deletes are left out, because their responses do not include the log index.
        told = [line for line in lines if line["key"] == key and line.get("ended")]
        known = [operation_of(line, rows) for line in told if line["kind"] != "delete"]
        if text := linearizability_error(writes, known):
            found.append(f"{key}: {text}")
    return found


def name_of(row: int) -> bytes:
    """Return a substitute for the id of the put that wrote the Raft entry at this index."""
    return row.to_bytes(8, "big")


def operation_of(line: Line, rows: dict[int, Held]) -> HistoryOperation:
    kind = {"get": READ, "add": ADD}.get(line["kind"], PUT)
    one = HistoryOperation(kind, line["began"], b"" if line["refused"] else name_of(line["row"]))
    one.ended = line["ended"]
    one.value = line["given"].encode()
    one.number = 1
    one.refused = line["refused"]
    one.seen = rows.get(line["row"])
    if line["kind"] in ("create", "swap"):
        known = line["known"].encode()
        one.condition = (next((held for held in rows.values() if held and held[1] == known), None),)
    return one


def test_rivals_have_one_history_whatever_befalls_their_leader(tmp_path: Path) -> None:
    judge = tmp_path / "judge"
    subprocess.run(["go", "build", "-o", judge, "."], cwd=JUDGE, check=True)
    file = tmp_path / "told"
    with network_cluster() as cluster, file.open("w") as telling, FairClock() as clock:
        rivals = subprocess.Popen(
            [
                *cluster.hosts.enter(CLIENT),
                sys.executable,
                "-m",
                "tests.support.processes.contending_clients",
                ",".join(cluster.addresses),
                str(CLIENTS),
            ],
            stdin=subprocess.PIPE,
            stdout=telling,
        )
        told = Told(file)
        try:
            wait_until(lambda: len(told.added()) > CLIENTS, "nobody adds")
            times = harm_each_leader(cluster, told)
        finally:
            rivals.communicate()
        assert rivals.returncode == 0
        lines = told.lines()
        gaps = {
            name: longest_gap(told.added(), began, ended, clock) for name, began, ended in times
        }
    history = "\n".join(
        json.dumps(line) for line in lines if line["kind"] not in ("change", "failed")
    )
    judged = subprocess.run([judge], input=history, capture_output=True, text=True, check=True)
    assert judged.stdout == ""
    assert own_verdicts(lines) == []
    added = told.added()
    unknown = sum(not line["ended"] for line in added)
    total = max(int(line["seen"] or 0) for line in added)
    sure = len(added) - unknown
    sys.stdout.write(
        f"{len(lines)} lines, {sure} added, {unknown} unknown, sum {total}; gaps {gaps}\n"
    )
    assert sure <= total <= sure + unknown
    for fault, seconds in FAULTS:
        assert gaps[fault.__name__] <= seconds, gaps
