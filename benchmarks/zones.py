"""Measure the latency of gets across distant zones, and how many gets stay in the client's zone.

Complete clusters run on virtual time with a client in each zone, so the results are the same on
every machine. A get leaves the zone if its coordinator, or any replica that it reads, is in another
zone.
"""

from pathlib import Path
from statistics import median
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.options import Results
from benchmarks.harness.results import RESULTS, append, show
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Get, Put, make_get, make_put
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Distance, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace

N: Final = 3
TABLE: Final = "default"
CONNECT_TIME: Final = 2 * SECOND  # time for the nodes to connect
CLIENT_TIMEOUT: Final = 10 * SECOND


class Shape(NamedTuple):
    """One configuration to measure."""

    zones: int
    r: int
    is_zone_aware: bool  # whether the clients know their own zone


SHAPES: Final = tuple(
    Shape(zones, r, is_zone_aware)
    for zones, r in ((3, 1), (3, 2), (2, 2))
    for is_zone_aware in (False, True)
)


class ZonedCluster:
    """Six simulated nodes in zones that are equally far apart, with a client in each zone."""

    def __init__(self, shape: Shape, round_trip_ms: int) -> None:
        names = ("north", "south", "west")[: shape.zones]
        distances = tuple(
            Distance(zone, other, round_trip_ms * 1000 // 2)
            for position, zone in enumerate(names)
            for other in names[:position]
        )
        self.plan = Plan(
            seed=1,
            members=6,
            n=N,
            partitions=32,
            tables=(TablePlan(TABLE, 2, 2, Durability.ONE),),
            zones=names,
            distances=distances,
            delay=100,
            jitter=200,
            disk_delay=500,
        )
        self.world = World(self.plan, Trace(), is_judged=False)
        self.world.start()
        self._pass(CONNECT_TIME)
        addresses = [
            Address(member.host, member.port) for member in self.world.ring.topology.members
        ]
        self.clients = [
            SimulatedIoAdapter(
                self.world,
                FIRST_CLIENT + index,
                addresses,
                index.to_bytes(8, "little"),
                CLIENT_TIMEOUT,
            )
            for index in range(shape.zones)
        ]
        for client in self.clients:
            if shape.is_zone_aware:
                client.session.routes.zone = self.plan.zone_of(client.host)
            client.call_session(lambda session: session.start())
        self._pass(SECOND)

    def _pass(self, microseconds: int) -> None:
        self.world.schedule.run_until(self.world.schedule.now + microseconds)

    def send(self, client: SimulatedIoAdapter, request: Get | Put) -> tuple[Any, int]:
        """Send a request, and return its result and its latency in microseconds."""
        schedule = self.world.schedule
        began = schedule.now
        client.call_session(lambda session: session.submit(request))
        schedule.run_until(began + CLIENT_TIMEOUT, lambda: request.done)
        return request.outcome(), schedule.now - began

    def is_inside(self, client: SimulatedIoAdapter, result: Any) -> bool:
        """Return whether only nodes in the client's zone took part in the get."""
        members = {result.coordinator, *result.replicas}
        return {self.plan.zone_of(member) for member in members} == {self.plan.zone_of(client.host)}


def measure(shape: Shape, round_trip_ms: int, keys: int) -> dict[str, Any]:
    """Return the result row of one configuration, with ``keys`` gets from each zone."""
    cluster = ZonedCluster(shape, round_trip_ms)
    names = [f"key {number}" for number in range(keys)]
    for name in names:
        cluster.send(cluster.clients[0], make_put(TABLE, name, b"value"))
    # Let the puts reach all owners.
    cluster.world.schedule.run_until(cluster.world.schedule.now + SECOND)
    latencies, inside = [], 0
    for client in cluster.clients:
        for name in names:
            result, microseconds = cluster.send(client, make_get(TABLE, name, b"", shape.r, None))
            assert result.value == b"value"
            latencies.append(microseconds)
            inside += cluster.is_inside(client, result)
    return {
        "figure": "zones",
        "zones": shape.zones,
        "r": shape.r,
        "clients_name_their_zone": "yes" if shape.is_zone_aware else "no",
        "percent_within_the_zone": round(100 * inside / len(latencies)),
        "p50_ms": median(latencies) / 1000,
    }


def run(round_trip_ms: int, keys: int, console: Console, results: Path) -> list[dict[str, Any]]:
    rows = [measure(shape, round_trip_ms, keys) for shape in SHAPES]
    show(f"Gets with {round_trip_ms} ms between zones, n={N}", rows, console)
    append("zones", rows, results)
    return rows


def command(
    milliseconds: Annotated[int, typer.Option(min=0, help="Round-trip time between zones.")] = 80,
    keys: Annotated[int, typer.Option(min=1, help="Keys to read from each zone.")] = 200,
    results: Results = RESULTS,
) -> None:
    """Simulate gets across distant zones: latency, and the share that stays in its zone."""
    run(milliseconds, keys, Console(), results)
