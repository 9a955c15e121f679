"""Starts the commands of stages, measures their CPU time, and ends them after an interruption."""

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import IO, Final

import psutil

# The time in which interrupted tests can stop their nodes and unmount their disks.
CLEANUP_SECONDS: Final = 20.0


class Interrupted(Exception):
    """The run was interrupted, so the exit code of a command says nothing about its stage."""


class Processes:
    """The running commands of all threads.

    Each command gets its own process group, so that a Ctrl-C reaches only the runner, which can
    then still find all descendants. A new session would defeat ``nice``, because Linux can schedule
    each session as a group.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = Lock()
        self._groups: set[int] = set()
        self._is_interrupted = False

    def call(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        output: IO[str] | None,
        errors: IO[str] | None,
    ) -> tuple[int, float]:
        """Run a command, and return its exit code and its CPU seconds."""
        with self._lock:
            if self._is_interrupted:
                raise Interrupted
            process = subprocess.Popen(
                command,
                cwd=self._folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                process_group=0,
            )
            self._groups.add(process.pid)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        with self._lock:
            self._groups.remove(process.pid)
            if self._is_interrupted:
                raise Interrupted
        return process.returncode, usage.ru_utime + usage.ru_stime

    def interrupt(self) -> None:
        """Press Ctrl-C for each command, let it clean up, and kill everything that is left."""
        with self._lock:
            self._is_interrupted = True
            groups = set(self._groups)
            family: set[psutil.Process] = set()
            for pid in groups:
                with suppress(psutil.NoSuchProcess):
                    family.add(psutil.Process(pid))
        _add_descendants(family)
        _signal_groups(groups, signal.SIGINT)
        deadline = time.monotonic() + CLEANUP_SECONDS
        while self._groups and time.monotonic() < deadline:
            time.sleep(0.05)
            _add_descendants(family)
        # Nodes have their own process groups, so they must be killed one by one.
        for process in family:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        _signal_groups(groups, signal.SIGKILL)


def _add_descendants(family: set[psutil.Process]) -> None:
    for process in list(family):
        with suppress(psutil.NoSuchProcess):
            family.update(process.children(recursive=True))


def _signal_groups(groups: set[int], number: signal.Signals) -> None:
    for group in groups:
        # These errors mean that all processes of the group have exited.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(group, number)
