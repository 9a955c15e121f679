"""Follows the runbooks that start, maintain and repair the nodes of one region.

Starting a cluster is expensive, so each test follows several runbooks in a row.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.wire.messages import StatusAnswer
from tests.support.processes.bystanders import Bystanders
from tests.support.processes.runbooks import (
    TABLES,
    TIMEOUT_SECONDS,
    WAIT_UNTIL_HEALTHY,
    Site,
    commands_in,
    restorable_time,
    sections_of,
    three_nodes,
    writes_survive,
)
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

CLUSTER = "cluster.md"
A, B, C = "10.0.0.1:7401", "10.0.0.2:7401", "10.0.0.3:7401"
KEYS = [f"old {number}" for number in range(50)]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A site on which today's release is installed."""
    with Site(tmp_path) as machines:
        machines.install("new")
        yield machines


def status(site: Site, node: str) -> StatusAnswer:
    with site.connect(C) as client:
        return client.status(node)


def members(site: Site) -> set[str]:
    with site.connect(C) as client:
        return {member.name for member in client.learn_topology().members}


def voters(site: Site) -> set[str]:
    with site.connect(C) as client:
        topology = client.learn_topology()
    return {member.name for member in topology.members if member.id in topology.voters}


def write_keys(site: Site) -> None:
    """Write ``KEYS`` to a plain and an atomic table, and wait until every node has them."""
    with site.connect(C) as client:
        client.create_table("seats", resolution="atomic")
        for name in TABLES:
            client.table(name).put_many((key, b"old") for key in KEYS)
    wait_until_stored(site, "abc")


def wait_until_stored(site: Site, nodes: str) -> None:
    """Wait until each of the nodes has all ``KEYS`` in its own store."""
    with site.connect(C) as client:
        wait_until(
            lambda: all(
                record.values
                for node in nodes
                for name in TABLES
                for record in client.local_get_many(name, KEYS, node=node)
            ),
            f"records are missing on one of the nodes {nodes}",
            TIMEOUT_SECONDS,
        )


def test_node_is_restarted_migrated_replaced_added_and_removed_without_loss(site: Site) -> None:
    site.create_cluster({"a": f"{A},zone=north", "b": f"{B},zone=south", "c": f"{C},zone=west"})
    site.run(WAIT_UNTIL_HEALTHY)
    write_keys(site)
    first = status(site, "a")
    bystanders = Bystanders(site)

    with writes_survive(site, C, C):
        site.follow(CLUSTER, "Restart a node", machines=[0])
        restarted = status(site, "a")
        assert (restarted.start_count, restarted.clean_start) == (first.start_count + 1, True)

        site.kill("a")
        site.follow("failures.md", "A node is down", machines=[0])
        assert not status(site, "a").clean_start

        site.follow("production.md", "Change the engine", machines=[0])
        migrated = status(site, "a")
        assert (migrated.engine, migrated.start_count) == ("rocksdb", first.start_count + 3)
        wait_until_stored(site, "a")

        site.follow(CLUSTER, "Replace a node", machines=[0])
        assert status(site, "a").start_count == 1
        wait_until_stored(site, "a")

        site.follow(CLUSTER, "Add a node", machines=[0])
        assert members(site) == set("abcd")
        assert status(site, "d").partitions_owned > 0

        sections = sections_of(CLUSTER)
        (move_to_zone_of_b,) = commands_in(sections["Change a node's zone or weight"])
        leave, _disable = commands_in(sections["Remove a node"])
        site.run(move_to_zone_of_b)
        site.run(leave.replace("m1", "b"))
        assert site.nodes["b"].wait() == 0
        site.run(WAIT_UNTIL_HEALTHY)
        assert members(site) == set("acd")
        wait_until_stored(site, "acd")
    bystanders.check(C)


def test_cluster_grows_again_after_most_voters_are_lost(site: Site) -> None:
    site.create_cluster(three_nodes("abc", 0, ",zone=north"))
    site.run(WAIT_UNTIL_HEALTHY)
    write_keys(site)
    bystanders = Bystanders(site)
    bystanders.check()

    by_hand = {1: lambda: site.kill("a", "b"), 4: lambda: bystanders.restart_trigger(anew=True)}
    site.follow(CLUSTER, "When most voters are lost", by_hand=by_hand)
    assert voters(site) == {"c"}

    # The nodes d and e take over the machines of a and b.
    wait_until(lambda: members(site) == {"c"}, "a and b are still members", TIMEOUT_SECONDS)
    addresses = {f"--join {A}": f"--join {C}", "10.0.0.4": "10.0.0.1"}
    site.follow(CLUSTER, "Add a node", addresses, machines=[0, 1])
    assert members(site) == set("cde")
    with writes_survive(site, C, C):
        wait_until(lambda: voters(site) == set("cde"), "voters are missing", TIMEOUT_SECONDS)
        wait_until_stored(site, "cde")
    bystanders.check(C)


def test_record_that_was_set_aside_is_restored_and_reaches_scheduled_backup(site: Site) -> None:
    def carts(name: str) -> dict[bytes, bytes | None]:
        with site.connect(A) as client:
            return {key: found.value for key, found in client.table(name).items()}

    site.create_cluster(three_nodes("abc", 0))
    site.run(WAIT_UNTIL_HEALTHY)
    with site.connect(A) as client:
        client.create_table("carts")
        client.table("carts").put_many([("alice", b"book"), ("bob", b"pen")], w=3)
        site.stop("c")
        site.run("cp -a /var/lib/kvorum/c snapshot")
        site.start("c")
        site.run(WAIT_UNTIL_HEALTHY)
        client.table("carts").delete_many(["alice", "bob"])
        wait_until(
            lambda: all(client.status(node).counters["reaped_records"] >= 2 for node in "abc"),
            "the tombstones are not removed",
            TIMEOUT_SECONDS,
        )
    site.stop("c")
    site.run("rm -r /var/lib/kvorum/c && mv snapshot /var/lib/kvorum/c")
    site.start("c")
    site.run(WAIT_UNTIL_HEALTHY)
    assert status(site, "c").records_aside == 2

    bystanders = Bystanders(site, has_backup=False)
    site.follow("failures.md", "Copies that were set aside")
    exported = (site.folder / "aside.jsonl").read_text().splitlines()
    assert {json.loads(line)["key"]["text"] for line in exported} == {"alice", "bob"}
    assert status(site, "c").records_aside == 0
    assert carts("carts") == {b"alice": b"book"}

    site.follow("backup.md", "Schedule backups", by_hand={1: lambda: restorable_time(site)})
    assert site.nodes["backup"].poll() is None
    site.run("kvorum restore /backup --table carts --as restored")
    assert carts("restored") == {b"alice": b"book"}
    bystanders.check()


def test_survivors_of_a_power_loss_are_backed_up_and_continue_alone(site: Site) -> None:
    site.create_cluster(three_nodes("abc", 0))
    site.run(WAIT_UNTIL_HEALTHY)
    write_keys(site)
    site.kill(*"abc")
    site.start(*"ab")

    def is_catching_up() -> bool:
        with site.connect(A) as client:
            return any(client.status(name).partitions_behind for name in "ab")

    assert is_catching_up()
    site.follow("failures.md", "A machine does not return after a power loss")
    wait_until(lambda: not is_catching_up(), "a and b are still catching up", TIMEOUT_SECONDS)

    for name in TABLES:
        site.run(f"kvorum restore /backup --table {name} --as {name}-old --incomplete")
        restored = site.run(f"kvorum keys --table {name}-old").splitlines()
        assert sorted(restored) == sorted(KEYS)
