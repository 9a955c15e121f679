"""A simulated network: connections deliver bytes in order, late, in pieces, or not at all.

Hosts are numbers: members have their ids, clients higher ones. Between two hosts there are two
``Path``s, one in each direction, with delays of their own, which are longer between zones that are
far apart; each can be cut alone. A connection has two ``End``s. Bytes arrive in order, but not in
the chunks in which they were sent. What a cut has held up is repeated after ever longer pauses, as
TCP does: after a long cut that takes a while, and a new connection is faster.

A reset connection loses the last part of what is on its way, often from the middle of a frame. When
a process is killed its connections end after what it had sent. When a machine loses power nothing
more is sent. The other side notices only the silence, or a reset once the machine is back.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final
from zlib import crc32

from mypy_extensions import trait

from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.runtime.scheduler import Schedule

SYN_RETRY: Final = 500_000  # between two attempts of the kernel to connect
FIRST_REPEAT: Final = 200_000  # after which the kernel repeats what has not arrived
SPLIT_PERMILLE: Final = 60  # of all deliveries come in two pieces
TAIL_PERMILLE: Final = 10  # of all deliveries take ten times as long
CLOSED: Final = b""  # queued when the sender closes


@trait
class Receiver(ABC):
    """The owner of one end of a connection, or of an attempt to connect."""

    __slots__ = ()

    @abstractmethod
    def on_connected(self, end: "End") -> None: ...

    @abstractmethod
    def on_refused(self, cause: str) -> None:
        """Note that the host refuses connections."""

    @abstractmethod
    def on_data(self, data: bytes) -> None: ...

    @abstractmethod
    def on_end(self, cause: str) -> None:
        """Note that the other side has closed the connection, or that it was reset."""


@dataclass(slots=True, eq=False)
class Path:
    """One direction between two hosts."""

    random: Random
    base: int
    jitter: int
    steady: bool
    distance: int = 0  # added to every delay
    slowness: int = 1
    cuts: int = 0  # faults that cut it now
    waiting: "list[tuple[End, int]]" = field(default_factory=list)  # whose bytes a cut holds back

    def delay(self) -> int:
        if self.steady:
            return self.base * self.slowness + self.distance
        draw = self.random.random()
        delay = self.base + int(draw * draw * self.jitter)
        if draw * 1000 > 1000 - TAIL_PERMILLE:
            delay *= 10
        return delay * self.slowness + self.distance


@dataclass(slots=True, eq=False)
class End:
    """One side of a connection; it queues what it sends until that arrives."""

    network: "Network"
    number: int
    host: int
    path: Path
    other: "End" = field(init=False)
    owner: Receiver | None = None
    closed: bool = False  # this side sends no more
    held_up: bool = False  # a cut has, and what it sends has yet to be repeated
    scheduled: bool = False
    last: int = 0  # when the last of the queue arrives
    queue: deque[tuple[int, bytes]] = field(default_factory=deque)

    def send(self, data: bytes) -> None:
        if not self.closed and data:
            self._queue(data)

    def close(self) -> None:
        """Close after sending what is queued; receive nothing more."""
        self.owner = None
        if not self.closed:
            self.closed = True
            self._queue(CLOSED)

    def _queue(self, data: bytes) -> None:
        schedule = self.network.schedule
        self.network.sent_bytes += len(data)
        arrival = schedule.now + self.path.delay()
        if arrival > self.last:
            self.last = arrival
        self.queue.append((self.last, data))
        if not self.scheduled:
            self.scheduled = True
            schedule.at(self.last, self.deliver)

    def deliver(self) -> None:
        """Deliver what has arrived, unless the path is cut."""
        path = self.path
        if path.cuts:
            # It stays scheduled: the heal goes on from here.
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
        """Deliver now what a cut has held up, and all that was sent behind it."""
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
        """Lose part of what is on its way: the machine has lost power."""
        self.owner = None
        self.closed = True
        kept = self.path.random.randint(0, len(self.queue))
        while len(self.queue) > kept:
            self.queue.pop()

    def lose_tail(self) -> None:
        """Deliver part of what is on its way, then end: the connection was reset."""
        waiting = b"".join(data for _, data in self.queue)
        self.queue.clear()
        if not self.path.cuts and waiting:
            kept = waiting[: self.path.random.randint(0, len(waiting))]
            if kept:
                self._hand_over(kept)
        self._hand_over_end("reset")


@dataclass(slots=True, eq=False)
class Attempt:
    """One attempt to connect, until it succeeds, is refused or is abandoned."""

    host: int
    target: int
    caller: Receiver
    retry: int  # microseconds from one try to the next while a path is cut
    given_up: bool = False


class Network:
    """All hosts, paths and connections of a world."""

    def __init__(self, schedule: Schedule, plan: Plan) -> None:
        self.schedule = schedule
        self._plan = plan
        self._paths: dict[tuple[int, int], Path] = {}
        self._listeners: dict[int, Callable[[End], None]] = {}  # by host: who takes connections
        self._down: dict[int, None] = {}  # hosts without power
        self._number = 0
        self.sent_bytes = 0  # by everybody
        self.connections: dict[int, tuple[End, End]] = {}

    def path(self, host: int, target: int) -> Path:
        found = self._paths.get((host, target))
        if found is None:
            random = self.schedule.random_for(f"path/{host}/{target}")
            plan = self._plan
            base = plan.delay if plan.steady else plan.delay + random.randrange(plan.delay)
            found = self._paths[host, target] = Path(
                random, base, plan.jitter, plan.steady, plan.distance(host, target)
            )
        return found

    # Hosts.

    def listen(self, host: int, listener: Callable[[End], None] | None) -> None:
        """Have connections to ``host`` given to a function; with None, refuse them."""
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
        """Start the host again; connections from before are reset when the other side sends."""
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

    def connect(self, host: int, target: int, caller: Receiver, retry: int = SYN_RETRY) -> Attempt:
        attempt = Attempt(host, target, caller, retry)
        self.schedule.after(self.path(host, target).delay(), self._knock, attempt)
        return attempt

    def _knock(self, attempt: Attempt) -> None:
        if attempt.given_up:
            return
        host, target = attempt.host, attempt.target
        there, back = self.path(host, target), self.path(target, host)
        if there.cuts or back.cuts or target in self._down or host in self._down:
            self.schedule.after(attempt.retry, self._knock, attempt)
            return
        listener = self._listeners.get(target)
        if listener is None:
            self.schedule.after(back.delay(), self._refused, attempt)
            return
        self._number += 1
        ours = End(self, self._number, host, there)
        theirs = End(self, self._number, target, back)
        ours.other, theirs.other = theirs, ours
        self.connections[self._number] = (ours, theirs)
        listener(theirs)
        self.schedule.after(back.delay(), self._established, attempt, ours)

    def _refused(self, attempt: Attempt) -> None:
        if not attempt.given_up:
            attempt.caller.on_refused("connection refused")

    def _established(self, attempt: Attempt, end: End) -> None:
        if attempt.given_up:
            end.close()
        elif end.closed:
            attempt.caller.on_refused("reset")
        else:
            end.owner = attempt.caller
            attempt.caller.on_connected(end)

    def forget(self, end: End) -> None:
        """Note the end of one direction; forget the connection after the second."""
        if end.closed and end.other.closed:
            self.connections.pop(end.number, None)

    @property
    def all_arrived_at(self) -> int:
        """Return when everything now on its way will have arrived, also on paths that were slow."""
        latest = self.schedule.now
        for ends in self.connections.values():
            for end in ends:
                if end.queue:
                    latest = max(latest, end.last)
        return latest

    def reset(self, number: int) -> None:
        """Reset one connection, in both directions."""
        ends = self.connections.get(number)
        if ends is None:
            return
        for end in ends:
            end.closed = True
        for end in ends:
            end.lose_tail()

    # Cuts.

    def cut(self, pairs: list[tuple[int, int]]) -> None:
        for host, target in pairs:
            self.path(host, target).cuts += 1

    def heal(self, pairs: list[tuple[int, int]]) -> None:
        for host, target in pairs:
            path = self.path(host, target)
            path.cuts -= 1
            if not path.cuts:
                waiting, path.waiting = path.waiting, []
                for end, since in waiting:
                    arrival = self._next_repeat(since) + path.delay()
                    end.last = max(end.last, arrival)
                    self.schedule.at(arrival, end.deliver)

    def _next_repeat(self, since: int) -> int:
        """Return when the kernel next repeats what was first lost at ``since``."""
        if self._plan.steady:
            return self.schedule.now
        pause = FIRST_REPEAT
        repeated = since + pause
        while repeated < self.schedule.now:
            pause *= 2
            repeated += pause
        return repeated
