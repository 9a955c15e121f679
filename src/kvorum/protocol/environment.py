"""The environment of a node: clocks, connections, randomness and logging.

The server, the simulator and the unit tests each provide an ``Environment``, and the protocol
cannot tell them apart. Every call returns immediately and never calls back into the node, because
sending only queues a message. As a result, no component is ever re-entered and every handler runs
to completion. (Two alternatives were slower in a prototype: functions that return lists of effects
took 1.7 times the CPU time, and a coroutine for each request took 4 to 13 times.)

Time is an integer number of microseconds, and does not advance during an event loop iteration. It
is not a float because runs must be exactly repeatable, and floating-point sums depend on their
order.

Data for peers is queued on links (``wire/batch_client.py``). Each peer has one link for ordinary
values and one for large values. The driver flushes the links at the end of each iteration.
"""

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from mypy_extensions import mypyc_attr

from kvorum.base.counters import (
    BUCKETS,
    BUCKETS_END,
    Counters,
    OperationCounts,
    TableCounts,
    bucket_of,
)
from kvorum.base.fault_points import NO_FAULTS, Faults
from kvorum.errors import FAILURES, Refused, code_of
from kvorum.model.cluster.topology import Member
from kvorum.model.quorum import KNOWN_RESOLUTIONS
from kvorum.model.request_settings import RequestSettings
from kvorum.model.users import Caller
from kvorum.wire.batch_client import Link
from kvorum.wire.codec import encode
from kvorum.wire.messages import ControlRefused, Message
from kvorum.wire.progress import PeerProgress

if TYPE_CHECKING:
    from random import Random

    from kvorum.base.config import NodeConfig

# Maximum number of latency samples kept until the background scheduler reads them.
LATENCIES_KEPT: Final = 2048


@mypyc_attr(allow_interpreted_subclasses=True)
class ClientChannel(ABC):
    """The channel for responses to one client, or to one node that forwards requests."""

    __slots__ = (
        "awaited_bytes",
        "caller",
        "closed",
        "forwards",
        "in_flight",
        "is_rate_limited",
        "resolutions",
        "tenant",
        "wants_progress",
    )

    def __init__(self) -> None:
        self.closed = False
        # Whether the other end is a node that forwards its clients' requests. That node has already
        # counted the requests for rate limits and metrics.
        self.forwards = False
        # Whether the rate limits of tables apply to the requests.
        self.is_rate_limited = True
        # Number of admitted requests that have no response yet. Only ``begin_request`` and
        # ``end_request`` change this count.
        self.in_flight = 0
        # Expected total size of the large responses that are still to be sent.
        self.awaited_bytes = 0
        # Bit mask of the conflict resolution modes that the client supports.
        self.resolutions = KNOWN_RESOLUTIONS
        # Whose share of the node's capacity the requests use (``tenancy/tenants.py``). Empty for
        # nodes.
        self.tenant = ""
        # The authenticated user whose rights apply, or None if no authentication is required.
        self.caller: Caller | None = None
        # Whether the other end understands ``Progress`` messages.
        self.wants_progress = False

    @abstractmethod
    def send(self, frame: bytes) -> None:
        """Queue a response, to be sent at the end of this event loop iteration.

        The response is discarded if the connection has closed by then.
        """

    def peer_name(self) -> str:
        """Return the other side's address for logs, or an empty string if it has none."""
        return ""

    def reports_own_keys(self) -> bool:
        """Return whether this API itself reports its keys to ``requests/key_observers.py``."""
        return False

    def continues_call(self, payload: bytes) -> bool:
        """Return whether a request is a further part of a call that its table's limit admitted."""
        return False

    def on_admitted(self, payload: bytes) -> None:
        """Called when the rate limit of a request's table has admitted the request."""

    def refuse(self, request: int, error: Refused) -> None:
        """Respond to a control request with the reason why it was refused."""
        self.send(refused(request, error))

    def answer(self, frame: bytes) -> None:
        """Complete an admitted request, and send its response unless the connection is closed."""
        end_request(self)
        if not self.closed:
            self.send(frame)

    def expect(self, size: int) -> None:
        """Reserve output space for a large response of about ``size`` bytes.

        A negative ``size`` releases an earlier reservation.
        """
        self.awaited_bytes += size


# The next two functions are not methods, because ``ClientChannel`` allows interpreted subclasses.
# Compiled code would have to look up such a method by its name for every request.


def begin_request(client: ClientChannel) -> None:
    """Count a request that was admitted, and whose response will be sent later.

    The count limits the client's concurrent requests, and keeps a stopping node from closing the
    connection. Every call must be matched by one call of ``client.answer`` or ``end_request``.
    """
    client.in_flight += 1


def end_request(client: ClientChannel) -> None:
    """Stop counting an admitted request. The caller sends the response, if there is one."""
    client.in_flight -= 1


def refused(request: int, error: Refused) -> bytes:
    """Return the response frame for a refused control request."""
    return encode(ControlRefused(request, FAILURES[code_of(error)].refusal, str(error)))


