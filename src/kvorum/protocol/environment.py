"""The environment of a node: clocks, connections, randomness and the operator's log.

The server, the simulator and the unit tests each provide an ``Environment``; the protocol cannot
tell which. Every call returns at once and none calls back into the node: sending only queues. So no
method of a component is ever re-entered, and each handler runs to its end. (In a prototype,
functions that returned lists of effects took 1.7 times the CPU time, and a coroutine for each
request 4 to 13 times.)

Time is an integer of microseconds and stands still within a turn: runs must repeat exactly, and
sums of floats depend on their order.

Data for peers goes into links (``wire/batch_client.py``), one for each peer and a second for large
values; the driver empties them at the end of its turn.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from mypy_extensions import mypyc_attr

from kvorum.counters import BUCKETS, BUCKETS_END, Counters, OperationCounts, TableCounts, bucket_of
from kvorum.errors import FAILURES, Refused, code_of
from kvorum.fault_points import NO_FAULTS, Faults
from kvorum.model.cluster.topology import Member
from kvorum.model.quorum import KNOWN_RESOLUTIONS, RequestSettings
from kvorum.wire.batch_client import Link
from kvorum.wire.codec import encode
from kvorum.wire.messages import ControlRefused, Message

if TYPE_CHECKING:
    from random import Random

    from kvorum.config import NodeConfig
    from kvorum.protocol.connections.peer_connector import Peers

LATENCIES_KEPT: Final = 2048  # of answered requests, until somebody looks at them


@mypyc_attr(allow_interpreted_subclasses=True)
class ClientPort(ABC):
    """One connection of a client, or of a node that forwards: where answers go."""

    __slots__ = ("awaited_bytes", "closed", "forwards", "in_flight", "resolutions")

    def __init__(self) -> None:
        self.closed = False
        # Its requests come from a node, which has counted them for rate limits and metrics.
        self.forwards = False
        self.in_flight = 0  # admitted requests without an answer
        self.awaited_bytes = 0  # expected size of their large answers
        self.resolutions = KNOWN_RESOLUTIONS  # that the client knows, a bit for each

    @abstractmethod
    def send(self, frame: bytes) -> None:
        """Queue an answer. It is sent at the end of the turn, unless the connection ends."""

    def refuse(self, request: int, error: Refused) -> None:
        """Answer a question by the reason why nothing was changed."""
        self.send(refused(request, error))

    def answer(self, frame: bytes) -> None:
        """Answer an admitted request, unless the connection has ended."""
        self.in_flight -= 1
        if not self.closed:
            self.send(frame)

    def expect(self, size: int) -> None:
        """Note a large answer of about ``size`` bytes that is coming; below 0: that has come."""
        self.awaited_bytes += size


def refused(request: int, error: Refused) -> bytes:
    """Return the answer to a question that is refused."""
    return encode(ControlRefused(request, FAILURES[code_of(error)].refusal, str(error)))


@mypyc_attr(allow_interpreted_subclasses=True)
class Environment(ABC):
    """The world as one node sees it."""

    now: int  # monotonic clock in microseconds, set by the driver once per turn
    wall: int  # wall clock in microseconds, set together with ``now``
    random: "Random"
    faults: Faults = NO_FAULTS  # fault points of the simulator; none in the server

    def __init__(self, config: "NodeConfig") -> None:
        self.counters = Counters()
        self.latencies: list[int] = []  # of answered requests, in us
        self.large_bytes = config.large_bytes  # longer records are sent over the large links
        # By member: for each other one; to those on call only once they were needed.
        self.links: dict[int, Link] = {}
        self.large_links: dict[int, Link] = {}
        # Members to which connections are opened when they are needed (``model/cluster/peer_selection.py``).
        self.on_call: dict[int, None] = {}
        self.kept_links: list[Link] = []  # those of ``links`` to members that are not on call
        self.dirty: list[Link] = []  # those that the driver has to empty
        self.in_use: dict[int, None] = {}  # members to which a link may have requests
        self.peers: Peers | None = None  # once connections are made
        self._config = config

    def random_of(self, part: str) -> "Random":
        """Return the generator of a part, so that what it draws changes nothing for the spine."""
        return self.random

    @abstractmethod
    def entropy(self, size: int) -> bytes:
        """Return random bytes for ids that must be unique."""

    def send(self, target: int, message: Message) -> bool:
        """Queue a control message; return False if there is no control connection now."""
        return self.peers is not None and self.peers.send(target, message)

    def forward(self, target: int) -> ClientPort | None:
        """Return the connection for requests forwarded to ``target``, or None if there is none yet.

        In that case one is opened.
        """
        return None if self.peers is None else self.peers.forward(target)

    def on_topology(self, others: Sequence[Member], on_call: dict[int, None] | None = None) -> None:
        """Keep a link and connections to exactly these members, at their addresses.

        A new link is there at once; connections open and close after the turn. To members that are
        ``on_call`` there are both only when they are needed.
        """
        self.on_call = on_call or {}
        wanted = {member.id: None for member in others}
        for links in (self.links, self.large_links):
            for member in [each for each in links if each not in wanted]:
                del links[member]
            for member in wanted:
                if member not in links and member not in self.on_call:
                    links[member] = self.new_link(member)
            for member, link in links.items():
                link.on_call = member in self.on_call
        self.kept_links = [link for link in self.links.values() if not link.on_call]
        if self.peers is not None:
            self.peers.on_topology(others)

    def link_to(self, member: int) -> Link | None:
        """Return the link to a member, also to one on call; None if it has left the cluster."""
        if member not in self.links and member in self.on_call:
            for links in (self.links, self.large_links):
                links[member] = self.new_link(member)
                links[member].on_call = True
        return self.links.get(member)

    def new_link(self, member: int) -> Link:
        config = self._config
        limits = config.batch_bytes_max, config.peer_queue_bytes_max
        return Link(member, self.dirty, self.in_use, *limits)

    def used_of(self, links: dict[int, Link]) -> list[Link]:
        """Return those of ``links`` or ``large_links`` that are in use, ordered by member."""
        return [links[member] for member in sorted(self.in_use) if member in links]

    def forget_resting_links(self) -> None:
        """Take the members out of ``in_use`` to which no link has anything to look after."""
        used = [*self.used_of(self.links), *self.used_of(self.large_links)]
        self.in_use.clear()
        for link in used:
            if not link.rests:
                self.in_use[link.peer] = None

    def reaches(self, member: int) -> bool:
        """Return whether a member can be expected to answer, as far as this node knows."""
        link = self.links.get(member)
        return member in self.on_call if link is None else link.in_reach

    def drop_peer(self, target: int) -> None:
        """Close all connections to ``target`` after the turn, and open new ones."""
        if self.peers is not None:
            self.peers.drop(target)

    def reached(self, member: int) -> None:
        """Note that a member is there: lost connections to it are opened at once."""
        if self.peers is not None:
            self.peers.call(member)

    def resources(self) -> tuple[int, int]:
        """Return the memory of the process and the free disk space in bytes; 0 where unknown."""
        return 0, 0

    def work_out(self, job: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Do a long computation, and hand its result to ``then`` in a turn.

        The server does it beside the turns. So ``job`` touches nothing that a turn may change.
        """
        then(job())

    @abstractmethod
    def report(self, event: str, **detail: Any) -> None:
        """Write an event to the operator's log, and in the simulator to the trace."""

    @abstractmethod
    def leave(self, reason: str) -> None:
        """Stop this node cleanly after the turn: it is not needed any more."""

    @abstractmethod
    def stop(self, reason: str) -> None:
        """Stop this node after the turn, because going on would harm the cluster."""


