"""``python -m tests.costs.two_regions``: what keeping transactions whole in a failover costs.

It prints the cost of a transaction in two regions of three nodes, divided by its cost without cuts
(``model/dynamodb_cuts.py``). Both include the later cleanup, and exclude the work of idle nodes.
"""

import multiprocessing
import sys
from typing import Final, NamedTuple
from unittest import mock

from kvorum.dynamodb.operations.items import transactions
from kvorum.dynamodb.operations.tables import due_cleanup
from kvorum.features.atomic.cut_guard import CutGuard
from kvorum.simulator.plans.plan import SECOND
from tests.costs.meter import Cost, Meter
from tests.support.two_regions import TwoRegions

TRANSACTIONS: Final = 50
INTERVAL_SECONDS: Final = 0.1
# By this time, undo values are gone, locks would have timed out, and commit records have expired.
AFTERMATH_SECONDS: Final = 25
TOKEN_LIFETIME_US: Final = 15 * SECOND  # Ten minutes would only make the simulation longer.


class Load(NamedTuple):
    items: int  # In each transaction. No item is written twice, so each needs its own cleanup.
    value_bytes: int


LOADS: Final = (Load(3, 200), Load(25, 200), Load(3, 10_000))


def _total(load: Load, has_cuts: bool, is_idle: bool) -> Cost:
    for module in (transactions, due_cleanup):
        mock.patch.object(module, "TOKEN_LIFETIME_US", TOKEN_LIFETIME_US).start()
    if not has_cuts:
        mock.patch.object(CutGuard, "needs_cuts", False).start()
    cluster = TwoRegions(6, partitions=16)
    meter, schedule = Meter(cluster.world), cluster.world.schedule
    cluster.start()
    keys = [[f"k{number}/{one}" for one in range(load.items)] for number in range(TRANSACTIONS)]
    for some in keys:
        puts = [{"id": {"S": key}, "v": {"S": "o" * load.value_bytes}} for key in some]
        requests = [{"PutRequest": {"Item": item}} for item in puts]
        cluster.call("BatchWriteItem", RequestItems={"accounts": requests})
    cluster.sleep(2)
    for process in cluster.world.running:
        process.store.buffer.flush_requested = True
        process.keep_disk_busy()
    cluster.sleep(1)
    first, began, waited_us = meter.read(), schedule.now, 0
    for number, some in enumerate(() if is_idle else keys):
        schedule.run_until(began + round(number * INTERVAL_SECONDS * SECOND))
        called_at = schedule.now
        cluster.transact(**dict.fromkeys(some, "n" * load.value_bytes))
        waited_us += schedule.now - called_at
    schedule.run_until(
        began + round((TRANSACTIONS * INTERVAL_SECONDS + AFTERMATH_SECONDS) * SECOND)
    )
    assert not cluster.with_undo_values(1)
    return meter.read().minus(first)._replace(ms=waited_us / 1000)


def ratios(load: Load) -> Cost:
    """Return a transaction's cost with cuts, divided by that without them."""
    runs = [(load, has_cuts, is_idle) for has_cuts in (True, False) for is_idle in (False, True)]
    # The meter changes classes, so each run needs a process of its own.
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        busy, idle, plain_busy, plain_idle = pool.starmap(_total, runs, chunksize=1)
    pairs = zip(busy.minus(idle), plain_busy.minus(plain_idle), strict=True)
    return Cost(*(round(ours / plain, 2) for ours, plain in pairs))


if __name__ == "__main__":
    for one in LOADS:
        sys.stdout.write(f"{one}: {ratios(one)}\n")
