"""A node that fails while it coordinates the write of a session does not fail that write."""

from itertools import count

import pytest

import kvorum
from kvorum.sessions import SessionTable
from kvorum.sessions.maps import MARKERS_MAX
from kvorum.sessions.tokens import SecretKeys
from kvorum.testing import Cluster

SECRETS = SecretKeys("secret")


def end(fields, saved_at):
    return saved_at + 600


WRITES = {
    "save": lambda table, saved: table.save(saved.token, SECRETS, saved, {"user": 2}, end, True),
    "delete": lambda table, saved: table.delete(saved.token),
    "retire": lambda table, saved: table.retire(saved.key, SECRETS, saved.stored),
}


def new_keys():
    return map(str, count()).__next__


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_write_moves_to_another_node(fault, write):
    with Cluster() as cluster, kvorum.connect() as client:
        table, new_key = SessionTable(client, "sessions", 600), new_keys()
        for node in "abc":
            sessions = [table.create(new_key, SECRETS, {"user": 1}, end) for _ in range(6)]
            getattr(cluster, fault)(node, at_once=True)
            for saved in sessions:
                WRITES[write](table, saved)
                loaded = table.load(saved.token, SECRETS, end)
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
            key = table.create(new_key, SECRETS, {"user": 1}, end).token
            cluster.kill("a")
            table.delete(key)
            network.heal(links)
            cluster.start("a")
            assert table.load(key, SECRETS, end) is None


@pytest.mark.parametrize("removal", ["save", "retire"])
def test_duplicate_on_a_failed_node_does_not_bring_back_a_removed_field(removal):
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("sessions", resolution="map", w=1)
        table = SessionTable(client, "sessions", 600)
        before = table.create(new_keys(), SECRETS, {"theme": 1}, end)
        token, fields = before.token, {"theme": 1, "admin": 1}
        cluster.sleep(1)
        # Only node a gets the first attempt, and only the other nodes get the second.
        cluster.kill("b")
        cluster.kill("c")
        table.save(token, SECRETS, before, fields, end, True)
        cluster.kill("a")
        cluster.start("b")
        cluster.start("c")
        assert table.load(token, SECRETS, end)[0] == {"theme": 1}
        saved = table.save(token, SECRETS, before, fields, end, True)
        if removal == "retire":
            table.retire(saved.key, SECRETS, saved.stored)
            saved = table.find(token, SECRETS, surviving=())
        table.save(token, SECRETS, saved, {"theme": 2}, end, True)
        cluster.start("a")
        client.table("sessions").get(saved.key, r=3)  # Read repair spreads the duplicate.
        cluster.sleep(1)
        assert table.load(token, SECRETS, end)[0] == {"theme": 2}


def test_session_keeps_only_its_newest_removal_markers():
    with Cluster(1), kvorum.connect() as client:
        table = SessionTable(client, "sessions", 600)
        token = table.create(new_keys(), SECRETS, {}, end).token
        for number in range(MARKERS_MAX + 20):
            saved = table.find(token, SECRETS)
            table.save(token, SECRETS, saved, {f"state-{number}": 1}, end, True)
        assert table.load(token, SECRETS, end)[0] == {f"state-{number}": 1}
        names = [name for name in client.maps("sessions")[saved.key].read() if name[0] != "_"]
        assert set(names) == {f"state-{each}" for each in range(18, number + 1)}
