"""Runs the drill. Like a service manager, it restarts a node that has crashed, and nothing more."""

import multiprocessing
import os
import shutil
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from unittest import mock

import psutil

from kvorum.admin.restart_check import temporary_obstacles
from kvorum.config import NodeConfig
from kvorum.errors import KvorumError
from kvorum.model.keyspace import SPACE_RECORDS
from kvorum.model.records.liveness import is_live
from kvorum.model.records.record import split_values
from kvorum.model.records.stored_record import record_of
from kvorum.server.disk.datadir import open_data
from kvorum.storage.engine import StorageError
from tests.support.damage.faults import damage_a_file, read_files
from tests.support.damage.workload import Workload
from tests.support.processes.cluster import running_cluster
from tests.support.waiting import wait_until

HEALING_SECONDS_MAX = 90
EXIT_REFUSED = 2
SETTINGS = {"flush_bytes": 16 << 10, "reconnect_last_ms": 200, "stop_drain_ms": 0}


def run_drill(engine, faults, seed, report, release=""):
    """Inject faults, and return their outcomes. ``release`` is the folder of another build."""
    settings = SETTINGS if release else SETTINGS | {"refills_per_day_max": 2 * faults}
    random, outcomes = Random(seed), Counter()
    with (
        mock.patch.dict(os.environ, {"PYTHONPATH": release} if release else {}),
        running_cluster(engine=engine, config=settings, partitions=8, dynamodb=True) as cluster,
        cluster.connect(timeout_seconds=5) as client,
        closing(Workload(cluster, client, Random(seed))) as workload,
        closing(Drill(cluster, client, workload, random)) as drill,
    ):
        for number in range(1, faults + 1):
            outcome = drill.run_round(lambda text, number=number: report(f"{number:4} {text}"))
            outcomes[outcome] += 1
        workload.check_changes()
        report(f"{workload.failed_calls:,} of {workload.calls:,} calls failed and were repeated")
    return outcomes


class Drill:
    def __init__(self, cluster, client, workload, random):
        self._cluster = cluster
        self._client = client
        self._workload = workload
        self._random = random
        self._reader = None

    def close(self):
        if self._reader is not None:
            self._reader.shutdown()
        self._reader = None

    def run_round(self, report):
        """Damage one node, and return how the cluster has dealt with that."""
        random, workload, nodes = self._random, self._workload, self._cluster.processes
        node = nodes[random.choice(sorted(nodes))]
        refills = {name: _refills(one) for name, one in nodes.items()}
        state = random.choice(("running", "running", "killed", "stopped"))
        with _paused(node):
            earlier = read_files(node.data)
        workload.replace_temporary_keys()
        workload.write(4)
        if any(node.data.glob("engine-rocksdb")) and not any(node.data.glob("*/*.sst")):
            node.stop()  # RocksDB writes its first sorted file when it is opened again.
            self._await_health(node)
        if state != "running":
            (node.kill if state == "killed" else node.stop)()
        with _paused(node):
            kind, place = damage_a_file(node.data, earlier, random)
        report(f"{kind} {place} of the {state} node {node.name}")
        self._await(node, lambda: [] if node.listens() else ["it does not listen"])
        workload.check()
        workload.write(4)
        self._await_health(node)
        if _refills(node) == refills[node.name]:
            workload.check()
            # A start after a crash reads all files, which saves the wait for the weekly scrub.
            node.kill()
        self._await(node, lambda: self._obstacles() or self._differences())
        workload.check()
        others = [one for one in nodes.values() if one is not node]
        assert all(one.running and _refills(one) == refills[one.name] for one in others), (
            "harmed replica: a node with intact files has stopped"
        )
        return "refilled" if _refills(node) > refills[node.name] else "needed no refill"

    def _await_health(self, node):
        self._await(node, self._obstacles)

    def _await(self, node, find_problems):
        deadline = time.monotonic() + HEALING_SECONDS_MAX
        while True:
            if not node.running:
                assert node.exit_code != EXIT_REFUSED, f"needs an operator: {node.log_tail()}"
                node.start()
            problems = find_problems()
            if not problems:
                return
            assert time.monotonic() < deadline, f"not healed: {problems}"
            time.sleep(0.3)

    def _obstacles(self):
        obstacles = temporary_obstacles(self._cluster.topology, self._client.statuses())
        return [text for text in obstacles if "started less than" not in text]

    def _differences(self):
        """Compare the values in the files of all nodes, and check that every row is readable."""
        values = []
        for node in self._cluster.processes.values():
            with tempfile.TemporaryDirectory() as folder:
                with _paused(node):
                    copy = shutil.copytree(node.data, Path(folder, "data"))
                # A damaged page can crash the process that reads it.
                context = multiprocessing.get_context("spawn")
                self._reader = self._reader or ProcessPoolExecutor(1, context)
                job = self._reader.submit(_values_in, self._cluster.topology, node.member, copy)
                try:
                    values.append(job.result())
                except BrokenProcessPool:
                    self.close()
                    values.append("reading them crashes")
            if isinstance(values[-1], str):
                return [f"the files of {node.name} are damaged: {values[-1]}"]
        return [] if values[0] == values[1] == values[2] else ["the replicas differ"]


def _values_in(topology, member, data):
    """Return the live values in a data directory by engine key, or a description of its damage."""
    try:
        opened = open_data(topology, member, data, "", NodeConfig(), tolerates_damage=False)
    except KvorumError as error:
        return str(error)
    try:
        opened.engine.check_structure(b"", b"\xff")
        rows = opened.store.scan(SPACE_RECORDS, b"\xff", 1 << 30, False, 1 << 30)
    except StorageError as error:
        return str(error)
    finally:
        opened.close(0)
    records = {key: record_of(stored) for key, stored in rows if key.startswith(SPACE_RECORDS)}
    live = {key: split_values(record) for key, record in records.items() if is_live(record, 0, 0)}
    return opened.store.buffer.damage or live


def _refills(node):
    return node.log.read_bytes().count(b"refill_started")


@contextmanager
def _paused(node):
    """Stop all threads of a node, so that its files stand still."""

    def has_stopped():
        try:
            threads = psutil.Process(node.pid).threads() if node.running else []
            return all(psutil.Process(one.id).status() == psutil.STATUS_STOPPED for one in threads)
        except psutil.NoSuchProcess:
            return False

    node.pause()
    try:
        wait_until(has_stopped, "the node does not pause")
        yield
    finally:
        node.resume()
