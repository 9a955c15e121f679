"""Simulated CPU cost: a plan can make event loop iterations take time, which delays requests."""

from dataclasses import replace

import pytest

from kvorum.client.core.node_connection import IDLE_AFTER_US
from kvorum.model.quorum import Durability
from kvorum.protocol.background_scheduler import Task
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.runtime.connections import messages_in
from kvorum.simulator.runtime.process import Process
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.key_value import SimulatedClient
from kvorum.wire.framing import BATCH, BATCH_RESPONSE, PUT, SYNC_ACK
from tests.support.seeds import first_seed

MILLISECOND = 1_000
COST = 10 * MILLISECOND
UNITS = 300


class Busy(Task):
    """A background task that does all its work in one step."""

    def __init__(self) -> None:
        self.done = False

    def work_for(self, allowance: int) -> int:
        cost = 0 if self.done else UNITS
        self.done = True
        return cost


class Lone:
    """One node with two connected clients."""

    def __init__(self, message_cost: int = 0, unit_cost: int = 0) -> None:
        plan = Plan(
            seed=1,
            members=1,
            n=1,
            partitions=1,
            keys=9,
            steady=True,
            volatile=(1,),
            tables=(TablePlan("default", 1, 1, Durability.NONE),),
            message_cost=message_cost,
            unit_cost=unit_cost,
        )
        self.world = World(plan, Trace())
        self.world.start()
        self.clients = [self.world.add_client() for _ in range(2)]
        # After a longer idle time, a client would first check that the node is still reachable.
        self.world.schedule.run_until(IDLE_AFTER_US // 2)

    @property
    def process(self) -> Process:
        return self.world.process(1)

    def put(self, client: SimulatedClient) -> None:
        client.work(PlannedWork(0, 1, "put", "default"))

    def answered_after(self, client: SimulatedClient) -> int:
        """Return the microseconds from the client's request to its response."""
        (operation,) = client.pending
        schedule = self.world.schedule
        schedule.run_until(schedule.now + SECOND, lambda: not client.pending)
        assert not client.pending
        return schedule.now - operation.started_at

    def pass_time(self, microseconds: int) -> None:
        schedule = self.world.schedule
        schedule.run_until(schedule.now + microseconds)


@pytest.fixture
def usual() -> int:
    """Return the latency of a put when processing takes no time."""
    lone = Lone()
    lone.put(lone.clients[0])
    return lone.answered_after(lone.clients[0])


def test_requests_of_one_turn_wait_for_each_other(usual: int) -> None:
    lone = Lone(message_cost=COST)
    for client in lone.clients:
        lone.put(client)
    assert lone.answered_after(lone.clients[0]) == usual + 2 * COST
    assert lone.answered_after(lone.clients[1]) == usual + 2 * COST


def test_what_arrives_in_a_busy_turn_waits_for_the_next(usual: int) -> None:
    lone = Lone(message_cost=COST)
    lone.put(lone.clients[0])
    later = 4 * MILLISECOND
    lone.pass_time(later)
    lone.put(lone.clients[1])
    assert lone.answered_after(lone.clients[1]) == usual + 2 * COST - later + lone.world.plan.gather


def test_a_busy_turn_is_not_cut_short_by_whatever_else_was_to_wake_the_node(usual: int) -> None:
    lone = Lone(message_cost=COST)
    begins = lone.world.schedule.now + lone.world.plan.delay + lone.world.plan.gather
    lone.process.wake(begins)
    lone.process.wake(begins - 500)
    lone.put(lone.clients[0])  # The put schedules a second wakeup at ``begins``.
    assert lone.answered_after(lone.clients[0]) == usual + COST


def test_requests_wait_for_background_work(usual: int) -> None:
    lone = Lone(unit_cost=100)
    lone.process.node.background.wake(Busy())
    lone.process.wake(lone.world.schedule.now)
    lone.put(lone.clients[0])
    took = lone.answered_after(lone.clients[0])
    assert usual < took < usual + UNITS * 100 + MILLISECOND
    assert took > UNITS * 100


def test_a_node_that_dies_in_a_busy_turn_has_answered_nothing() -> None:
    lone = Lone(message_cost=COST)
    lone.put(lone.clients[0])
    lone.pass_time(5 * MILLISECOND)
    lone.world.machines[1].kill()
    lone.pass_time(SECOND)
    assert lone.world.counts.get("put ok", 0) == 0


def test_a_busy_turn_stands_still_while_the_node_does(usual: int) -> None:
    lone = Lone(message_cost=COST)
    lone.put(lone.clients[0])
    lone.pass_time(5 * MILLISECOND)
    lone.world.machines[1].pause()
    pause = 50 * MILLISECOND
    lone.pass_time(pause)
    assert lone.clients[0].pending
    lone.world.machines[1].resume()
    assert lone.answered_after(lone.clients[0]) >= pause


@pytest.mark.parametrize("offset", range(2))
def test_promises_hold_on_slow_nodes_too(offset: int) -> None:
    plan = draw_plan(first_seed() + offset)
    plan = replace(plan, message_cost=(20, 300)[offset % 2], unit_cost=(1, 7)[offset % 2])
    assert run_plan(plan).failures == []


@pytest.mark.parametrize(
    ("kind", "count"), [(BATCH, 300), (BATCH_RESPONSE, 300), (SYNC_ACK, 1), (PUT, 1)]
)
def test_each_request_of_a_batch_and_each_answer_is_a_message(kind: int, count: int) -> None:
    assert messages_in(bytes((kind, 0)) + (300).to_bytes(2, "little") + bytes(4)) == count
