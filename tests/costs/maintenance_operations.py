"""Restarts, moves and backups while clients keep working, and idling.

The counts of a job include the requests that the clients make until it ends, which the row
"a second of clients' work" shows.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from tempfile import TemporaryDirectory
from typing import Any, Final

from kvorum.base.config import NodeConfig
from kvorum.client.arguments import CURRENT_VALUES
from kvorum.client.ops.requests import Request, make_get, make_put
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.machine import Machine
from tests.costs.cluster import REPLICAS, MeteredCluster
from tests.costs.data import KEYS, RECORDS, VALUE, create_dynamodb_table, key
from tests.costs.meter import Cost
from tests.costs.minimums import Minimum, ask_all_nodes, copy, in_turn, read, write
from tests.costs.operations import Section

TICKS_PER_SECOND: Final = 5
BATCH: Final = 100
MISSED: Final = 1000
IDLE_TABLES: Final = 500
MOVED: Final = RECORDS * REPLICAS // (REPLICAS + 1)  # The share of a fourth node.
CLIENTS: Final = in_turn(
    "5 gets, 5 atomic puts, a batch",
    *TICKS_PER_SECOND * (read(), write(is_atomic=True)),
    write(BATCH),
)
START: Final = in_turn("a sync, and a comparison", write(0), ask_all_nodes())
PROBES: Final = REPLICAS * 60_000 // NodeConfig().probe_interval_ms
IDLE: Final = Minimum("only probes", Cost(60_000, messages=2 * PROBES, timers=PROBES))
jobs = Section("Maintenance, with the clients' work until it ends")
idling = Section("Idling")


def with_clients(job: Minimum) -> Minimum:
    """Add one second of the clients' work to the minimum of a job."""
    return job._replace(cost=job.cost.plus(CLIENTS.cost._replace(ms=0)))


