"""Runs a function in a forked process, in a temporary directory of its own."""

import multiprocessing
import os
import pickle
import signal
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

Result = TypeVar("Result")

WALL_SECONDS_MAX: Final = 300


class Hung(Exception):
    """The process has used up its CPU time."""


class Aborted(Exception):
    """The process ended without a result, which may be due to the machine."""


def limit_time(cpu_seconds: float) -> None:
    """End this process after that much more CPU time, or if it waits for very long."""
    signal.setitimer(signal.ITIMER_PROF, cpu_seconds)
    signal.alarm(WALL_SECONDS_MAX)


def run_forked(function: Callable[[], Result]) -> Result:
    """Return the function's result. Raises ``Hung`` or ``Aborted``."""
    with tempfile.TemporaryDirectory(prefix="mutant-") as folder:
        output = Path(folder, "result")

        def run() -> None:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            os.chdir(folder)
            os.environ["TMPDIR"] = tempfile.tempdir = folder
            output.write_bytes(pickle.dumps(function()))
            os._exit(0)  # Do not wait for threads that a failed test has left behind.

        process = multiprocessing.get_context("fork").Process(target=run)
        process.start()
        try:
            process.join()
        finally:
            process.kill()
            process.join()
        if process.exitcode == -signal.SIGPROF:
            raise Hung
        if process.exitcode:
            raise Aborted(f"exit code {process.exitcode}")
        result: Result = pickle.loads(output.read_bytes())
        return result
