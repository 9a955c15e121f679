"""A simulated TCP network, whose connections deliver bytes late, in pieces, or not at all.

Hosts are numbers: a member's host is its id, and clients have higher numbers. Two hosts are linked
by one ``Path`` in each direction. Each path has its own delay, which is longer between distant
zones, and can be cut independently. A connection has two ``End`` objects. Bytes arrive in order,
but not necessarily in the chunks in which they were sent. Data that a cut path has blocked is
retransmitted with exponential backoff, as in TCP. After a long network partition, a new connection
is therefore faster than an old one. Bandwidth is unlimited, unless a path leads through a
``Bottleneck``.

A connection reset loses the tail of the data in flight, often in the middle of a frame. When a
process is killed, its connections close after the data that it had sent. When a machine loses
power, it sends nothing more, and the peer sees only silence, or a reset once the machine is back.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final
from zlib import crc32

from mypy_extensions import trait

from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.runtime.bottleneck import Bottleneck, SendBuffer
from kvorum.simulator.runtime.scheduler import Schedule
from kvorum.simulator.runtime.troubles import LATE_US, Trouble, TroubleLog

SYN_RETRY_US: Final = 500_000  # Interval at which the kernel retransmits a connection request.
# Real callers repeat a connection attempt after a few seconds, so one late packet cannot hold it up
# for longer.
SYN_DELAY_US_MAX: Final = 3_000_000
FIRST_RETRANSMIT_US: Final = 200_000  # The initial retransmission timeout.
SPLIT_PERMILLE: Final = 60  # Share of deliveries, in thousandths, that arrive in two pieces.
TAIL_PERMILLE: Final = 10  # Share of deliveries, in thousandths, that take ten times as long.
CLOSED: Final = b""  # The marker that is queued when the sender closes the connection.


@trait
class Receiver(ABC):
    """Receives the events of one end of a connection, or of a connection attempt."""

    @abstractmethod
    def on_connected(self, end: "End") -> None: ...

    @abstractmethod
    def on_refused(self, cause: str) -> None:
        """Called when the connection attempt is refused."""

    @abstractmethod
    def on_data(self, data: bytes) -> None: ...

    @abstractmethod
    def on_end(self, cause: str) -> None:
        """Called when the peer has closed the connection, or the connection was reset."""


@dataclass(slots=True, eq=False)
class Path:
    """The network path in one direction between two hosts."""

    random: Random
    base: int
    jitter: int
    steady: bool
    distance: int = 0  # Additional delay between zones or regions.
    slowness: int = 1
    bottleneck: Bottleneck | None = None
    cuts: int = 0  # The number of faults that currently block this path.
    # The connection ends whose data is held up because this path is blocked, each with the time at
    # which its data was first held up.
    waiting: "list[tuple[End, int]]" = field(default_factory=list)
    troubles: TroubleLog = field(default_factory=TroubleLog)

    @property
    def longest_delay(self) -> int:
        return 10 * (self.base + self.jitter) * self.slowness + self.distance

    def delay(self) -> int:
        if self.steady:
            return self.base * self.slowness + self.distance
        draw = self.random.random()
        delay = self.base + int(draw * draw * self.jitter)
        if draw * 1000 > 1000 - TAIL_PERMILLE:
            delay *= 10
        return delay * self.slowness + self.distance

    def delay_from(self, now: int, queued_us: int = 0) -> int:
        """Return the delay of data that is sent now, and record it if the data will be late."""
        delay = queued_us + self.delay()
        if delay - self.distance >= LATE_US:
            self.troubles.note(Trouble.LATE_DELIVERY, now, now + delay)
        return delay


@dataclass(slots=True, eq=False)
class End:
    """One side of a connection. It queues the data that it sends until the arrival time."""

    network: "Network"
    number: int
    host: int
    path: Path
    other: "End" = field(init=False)
    owner: Receiver | None = None
    closed: bool = False  # Whether this side has stopped sending.
    # Whether this side's data was blocked by a network partition, and has not been retransmitted
    # yet.
    held_up: bool = False
    scheduled: bool = False
    last: int = 0  # The arrival time of the last data in the queue.
    queue: deque[tuple[int, bytes]] = field(default_factory=deque)
    unsent: SendBuffer | None = None  # The data that waits for room in a bottleneck.

    def send(self, data: bytes) -> None:
        if not self.closed and data:
            self._queue(data)

    def close(self) -> None:
        """Close the connection after the queued data has been sent, and stop receiving."""
        self.owner = None
        if not self.closed:
            self.closed = True
            self._queue(CLOSED)

    def _queue(self, data: bytes) -> None:
        self.network.sent_bytes += len(data)
        # Data stays in order even if the path's bottleneck has just been removed or replaced.
        if self.unsent is None or not self.unsent.packets:
            link = self.path.bottleneck
            self.unsent = None if link is None else SendBuffer(link, self._transmit)
        if self.unsent is None:
            self._transmit(data, self.network.schedule.now)
        else:
            self.unsent.link.send(self.unsent, data)

    def _discard_unsent(self) -> None:
        if self.unsent is not None:
            self.unsent.packets.clear()

    def _transmit(self, data: bytes, departure: int) -> None:
        schedule = self.network.schedule
        arrival = schedule.now + self.path.delay_from(schedule.now, departure - schedule.now)
        if arrival > self.last:
            self.last = arrival
        self.queue.append((self.last, data))
        if not self.scheduled:
            self.scheduled = True
            schedule.at(self.last, self.deliver)

    def deliver(self) -> None:
        """Deliver the queued data whose arrival time has come, unless the path is blocked."""
        path = self.path
        if path.cuts:
            # Leave ``scheduled`` set, so that no further delivery is scheduled while the path is
            # blocked. ``Network.heal`` schedules the next delivery when it unblocks the path.
            path.waiting.append((self, self.network.schedule.now))
            self.held_up = True
            return
        self.held_up = False
        self.scheduled = False
        queue = self.queue
        now = self.network.schedule.now
        parts: list[bytes] = []
        ended = False
        while queue and queue[0][0] <= now and not ended:
            data = queue.popleft()[1]
            ended = data == CLOSED
            if not ended:
                parts.append(data)
        data = b"".join(parts)
        if len(data) > 1 and not path.steady and path.random.random() * 1000 < SPLIT_PERMILLE:
            at = path.random.randrange(1, len(data))
            if ended:
                queue.appendleft((now, CLOSED))
                ended = False
            later = now + path.base
            queue.appendleft((later, data[at:]))
            self.last = max(self.last, later)
            data = data[:at]
        if queue:
            self.scheduled = True
            self.network.schedule.at(queue[0][0], self.deliver)
        if data:
            self._hand_over(data)
        if ended:
            self._hand_over_end("closed by the other side")

    def go_on(self) -> None:
        """Deliver all queued data now, without waiting for the next retransmission."""
        self.held_up = False
        self.last = self.network.schedule.now
        self.queue = deque((self.last, data) for _, data in self.queue)
        self.network.schedule.at(self.last, self.deliver)

    def _hand_over(self, data: bytes) -> None:
        other = self.other
        network = self.network
        network.schedule.trace.stamp(
            network.schedule.now,
            f"{self.host}>{other.host} #{self.number} {len(data)} {crc32(data):08x}",
        )
        if other.owner is not None:
            other.owner.on_data(data)
        elif not network.is_down(other.host):
            self._discard_unsent()
            network.answer_reset(self)

    def _hand_over_end(self, cause: str) -> None:
        other = self.other
        other.closed = True
        self.network.forget(self)
        owner = other.owner
        if owner is not None:
            other.owner = None
            owner.on_end(cause)

    def vanish(self) -> None:
        """Simulate a power loss of the sender, which drops part of the data in flight."""
        self.owner = None
        self.closed = True
        self._discard_unsent()
        surviving_chunks = self.path.random.randint(0, len(self.queue))
        while len(self.queue) > surviving_chunks:
            self.queue.pop()

    def lose_tail(self) -> None:
        """Simulate a reset: deliver a prefix of the data in flight, and then end the connection."""
        waiting = b"".join(data for _, data in self.queue)
        self.queue.clear()
        self._discard_unsent()
        if not self.path.cuts and waiting:
            delivered = waiting[: self.path.random.randint(0, len(waiting))]
            if delivered:
                self._hand_over(delivered)
        self._hand_over_end("reset")


@dataclass(slots=True, eq=False)
class Attempt:
    """A connection attempt, which lasts until it succeeds, is refused or is abandoned."""

    host: int
    target: int
    caller: Receiver
    retry: int  # Microseconds between retries while the target is unreachable.
    abandoned: bool = False


class Network:
    """All hosts, paths and connections of a simulation."""

    def __init__(self, schedule: Schedule, plan: Plan) -> None:
        self.schedule = schedule
        self._plan = plan
        self._paths: dict[tuple[int, int], Path] = {}
        self._uplinks: dict[int, Bottleneck] = {}
        # The function that accepts connections on each host.
        self._listeners: dict[int, Callable[[End], None]] = {}
        self._down: dict[int, None] = {}  # The hosts that have no power.
        self._number = 0
        self.sent_bytes = 0  # The total number of bytes that all hosts have sent.
        self.connections: dict[int, tuple[End, End]] = {}

    def path(self, host: int, target: int) -> Path:
        path = self._paths.get((host, target))
        if path is None:
            random = self.schedule.random_for(f"path/{host}/{target}")
            plan = self._plan
            base = plan.delay if plan.steady else plan.delay + random.randrange(plan.delay)
            path = self._paths[host, target] = Path(
                random, base, plan.jitter, plan.steady, plan.distance(host, target)
            )
            if plan.bandwidth:
                uplink = Bottleneck(self.schedule, plan.bandwidth)
                path.bottleneck = self._uplinks.setdefault(host, uplink)
        return path

    def limit_jitter(self, jitter: int) -> None:
        """Lower the jitter of all paths, including those that are first used later."""
        self._plan = replace(self._plan, jitter=min(self._plan.jitter, jitter))
        for path in self._paths.values():
            path.jitter = self._plan.jitter

    def route_through(
        self, link: Bottleneck | None, hosts: Collection[int], targets: Collection[int]
    ) -> None:
        """Let all paths from ``hosts`` to ``targets`` share a bottleneck, or have none."""
        for host in hosts:
            for target in targets:
                self.path(host, target).bottleneck = link

    # Hosts.

    def listen(self, host: int, listener: Callable[[End], None] | None) -> None:
        """Make ``listener`` accept the connections to ``host``. If it is None, refuse them."""
        if listener is None:
            self._listeners.pop(host, None)
        else:
            self._listeners[host] = listener

    def is_down(self, host: int) -> bool:
        return host in self._down

    def power_off(self, host: int) -> None:
        self._down[host] = None
        self._listeners.pop(host, None)

    def power_on(self, host: int) -> None:
        """Power a host on.

        The connections that the host had before the power loss are reset shortly afterward.
        """
        self._down.pop(host, None)
        for ends in list(self.connections.values()):
            for end in ends:
                if end.host == host and end.owner is None and end.other.owner is not None:
                    delay = 100_000 + end.other.path.delay()
                    self.schedule.after(delay, self._reset_half, end.other)

    def _reset_half(self, end: End) -> None:
        if end.owner is not None and end.other.owner is None:
            owner, end.owner = end.owner, None
            end.closed = True
            self.forget(end)
            owner.on_end("reset")

    def answer_reset(self, end: End) -> None:
        """Reset a connection that the receiving host does not know."""
        if end.owner is not None:
            self.schedule.after(end.other.path.delay(), self._reset_half, end)

    # Connections.

    def connect(
        self, host: int, target: int, caller: Receiver, retry: int = SYN_RETRY_US
    ) -> Attempt:
        attempt = Attempt(host, target, caller, retry)
        self.schedule.after(self._syn_delay(self.path(host, target)), self._try_connect, attempt)
        return attempt

    def _try_connect(self, attempt: Attempt) -> None:
        if attempt.abandoned:
            return
        host, target = attempt.host, attempt.target
        outbound, inbound = self.path(host, target), self.path(target, host)
        if outbound.cuts or inbound.cuts or target in self._down or host in self._down:
            self.schedule.after(attempt.retry, self._try_connect, attempt)
            return
        listener = self._listeners.get(target)
        if listener is None:
            self.schedule.after(self._syn_delay(inbound), self._refused, attempt)
            return
        self._number += 1
        ours = End(self, self._number, host, outbound)
        theirs = End(self, self._number, target, inbound)
        ours.other, theirs.other = theirs, ours
        self.connections[self._number] = (ours, theirs)
        listener(theirs)
        self.schedule.after(self._syn_delay(inbound), self._established, attempt, ours)

    def _refused(self, attempt: Attempt) -> None:
        if not attempt.abandoned:
            attempt.caller.on_refused("connection refused")

    def _established(self, attempt: Attempt, end: End) -> None:
        if attempt.abandoned:
            end.close()
        elif end.closed:
            attempt.caller.on_refused("reset")
        else:
            end.owner = attempt.caller
            attempt.caller.on_connected(end)

    def forget(self, end: End) -> None:
        """Remove a connection from the network once both of its directions are closed."""
        if end.closed and end.other.closed:
            self.connections.pop(end.number, None)

    @property
    def all_arrived_at(self) -> int:
        """The time by which all data now in flight will have arrived, even on slow paths."""
        latest = self.schedule.now
        for ends in self.connections.values():
            for end in ends:
                if end.queue:
                    latest = max(latest, end.last)
                if end.unsent is not None and end.unsent.packets:
                    latest = max(latest, end.unsent.link.drained_at + end.path.longest_delay)
        return latest

    def reset(self, number: int) -> None:
        """Reset one connection, in both directions."""
        ends = self.connections.get(number)
        if ends is None:
            return
        for end in ends:
            end.closed = True
            end.path.troubles.note(Trouble.RESET, self.schedule.now, self.schedule.now)
        for end in ends:
            end.lose_tail()

    # Network partitions.

    def cut(self, pairs: list[tuple[int, int]]) -> None:
        for host, target in pairs:
            path = self.path(host, target)
            path.cuts += 1
            path.troubles.set(Trouble.CUT, True, self.schedule.now)

    def heal(self, pairs: list[tuple[int, int]]) -> None:
        for host, target in pairs:
            path = self.path(host, target)
            path.cuts -= 1
            if not path.cuts:
                path.troubles.set(Trouble.CUT, False, self.schedule.now)
                waiting, path.waiting = path.waiting, []
                for end, since in waiting:
                    arrival = self._next_retransmission(since) + path.delay()
                    end.last = max(end.last, arrival)
                    self.schedule.at(arrival, end.deliver)
                    path.troubles.note(Trouble.CUT, self.schedule.now, arrival)

    def _next_retransmission(self, since: int) -> int:
        """Return the time of the next retransmission of data that was first lost at ``since``."""
        if self._plan.steady:
            return self.schedule.now
        pause = FIRST_RETRANSMIT_US
        repeated = since + pause
        while repeated < self.schedule.now:
            pause *= 2
            repeated += pause
        return repeated

    def _syn_delay(self, path: Path) -> int:
        return min(path.delay_from(self.schedule.now), SYN_DELAY_US_MAX)