@mypyc_attr(allow_interpreted_subclasses=True)
class PeerNetwork(ABC):
    """The connections to other members, as implemented in ``connections/peer_connector.py``."""

    @abstractmethod
    def on_topology(self, others: Sequence[Member]) -> None:
        """Keep connections to exactly these members."""

    @abstractmethod
    def send(self, target: int, message: Message) -> bool:
        """Queue a control message. Returns False if there is no connection for it."""

    @abstractmethod
    def write(self, link: Link, frames: list[bytes]) -> None:
        """Send the reads and writes that were queued for a peer in this event loop iteration."""

    @abstractmethod
    def forward(self, target: int) -> ClientChannel | None:
        """Return the connection for forwarded requests, or None if it is not open yet."""

    @abstractmethod
    def call(self, target: int) -> None:
        """Immediately open the missing connections to a member that is known to be up."""

    @abstractmethod
    def drop(self, target: int) -> None:
        """Close all connections to a member after the current iteration, and reconnect."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Environment(ABC):
    """Everything outside the node that the protocol can observe or affect."""

    # The monotonic clock in microseconds, set once at the start of each event loop iteration.
    now: int
    # The wall clock in microseconds, set together with ``now``. It includes ``clock_correction``.
    # Before you delete anything because of its age, use ``PeerClocks.wall`` instead.
    wall: int
    random: "Random"
    # Fault injection points. They are all disabled except in the simulator.
    faults: Faults = NO_FAULTS
    # How long a node that doubts its time waits for its peers' clocks (``clock_monitor.py``).
    clock_wait_us: int = 3_000_000

    def __init__(self, config: "NodeConfig") -> None:
        # The microseconds that are added to this machine's clock so that ``wall`` agrees with the
        # peers (``clock_monitor.py``). The correction is 0 while the machine's clock is right.
        self.clock_correction = 0
        self.counters = Counters()
        # How many of the records in ``counters.replica_puts`` arrived in bulk.
        self.bulk_puts = 0
        # The total duration of all event loop iterations, including waits for a core within them.
        self.busy_us = 0
        # The latencies of recently completed requests, in microseconds.
        self.latencies: list[int] = []
        self.last_sample_began = -1  # When the last request in ``latencies`` began.
        # When this node last coordinated or served a request, or -1. Bulk transfers do not count.
        self.last_request_at = -1
        # Records longer than this many bytes are sent over a separate connection, so that they do
        # not delay small ones.
        self.large_bytes = config.large_bytes
        # The queue of outgoing reads and writes (the link) for each other member, by member id. If
        # this node connects to a member only on demand, the link is created when it is first used.
        self.links: dict[int, Link] = {}
        self.large_links: dict[int, Link] = {}
        # The slow transfers to and from each member, which extend the timeouts of requests to it.
        self.progress: defaultdict[int, PeerProgress] = defaultdict(PeerProgress)
        # The members that this node connects to only when needed (see
        # ``model/cluster/peer_selection.py``).
        self.on_demand: dict[int, None] = {}
        # The request queues (links) for the members that this node always stays connected to.
        self.permanent_links: list[Link] = []
        # The links (per-peer request queues) that have data to send at the end of this event loop
        # iteration.
        self.dirty: list[Link] = []
        # The members to which this node has sent reads or writes that might still be unanswered.
        self.in_use: dict[int, None] = {}
        # Manages the connections to peers. This attribute is None until the server or the simulator
        # sets it.
        self.peers: PeerNetwork | None = None
        self._config = config

    @property
    def system_wall(self) -> int:
        """The machine's own wall clock, without the correction."""
        return self.wall - self.clock_correction

    def random_of(self, feature: str) -> "Random":
        """Return a feature's random generator, which is separate from that of the core protocol."""
        return self.random

    @abstractmethod
    def entropy(self, size: int) -> bytes:
        """Return random bytes for ids that must be unique."""

    def send(self, target: int, message: Message) -> bool:
        """Queue a control message. Returns False if there is no control connection
        to the target.
        """
        return self.peers is not None and self.peers.send(target, message)

    def forward(self, target: int) -> ClientChannel | None:
        """Return the connection on which requests are forwarded to ``target``.

        If there is none yet, this starts to open one and returns None.
        """
        return None if self.peers is None else self.peers.forward(target)

    def on_topology(
        self, others: Sequence[Member], on_demand: dict[int, None] | None = None
    ) -> None:
        """Keep request queues (links) and connections to exactly these members.

        New links exist immediately, but connections are opened and closed after the current event
        loop iteration. The members in ``on_demand`` get a link and connections only when needed.
        """
        self.on_demand = on_demand or {}
        wanted = {member.id: None for member in others}
        for links in (self.links, self.large_links):
            for member in [linked for linked in links if linked not in wanted]:
                del links[member]
                self.progress.pop(member, None)
            for member in wanted:
                if member not in links and member not in self.on_demand:
                    links[member] = self.new_link(member, links is self.large_links)
            for member, link in links.items():
                link.on_demand = member in self.on_demand
        self.permanent_links = [link for link in self.links.values() if not link.on_demand]
        if self.peers is not None:
            self.peers.on_topology(others)

    def link_to(self, member: int) -> Link | None:
        """Return a member's request queue (link), creating the queue if necessary.

        Returns None if the member has left the cluster.
        """
        if member not in self.links and member in self.on_demand:
            for links in (self.links, self.large_links):
                links[member] = self.new_link(member, links is self.large_links)
                links[member].on_demand = True
        return self.links.get(member)

    def new_link(self, member: int, is_large: bool = False) -> Link:
        config = self._config
        limits = config.batch_bytes_max, config.peer_queue_bytes_max
        return Link(member, self.dirty, self.in_use, *limits, self.progress[member], is_large)

    def links_in_use(self, links: dict[int, Link]) -> list[Link]:
        """Return the request queues (links) that might have unanswered requests, in id order."""
        return [links[member] for member in sorted(self.in_use) if member in links]

    def forget_idle_links(self) -> None:
        """Remove the members that have no outstanding requests from ``in_use``."""
        used = [*self.links_in_use(self.links), *self.links_in_use(self.large_links)]
        self.in_use.clear()
        for link in used:
            if not link.is_idle:
                self.in_use[link.peer] = None

    def reaches(self, member: int) -> bool:
        """Return whether a member is expected to respond, as far as this node knows."""
        link = self.links.get(member)
        return member in self.on_demand if link is None else link.is_reachable

    def prefers(self, member: int) -> bool:
        """Return whether a member is expected to respond promptly."""
        link = self.links.get(member)
        return member in self.on_demand if link is None else link.is_preferred

    def drop_peer(self, target: int) -> None:
        """Close all connections to ``target`` after the current iteration, and reconnect."""
        if self.peers is not None:
            self.peers.drop(target)

    def reached(self, member: int) -> None:
        """Record that a member is alive, so that its lost connections are reopened at once."""
        if self.peers is not None:
            self.peers.call(member)

    def cpu_time(self) -> int:
        """Return the CPU time of the node's thread in microseconds, or -1 if it is not measured."""
        return -1

    def free_disk_space(self) -> int | None:
        """Return the free bytes on the data directory's disk, or None if they are unknown."""
        return None

    def file_system(self) -> str:
        """Return an id of the data directory's file system on this host, or "" if it is unknown."""
        return ""

    def resources(self) -> tuple[int, int]:
        """Return the process's memory use and the free disk space in bytes, or 0 where unknown."""
        return 0, self.free_disk_space() or 0

    def run_in_thread(self, job: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Run a long computation, and pass its result to ``then`` on the event loop.

        The server runs ``job`` in a thread, so the job must not touch any state that the node
        modifies.
        """
        then(job())

    @abstractmethod
    def report(self, event: str, **detail: Any) -> None:
        """Write an event to the node's log. The simulator writes it to the trace."""

    def on_internal_error(self, component: str, error: Exception) -> None:
        """Log an unexpected exception that the node can survive (``internal_errors.py``).

        Only the server does so. Other environments raise the exception, so that a test fails.
        """
        raise error

    @abstractmethod
    def leave(self, reason: str) -> None:
        """Shut down cleanly after this event loop iteration.

        This is called when the node has left the cluster.
        """

    @abstractmethod
    def stop(self, reason: str) -> None:
        """Stop this node after the current iteration, because continuing would harm the cluster."""


def counts_of(env: Environment, table: RequestSettings) -> TableCounts:
    """Return this node's request counters for a table."""
    if table.counts is None:
        table.counts = env.counters.tables[table.settings.id]
    return table.counts


def count_answered(
    env: Environment, client: ClientChannel, counts: OperationCounts, since: int
) -> None:
    """Count a successful request that this node has coordinated. ``since`` is its start time."""
    took = env.now - since
    if not client.forwards:
        # This is ``count_duration`` inlined, which saves a call in every put and get.
        durations = counts.durations
        bucket = BUCKETS[took >> 6] if took < BUCKETS_END else bucket_of(took)
        # When compiled with mypyc, this assignment is faster than ``+=``.
        durations[bucket] = durations[bucket] + 1
    record_latency(env, took)


def count_duration(counts: OperationCounts, took: int) -> None:
    """Add a successful request's duration, in microseconds, to the histogram."""
    counts.durations[BUCKETS[took >> 6] if took < BUCKETS_END else bucket_of(took)] += 1


def record_latency(env: Environment, took: int) -> None:
    """Record a request's latency, so that background work can back off when requests are slow.

    Requests that began together count once. The later puts of a batch wait for the earlier ones,
    and a single batch would otherwise outweigh all other samples.
    """
    env.last_request_at = env.now
    began = env.now - took
    if began == env.last_sample_began:
        return
    env.last_sample_began = began
    if len(env.latencies) >= LATENCIES_KEPT:
        del env.latencies[: LATENCIES_KEPT // 2]
    env.latencies.append(took)


def first_request_number(env: Environment) -> int:
    """Return the first request number for queries whose responses use another connection.

    The number differs between restarts, so that a late response to this node's previous process is
    not mistaken for a response to a current query.
    """
    return env.wall & 0x7FFF_FFFF
