"""Drives a node on an asyncio event loop, one iteration (or "turn") at a time.

An iteration reads all available input, steps the node, writes the write-ahead log, and flushes each
connection once. The first event starts the iteration: the clocks are read, and the end of the
iteration is scheduled after all other sockets that are readable at that moment. Input is only
queued as it is read, and is processed at the end. Message batching, a single log write and a single
write per connection all follow from this structure. Stepping the node between the reads would be
slower, because each system call disturbs the CPU's branch prediction for the interpreter.

If the disk rejects the iteration's log write, the queued responses to other members must not be
sent, because they acknowledge writes that the log does not contain. Those connections are closed
instead, and the peers resend their requests. Everything else continues: puts that this node
coordinates rely on the other replicas, new puts are rejected with the reason, and reads are served.
The log write is retried in every iteration.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from time import monotonic_ns
from typing import TYPE_CHECKING

from kvorum.base.counters import OperationCounts, bucket_of
from kvorum.protocol.connections.session import RefusedWrites
from kvorum.protocol.node import Node
from kvorum.server.condition_waits import ConditionWaits
from kvorum.server.disk.flush_threads import FlushThreads
from kvorum.server.disk.read_threads import ReadThreads
from kvorum.server.environment import ServerEnvironment
from kvorum.server.garbage_collection import YOUNG_INTERVAL_US, collect_young_objects
from kvorum.server.net.connection import Listener
from kvorum.server.stalls import CPU_READ_INTERVAL_US, PAUSE_US, STALL_US, StallReporter
from kvorum.wire.put_deadlines import CLOCK_AGE_MAX_US

if TYPE_CHECKING:
    from kvorum.server.net.connection import Connection


class NodeDriver:
    """Drives one node on an event loop, and connects it to its sockets and its disk."""

    def __init__(self, loop: AbstractEventLoop, env: ServerEnvironment, node: Node) -> None:
        self.loop = loop
        self.env = env
        self.node = node
        self.under_way = False
        self.arrived: list[tuple[Connection, bytes]] = []
        # Connections with deferred work, which runs after all input of the event loop iteration has
        # been processed.
        self.deferred: list[Connection] = []
        self.dirty: list[Connection] = []
        self.accepted = Listener(self, node.config)
        # The event loop's timers with their deadlines, earliest last. A request's short timer is
        # usually canceled again, and the longer one below it then need not be set again.
        self._timers: list[tuple[int, TimerHandle]] = []
        self._has_postponed_timers = False
        self._is_stopped = False
        self.waits = ConditionWaits()
        self._last_refusal = ""  # The text that was logged last, so that it is not repeated.
        # The number of damaged records that have been reported in the log so far.
        self._quarantines = 0
        self._refused_writes = RefusedWrites()
        # Histogram of event loop lag (how late timers fire), with the buckets of base/counters.py.
        self.lags = OperationCounts().durations
        self._stalls = StallReporter(node)
        self._ended_at = node.env.now  # When the last iteration ended.
        self._cpu_read_due = self._collection_due = 0  # Values of ``Environment.busy_us``.
        # A timer fires in every probe interval, so a longer time between iterations is a stall.
        self._gap_max_us = node.config.probe_interval_ms * 1000 + STALL_US
        self.resumed_at = 0  # When the last such stall ended, or 0.
        self.stall_us = 0  # The length of that stall.
        # The same object as ``waits.waiting``, which compiled code can test faster here.
        self._waiting = self.waits.waiting
        env.call_turn = self.call_turn
        env.call_later = loop.call_later
        self._readers = ReadThreads(node.store.buffer, env.counters, self.call_turn)
        self.committer = FlushThreads(
            node.store.buffer, loop.call_soon_threadsafe, self.on_storage_change
        )

    def begin(self) -> None:
        """Start an event loop iteration of the node, unless one is already in progress."""
        if not self.under_way:
            self.under_way = True
            self._read_clocks()
            self.loop.call_soon(self._end)

    def _read_clocks(self) -> None:
        env = self.env
        before = env.now
        env.read_clocks()
        self.node.peer_clocks.refresh()
        if env.now - before > self._gap_max_us:
            self.resumed_at, self.stall_us = env.now, env.now - before

    def _end(self) -> None:
        env = self.env
        node = self.node
        if node.store.closed:
            return  # This iteration began while the node was stopping, and can log nothing.
        if env.busy_us >= self._cpu_read_due:
            self._cpu_read_due = env.busy_us + CPU_READ_INTERVAL_US
            self._stalls.read_cpu()
        began_at = env.now
        if monotonic_ns() // 1000 - began_at > CLOCK_AGE_MAX_US:
            # The process may have been frozen between reading its clocks and reading its input. A
            # put that has expired meanwhile must not replace the newer writes in that input.
            self._read_clocks()
        arrived = self.arrived
        self.arrived = []
        for connection, data in arrived:
            if not connection.closed:
                connection.process_input(data)
        deadline = node.next_deadline()
        timers_us = 0
        if 0 <= deadline <= env.now and not self._sends_before_step():
            began = monotonic_ns()
            node.advance()
            timers_us = (monotonic_ns() - began) // 1000
        while self.deferred:
            deferred = self.deferred
            self.deferred = []
            for connection in deferred:
                connection.run_deferred()
        handled_at = monotonic_ns() // 1000
        store = node.store
        node.read_checks.check_reads()
        if not store.end_turn():
            self._on_refused_write()
        while env.dirty or self.dirty:
            self._flush()
        ended_at = monotonic_ns() // 1000
        env.busy_us += ended_at - began_at
        self._ended_at = ended_at
        if ended_at - began_at > STALL_US:
            input_us = handled_at - began_at - timers_us
            phases = {"input": input_us, "timers": timers_us, "output": ended_at - handled_at}
            self._stalls.report(phases, _largest_sender(arrived))
        self.under_way = False
        if self.deferred:
            # Sending the output caused more work to be deferred. Start another event loop iteration
            # to run that work.
            self.begin()
        self.committer.wake()
        node.stop_idle_sweep()
        self._schedule_timer(ended_at)
        if self._waiting:
            self.waits.check()
        if env.busy_us >= self._collection_due:
            self._collection_due = env.busy_us + YOUNG_INTERVAL_US
            collect_young_objects()

    def _sends_before_step(self) -> bool:
        """Return whether to leave the timers to the next iteration, which follows at once.

        The queued output would otherwise wait for a step of background work. This never happens
        twice in a row, so that a busy node still makes its steps.
        """
        has_output = len(self.dirty) > 0 or len(self.env.dirty) > 0
        self._has_postponed_timers = (
            has_output and not self._has_postponed_timers and self.node.background.is_step_due
        )
        return self._has_postponed_timers

    def _flush(self) -> None:
        now = self.env.now
        self.node.read_checks.check_reads()  # Sending can resume work that reads.
        links, peers = self.env.dirty, self.env.peers
        if links and peers is not None:
            dirty_links = links[:]
            links.clear()
            for link in dirty_links:
                peers.write(link, link.take_frames(now))
        connections = self.dirty
        self.dirty = []
        for connection in connections:
            connection.flush()

    def _on_refused_write(self) -> None:
        """Report a failed write to the write-ahead log, and do not acknowledge the
        unlogged data.
        """
        env = self.env
        refusal = str(self.node.store.refusal or "")
        if refusal != self._last_refusal:
            self._last_refusal = refusal
            env.report("log_refused", reason=refusal)
        self._refused_writes.on_refused(self.node, self.dirty)

    def _schedule_timer(self, now: int) -> None:
        """Make the event loop wake up at the node's next deadline, and not before."""
        deadline, timers = self.node.next_deadline(), self._timers
        while timers and timers[-1][0] < deadline:
            timers.pop()[1].cancel()
        if deadline < 0 or (timers and timers[-1][0] == deadline > now):
            return
        if timers and timers[-1][0] == deadline:
            timers.pop()[1].cancel()  # It was rounded up, and the deadline has passed.
        # uvloop counts whole milliseconds. If it rounded down, it would spin until the deadline.
        delay_ms = max(deadline - now + 999, 0) // 1000
        timers.append((deadline, self.loop.call_later(delay_ms / 1000, self._on_timer, deadline)))

    def _on_timer(self, deadline: int) -> None:
        timers = self._timers
        while timers and timers[-1][0] <= deadline:
            timers.pop()[1].cancel()
        self.begin()
        self.lags[bucket_of(max(self.env.now - deadline, 0))] += 1
        pause_us = self.env.now - max(deadline, self._ended_at)
        if pause_us > PAUSE_US:
            self._stalls.report_pause(pause_us)

    def on_storage_change(self) -> None:
        """Handle the completion or failure of a sync or a flush."""
        self.begin()
        env = self.env
        node = self.node
        store = node.store
        refusal = str(store.refusal or store.buffer.flush_error or "")
        if refusal != self._last_refusal:
            self._last_refusal = refusal
            if refusal:
                env.report("store_failed" if store.failed else "engine_full", reason=refusal)
        if self._quarantines != store.buffer.quarantine_count:
            for key in store.buffer.quarantined_since(self._quarantines):
                env.report("quarantined", engine_key=key.hex())
            self._quarantines = store.buffer.quarantine_count
        self.accepted.on_durable()
        node.on_durable()

    def call_turn(self, job: Callable[[], None]) -> None:
        """Schedule a job to run in an event loop iteration. Safe to call from any thread."""
        self.loop.call_soon_threadsafe(self._run_in_turn, job)

    def _run_in_turn(self, job: Callable[[], None]) -> None:
        self.begin()
        job()

    def repeat(self, seconds: float | Callable[[], float], check: Callable[[], None]) -> None:
        """Call ``check`` at this interval until ``stop``, after which the store is closed."""

        def schedule() -> None:
            self.loop.call_later(seconds() if callable(seconds) else seconds, run)

        def run() -> None:
            if not self._is_stopped:
                try:
                    check()
                finally:
                    schedule()  # No error may end the checks.

        schedule()

    def stop(self) -> None:
        self._is_stopped = True
        self.env.audit_dropped()
        self._stalls.close()
        while self._timers:
            self._timers.pop()[1].cancel()
        self._readers.stop()
        self.committer.stop()


def _largest_sender(arrived: "list[tuple[Connection, bytes]]") -> str:
    return max(arrived, key=lambda one: len(one[1]))[0].peer_name() if arrived else ""
