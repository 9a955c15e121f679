"""Nodes on loopback, each of which has its data on a volume of its own."""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import kvorum
from benchmarks.harness.clusters import Cluster, ClusterFailed
from benchmarks.requests.dynamodb_client import Servers
from benchmarks.slow_disk.volume import Volume
from kvorum.local.child_processes import free_ports

FOUNDERS: Final = "abc"
NEWCOMER: Final = "d"
NAMES: Final = FOUNDERS + NEWCOMER
QUIET_REQUESTS_MAX: Final = 200
WAIT_SECONDS_MAX: Final = 1800.0


class Nodes:
    """A cluster in ``folder``, which runs the kvorum package in the directory ``source``."""

    def __init__(self, folder: Path, engine: str, source: Path) -> None:
        self.folder, self.engine, self.source = folder, engine, source
        self.volumes = {name: Volume(folder / name) for name in NAMES}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        ports = folder / "ports"  # Snapshots contain the addresses, so these must not change.
        if not ports.exists():
            ports.write_text(" ".join(map(str, free_ports(len(NAMES) + 1))))
        self._dynamodb_port, *native = map(int, ports.read_text().split())
        self.addresses = {n: f"127.0.0.1:{port}" for n, port in zip(NAMES, native, strict=True)}
        self.dynamodb = Servers(Cluster([], [], (self._dynamodb_port,)))

    def _spawn(self, log: str, words: list[str], **settings: str) -> subprocess.Popen[bytes]:
        with (self.folder / f"{log}.log").open("w") as file:
            return subprocess.Popen(
                [sys.executable, "-m", "kvorum", *words],
                cwd=self.folder,
                env=os.environ | {"PYTHONPATH": str(self.source)} | settings,
                stdout=file,
                stderr=file,
            )

    def command(self, *words: str) -> None:
        if self._spawn("command", list(words), KVORUM_NODES=self.addresses["a"]).wait():
            raise ClusterFailed((self.folder / "command.log").read_text())

    @contextmanager
    def mounted(self, is_slow: bool, names: str = FOUNDERS) -> Iterator[None]:
        """Mount the volumes. At the end, kill the nodes that still run."""
        with ExitStack() as stack:
            for name in names:
                stack.enter_context(self.volumes[name].mounted(is_slow))
            stack.callback(lambda: self.kill("".join(self._processes)))
            yield

    def start(self, names: str = FOUNDERS, **settings: str) -> None:
        for name in names:
            words = ["serve", "--name", name, "--data", name, "--engine", self.engine]
            if name == NEWCOMER:
                words += ["--join", self.addresses["a"], "--listen", self.addresses[name]]
            else:
                words += ["--topology", "topology.json"]
            if name == "a":
                words += ["--dynamodb", f"127.0.0.1:{self._dynamodb_port}"]
            self._processes[name] = self._spawn(name, words, **settings)

    def stop(self) -> None:
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            process.wait()
        self._processes.clear()

    def kill(self, names: str) -> None:
        for name in names:
            self._processes[name].kill()
            self._processes.pop(name).wait()

    def connect(self) -> kvorum.Client:
        return kvorum.connect(self.addresses["a"], timeout_seconds=120)

    def wait_for(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not condition():
            for name, process in self._processes.items():
                if process.poll() is not None:
                    raise ClusterFailed((self.folder / f"{name}.log").read_text()[-2000:])
            if time.monotonic() > deadline:
                raise ClusterFailed(f"{condition} is still false after {WAIT_SECONDS_MAX} s")
            time.sleep(0.2)

    def ask(self, name: str, question: Callable[[kvorum.Client], object]) -> bool:
        """Return whether a node is available, and a call to it has a true result."""
        try:
            with kvorum.Client(self.addresses[name], only_given=True, timeout_seconds=1) as client:
                return bool(question(client))
        except kvorum.KvorumError:
            return False

    def has_caught_up(self, name: str) -> bool:
        def is_complete(client: kvorum.Client) -> bool:
            status = client.status(name)
            missing = status.partitions_behind + status.partitions_coming
            return status.partitions_owned > 0 and not missing + status.partitions_not_ready

        return self.ask(name, is_complete)

    def is_flushing(self) -> bool:
        """Return whether a node has a second log segment, as it does during a flush."""
        return any(len(list(self.folder.glob(f"{n}/store/log-*"))) > 1 for n in self._processes)

    def is_compacting(self) -> bool:
        """Return whether LMDB is copying its file, or RocksDB is writing a sorted file."""
        for file in self.folder.glob("?/engine-rocksdb/*.sst"):
            with suppress(FileNotFoundError):
                if file.stat().st_mtime > time.time() - 1:
                    return True
        return any(self.folder.glob("?/engine/compact"))

    def is_at_rest(self) -> bool:
        return all(map(self.has_caught_up, self._processes)) and not self.is_flushing()

    def start_and_settle(self, names: str = FOUNDERS, **settings: str) -> None:
        self.start(names, **settings)
        self.wait_for(self.is_at_rest)
        self.wait_for(self._are_disks_quiet)  # Raft logs are loaded, and elect their leaders.

    def _are_disks_quiet(self) -> bool:
        volumes = [self.volumes[name] for name in self._processes]
        before = sum(map(Volume.requests, volumes))
        time.sleep(2)
        return sum(map(Volume.requests, volumes)) - before < QUIET_REQUESTS_MAX

    def flush(self) -> None:
        """Stop the running nodes, and leave their write-ahead logs empty."""
        names = "".join(self._processes)
        self.stop()
        self.start_and_settle(names)
        self.stop()
