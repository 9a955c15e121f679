"""A node that fails while it coordinates the write of a session does not fail that write."""

from itertools import count

import pytest

import kvorum
from kvorum.sessions import SessionTable
from kvorum.testing import Cluster


def end(fields, saved_at):
    return saved_at + 600


WRITES = {
    "save": lambda table, saved: table.save(saved.key, saved, {"user": 2}, end, True),
    "delete": lambda table, saved: table.delete(saved.key),
    "retire": lambda table, saved: table.retire(saved.key, saved.stored),
}


def new_keys():
    return map(str, count()).__next__


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_write_moves_to_another_node(fault, write):
    with Cluster() as cluster, kvorum.connect() as client:
        table, new_key = SessionTable(client, "sessions", 600), new_keys()
        for node in "abc":
            sessions = [table.create(new_key, {"user": 1}, end) for _ in range(6)]
            getattr(cluster, fault)(node, at_once=True)
            for saved in sessions:
                WRITES[write](table, saved)
                loaded = table.load(saved.key, end)
                assert (loaded and loaded[0]) == ({"user": 2} if write == "save" else None)
            cluster.start(node)


@pytest.mark.parametrize("delay_us", range(400, 1200, 100))
def test_duplicate_on_a_failed_node_does_not_revive_a_session_after_its_logout(delay_us):
    with Cluster() as cluster, kvorum.connect() as client:
        table, new_key = SessionTable(client, "sessions", 600), new_keys()
        network, schedule = cluster._world.network, cluster._world.schedule
        # During the write, node a loses its peers. The client still reaches all nodes.
        links = [(1, 2), (2, 1), (1, 3), (3, 1)]
        for _ in range(2):
            schedule.at(schedule.now + delay_us, lambda: network.cut(links))
            key = table.create(new_key, {"user": 1}, end).key
            cluster.kill("a")
            table.delete(key)
            network.heal(links)
            cluster.start("a")
            assert table.load(key, end) is None