def counts_of(env: Environment, table: RequestSettings) -> TableCounts:
    """Return the outcomes of a node's requests for a table."""
    if table.counts is None:
        table.counts = env.counters.tables[table.settings.id]
    return table.counts


def count_answered(
    env: Environment, client: ClientPort, counts: OperationCounts, since: int
) -> None:
    """Count a request that this node has coordinated successfully, and that began at ``since``."""
    took = env.now - since
    if not client.forwards:
        # This repeats ``count_duration``, to save every put and get a call.
        durations = counts.durations
        bucket = BUCKETS[took >> 6] if took < BUCKETS_END else bucket_of(took)
        durations[bucket] = durations[bucket] + 1  # Compiled, this costs less than ``+=``.
    note_latency(env, took)


def count_duration(counts: OperationCounts, took: int) -> None:
    """Count a successful request that took so many microseconds."""
    counts.durations[BUCKETS[took >> 6] if took < BUCKETS_END else bucket_of(took)] += 1


def note_latency(env: Environment, took: int) -> None:
    """Note how long a client has waited: background work gives way if that is too long."""
    if len(env.latencies) < LATENCIES_KEPT:
        env.latencies.append(took)


def first_number(env: Environment) -> int:
    """Return the first number for queries that members answer on connections of their own.

    It differs from start to start. A late answer to this node's previous process must not be taken
    for an answer to a query of the present one.
    """
    return env.wall & 0x7FFF_FFFF
