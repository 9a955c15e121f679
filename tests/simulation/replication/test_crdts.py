"""Sets, maps and counters under faults: a change removes only the versions that it has seen."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvorum
from kvorum.testing import Cluster
from tests.simulation.mistakes.core import Mistake, Patch, refuses_a_put_whose_outcome_is_unknown
from tests.simulation.mistakes.crdt import (
    applies_timed_out_changes,
    continues_every_slot,
    drops_the_other_elements,
    forgets_the_slots_that_it_deletes,
    retries_changes_on_another_node,
    supersedes_every_element_that_it_read,
    writes_fields_without_reading_them,
)
from tests.simulation.replication.crdt_workload import Run

MISTAKES = (
    (drops_the_other_elements, "is lost"),
    (supersedes_every_element_that_it_read, "is lost"),
    (continues_every_slot, "counter"),
    (retries_changes_on_another_node, "counter"),
    (refuses_a_put_whose_outcome_is_unknown, "refused visible"),
)

pytestmark = pytest.mark.pure  # The workload patches the nodes to observe them.


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 7))
def test_crdts_lose_no_concurrent_change_under_faults(seed: int) -> None:
    assert Run(seed).result() == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 7))
def test_crdts_with_w_1_lose_no_concurrent_change_under_faults(seed: int) -> None:
    assert Run(seed, is_always_writable=True).result() == []


@pytest.mark.long
@pytest.mark.parametrize(("mistake", "expected"), MISTAKES)
def test_checker_catches_crdt_mistake(mistake: Mistake, expected: str, monkeypatch: Patch) -> None:
    mistake(monkeypatch)
    # The first of these seeds catches most mistakes, and the rest follow soon.
    for seed in range(8, 60):
        if any(expected in violation for violation in Run(seed).result()):
            return
    pytest.fail(f"{mistake.__name__} was never caught")


def write_a_field_behind_a_fast_clock() -> object:
    """Node a misses a write by b, whose clock is ahead, and then coordinates the next write."""
    with Cluster() as cluster:
        b, a = (kvorum.connect(cluster.address(node), only_given=True) for node in "ba")
        b.create_table("carts", resolution="map")
        cluster.clock("b", 0.24)  # A larger error would be corrected.
        cluster.partition("a", "bc")
        b.maps("carts")["alice"]["book"] = 1
        cluster.heal(at_once=True)
        a.maps("carts")["alice"]["book"] = 2
        cluster.sleep(5)
        return a.maps("carts")["alice"]["book"]


def delete_a_counter_while_it_counts() -> object:
    """Both sides of a network partition have seen 5. One adds 1, and the other
    clears the counter.
    """
    with Cluster(4) as cluster:
        cluster.client().create_table("views", resolution="counter")
        left, right = (cluster.client(node).counters("views")["home"] for node in "ad")
        left.add(5)
        cluster.partition("ab", "cd")
        left.add(1)
        right.clear()
        cluster.heal()
        return left.read()


def write_twice_while_a_node_hangs() -> object:
    """The node that received the first of two writes is paused, and resumes half a second later."""
    with Cluster() as cluster, ThreadPoolExecutor(1) as pool:
        client = cluster.client()
        client.create_table("carts", resolution="map")
        cart = client.maps("carts")["alice"]
        cart["book"] = 0
        node = "abc"[client.table("carts").get("alice").coordinator - 1]
        cluster.pause(node, at_once=True)
        writes = pool.submit(lambda: [cart.update(book=number) for number in (1, 2)])
        cluster.sleep(0.5)
        cluster.start(node)
        writes.result()
        return cart["book"]


def write_again_after_a_node_has_hung() -> object:
    """A paused node resumes after the client's first write to it has timed out."""
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("carts", resolution="map")
        cart = client.maps("carts")["dora"]
        cart["book"] = 0
        node = "abc"[client.table("carts").get("dora").coordinator - 1]
        cluster.pause(node, at_once=True)
        with pytest.raises(kvorum.OutcomeUnknown):
            cart["book"] = 1
        cart["book"] = 2
        cluster.start(node)
        return cart.read()["book"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "end", "mistake", "wrong_end"),
    [
        (write_a_field_behind_a_fast_clock, 2, writes_fields_without_reading_them, 1),
        (write_twice_while_a_node_hangs, 2, retries_changes_on_another_node, 1),
        (write_again_after_a_node_has_hung, 2, applies_timed_out_changes, 1),
        (delete_a_counter_while_it_counts, 1, forgets_the_slots_that_it_deletes, 6),
    ],
)
def test_crdt_scenario_gives_a_wrong_value_only_with_its_deliberate_mistake(
    scenario: Callable[[], object], end: int, mistake: Mistake, wrong_end: int, monkeypatch: Patch
) -> None:
    assert scenario() == end
    mistake(monkeypatch)
    assert scenario() == wrong_end
