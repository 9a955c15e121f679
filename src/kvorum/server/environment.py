"""The environment of a real node: system clocks, randomness, worker threads and logging."""

import asyncio
import contextlib
import os
import random
import time
import traceback
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from threading import Thread
from typing import Any, Final, NamedTuple

import structlog

from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import free_disk_bytes, resident_memory_bytes
from kvorum.base.overrides import override
from kvorum.base.variables import variable
from kvorum.errors import without_secrets
from kvorum.model.cluster.peer_selection import on_demand_members
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Member
from kvorum.protocol.environment import Environment
from kvorum.server.audit_log import AUDITED, CHANGES, DROPPED_REPORT_SECONDS, AuditFile
from kvorum.server.log_events import WARNINGS
from kvorum.server.logging_setup import log_traceback, redact
from kvorum.server.member_names import MemberNames

# At most this many events with the same name are logged per second. Further events are only
# counted, and the count is logged with a later event.
REPORTS_PER_SECOND: Final = 10
EVENTS_KEPT: Final = 500
RANDOM_BYTES: Final = 1024  # Number of random bytes to fetch from the kernel at a time.
# If this environment variable names a file, the tracebacks of internal errors are appended to it.
# kvorum's tests check that file, because they might not notice an error that a node survives.
ERROR_FILE_VARIABLE: Final = "KVORUM_TEST_ERROR_FILE"


class Event(NamedTuple):
    """A logged event, kept in memory so that the admin API can return recent events."""

    number: int  # Sequence number, starting at 1.
    wall: int  # Microseconds since the Unix epoch.
    warning: bool
    name: str
    detail: dict[str, Any]


