"""A read-modify-write workload for a simulated cluster, and the statistics that it collects.

Each simulated user reads a key, writes it back with the context of that read, pauses, and repeats.
This is how the people and robots in section 6.3 of the Dynamo paper use their shopping carts.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import combinations
from typing import Final

from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Get, Put, make_get, make_put
from kvorum.local.load_generator import Histogram
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Distance, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace

VALUE: Final = b"x" * 100
CONNECT_TIME: Final = SECOND // 2  # time for the nodes to connect
PARTITIONS_PER_NODE: Final = 4
CLIENT_TIMEOUT: Final = 10 * SECOND
# The number of addresses that each client starts with. It discovers the other nodes itself.
INITIAL_ADDRESSES: Final = 3
REGION_DELAY_US: Final = 40_000  # extra one-way delay between regions, in microseconds


class WorkloadStats:
    """The latencies and version counts that a group of simulated users has observed."""

    def __init__(self) -> None:
        self.gets = Histogram()
        self.puts = Histogram()
        # The number of gets of existing keys, by how many versions each get returned.
        self.versions: Counter[int] = Counter()
        self.is_closed = False  # once set, the users stop and nothing more is counted


class ExperimentCluster:
    """A simulated cluster and its clients."""

    def __init__(self, nodes: int, seed: int, message_cost: int = 0, regions: int = 1) -> None:
        """Start the cluster.

        ``message_cost`` is the time in microseconds that a node needs to handle one message. With
        several regions, nodes and clients are assigned to them round-robin.
        """
        names = tuple([f"r{number}" for number in range(1, regions + 1)]) if regions > 1 else ()
        plan = Plan(
            seed=seed,
            members=nodes,
            n=3,
            partitions=1 << (PARTITIONS_PER_NODE * nodes // regions - 1).bit_length(),
            tables=(TablePlan(DEFAULT_TABLE, 2, 2, Durability.ONE),),
            delay=100,
            jitter=200,
            regions=names,
            distances=tuple([Distance(*pair, REGION_DELAY_US) for pair in combinations(names, 2)]),
            disk_delay=500,
            message_cost=message_cost,
        )
        self.world = World(plan, Trace(), is_judged=False)
        self.world.start()
        self.world.schedule.run_until(CONNECT_TIME)
        self.random = self.world.schedule.random_for("crowd")
        # Client host numbers start high enough to leave room for members that join later.
        self._next_host = max(FIRST_CLIENT, 2 * nodes)
        self._clients: list[SimulatedIoAdapter] = []

    def client(self, member: int = 0) -> SimulatedIoAdapter:
        """Return a new client. If ``member`` is given, it uses only that node, from its region."""
        world = self.world
        region_of, members = world.plan.region_of, world.ring.topology.members
        known_nodes = [node for node in members if node.id == member]
        while known_nodes and region_of(self._next_host) != known_nodes[0].region:
            self._next_host += 1
        if not known_nodes:
            local_nodes = [node for node in members if node.region == region_of(self._next_host)]
            first = self._next_host % max(1, len(local_nodes) - INITIAL_ADDRESSES + 1)
            known_nodes = local_nodes[first : first + INITIAL_ADDRESSES]
        io = SimulatedIoAdapter(
            world,
            self._next_host,
            [Address(node.host, node.port) for node in known_nodes],
            self.random.randbytes(8),
            CLIENT_TIMEOUT,
        )
        self._next_host += 1
        io.session.routes.only_given = member != 0
        io.call_session(lambda session: session.start())
        self._clients.append(io)
        return io

    def close_clients(self) -> None:
        """Close all clients. Their users must have stopped."""
        for client in self._clients:
            client.call_session(lambda session: session.close())
        self._clients.clear()

    def run(self, seconds: float) -> None:
        """Advance virtual time by ``seconds``."""
        schedule = self.world.schedule
        schedule.run_until(schedule.now + round(seconds * SECOND))


class SimulatedUser:
    """A simulated user who repeatedly reads a key, writes it back, and pauses for a random time."""

    def __init__(
        self,
        cluster: ExperimentCluster,
        client: SimulatedIoAdapter,
        stats: WorkloadStats,
        keys: Sequence[str],
        pause_seconds: float,
    ) -> None:
        """Start the user. Keys are chosen from ``keys``; pauses are exponentially distributed."""
        self._cluster = cluster
        self._client = client
        self._stats = stats
        self._keys = keys
        self._pause = pause_seconds * SECOND
        self._request: Get | Put | None = None
        self._sent_at = 0
        self._pause_then_read()

    def _pause_then_read(self) -> None:
        pause = int(self._cluster.random.expovariate(1) * self._pause)
        self._cluster.world.schedule.after(pause, self._read)

    def _read(self) -> None:
        if self._stats.is_closed:
            return
        key = self._cluster.random.choice(self._keys)
        # In the paper, fallback nodes count toward the quorum of a read too.
        self._submit(make_get(DEFAULT_TABLE, key, b"", None, sloppy=True))

    def _submit(self, request: Get | Put) -> None:
        self._request = request
        self._sent_at = self._cluster.world.schedule.now
        # Defer the callback, because the session calls ``on_done`` while it is still handling the
        # response.
        request.on_done = partial(self._cluster.world.schedule.after, 0, self._on_response)
        self._client.call_session(lambda session: session.submit(request))

    def _on_response(self) -> None:
        """Record the result. After a get, write the key back. After a put, pause."""
        request, stats = self._request, self._stats
        if stats.is_closed:
            return
        assert request is not None
        latency = self._cluster.world.schedule.now - self._sent_at
        if isinstance(request, Put):
            # No faults are injected, so an error raised here is a bug in kvorum.
            request.outcome()
            stats.puts[latency] += 1
            self._pause_then_read()
            return
        result = request.outcome()
        stats.gets[latency] += 1
        # The first get of a key finds no record, and is not counted.
        if result.known:
            stats.versions[len(result.values)] += 1
        key = request.partition_key
        self._submit(make_put(DEFAULT_TABLE, key, VALUE, result.context if result.known else None))
