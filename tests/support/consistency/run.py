"""Runs a scenario on a simulated cluster, and judges its history."""

import warnings
from dataclasses import replace
from itertools import product
from typing import Final

import kvorum
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.simulator.plans.plan import Distance
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.simulator.simulation import NAMES, World
from kvorum.simulator.trace import Trace
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient
from kvorum.testing.thread_scheduler import ThreadScheduler
from tests.support.consistency.availability import wrong_failures
from tests.support.consistency.calls import Caller
from tests.support.consistency.history import History, Placement
from tests.support.consistency.plans import (
    MILLISECOND,
    SECOND,
    Fault,
    Key,
    Scenario,
    Step,
    Task,
    draw_scenario,
)
from tests.support.consistency.values import wrong_values
from tests.support.consistency.watcher import Watcher

REGIONS: Final = ("eu", "us")
POLL_SECONDS: Final = 0.3
MOVE_TIMEOUT_US: Final = 120 * SECOND


class _AsyncClient(kvorum.AsyncClient):
    """An asyncio client whose one task runs on the simulator's clock."""

    def __init__(self, runtime: CoroutineClient) -> None:
        self.runtime = runtime


class Run(Cluster):
    """A cluster with the default settings, whose faults and tasks are events of the simulator."""

    def __init__(self, scenario: Scenario, keeps_trace: bool = False) -> None:
        super().__init__()
        nodes, machines = scenario.nodes, scenario.machines
        plan = replace(self._world.plan, seed=scenario.seed, members=len(nodes), disk_delay=3_000)
        plan.partitions = 8 if len(nodes) < 8 else 16
        if len(machines) < len(nodes):
            plan.servers = tuple(number for number, own in enumerate(machines, 1) for _ in own)
        if len(scenario.regions) > 1:
            plan.regions = tuple(REGIONS[node not in scenario.region_of("a")] for node in nodes)
            plan.distances = (Distance(*REGIONS, 20 * MILLISECOND),)
        self._trace = Trace(keep=keeps_trace)
        self._world = World(plan, self._trace, is_judged=False)
        self.scheduler = ThreadScheduler(self._world.schedule)
        self.scenario = scenario
        self.history = History(scenario)
        self._origin = 0  # The scenario's times count from here.
        self._caller = Caller(self.history, lambda: self.now - self._origin)
        self._adapters: list[SimulatedIoAdapter] = []
        self._tasks: list[CoroutineClient] = []
        self._blocked: list[tuple[int, int]] = []

    def run(self) -> list[str]:
        """Return the failures."""
        scenario, schedule = self.scenario, self._world.schedule
        for node in scenario.near:
            self._machine(node).skew = scenario.skew_us
        with self, warnings.catch_warnings():
            warnings.simplefilter("ignore", kvorum.IncompleteReadWarning)
            watcher = self._set_up()
            self._origin = self.now
            for fault in scenario.faults:
                schedule.after(fault.at, self._inject, fault)
            for task in scenario.tasks:
                schedule.after(task.at, self._begin, task)
            while self.now <= self._origin + max(scenario.tasks[-1].at, scenario.faults[-1].at):
                watcher.look()
                self.sleep(POLL_SECONDS)
            self._finish_tasks()
            self._finish_moves()
            self._settle(False)
            self._caller.is_final = True
            for client in range(2):  # They are in the last and in the first region.
                listings = [Step("items", Key(table, "")) for table in scenario.tables]
                gets = [Step("get", key) for key in scenario.keys]
                self._begin(Task(0, client, tuple(gets if client else listings)))
            self._finish_tasks()
            watcher.look()
        history = self.history
        return [*wrong_values(history), *wrong_failures(history), *self._caller.failures]

    def _set_up(self) -> Watcher:
        scenario, clients = self.scenario, []
        for node, _, is_pinned in scenario.clients:
            others = "" if is_pinned else scenario.region_of(node).replace(node, "")
            addresses = [self.address(one) for one in node + others]
            clients.append(SimulatedClient(self, addresses, only_given=is_pinned))
            self._adapters.append(clients[-1].runtime._io)
        for table in scenario.tables:
            clients[1].create_table(table, resolution=table)
        self._settle(False)
        for key in scenario.keys:
            partition = clients[1].explain(*key).partition
            for ring in (self._world.ring, *self._world.remote_rings):
                owners, fallbacks = (
                    frozenset(NAMES[member - 1] for member in members)
                    for members in (ring.owners(partition), ring.fallbacks(partition))
                )
                region = scenario.region_of(min(owners))
                self.history.placements[region, key] = Placement(owners, fallbacks)
        watcher = Watcher(self._caller, 0, clients[0])
        watcher.postpone()
        return watcher

    def _begin(self, task: Task) -> None:
        runtime = CoroutineClient(self._adapters[task.client], 10 * SECOND)

        async def make_calls() -> None:
            for step in task.steps:
                await self._caller.call(task.client, _AsyncClient(runtime), step)

        self._tasks.append(runtime)
        runtime.start(make_calls())

    def _finish_tasks(self) -> None:
        while any(task.is_running for task in self._tasks):
            self.sleep(POLL_SECONDS)

    def _finish_moves(self) -> None:
        world, limit = self._world, self.now + MOVE_TIMEOUT_US
        while not (
            all(request.done for request in world.membership_requests)
            and all(ring.is_stable for ring in (world.ring, *world.remote_rings))
            and len(world.machines) == len(world.ring.topology.staying)
        ):
            assert self.now < limit, "the move has not finished"
            self.sleep(POLL_SECONDS)

    def _inject(self, fault: Fault) -> None:
        world = self._world
        world.schedule.note(f"fault: {fault.kind} {fault.nodes}")
        machines = [one for one in world.machines.values() if one.name in fault.nodes]
        if fault.kind in ("partition", "heal"):
            self._cut_off(fault.nodes)
        elif fault.kind == "join":
            add_member(world)
        elif fault.kind == "leave":
            decommission(world, *machines)
        for machine in machines:
            actions = {
                "kill": [machine.kill],
                "lose power": [machine.lose_power],
                "new disk": [machine.wipe],
                "pause": [machine.pause],
                "start": [machine.resume, machine.start],
            }
            for action in actions.get(fault.kind, ()):
                action()

    def _cut_off(self, nodes: str) -> None:
        """Separate nodes and their clients from all others, including a node that joins later."""
        hosts = dict(enumerate(NAMES[: len(self.scenario.nodes) + 1], 1))
        for client, io in zip(self.scenario.clients, self._adapters, strict=True):
            if not client.crosses:
                hosts[io.host] = client.node
        before = self._blocked
        self._blocked = [
            (host, target)
            for host, target in product(hosts, hosts)
            if (hosts[host] in nodes) != (hosts[target] in nodes)
        ]
        self._world.network.cut(self._blocked)
        self._world.network.heal(before)


def run_seed(seed: int) -> list[str]:
    return Run(draw_scenario(seed)).run()