class SteadyClients:
    """A light load, which leaves the nodes over 95% idle. None of its requests may fail."""

    def __init__(self, cluster: MeteredCluster) -> None:
        self._cluster = cluster
        self._io = cluster.add_host()
        self._ticks = count()
        self._is_running = True
        self._tick()

    def stop(self) -> None:
        self._is_running = False

    def _tick(self) -> None:
        if not self._is_running:
            return
        tick = next(self._ticks)
        requests: list[Request[Any]] = [
            make_get("lww", key(tick), b"", None, None),
            make_put("atomic", key(tick), VALUE, CURRENT_VALUES),
        ]
        if tick % TICKS_PER_SECOND == 0:
            first = tick // TICKS_PER_SECOND * BATCH % KEYS["lww"]
            requests += [
                make_put("lww", key(first + offset), VALUE, CURRENT_VALUES)
                for offset in range(BATCH)
            ]
        for request in requests:
            self._io.ask(request, partial(self._check, request))
        self._cluster.schedule.after(SECOND // TICKS_PER_SECOND, self._tick)

    def _check(self, request: Request[Any]) -> None:
        assert request.error is None, f"a client's request has failed: {request.error!r}"


@contextmanager
def timed_with_clients(cluster: MeteredCluster) -> Iterator[None]:
    """Measure a job that begins when the clients have been working for a moment."""
    cluster.begin()
    clients = SteadyClients(cluster)
    cluster.sleep(SECOND // 2)
    with cluster.timed():
        yield
    clients.stop()


def stop(cluster: MeteredCluster, *machines: Machine) -> None:
    for machine in machines:
        machine.stop()
    cluster.wait_until(lambda: all(machine.process is None for machine in machines))


def add_node(cluster: MeteredCluster) -> None:
    add_member(cluster.world)
    cluster.wait_until(lambda: len(cluster.world.running) > REPLICAS)
    cluster.wait_until(lambda: cluster.world.ring.partitions_of(REPLICAS + 1))
    cluster.wait_until_healthy()


@jobs.add("a second of clients' work", CLIENTS._replace(cost=CLIENTS.cost._replace(ms=1000)))
def serve_clients(cluster: MeteredCluster) -> None:
    cluster.begin()
    clients = SteadyClients(cluster)
    for _ in range(10):
        with cluster.timed():
            cluster.sleep(SECOND - 1)
    clients.stop()


@jobs.add("start all nodes, no clients", START)
def start_all(cluster: MeteredCluster) -> None:
    machines = list(cluster.world.machines.values())
    stop(cluster, *machines)
    with cluster.timed():
        for machine in machines:
            machine.start()
        cluster.wait_until_healthy()


@jobs.add("rolling restart", with_clients(in_turn("three starts", *REPLICAS * [START])))
def restart_in_turn(cluster: MeteredCluster) -> None:
    with timed_with_clients(cluster):
        for machine in cluster.world.machines.values():
            stop(cluster, machine)
            machine.start()
            cluster.wait_until_healthy()


@jobs.add(f"catch-up on {MISSED:,} writes", with_clients(copy(MISSED)))
def catch_up(cluster: MeteredCluster) -> None:
    machine = cluster.world.machines[REPLICAS]
    stop(cluster, machine)
    cluster.client.table("siblings").put_many({f"new-{number}": VALUE for number in range(MISSED)})
    cluster.sleep(10 * SECOND)
    with timed_with_clients(cluster):
        machine.start()
        cluster.wait_until_healthy()


@jobs.add("refill of an empty disk", with_clients(copy(RECORDS)))
def refill(cluster: MeteredCluster) -> None:
    machine = cluster.world.machines[REPLICAS]
    stop(cluster, machine)
    machine.wipe()
    with timed_with_clients(cluster):
        machine.start()
        cluster.wait_until_healthy()


@jobs.add("join of a fourth node", with_clients(copy(MOVED)))
def join(cluster: MeteredCluster) -> None:
    with timed_with_clients(cluster):
        add_node(cluster)


@jobs.add("leave of a fourth node", with_clients(copy(MOVED)))
def leave(cluster: MeteredCluster) -> None:
    add_node(cluster)
    cluster.settle()
    cluster.flush()
    with timed_with_clients(cluster):
        decommission(cluster.world, cluster.world.machines[REPLICAS + 1])
        cluster.wait_until(lambda: len(cluster.world.ring.topology.members) == REPLICAS)
        cluster.wait_until_healthy()


def _backup_minimum(records: int) -> Minimum:
    cost = copy(records).cost._replace(syncs=0, rows_written=0)
    return with_clients(copy(records)._replace(cost=cost))


@jobs.add("backup", _backup_minimum(RECORDS))
def back_up(cluster: MeteredCluster) -> None:
    with TemporaryDirectory() as folder, timed_with_clients(cluster):
        cluster.command("backup", folder)


@jobs.add(f"backup after {BATCH} writes", _backup_minimum(BATCH))
def back_up_again(cluster: MeteredCluster) -> None:
    with TemporaryDirectory() as folder:
        cluster.command("backup", folder)
        cluster.client.table("siblings").set_many({key(number): VALUE for number in range(BATCH)})
        cluster.settle()
        cluster.flush()
        with timed_with_clients(cluster):
            cluster.command("backup", folder)


@jobs.add("restore of a table of 1,000", with_clients(copy(KEYS["siblings"], REPLICAS)))
def restore(cluster: MeteredCluster) -> None:
    with TemporaryDirectory() as folder:
        cluster.command("backup", folder)
        cluster.settle()
        with timed_with_clients(cluster):
            cluster.command("restore", folder, "--table", "siblings", "--as", "copy")


@idling.add("a minute of idling", IDLE, aftermath_us=0, writes=0)
@idling.add("a minute of idling after writes", IDLE, aftermath_us=0, writes=500)
def idle(cluster: MeteredCluster, writes: int) -> None:
    for table in ("lww", "atomic"):
        cluster.client.table(table).put_many({key(number): VALUE for number in range(writes)})
    cluster.sleep(SECOND)
    with cluster.timed():
        cluster.sleep(60 * SECOND)


@idling.add(f"a minute of idling, {IDLE_TABLES} tables", IDLE, aftermath_us=0)
def idle_with_many_tables(cluster: MeteredCluster) -> None:
    for number in range(IDLE_TABLES):
        create_dynamodb_table(cluster, f"table-{number}")
    cluster.settle()
    cluster.flush()
    with cluster.timed():
        cluster.sleep(60 * SECOND)
