"""Detects threads, open files, sockets, asyncio tasks and child processes that a test leaks.

A leak in one test can make an unrelated test flaky much later, so the test that leaks is the one
that fails. Resources of fixtures with a wider scope existed before the test began, and do not
count.
"""

import asyncio
import gc
import os
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.waiting import Stopwatch

if TYPE_CHECKING:
    from kvorum.local.child_processes import NodeProcess

GRACE_SECONDS = 2.0
# The nodes of shared clusters. They are not leaks, although any test may restart them.
spared: "list[NodeProcess]" = []
OPEN_FILES = "/proc/self/fd"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The file descriptors, threads and child processes that existed before a test."""

    descriptors: dict[str, str]
    threads: frozenset[int]
    children: frozenset[str]


def snapshot() -> Snapshot:
    return Snapshot(
        descriptors=_descriptors(),
        threads=frozenset(thread.ident or 0 for thread in threading.enumerate()),
        children=frozenset(_children()),
    )


def leaks_since(before: Snapshot) -> list[str]:
    """Describe the resources created since ``before``, after giving threads a moment to exit."""
    leaks = _compare(before)
    if not leaks:
        return []
    watch = Stopwatch()
    while leaks and not watch.is_past(GRACE_SECONDS):
        gc.collect()
        time.sleep(0.01)
        leaks = _compare(before)
    return leaks


def _compare(before: Snapshot) -> list[str]:
    leaks = [
        f"thread {thread.name}"
        for thread in threading.enumerate()
        if thread.ident not in before.threads
    ]
    leaks += [f"child process {child}" for child in _children() if child not in before.children]
    leaks += [f"task {task!r}" for task in _pending_tasks()]
    leaks += [
        f"open file {target}"
        for number, target in _descriptors().items()
        if before.descriptors.get(number) != target
    ]
    return leaks


def _descriptors() -> dict[str, str]:
    """Return the target of each open descriptor, because the numbers are quickly reused."""
    targets: dict[str, str] = {}
    for number in os.listdir(OPEN_FILES) if os.path.isdir(OPEN_FILES) else ():
        try:
            targets[number] = os.readlink(f"{OPEN_FILES}/{number}")
        except OSError:
            continue  # This descriptor belonged to the directory listing itself.
    return targets


def _children() -> list[str]:
    """Return the process ids of the children of all threads."""
    known = {str(node.pid) for node in spared}
    children: list[str] = []
    for listing in Path("/proc/self/task").glob("*/children"):
        try:
            children += listing.read_text().split()
        except OSError:
            continue  # The thread has exited in the meantime.
    return [child for child in children if child not in known]


def _pending_tasks() -> list[object]:
    """Return the unfinished tasks of all event loops."""
    # There is no public API for the tasks of all loops, and Python 3.12 renamed the private set.
    name = "_scheduled_tasks" if hasattr(asyncio.tasks, "_scheduled_tasks") else "_all_tasks"
    register: Iterable[asyncio.Task[object]] = getattr(asyncio.tasks, name, ())
    return [task for task in list(register) if not task.done()]
