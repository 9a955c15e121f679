"""Starts the processes of the load generator, and collects their measurements."""

import multiprocessing
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import Any, Final

from kvorum.base.operating_system import IS_POSIX, interrupts_deferred
from kvorum.errors import CommandFailed
from kvorum.local.load_generator import Load, Measured, generate

SAFE_PATH: Final = "PYTHONSAFEPATH"


def run_load(load: Load, on_progress: Callable[[str], None]) -> list[Measured]:
    """Run the load generator's processes with live progress, and return their measurements."""
    context = multiprocessing.get_context("spawn")
    started: list[tuple[BaseProcess, Connection]] = []
    try:
        for number in range(load.processes):
            parent_end: (
                Any  # Typed as Any because Windows uses a different class for the ends of a pipe.
            )
            parent_end, child_end = context.Pipe()
            process: BaseProcess = context.Process(
                target=generate, args=(load, number, child_end), daemon=True
            )
            with _quiet_start():
                process.start()
            child_end.close()
            started.append((process, parent_end))
        return _collect_results(load, [pipe for _, pipe in started], on_progress)
    finally:
        for process, pipe in started:
            pipe.close()
            process.join(5)
            if process.is_alive():
                process.kill()
                process.join()


@contextmanager
def _quiet_start() -> Iterator[None]:
    """Block Ctrl-C while a child process starts. The child unblocks the signal once it is ready.

    Otherwise, a child that is interrupted during its imports would print a traceback. This function
    also keeps the child from importing modules from the current folder, as
    ``kvorum.base.build_info.started_by`` does.
    """
    safe_path = os.environ.get(SAFE_PATH, "")
    os.environ[SAFE_PATH] = "1"
    if IS_POSIX:
        # Start multiprocessing's resource tracker before blocking SIGINT, because starting the
        # tracker unblocks that signal.
        resource_tracker.ensure_running()
    try:
        with interrupts_deferred():
            yield
    finally:
        os.environ[SAFE_PATH] = safe_path  # Python treats an empty value as unset.


def _collect_results(
    load: Load, pipes: list[Connection], on_progress: Callable[[str], None]
) -> list[Measured]:
    """Start the measurement when all processes are ready, show progress, and return the results."""
    results: list[Measured] = []
    waiting = list(pipes)
    ready = operations = errors = 0
    started_at = 0.0
    while waiting:
        readable = wait(waiting)
        for pipe in [pipe for pipe in waiting if pipe in readable]:
            try:
                message = pipe.recv()
            except EOFError:
                raise CommandFailed("a load generator process exited unexpectedly") from None
            if isinstance(message, str):
                raise CommandFailed(message)
            if isinstance(message, Measured):
                results.append(message)
                waiting.remove(pipe)
            elif message.phase == "run" and not started_at:
                ready += 1
            else:
                operations += message.operations
                errors += message.errors
        if ready == len(pipes) and not started_at:
            for pipe in pipes:
                pipe.send("go")
            started_at, operations = time.monotonic(), 0
        if not started_at:
            on_progress(f"{operations:,} of {load.keys:,} keys loaded")
            continue
        seconds = time.monotonic() - started_at
        on_progress(
            f"{seconds:.0f} of {load.seconds:g} s: "
            f"{operations / max(seconds, 0.001):,.0f} operations/s, {errors} errors"
        )
    return results
