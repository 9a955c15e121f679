"""Waits for a damaged node to heal. Like a service manager, it only restarts a crashed node."""

import multiprocessing
import shutil
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from pathlib import Path

import psutil

from kvorum.base.config import NodeConfig
from kvorum.errors import KvorumError
from kvorum.model.keyspace import SPACE_RECORDS
from kvorum.model.records.liveness import is_live
from kvorum.model.records.record import split_values
from kvorum.model.records.stored_record import record_of
from kvorum.server.disk.datadir import open_data
from kvorum.status.restart_check import temporary_obstacles
from kvorum.storage.engine import StorageError
from tests.support.waiting import Stopwatch, wait_until

HEALING_SECONDS_MAX = 90
EXIT_REFUSED = 2


class Healing:
    def __init__(self, cluster, client):
        self._cluster = cluster
        self._client = client
        self._reader = None

    def close(self):
        if self._reader is not None:
            self._reader.shutdown()
        self._reader = None

    def wait_for_health(self, node):
        self.wait_until_solved(node, self.obstacles)

    def wait_until_solved(self, node, find_problems):
        watch = Stopwatch()
        while True:
            if not node.running:
                assert node.exit_code != EXIT_REFUSED, f"needs an operator: {node.log_tail()}"
                node.start()
            problems = find_problems()
            if not problems:
                return
            assert not watch.is_past(HEALING_SECONDS_MAX), f"not healed: {problems}"
            time.sleep(0.3)

    def obstacles(self):
        obstacles = temporary_obstacles(self._cluster.topology, self._client.statuses())
        return [text for text in obstacles if "started less than" not in text]

    def stored_values(self, node):
        """Return the live values in a node's files, or a description of their damage."""
        with tempfile.TemporaryDirectory() as folder:
            with paused(node):
                copy = shutil.copytree(node.data, Path(folder, "data"))
            # A damaged page can crash the process that reads it.
            context = multiprocessing.get_context("spawn")
            self._reader = self._reader or ProcessPoolExecutor(1, context)
            job = self._reader.submit(_values_in, self._cluster.topology, node.member, copy)
            try:
                return job.result()
            except BrokenProcessPool:
                self.close()
                return "reading them crashes"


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


def refills_of(node):
    return node.log.read_bytes().count(b"refill_started")


@contextmanager
def paused(node):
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
