"""Simulated CPU cost: a plan can make event loop iterations take time, which delays requests."""

from dataclasses import replace

import pytest

from kvorum.client.core.node_connection import IDLE_AFTER_US
from kvorum.model.quorum import Durability
from kvorum.protocol.background.scheduler import Task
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
COST_US = 10 * MILLISECOND
UNITS = 300


class OneStepTask(Task):
    """A background task that does all its work in one step."""

    def __init__(self) -> None:
        self.done = False

    def work_for(self, allowance: int) -> int:
        cost = 0 if self.done else UNITS
        self.done = True
        return cost


class SingleNode:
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

    def latency_of(self, client: SimulatedClient) -> int:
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
    node = SingleNode()
    node.put(node.clients[0])
    return node.latency_of(node.clients[0])


def test_requests_in_one_loop_iteration_wait_for_each_other(usual: int) -> None:
    node = SingleNode(message_cost=COST_US)
    for client in node.clients:
        node.put(client)
    assert node.latency_of(node.clients[0]) == usual + 2 * COST_US
    assert node.latency_of(node.clients[1]) == usual + 2 * COST_US


def test_request_that_arrives_during_a_busy_iteration_waits_for_the_next(usual: int) -> None:
    node = SingleNode(message_cost=COST_US)
    node.put(node.clients[0])
    later = 4 * MILLISECOND
    node.pass_time(later)
    node.put(node.clients[1])
    assert node.latency_of(node.clients[1]) == usual + 2 * COST_US - later + node.world.plan.gather


def test_simulated_node_stays_busy_for_the_full_cost_of_a_request(usual: int) -> None:
    node = SingleNode(message_cost=COST_US)
    begins = node.world.schedule.now + node.world.plan.delay + node.world.plan.gather
    node.process.wake(begins)
    node.process.wake(begins - 500)
    node.put(node.clients[0])  # The put schedules a second wakeup at ``begins``.
    assert node.latency_of(node.clients[0]) == usual + COST_US


def test_requests_wait_for_background_work(usual: int) -> None:
    node = SingleNode(unit_cost=100)
    node.process.node.background.wake(OneStepTask())
    node.process.wake(node.world.schedule.now)
    node.put(node.clients[0])
    took = node.latency_of(node.clients[0])
    assert usual < took < usual + UNITS * 100 + MILLISECOND
    assert took > UNITS * 100


def test_node_killed_during_a_busy_iteration_sends_no_response() -> None:
    node = SingleNode(message_cost=COST_US)
    node.put(node.clients[0])
    node.pass_time(5 * MILLISECOND)
    node.world.machines[1].kill()
    node.pass_time(SECOND)
    assert node.world.counts.get("put ok", 0) == 0


def test_pausing_a_node_suspends_its_busy_iteration(usual: int) -> None:
    node = SingleNode(message_cost=COST_US)
    node.put(node.clients[0])
    node.pass_time(5 * MILLISECOND)
    node.world.machines[1].pause()
    pause = 50 * MILLISECOND
    node.pass_time(pause)
    assert node.clients[0].pending
    node.world.machines[1].resume()
    assert node.latency_of(node.clients[0]) >= pause


@pytest.mark.long
@pytest.mark.parametrize("offset", range(2))
def test_guarantees_hold_on_slow_nodes(offset: int) -> None:
    plan = draw_plan(first_seed() + offset)
    plan = replace(plan, message_cost=(20, 300)[offset % 2], unit_cost=(1, 7)[offset % 2])
    assert run_plan(plan).failures == []


@pytest.mark.parametrize(
    ("kind", "count"), [(BATCH, 300), (BATCH_RESPONSE, 300), (SYNC_ACK, 1), (PUT, 1)]
)
def test_each_request_or_response_in_a_batch_counts_as_one_message(kind: int, count: int) -> None:
    assert messages_in(bytes((kind, 0)) + (300).to_bytes(2, "little") + bytes(4)) == count
