"""Runs a plan on single nodes and on machines, and compares the outcomes."""

import logging
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from kvorum.backup.continuous.base_schedule import LONGEST_PAUSE_IN_GAP_US
from kvorum.backup.continuous.periods import time_of
from kvorum.backup.continuous.service import ContinuousBackup, Intervals
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.state import BackupState
from kvorum.base.config import NodeConfig
from kvorum.errors import KvorumError
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from tests.support.machine_comparison.plans import CUT_OFF, DOWN, NEW_DISK
from tests.support.machine_comparison.probes import TABLES, Claims, Outcome, Probes, outcome_of

CONFIG = NodeConfig(request_timeout_ms=1_000, reconnect_last_ms=500)
CLIENT_TIMEOUT_US = 4 * SECOND
RUN_TIMEOUT_US = 900 * SECOND
SETTLE_US = 4 * SECOND  # Nodes notice a fault, or the end of one, within this time.
INTERVALS = Intervals(save_us=SECOND)
POLLS = 4  # Enough for a restore point, the one that follows it, and saving both.


class Run:
    """One cluster, which has ``cores`` nodes on each machine."""

    def __init__(self, plan, cores, folder, trace=False):
        self._plan, self._folder = plan, folder
        servers = tuple(number for number, count in enumerate(cores, 1) for _ in range(count))
        cluster = Plan(
            plan.seed,
            len(servers),
            3,
            partitions=16 if len(cores) > 3 else 8,
            tables=(TablePlan("default", 2, 2, Durability.QUORUM),),
            config=CONFIG,
            delay=100,
            jitter=200,
            disk_delay=500,
            servers=servers,
            zones=plan.zones,
            client_timeout=CLIENT_TIMEOUT_US,
            dynamodb=True,
            inside=False,
        )
        self.trace = Trace(trace)
        self.world = World(cluster, self.trace, is_judged=False)
        self._probes = Probes()
        # By phase and probe: the outcome, and the error that the probe has raised.
        self.outcomes = {}
        self._phase = ""

    def run(self):
        self.world.start()
        self._wait(SECOND)
        with self._client() as client:
            self._probes.create_tables(client)
            for name in TABLES:
                self._probes.write(client, name)
            self._probes.put_item(client)
            location = self._folder / "continuous"
            service = ContinuousBackup(client, location, now=self._now, intervals=INTERVALS)
            with closing(service):
                self._recover(service)
                for number, outage in enumerate(self._plan.outages, 1):
                    self._phase = f"during outage {number}"
                    self._begin(outage, service)
                    self._probe_all(service, outage)
                    self._end(outage)
                    self._recover(service)
                self._phase = "in the end"
                self._probe_all(service, None)
        self.world.stop()
        return self

    def _client(self, only=0):
        io = self.world.add_client(knows_all=True, only=only)
        client = BlockingClient(io, CLIENT_TIMEOUT_US, RUN_TIMEOUT_US)
        client.learn_topology()
        return client

    def _now(self):
        return time_of(EPOCH + self.world.schedule.now)

    def _wait(self, duration_us):
        self.world.schedule.run_until(self.world.schedule.now + duration_us)

    # Outages.

    def _nodes(self, *machines):
        world = self.world
        return [node for node in world.machines.values() if world.server_of(node.name) in machines]

    def _links(self, outage):
        inside = {node.member for node in self._nodes(*outage.machines)}
        members = self.world.machines
        return [(a, b) for a in members for b in members if (a in inside) != (b in inside)]

    def _stop_cleanly(self, nodes):
        for node in nodes:
            node.stop()
        self.world.schedule.run_until(RUN_TIMEOUT_US, lambda: not any(one.process for one in nodes))

    def _begin(self, outage, service):
        self.world.schedule.note(f"outage: {outage}")
        nodes = self._nodes(*outage.machines)
        if outage.kind in (CUT_OFF, NEW_DISK):
            self.world.network.cut(self._links(outage))
        if outage.kind == "clean stop":
            self._stop_cleanly(nodes)
        for node in nodes:
            if outage.kind == "freeze":
                node.pause()
            elif outage.kind == "kill":
                node.kill()
            elif outage.kind in ("power loss", NEW_DISK):
                node.lose_power()
            if outage.kind == NEW_DISK:
                node.wipe()
                node.start()
        if restarted := self._nodes(outage.restarted):
            self._stop_cleanly(restarted)
            for node in restarted:
                node.start()
        self._back_up_for(service, SETTLE_US)

    def _end(self, outage):
        self.world.schedule.note("the outage ends")
        if outage.kind not in DOWN:
            self.world.network.heal(self._links(outage))
        for node in self._nodes(*outage.machines):
            if outage.kind == "freeze":
                node.resume()
            elif outage.kind in DOWN:
                node.start()

    def _back_up_for(self, service, duration_us):
        end = self.world.schedule.now + duration_us
        while self.world.schedule.now < end:
            # A base fails if most owners are down, and the service then tries again later.
            with suppress(KvorumError):
                service.step()

    def _recover(self, service):
        """Wait until the nodes have all data again, and the service has a new restorable time."""
        self._back_up_for(service, SECOND)
        self.world.new_progress().resolve(
            self._backlogs, lambda: self._back_up_for(service, SECOND)
        )
        recovered_at = self._now()
        self._back_up_for(service, SETTLE_US)
        # After a base that failed during the outage, the service pauses before it tries again.
        for _ in range(LONGEST_PAUSE_IN_GAP_US // SECOND):
            if service.reported is not None and service.reported >= recovered_at:
                break
            self._back_up_for(service, SECOND)

    def _backlogs(self):
        for machine in self._all_nodes():
            node = machine.process and machine.process.node
            if not node:
                yield f"{machine.name} is down"
            elif node.catch_up.count or node.hints.count:
                yield f"{machine.name}: {node.catch_up.count} partitions, {node.hints.count} hints"

    def _all_nodes(self):
        return self.world.machines.values()

    # Probes.

    def _probe(self, name, probe, *arguments):
        outcome, error = outcome_of(probe, *arguments)
        self.world.schedule.note(f"probe: {name} is {outcome.name} {error}")
        self.outcomes[self._phase, name] = outcome, error
        return outcome

    def _probe_all(self, service, outage):
        probes, served = self._probes, {}
        struck = self._nodes(*outage.machines) if outage else []
        healthy = [node for node in self._all_nodes() if node not in struck]
        with self._client(healthy[-1].member) as client:
            for name in TABLES:
                served[name] = self._probe(f"write of {name}", probes.write, client, name)
            self._probe("PutItem", probes.put_item, client)
            self._probe_reads(client, "a healthy machine")
            for name in ("sloppy", "atomic"):
                consumer = self._phase.replace(" ", "-")
                self._probe(f"consumer of {name}", probes.consume, client, name, consumer)
        if struck and outage.kind not in DOWN:
            with self._client(struck[-1].member) as client:
                self._probe_reads(client, "the struck machine")
                # Such a write need not succeed. If it does, the following probes must find it.
                outcome_of(probes.write, client, "sloppy")
        with self._client() as client:
            for name in TABLES:
                read = self._probe(f"{name} read on any node", probes.read, client, name)
                served[name] = min(served[name], read)
            self._probe_status(Claims(client), served, outage)
            self._probe("backup", self._back_up, client)
        self._probe("restorable time", self._restore_present, service)

    def _probe_reads(self, client, where):
        probes = self._probes
        for name in TABLES:
            self._probe(f"{name} read on {where}", probes.read, client, name)
            self._probe(f"{name} listing on {where}", probes.list_keys, client, name)
        self._probe(f"fallback read on {where}", probes.read, client, "sloppy", True)
        self._probe(f"GetItem on {where}", probes.get_item, client)
        self._probe(f"ListTables on {where}", probes.list_tables, client)

    def _probe_status(self, claims, served, outage):
        for name in TABLES:
            self._probe(f"status of {name}", claims.availability, name, served[name])
        if outage is None or outage.kind in DOWN:
            self._probe("status of the fault tolerance", claims.tolerance, outage is not None)

    def _back_up(self, client):
        path, manifest = make_backup(client, self._folder / self._phase, "", True, now=self._now)
        if not manifest.is_complete:
            return Outcome.REFUSED
        return self._probes.check_backup(BackupState(Backup(path)))

    def _restore_present(self, service):
        self._back_up_for(service, 2 * SECOND)
        # A real service prunes and makes bases in threads. Here those jobs delay the next poll
        # while they wait for dead nodes, so no job may run between a poll and the restored time.
        with patch.object(service, "_start_due_job"):
            service.step()
        moment = self._now()
        self._back_up_for(service, POLLS * SECOND)
        location = self._folder / "continuous"
        point = Timeline(location).point_at(moment, self._now())
        return self._probes.check_backup(BackupState.at_point(location, point))


def run_both(plan, trace=False):
    """Return the finished runs on single nodes and on machines."""
    with TemporaryDirectory() as folder, patch.object(logging.getLogger("kvorum"), "level", 100):
        return [
            Run(plan, cores, Path(folder, name), trace).run()
            for name, cores in (("nodes", [1] * len(plan.cores)), ("machines", plan.cores))
        ]


def failures_of(nodes, machines):
    failures = nodes.world.failures + machines.world.failures
    for (phase, probe), (outcome, error) in machines.outcomes.items():
        expected = nodes.outcomes[phase, probe][0]
        if outcome < expected:
            failures.append(
                f"{probe}: {phase}, it is {outcome.name.lower()} on machines, but "
                f"{expected.name.lower()} on single nodes {error}".rstrip()
            )
    return failures


def compare(plan):
    """Return the failures, each of which begins with the name of its probe and a colon."""
    return failures_of(*run_both(plan))
