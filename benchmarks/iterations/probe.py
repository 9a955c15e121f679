"""Runs a ``kvorum`` command, and logs the iterations of its event loop if the command is a node.

The arguments are the folder for the log, the comma-separated modules to profile, and the command.
``loop_clock.c`` times the iterations. This program names the work in them, by wrapping functions
that are not compiled. It imports nothing from ``benchmarks``, because it runs under any build.
"""

import ctypes
import gc
import importlib
import inspect
import os
import sys
import threading
from collections.abc import Callable
from functools import wraps
from time import thread_time_ns
from typing import Any, Final

TOPOLOGY: Final = "topology"
RECEIVED_RUNS: Final = "received runs"
TIMERS: Final = "timers"


class Probe:
    """Attributes CPU time to the innermost wrapped function."""

    def __init__(self, log: str) -> None:
        # Unlike a CDLL, this keeps the interpreter lock during calls.
        library = ctypes.PyDLL(None, use_errno=True)
        if library.start(log.encode()):
            raise OSError(ctypes.get_errno(), "cannot time the event loop", log)
        self._note = library.note
        # For each call in progress: its start, plus the time of the wrapped calls within it.
        self._starts: list[int] = []

    def _enter(self) -> None:
        self._starts.append(thread_time_ns())

    def _leave(self, kind: str) -> None:
        own_ns = thread_time_ns() - self._starts.pop()
        self._starts[:] = [start + own_ns for start in self._starts]
        self._note(kind.encode(), own_ns // 1000)

    def wrap(self, owner: Any, name: str, kind_of: Callable[..., str]) -> None:
        function = getattr(owner, name)

        @wraps(function)
        def timed(*arguments: Any, **options: Any) -> Any:
            self._enter()
            try:
                return function(*arguments, **options)
            finally:
                self._leave(kind_of(*arguments))

        setattr(owner, name, timed)

    def wrap_module(self, name: str) -> None:
        """Make each function and method of a module a kind of work of its own."""
        module = importlib.import_module(name)
        classes = [one for one in vars(module).values() if inspect.isclass(one)]
        for owner in [module, *(one for one in classes if one.__module__ == name)]:
            for attribute, function in list(vars(owner).items()):
                if inspect.isfunction(function) and function.__module__.startswith("kvorum"):
                    self.wrap(owner, attribute, lambda *_, kind=function.__qualname__: kind)

    def on_collection(self, phase: str, info: dict[str, Any]) -> None:
        if threading.current_thread() is not threading.main_thread():
            return
        if phase == "start":
            self._enter()
        else:
            self._leave(f"garbage collection {info['generation']}")

    def watch_driver(self, loop_type: Any) -> None:
        """Name the compiled part of an iteration after the counters that it has changed."""
        call_soon = loop_type.call_soon

        def end_iteration(end: Any) -> None:
            node = end.__self__.node
            runs, timers = node.env.bulk_puts, node.timers.fired
            self._enter()
            try:
                end()
            finally:
                kind = TIMERS if node.timers.fired != timers else ""
                self._leave(RECEIVED_RUNS if node.env.bulk_puts != runs else kind)

        def call_timed(loop: Any, callback: Any, *arguments: Any, **options: Any) -> Any:
            if type(getattr(callback, "__self__", None)).__name__ == "NodeDriver" and not arguments:
                return call_soon(loop, end_iteration, callback)
            return call_soon(loop, callback, *arguments, **options)

        loop_type.call_soon = call_timed


def install(log: str, modules: list[str]) -> None:
    import uvloop

    importlib.import_module("kvorum.server.process")
    importlib.import_module("kvorum.features.registry")
    from kvorum.protocol import node
    from kvorum.protocol.reconfiguration import Reconfiguration
    from kvorum.protocol.topology.sync import TopologySync

    try:
        from kvorum.protocol.background.scheduler import Task
    except ModuleNotFoundError:  # The measured build is release 0.6.0 or older.
        from kvorum.protocol.background_scheduler import Task

    probe = Probe(log)
    for module in modules:
        probe.wrap_module(module)
    for task_type in Task.__subclasses__():
        probe.wrap(task_type, "work_for", lambda task, _: type(task).__name__)
    for handler in ("handle_member_message", "handle_client_request"):
        probe.wrap(node, handler, lambda *arguments: type(arguments[-1]).__name__)
    probe.wrap(Reconfiguration, "_apply", lambda *_: TOPOLOGY)
    for method in ("learn_topology", "learn_change", "topology_since"):
        probe.wrap(TopologySync, method, lambda *_: TOPOLOGY)
    probe.watch_driver(uvloop.Loop)
    gc.callbacks.append(probe.on_collection)


if __name__ == "__main__":
    from kvorum.cli.main import main

    folder, profiled = sys.argv[1:3]
    del sys.argv[1:3]
    if sys.argv[1] == "serve":
        install(f"{folder}/{os.getpid()}.tsv", profiled.split(",") if profiled else [])
    main()