class ServerEnvironment(Environment):
    """The ``Environment`` of a node that runs on a real machine rather than in the simulator."""

    def __init__(self, ring: Ring, config: NodeConfig, me: int, data_path: str = "") -> None:
        """``data_path`` is empty if the data is in memory only."""
        super().__init__(config)
        self.random = random.SystemRandom()
        self._random_bytes = b""
        self._data_path = data_path
        self._member_names = MemberNames()
        self._member_names.learn(ring.topology.members)
        self.on_topology(
            [member for member in ring.topology.members if member.id != me],
            on_demand_members(ring.topology, me, config.mesh_members_max),
        )
        self.stop_wanted = asyncio.Event()
        self.stop_reason = ""
        self.left_because = ""  # The reason why this node has left the cluster, if it has.
        self._log = structlog.get_logger("kvorum")
        self.events: deque[Event] = deque(maxlen=EVENTS_KEPT)
        self._event_count = 0
        self.audit: AuditFile | None = None
        # Removes secrets from the text of an event. A secure node also recognizes bare access keys.
        self.redacted: Callable[[str], str] = without_secrets
        # For each event name: the second in which the event last occurred, and how often it
        # occurred in that second.
        self._reported: dict[str, tuple[int, int]] = {}
        # The internal errors whose traceback has been logged, by type and call stack.
        self._logged_errors: set[tuple[str, ...]] = set()
        # Runs a callback in an event loop iteration. Set by ``NodeDriver``.
        self.call_turn: Callable[[Callable[[], None]], None]
        self.call_later: Callable[[float, Callable[[], None]], object]  # Also set by the driver.
        self.read_clocks()

    @override
    def on_topology(
        self, others: Sequence[Member], on_demand: dict[int, None] | None = None
    ) -> None:
        self._member_names.learn(others)
        super().on_topology(others, on_demand)

    def read_clocks(self) -> None:
        """Read the system clocks. Called once per event loop iteration."""
        # In this order, a freeze between the two cannot give a put a timestamp after its deadline.
        self.wall = time.time_ns() // 1000 + self.clock_correction
        self.now = time.monotonic_ns() // 1000

    @override
    def entropy(self, size: int) -> bytes:
        if len(self._random_bytes) < size:  # Fetch random bytes in bulk to save system calls.
            self._random_bytes = os.urandom(size + RANDOM_BYTES)
        result, self._random_bytes = self._random_bytes[:size], self._random_bytes[size:]
        return result

    @override
    def cpu_time(self) -> int:
        return time.thread_time_ns() // 1000

    @override
    def free_disk_space(self) -> int | None:
        if self._data_path:
            with contextlib.suppress(OSError):
                return free_disk_bytes(self._data_path)
        return None

    @override
    def file_system(self) -> str:
        if self._data_path:
            with contextlib.suppress(OSError):
                return str(os.stat(self._data_path).st_dev)
        return ""

    @override
    def resources(self) -> tuple[int, int]:
        return resident_memory_bytes(), self.free_disk_space() or 0

    @override
    def run_in_thread(self, job: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Run ``job`` in a new thread, and pass its result to ``then`` on the event loop."""
        call_turn = self.call_turn

        def run() -> None:
            try:
                end = partial(then, job())
            except Exception as error:
                # Re-raise the error on the event loop, as if the job had run there.
                end = partial(_fail, error)
            # The event loop has been closed, so the result is no longer needed.
            with contextlib.suppress(RuntimeError):
                call_turn(end)

        Thread(target=run, name="kvorum-worker", daemon=True).start()

    @override
    def report(self, event: str, **detail: Any) -> None:
        second = self.now // 1_000_000
        last, count = self._reported.get(event, (second, 0))
        if last != second:
            if count > REPORTS_PER_SECOND:
                detail["not_shown_before"] = count - REPORTS_PER_SECOND
            count = 0
        self._reported[event] = (second, count + 1)
        is_shown = count < REPORTS_PER_SECOND
        if is_shown or event in CHANGES:
            detail = redact(detail, self.redacted)
        if self.audit is not None and event in AUDITED:
            self._audit(self.audit, event, detail, is_shown or event in CHANGES)
        if not is_shown:
            return
        warning = event in WARNINGS
        self._event_count += 1
        self.events.append(Event(self._event_count, self.wall, warning, event, detail))
        fields = self._member_names.with_names(detail)
        if warning:
            self._log.warning(event, **fields)
        else:
            self._log.info(event, **fields)

    def _audit(self, audit: AuditFile, event: str, detail: dict[str, Any], is_kept: bool) -> None:
        is_scheduled = bool(audit.dropped)
        if is_kept:
            audit.write(self.wall, event, detail)
        else:
            audit.drop(event, detail)
        if audit.dropped and not is_scheduled:
            self.call_later(DROPPED_REPORT_SECONDS, self.audit_dropped)

    def audit_dropped(self) -> None:
        """Tell the audit log how many lines it lacks, and retry until that has been written."""
        if self.audit is not None:
            self.audit.write_dropped(time.time_ns() // 1000 + self.clock_correction)
            if self.audit.dropped:
                self.call_later(DROPPED_REPORT_SECONDS, self.audit_dropped)

    @override
    def on_internal_error(self, component: str, error: Exception) -> None:
        self.report("internal_error", component=component, error=repr(error))
        stack = traceback.walk_tb(error.__traceback__)
        lines = [f"{frame.f_code.co_filename}:{line}" for frame, line in stack]
        origin = (type(error).__name__, *lines)
        if origin not in self._logged_errors:
            self._logged_errors.add(origin)
            log_traceback(error)
        if path := variable(ERROR_FILE_VARIABLE):
            with open(path, "a", encoding="utf-8") as file:
                traceback.print_exception(error, file=file)

    @override
    def leave(self, reason: str) -> None:
        if not self.left_because:
            self.left_because = reason
            self.stop_wanted.set()
            self._log.info("node_leaving", reason=reason)

    @override
    def stop(self, reason: str) -> None:
        if not self.stop_reason:
            self.stop_reason = reason
            self.stop_wanted.set()
            self._log.error("node_stopping_itself", reason=reason)


def _fail(error: Exception) -> None:
    raise error
