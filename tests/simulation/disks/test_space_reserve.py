"""Small disks that fill up through their data keep a reserve, and no repair fills them."""

from contextlib import suppress
from functools import partial
from itertools import count

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import lowered
from kvorum.errors import Overloaded
from kvorum.protocol.disk.space import DiskSpace
from kvorum.simulator.checks.disks.disk_space import FULL, PAUSED
from kvorum.simulator.faults.membership_changes import add_member
from kvorum.simulator.plans.generate_space import DISK_BYTES, RESERVE_BYTES, draw_space
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.run import run_plan
from kvorum.status.rebalance_progress import moves_of
from kvorum.status.restart_check import temporary_obstacles
from kvorum.storage.space import SpaceMeter
from kvorum.testing import Cluster, cluster
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.mentions import assert_mentions

pytestmark = [pytest.mark.long, pytest.mark.pure]
VALUE = bytes(8_000)


@pytest.mark.parametrize(
    ("seed", "reached", "omitted", "checker"),
    [
        (1, FULL, (SpaceMeter, "measure"), "no reserve"),
        (4, PAUSED, (DiskSpace, "pauses"), "harmful repair"),
    ],
)
def test_plan_fails_only_with_its_deliberate_mistake(seed, reached, omitted, checker, monkeypatch):
    result = run_plan(draw_space(seed))
    assert not result.failures
    assert result.counts[reached]
    monkeypatch.setattr(*omitted, lambda *_: False)
    assert checker in {
        text.split(":")[0] for text in run_plan(draw_space(seed), until=checker).failures
    }


def test_joining_node_does_not_fill_its_disk_with_segments_that_it_cannot_retain():
    assert not run_plan(draw_space(111)).failures


@pytest.fixture(autouse=True)
def small_disks(monkeypatch):
    config = NodeConfig(
        peer_dead_timeout_ms=1500, replace_after_s=2, disk_reserve_bytes=RESERVE_BYTES
    )
    monkeypatch.setattr(cluster, "Plan", partial(Plan, config=config, disk_bytes=DISK_BYTES))
    with lowered(draw_space(1).thresholds):
        yield


def fill(table):
    """Write until a put is refused, and return the number of keys."""
    with suppress(Overloaded):
        for number in count():
            table[str(number)] = VALUE
    return number


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
@pytest.mark.parametrize("large", ["", "a"])
def test_full_majority_refuses_puts_cleanly_and_recovers_after_a_drop(resolution, large):
    with Cluster() as nodes, nodes.client(timeout_seconds=2) as client:
        for name in large:
            nodes._machine(name).disk.capacity *= 10
        client.create_table("logs", resolution=resolution)
        table = client.table("logs")
        assert fill(table) > 40
        for key in "vwxyz":
            with pytest.raises(Overloaded, match=r"disk full.*nothing was written"):
                table[key] = VALUE
            assert not table.get(key).values
        assert table["1"] == VALUE
        table.delete("1")
        assert not table.get("1").values
        client.drop_table("logs")
        nodes.sleep(10)
        assert fill(client.table("default")) > 30
        assert not any(machine.disk.has_run_out for machine in nodes._machines("abc"))


@pytest.mark.parametrize("resolution", ["siblings", "atomic"])
def test_one_full_node_keeps_its_reserve_and_catches_up_on_a_larger_disk(resolution):
    with Cluster() as nodes, nodes.client() as client:
        for machine in nodes._machines("ab"):
            machine.disk.capacity = 0
        client.create_table("logs", resolution=resolution)
        for number in range(200):
            client.table("logs")[str(number)] = VALUE
        nodes.sleep(10)
        assert client.status("c").uses_reserve
        assert not nodes._machine("c").disk.has_run_out
        nodes._machine("c").disk.capacity = 0
        nodes.sleep(30)
        assert (client.status("c").writable, client.status("c").records) == (True, 200)


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
@pytest.mark.parametrize("size", [1, 3])
def test_large_value_is_stored_only_if_it_can_be_flushed(resolution, size):
    with Cluster(size) as nodes, nodes.client(timeout_seconds=2) as client:
        client.create_table("files", resolution=resolution)
        table = client.table("files")
        table["fits"] = bytes(DISK_BYTES // 8)
        nodes.sleep(3)
        with pytest.raises(Overloaded, match=r"disk full.*this size.*nothing was written"):
            table["too large"] = bytes(DISK_BYTES // 2)
        assert not table.get("too large").values
        table["small"] = VALUE
        table.delete("fits")
        nodes.sleep(3)
        assert not any(machine.disk.has_run_out for machine in nodes._machines("abc"[:size]))


@pytest.mark.parametrize("resolution", ["lww", "atomic"])
def test_small_disk_leaves_a_large_value_to_the_other_owners(resolution):
    with Cluster() as nodes, nodes.client("a", timeout_seconds=5) as client:
        for machine in nodes._machines("ab"):
            machine.disk.capacity = 0
        client.create_table("files", resolution=resolution)
        nodes.sleep(1)
        stored = 0
        for key in "uvwxyz":
            with suppress(Overloaded):  # Node c may lead the key's partition.
                client.table("files")[key] = bytes(DISK_BYTES * 2 // 3)
                stored += 1
        nodes.sleep(3)
        assert stored >= (6 if resolution == "lww" else 2)
        assert client.status("c").writable
        assert not nodes._machine("c").disk.has_run_out


def test_small_update_is_refused_if_the_record_that_it_rewrites_does_not_fit():
    with Cluster(1) as nodes, nodes.client(timeout_seconds=2) as client:
        table, disk = client.table("default"), nodes._machine("a").disk
        table.put("cart", bytes(DISK_BYTES // 4))
        nodes.sleep(3)
        disk.capacity = DISK_BYTES * 2 // 3
        nodes.sleep(1)
        with pytest.raises(Overloaded, match="this size"):
            table.put("cart", b"a sibling", context=None)
        table.put("other", b"a value")
        table.delete("cart")
        assert not disk.has_run_out


@pytest.mark.parametrize("remedy", ["start", "add", "enlarge", "delete"])
def test_paused_repair_ends_with_each_remedy_that_status_suggests(remedy, monkeypatch):
    with Cluster(4) as nodes, nodes.client() as client:
        connect_commands_to(nodes, monkeypatch)
        table, keys = client.table("default"), [str(number) for number in range(100)]
        for key in keys:
            table[key] = VALUE
        nodes.sleep(3)
        nodes.kill("d")
        nodes.sleep(20)
        assert_mentions(kvorum("status").out, "waiting for disk space", "enlarge the", "paused")
        assert all(client.status(name).writable for name in "abc")
        if remedy == "start":
            nodes.start("d", at_once=True)
        elif remedy == "add":
            with nodes.scheduler:
                add_member(nodes._world)
        elif remedy == "enlarge":
            for machine in nodes._machines("abc"):
                machine.disk.capacity *= 2
        else:
            for _ in range(40):
                table.delete(keys.pop())
        nodes.sleep(40)
        topology, statuses = client.learn_topology(), client.statuses()
        assert not moves_of(topology, statuses).coming
        assert not temporary_obstacles(topology, statuses)
        assert all(table[key] == VALUE for key in keys)
