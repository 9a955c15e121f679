"""A catch-up costs what the node has missed, even if its peers have restarted meanwhile."""

from collections import Counter
from collections.abc import Callable
from typing import Final

import pytest

from kvorum.base.thresholds import CHECKED_ROWS_PER_SECOND
from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import BEYOND_MISSED, SPACE_MISSED
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.anti_entropy.missed_writes import MissedWrites
from kvorum.testing import Cluster
from tests.support.job_costs import UNRELATED, count_costs

pytestmark = [pytest.mark.long, pytest.mark.pure]

MISSED: Final = 200
RECORDS: Final = 2 * MISSED
SERIES: Final = 5_000
GROWTH_MAX: Final = 1.5
# Returns the partition key and the sort key of a missed write.
Shape = Callable[[int], tuple[str, str]]
SHAPES: Final[dict[str, Shape]] = {
    "many keys": lambda number: (f"key-{number}", ""),
    "one key": lambda number: ("series", f"{number:08}"),
}


def store_unrelated(cluster: Cluster, shape: Shape, missed: int, records: int) -> None:
    """Store records in the Merkle leaves of the missed writes, as in a very large store."""
    world = cluster._world
    for number in range(records):
        name, sort_key = shape(number % missed)
        key = engine_key(world.ring.hash_key, DEFAULT_TABLE_ID, name.encode(), sort_key.encode())
        for process in world.running:
            process.node.records.write(key + b"-%d" % number, None, UNRELATED)


def catch_up_costs(shape: Shape, missed: int, records: int) -> Counter[str]:
    with pytest.MonkeyPatch.context() as patch:
        costs = count_costs(patch)
        # Like RocksDB, do not verify a sample of the reads. That work has a fixed budget, which
        # ``test_job_costs.py`` checks.
        patch.setattr(CHECKED_ROWS_PER_SECOND, "value", 0)
        with Cluster(3) as cluster:
            store_unrelated(cluster, shape, missed, records)
            cluster.sleep(1)
            assert cluster._machine("c").stop_clean()
            cluster.sleep(1)
            table = cluster.client().table("default")
            # A strict quorum leaves no hints.
            table.put_many({shape(number): b"missed" for number in range(missed)}, sloppy=False)
            for name in "ab":
                assert cluster._machine(name).stop_clean()
                cluster.start(name)
                cluster.sleep(2)
            costs.clear()
            cluster.start("c")
            cluster.sleep(10)
            result = costs.copy()
            first, *others = running = cluster._world.running
            assert all(
                one.node.records.trees.leaves == first.node.records.trees.leaves for one in others
            )
            assert not any(one.store.scan(SPACE_MISSED, BEYOND_MISSED, 1) for one in running)
            return result


@pytest.mark.parametrize("shape", SHAPES)
def test_catch_up_after_restarts_of_the_peers_does_not_grow_with_the_store(shape: str) -> None:
    small = catch_up_costs(SHAPES[shape], MISSED, RECORDS)
    large = catch_up_costs(SHAPES[shape], MISSED, 10 * RECORDS)
    for unit in ("rows", "messages"):
        assert large[unit] <= GROWTH_MAX * small[unit], unit


@pytest.mark.parametrize("lists_keys", [True, False])
def test_one_missed_append_does_not_read_its_series(
    monkeypatch: pytest.MonkeyPatch, lists_keys: bool
) -> None:
    """The control run shows that the Merkle comparison finds the write without any listed key."""
    if not lists_keys:
        monkeypatch.setattr(MissedWrites, "_on_write", lambda *_: None)
    rows = catch_up_costs(SHAPES["one key"], 1, SERIES)["rows"]
    assert rows < SERIES / 5 if lists_keys else rows > SERIES
