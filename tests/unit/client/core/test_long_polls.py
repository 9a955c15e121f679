"""Long polls: a node that holds one is not unresponsive, and lock waiters use one node."""

import pytest

from kvorum.client.core.node_connection import OVERDUE_AFTER_US
from kvorum.client.ops.control_requests import make_lock_wait_request, make_wait_request
from kvorum.client.ops.requests import FIRST_ATTEMPT_TIMEOUT_US
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings
from tests.support.fakes.scripted_session import SECOND, only

TABLE_ID = b"table id"
SLOW_RESPONSE_US = 50_000


def begin_long_poll(world):
    """Return the node at which the poll waits, and the key's next owner."""
    world.submitted(make_wait_request("default", "alice", b"", 1, 5 * SECOND))
    first, second = world.owners_of(b"alice")[:2]
    assert world.one_question()[0] == first
    return first, second


@pytest.mark.parametrize("waited_us", [OVERDUE_AFTER_US + 1, FIRST_ATTEMPT_TIMEOUT_US])
def test_node_that_holds_a_long_poll_still_gets_requests(world, waited_us):
    first, _ = begin_long_poll(world)
    world.pass_time(waited_us)
    world.get()
    assert only(world)[0] == first


def test_node_that_ignores_the_probe_after_a_long_poll_is_avoided(world):
    first, second = begin_long_poll(world)
    world.pass_time(FIRST_ATTEMPT_TIMEOUT_US)
    member, probe = world.one_question()
    assert (member, probe.partition_key) == (first, b"probe")
    world.pass_time(OVERDUE_AFTER_US + 1)
    world.get()
    assert only(world)[0] == second


def slow_down_first_owner(world, resolution):
    """Return the first two owners of the key ``job`` in a new table. The first one is slow."""
    world.get("job", "t")
    world.tell_table(TableSettings("t", TABLE_ID, 2, 2, resolution=resolution))
    first, second = world.owners_of(b"job", TABLE_ID)[:2]
    world.pass_time(SLOW_RESPONSE_US)
    world.show(first, world.one_asked(first), [])
    world.get("job", "t")
    world.pass_time(SLOW_RESPONSE_US)
    world.show(first, world.one_asked(first), [])
    for other in (1, 2, 3):
        world.asked(other)  # Hedges of these gets.
    return first, second


def node_of_lock_wait(world):
    world.submitted(make_lock_wait_request("t", "job", 1, SECOND, "waiter", 0, False))
    return world.one_question()[0]


def test_lock_waiter_stays_with_a_slow_leader(world):
    """Waiters at another node would not be in the same line."""
    first, second = slow_down_first_owner(world, Resolution.ATOMIC)
    world.get("job", "t")
    assert only(world)[0] == second
    assert node_of_lock_wait(world) == first


def test_lock_waiter_follows_a_slow_leader_that_has_handed_over(world):
    _, second = slow_down_first_owner(world, Resolution.ATOMIC)
    world.get("job", "t")
    world.show(second, world.one_asked(second), [])
    assert node_of_lock_wait(world) == second


def test_long_poll_of_another_table_avoids_a_slow_node(world):
    _, second = slow_down_first_owner(world, Resolution.LWW)
    world.submitted(make_wait_request("t", "job", b"", 1, SECOND))
    assert world.one_question()[0] == second
