"""One turn: read all that has arrived, step the node, write the log, flush each connection once.

Whatever arrives first opens a turn: the clocks are read, and its end is put behind everything
else that is readable at this moment. What is read is only put down; the end of the turn steps
through all of it. So batches of messages, one write to the log, and one write per connection
are consequences of the turn, not features. (Stepping between the reads costs more: after each
system call the processor has forgotten which way the interpreter branches.)

If the disk refuses the turn's write, what was answered to members may not leave, since it claims
what the log does not hold: those connections are cut instead, and what was asked on them is
asked again. Everything else goes on: this node's own puts count on the other owners, new ones
are refused with the reason, and reads are answered. The write is tried again with every turn.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from typing import TYPE_CHECKING

from kvorum.counters import OperationCounts, bucket_of
from kvorum.protocol.connections.session import RefusedWrites
from kvorum.protocol.node import Node
from kvorum.server.disk.flush_threads import Committer
from kvorum.server.environment import ServerEnvironment
from kvorum.server.net.connection import Listener

if TYPE_CHECKING:
    from kvorum.server.net.connection import Connection


class Turns:
    """Drives one node on an event loop, with the connections of others and the disk."""

    def __init__(self, loop: AbstractEventLoop, env: ServerEnvironment, node: Node) -> None:
        self.loop = loop
        self.env = env
        self.node = node
        self.under_way = False
        self.arrived: list[tuple[Connection, bytes]] = []
        self.put_off: list[Connection] = []  # until all that has arrived is stepped through
        self.dirty: list[Connection] = []
        self.accepted = Listener(self, node.config)
        self._alarm: TimerHandle | None = None
        self._alarm_at = -1
        self._last_refusal = ""
        self._quarantines = 0  # so many damaged records have been reported
        self._refused_writes = RefusedWrites()
        # How late alarms rang, in the buckets of counters.py: how long what arrives may wait.
        self.lags = OperationCounts().durations
        env.call_turn = self.call_turn
        self.committer = Committer(node.store.buffer, loop.call_soon_threadsafe, self.on_disk_news)

    def begin(self) -> None:
        """Open a turn, unless one is under way."""
        if not self.under_way:
            self.under_way = True
            self.env.read_clocks()
            self.loop.call_soon(self._end)

    def _end(self) -> None:
        env = self.env
        node = self.node
        arrived = self.arrived
        self.arrived = []
        for connection, data in arrived:
            if not connection.closed:
                connection.take_in(data)
        deadline = node.next_deadline()
        if 0 <= deadline <= env.now:
            node.advance()
        while self.put_off:
            put_off = self.put_off
            self.put_off = []
            for connection in put_off:
                connection.go_on()
        store = node.store
        if not store.end_turn():
            self._on_refused_write()
        while env.dirty or self.dirty:
            self._flush()
        self.under_way = False
        if self.put_off:
            self.begin()  # Something was answered while the turn ended.
        self.committer.wake()
        self._arm()

    def _flush(self) -> None:
        now = self.env.now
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
        """Report that the log refuses writes, and let nobody be told that it has theirs."""
        env = self.env
        refusal = self.node.store.refusal
        if refusal != self._last_refusal:
            self._last_refusal = refusal
            env.report("log_refused", reason=refusal)
        self._refused_writes.on_refused(self.node, self.dirty)

    def _arm(self) -> None:
        deadline = self.node.next_deadline()
        if deadline < 0 or (self._alarm is not None and 0 <= self._alarm_at <= deadline):
            return
        if self._alarm is not None:
            self._alarm.cancel()
        self._alarm_at = deadline
        delay = max(deadline - self.env.now, 0) / 1_000_000
        self._alarm = self.loop.call_later(delay, self._ring)

    def _ring(self) -> None:
        due = self._alarm_at
        self._alarm = None
        self._alarm_at = -1
        self.begin()
        self.lags[bucket_of(max(self.env.now - due, 0))] += 1

    def on_disk_news(self) -> None:
        """Called when the committer has moved a position, or something has failed."""
        self.begin()
        env = self.env
        node = self.node
        store = node.store
        refusal = store.refusal or store.buffer.complaint
        if refusal != self._last_refusal:
            self._last_refusal = refusal
            if refusal:
                env.report("store_failed" if store.failed else "engine_full", reason=refusal)
        for key in store.buffer.found_since(self._quarantines):
            env.report("quarantined", engine_key=key.hex())
        self._quarantines = store.buffer.quarantine_count
        self.accepted.on_durable()
        node.on_durable()

    def call_turn(self, job: Callable[[], None]) -> None:
        """Run a job in a turn; from any thread."""
        self.loop.call_soon_threadsafe(self._run_in_turn, job)

    def _run_in_turn(self, job: Callable[[], None]) -> None:
        self.begin()
        job()

    def stop(self) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
        self.committer.stop()
