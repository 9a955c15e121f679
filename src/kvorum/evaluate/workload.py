"""A read-modify-write workload for a simulated cluster, and the statistics that it collects.

Each simulated user reads a key, writes it back with the context of that read, pauses, and repeats.
This is how the people and robots in section 6.3 of the Dynamo paper use their shopping carts.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import combinations
from typing import Final

from kvorum.cli.tools.load_generator import Histogram
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Get, Put, make_get, make_put
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Distance, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedShell
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace

VALUE: Final = b"x" * 100
MEETING: Final = SECOND // 2  # time for the nodes to connect
PARTITIONS_EACH: Final = 4
CLIENT_TIMEOUT: Final = 10 * SECOND
GIVEN: Final = 3  # initial addresses per client, which discovers the other nodes
SEA: Final = 40_000  # extra one-way delay between regions, in microseconds


class Tally:
    """The latencies and version counts that a group of simulated users has observed."""

    def __init__(self) -> None:
        self.gets = Histogram()
        self.puts = Histogram()
        # The number of gets of existing keys, by how many versions each get returned.
        self.versions: Counter[int] = Counter()
        self.is_closed = False  # once set, the users stop and nothing more is counted


class Crowd:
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
            partitions=1 << (PARTITIONS_EACH * nodes // regions - 1).bit_length(),
            tables=(TablePlan(DEFAULT_TABLE, 2, 2, Durability.ONE),),
            delay=100,
            jitter=200,
            regions=names,
            distances=tuple([Distance(*two, SEA) for two in combinations(names, 2)]),
            disk_delay=500,
            message_cost=message_cost,
        )
        self.world = World(plan, Trace(), is_judged=False)
        self.world.start()
        self.world.schedule.run_until(MEETING)
        self.random = self.world.schedule.random_for("crowd")
        # Client host numbers start high enough to leave room for members that join later.
        self._next_host = max(FIRST_CLIENT, 2 * nodes)
        self._clients: list[SimulatedShell] = []

    def client(self, member: int = 0) -> SimulatedShell:
        """Return a new client. If ``member`` is given, it uses only that node, from its region."""
        world = self.world
        region_of, members = world.plan.region_of, world.ring.topology.members
        given = [one for one in members if one.id == member]
        while given and region_of(self._next_host) != given[0].region:
            self._next_host += 1
        if not given:
            near = [one for one in members if one.region == region_of(self._next_host)]
            first = self._next_host % max(1, len(near) - GIVEN + 1)
            given = near[first : first + GIVEN]
        shell = SimulatedShell(
            world,
            self._next_host,
            [Address(one.host, one.port) for one in given],
            self.random.randbytes(8),
            CLIENT_TIMEOUT,
        )
        self._next_host += 1
        shell.session.routes.only_given = member != 0
        shell.call_session(lambda session: session.start())
        self._clients.append(shell)
        return shell

    def go(self) -> None:
        """Close all clients. Their users must have stopped."""
        for client in self._clients:
            client.call_session(lambda session: session.close())
        self._clients.clear()

    def run(self, seconds: float) -> None:
        """Advance virtual time by ``seconds``."""
        schedule = self.world.schedule
        schedule.run_until(schedule.now + round(seconds * SECOND))


class Visitor:
    """A simulated user who repeatedly reads a key, writes it back, and pauses for a random time."""

    __slots__ = ("_at", "_client", "_crowd", "_keys", "_pause", "_request", "_tally")

    def __init__(
        self,
        crowd: Crowd,
        client: SimulatedShell,
        tally: Tally,
        keys: Sequence[str],
        pause_seconds: float,
    ) -> None:
        """Start the user. Keys are chosen from ``keys``; pauses are exponentially distributed."""
        self._crowd = crowd
        self._client = client
        self._tally = tally
        self._keys = keys
        self._pause = pause_seconds * SECOND
        self._request: Get | Put | None = None
        self._at = 0
        self._rest()

    def _rest(self) -> None:
        pause = int(self._crowd.random.expovariate(1) * self._pause)
        self._crowd.world.schedule.after(pause, self._read)

    def _read(self) -> None:
        if self._tally.is_closed:
            return
        key = self._crowd.random.choice(self._keys)
        self._submit(make_get(DEFAULT_TABLE, key, b"", None, None))

    def _submit(self, request: Get | Put) -> None:
        self._request = request
        self._at = self._crowd.world.schedule.now
        # Defer the callback, because the session calls ``on_done`` while it is still handling the
        # response.
        request.on_done = partial(self._crowd.world.schedule.after, 0, self._go_on)
        self._client.call_session(lambda session: session.submit(request))

    def _go_on(self) -> None:
        """Record the result. After a get, write the key back. After a put, pause."""
        request, tally = self._request, self._tally
        if tally.is_closed:
            return
        assert request is not None
        took = self._crowd.world.schedule.now - self._at
        if isinstance(request, Put):
            # No faults are injected, so an error raised here is a bug in kvorum.
            request.outcome()
            tally.puts[took] += 1
            self._rest()
            return
        found = request.outcome()
        tally.gets[took] += 1
        # The first get of a key finds no record, and is not counted.
        if found.known:
            tally.versions[len(found.values)] += 1
        key = request.partition_key
        self._submit(make_put(DEFAULT_TABLE, key, VALUE, found.context if found.known else None))
