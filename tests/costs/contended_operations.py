"""Many calls that use one lock or one set at the same time. Each row is the cost of all of them."""

from functools import partial
from typing import Final

from tests.costs.cluster import MeteredCluster
from tests.costs.data import key
from tests.costs.minimums import in_turn, read, write
from tests.costs.operations import Section
from tests.support.contention import crowd_in

CALLS: Final = 100
REQUESTS_PER_WAITER_MAX: Final = 15
HELD_US: Final = 10_000
TURN: Final = in_turn("", *2 * [write(1, True, 8)])
TURNS: Final = in_turn(
    "two writes and 10 ms for each",
    *CALLS * [TURN._replace(cost=TURN.cost._replace(ms=TURN.cost.ms + HELD_US / 1000))],
)
section = Section("Contention")


@section.add(f"{CALLS} lock waiters, one client", TURNS, clients=1)
@section.add(f"{CALLS} lock waiters, {CALLS} clients", TURNS, clients=CALLS)
def take_turns(cluster: MeteredCluster, clients: int) -> None:
    def work(client) -> None:
        with client.lock("job", table="atomic"):
            crowd.threads.sleep(HELD_US)

    with crowd_in(cluster.schedule, cluster.add_host) as crowd:
        connected = crowd.connect(clients)
        with cluster.timed():
            crowd.run([partial(work, connected[number % clients]) for number in range(CALLS)])
        assert crowd.requests <= REQUESTS_PER_WAITER_MAX * CALLS
        crowd.run([client.close for client in connected])


@section.add(
    f"{CALLS} changes of one set", in_turn("one read, and one batch", read(), write(CALLS, size=8))
)
def change_one_set(cluster: MeteredCluster) -> None:
    """Asyncio tasks add and remove in turn."""
    with crowd_in(cluster.schedule, cluster.add_host) as crowd:
        (client,) = crowd.connect(1)
        members = client.asyncio.sets("set")[key(0)]
        changes = (members.discard, members.add)
        with cluster.timed():
            crowd.run([partial(changes[number % 2], number // 2) for number in range(CALLS)])
        crowd.run([client.close])
