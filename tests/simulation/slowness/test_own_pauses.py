"""A node that was paused does not take its own pause for the silence of its peers."""

import pytest

import kvorum
from kvorum.testing import Cluster

TABLES = {"atomic": {"resolution": "atomic"}, "strict": {"sloppy": False}}


def pause(cluster, name, from_us, until_us):
    cluster._world.schedule.after(from_us, cluster._machine(name).pause)
    cluster._world.schedule.after(until_us, cluster._machine(name).resume)


@pytest.mark.parametrize("pause_us", [600_000, pytest.param(2_500_000, marks=pytest.mark.long)])
@pytest.mark.parametrize("table", TABLES)
def test_pause_of_the_whole_host_only_delays_requests(pause_us, table):
    with Cluster() as cluster:
        client = kvorum.connect(cluster.address("a"), only_given=True)
        client.create_table(table, **TABLES[table])
        values = {str(number): b"x" for number in range(12)}
        client.table(table).set_many(values)
        # Node a stops last and resumes first, so it finds its batches unanswered.
        pause(cluster, "a", 10_000, pause_us)
        for name in "bc":
            pause(cluster, name, 0, pause_us + 30_000)
        client.table(table).put_many(values)
        # The client would hide a failure by retrying.
        counters = cluster._machine("a").process.env.counters
        assert (counters.puts_refused, counters.puts_unknown) == (0, 0)


def test_node_that_keeps_pausing_still_notices_a_frozen_peer():
    with Cluster() as cluster:
        table = kvorum.connect(cluster.address("a"), only_given=True).table("default")
        table.put("k", b"x")
        cluster.pause("b", at_once=True)
        table.put("k", b"y")
        for _ in range(12):
            pause(cluster, "a", 1_000, 201_000)
            cluster.sleep(0.202)
        assert not cluster._machine("a").process.env.reaches(cluster._machine("b").member)
