"""Start kvorum's processes, and measure the wall time and CPU time of a step."""

import os
import resource
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import psutil

HOST: Final = "127.0.0.1"
TIMEOUT_SECONDS: Final = 900
POLL_SECONDS: Final = 0.02
PORTS: Final = 100  # A local cluster has its HTTP and admin ports within this distance.
COMMAND: Final = (sys.executable, "-m", "kvorum")


class StepFailed(RuntimeError):
    """A command has failed or has not finished. The message includes its output."""


def _is_free(port: int) -> bool:
    with socket.socket() as trial:
        try:
            trial.bind((HOST, port))
        except OSError:
            return False
    return True


def _free_ports() -> int:
    """Return the first of many free ports, below the range that the kernel gives to clients."""
    firsts = range(12_000 + os.getpid() % 100 * PORTS, 32_000, PORTS)
    return next(first for first in firsts if all(map(_is_free, range(first, first + PORTS))))


def process_cpu_seconds(pid: int) -> float:
    # This is Linux's id of a process's CPU clock, which is finer than the ticks in /proc.
    return time.clock_gettime(~pid << 3 | 2)


def cpu_seconds() -> float:
    """Return the CPU time of this process and of all its descendants, running or ended."""
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    total = time.process_time() + ended.ru_utime + ended.ru_stime
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess, OSError):
            times = process.cpu_times()
            total += process_cpu_seconds(process.pid) + times.children_user + times.children_system
    return total


class Session:
    """A directory, a range of ports, and the processes that run in them."""

    def __init__(self, folder: Path, records: int, source: Path | None = None) -> None:
        """``source`` is a directory with a kvorum package to run instead of the installed one."""
        self.folder = folder
        self.records = records
        self.port = _free_ports()
        self.figures: dict[str, float] = {}  # The measurements of the current step.
        self.cleanup = ExitStack()
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._environment = os.environ | {"KVORUM_NODES": self.addresses, "PYTHONUNBUFFERED": "1"}
        if source is not None:
            self._environment["PYTHONPATH"] = str(source)

    @property
    def addresses(self) -> str:
        return ",".join(f"{HOST}:{self.port + number}" for number in range(3))

    @contextmanager
    def measured(self) -> Iterator[None]:
        cpu, began = cpu_seconds(), time.monotonic()
        yield
        self.figures |= {"wall_s": time.monotonic() - began, "cpu_s": cpu_seconds() - cpu}

    def run(self, *words: object) -> None:
        """Run a ``kvorum`` command to its end."""
        self.start("command", *words)
        process = self._running["command"]
        # Waiting with a timeout would poll, and round up the time of a quick command.
        if process.wait():
            raise StepFailed(f"kvorum {words[0]} has failed:\n{self.output('command')[-2000:]}")
        del self._running["command"]

    def start(self, name: str, *words: object, **variables: str) -> None:
        """Start a ``kvorum`` command that keeps running."""
        with (self.folder / f"{name}.log").open("w") as log:
            self._running[name] = subprocess.Popen(
                [*COMMAND, *map(str, words)],
                cwd=self.folder,
                env=self._environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def stop(self, *names: str) -> None:
        processes = [self._running.pop(name) for name in names]
        for process in processes:
            process.send_signal(signal.SIGTERM)
        for process in processes:
            process.wait()

    def process(self, name: str) -> subprocess.Popen[bytes]:
        return self._running[name]

    def output(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def wait_until(self, is_done: Callable[[], object], pause: float = POLL_SECONDS) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not is_done():
            for name, process in self._running.items():
                if process.poll():
                    raise StepFailed(f"{name} has exited:\n{self.output(name)[-2000:]}")
            if time.monotonic() > deadline:
                raise StepFailed(f"the step has not finished after {TIMEOUT_SECONDS} s")
            time.sleep(pause)

    def wait_for_output(self, name: str, text: str) -> None:
        self.wait_until(lambda: text in self.output(name))

    def wait_for_port(self, port: int) -> None:
        def is_listening() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        self.wait_until(is_listening)

    def wait_until_healthy(self) -> None:
        self.run("status", "--check", "--wait", f"{TIMEOUT_SECONDS}s")

    def close(self) -> None:
        try:
            self.cleanup.close()
        finally:
            self.stop(*self._running)
