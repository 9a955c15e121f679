"""Requests under a load that grows with the cluster, and a consumer that only waits."""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Final

from kvorum.client.arguments import CURRENT_VALUES
from kvorum.client.ops.requests import make_get, make_put
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.workloads.dynamodb_sdk import Sdk
from tests.costs.cluster import CLIENT_TIMEOUT_US, MeteredCluster
from tests.costs.data import KEYS, VALUE, item, key

IN_FLIGHT: Final = 32  # For each node.
CLIENTS: Final = 4
# The requests before the measurement and in it, as multiples of those in flight. The first ones
# open the connections.
WARM_ROUNDS: Final = 2
ROUNDS: Final = 6
ITEMS: Final = 5000

# Starts the request with a number, and calls the function when it has succeeded.
Start = Callable[[int, Callable[[], None]], None]


def _keep_busy(cluster: MeteredCluster, start: Start, rounds: int, is_measured: bool) -> None:
    in_flight = IN_FLIGHT * len(cluster.world.running)
    numbers, finished = count(), []

    def start_next() -> None:
        if (number := next(numbers)) < rounds * in_flight:
            start(number, partial(on_done, cluster.schedule.now))

    def on_done(began: int) -> None:
        finished.append(began)
        if is_measured:
            cluster.record_wait(began)
        start_next()

    for _ in range(in_flight):
        start_next()
    cluster.wait_until(lambda: len(finished) == rounds * in_flight)


def _measure(cluster: MeteredCluster, start: Start) -> None:
    _keep_busy(cluster, start, WARM_ROUNDS, is_measured=False)
    cluster.settle(SECOND)
    cluster.begin()
    _keep_busy(cluster, start, ROUNDS, is_measured=True)


def native(cluster: MeteredCluster, table: str, is_put: bool) -> None:
    hosts = [cluster.add_host() for _ in range(CLIENTS)]

    def start(number: int, then: Callable[[], None]) -> None:
        name = key(number % KEYS[table])
        request = (
            make_put(table, name, VALUE, CURRENT_VALUES)
            if is_put
            else make_get(table, name, b"", None, None)
        )

        def check() -> None:
            assert request.error is None, request.error
            then()

        hosts[number % CLIENTS].ask(request, check)

    _measure(cluster, start)


def put_items(cluster: MeteredCluster) -> None:
    host = cluster.add_host()
    cluster.sleep(SECOND)

    def start(number: int, then: Callable[[], None]) -> None:
        sdk = Sdk(cluster.world, host, CLIENT_TIMEOUT_US)

        async def call() -> None:
            await sdk.call("PutItem", TableName="orders", Item=item(key(number % ITEMS)))
            cluster.schedule.after(0, then)

        sdk.start(call())

    _measure(cluster, start)


def wait_for_changes(cluster: MeteredCluster) -> None:
    """Count a minute of a feed that finds nothing, including its start and its end."""
    with cluster.timed():
        assert not list(cluster.client.table("atomic").changes(timeout_seconds=60))
