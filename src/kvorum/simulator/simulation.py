"""The simulated world: a cluster, its clients and its checkers on one virtual clock.

A plan determines everything in a world. Its machines, network, clients and faults use no real time
or I/O. Each fault registers a function that undoes it, and ``heal`` undoes all remaining faults so
that the final state can be checked.
"""

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec import structs

from kvorum.base.probes import probe
from kvorum.client.net.addresses import Address
from kvorum.client.results import Found
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import (
    Member,
    PartitionEntry,
    Topology,
    make_topology,
    topology_hash,
)
from kvorum.model.placement.rebalance import on_separate_machines
from kvorum.simulator.checks.availability.checker import AvailabilityChecker
from kvorum.simulator.checks.data_loss import DataLoss
from kvorum.simulator.checks.disks.damage import find_remaining_damage
from kvorum.simulator.checks.disks.rollbacks import RollbackChecker
from kvorum.simulator.checks.history import History
from kvorum.simulator.checks.invariants import InvariantChecker
from kvorum.simulator.checks.membership.forgetting import check_forgotten_members
from kvorum.simulator.checks.membership.machines import MachineChecker
from kvorum.simulator.checks.regions.lag import LagChecker
from kvorum.simulator.checks.regions.lost_regions import LostRegionChecker
from kvorum.simulator.checks.regions.wiped_region import WipedRegionChecker
from kvorum.simulator.checks.replicas.expiry import ExpiryChecker
from kvorum.simulator.checks.requests.liveness import LivenessChecker
from kvorum.simulator.exemptions import Exemption, ExemptionLog
from kvorum.simulator.observer import SimulationObserver
from kvorum.simulator.plans.plan import FIRST_CLIENT, Plan
from kvorum.simulator.progress import Progress
from kvorum.simulator.runtime.ledger import Ledger
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.runtime.network import Network
from kvorum.simulator.runtime.process import ALIVE
from kvorum.simulator.runtime.scheduler import Schedule
from kvorum.simulator.runtime.troubles import Trouble
from kvorum.simulator.trace import Trace
from kvorum.simulator.trace_formatter import TraceFormatter
from kvorum.simulator.workloads.atomic_table import AtomicWorkload
from kvorum.simulator.workloads.collections import CollectionWorkload
from kvorum.simulator.workloads.feeds import FeedsWorkload
from kvorum.simulator.workloads.follow import FollowWorkload
from kvorum.simulator.workloads.key_value import SimulatedClient

if TYPE_CHECKING:
    from kvorum.simulator.faults.membership_changes import MembershipRequest
    from kvorum.simulator.runtime.process import Process

LETTERS: Final = "abcdefghijklmnopqrstuvwxyz"
NAMES: Final[tuple[str, ...]] = (*LETTERS, *(f"n{number}" for number in range(27, 8192)))
# The host of each node name. DNS cannot express a name with an empty label, so no program can look
# it up, even with a search domain or a resolver that responds to all names.
HOSTS: Final = {name: f"{name}.simulated..invalid" for name in NAMES}
NUMBERS: Final = {name: number for number, name in enumerate(NAMES, start=1)}
PORT: Final = 7401
# When nodes are started one after another, as an operator would start them, all of them start
# within this time.
MANUAL_START_SPREAD_US: Final = 500_000
FAILURES_KEPT: Final = 3  # The number of failures that are kept per checker.
# The fault points that can fail or delay a request without ending the node's process.
REQUEST_FAULTS: Final = {
    "engine.comes_back": Trouble.DAMAGED,
    "log.write_refused": Trouble.BAD_DISK,
    "replica.answer_later": Trouble.GLITCH,
}


def checker_of(failure: str) -> str:
    return failure.partition(":")[0]


class InvariantViolated(Exception):
    """Raised to end a run early when the checker named by ``until`` reports a failure."""


def _address_of(plan: Plan, name: str) -> Address:
    number = NUMBERS[name]
    neighbors = plan.servers[: number - 1].count(plan.server_of(number))
    return Address(HOSTS[NAMES[plan.server_of(number) - 1]], PORT + neighbors)


def _members_of(plan: Plan) -> tuple[Member, ...]:
    """Return the initial members of the cluster."""
    return tuple(
        Member(
            number + 1,
            NAMES[number],
            *_address_of(plan, NAMES[number]),
            plan.zone_of(number + 1),
            region=plan.region_of(number + 1),
        )
        for number in range(plan.members)
    )


def _initial_topology(plan: Plan, entropy: bytes) -> Topology:
    members, default = _members_of(plan), plan.tables[0]
    topology = make_topology(
        tuple(on_separate_machines(members)) if plan.placed_by_node else members,
        plan.n,
        plan.partitions,
        entropy,
        default.r,
        default.w,
        default.durability,
    )
    return structs.replace(topology, members=members)


class World:
    """One simulation: its cluster, clients and checkers."""

    def __init__(self, plan: Plan, trace: Trace, until: str = "", is_judged: bool = True) -> None:
        """Build the simulation. It ends at the first failure of the checker named by ``until``.

        Set ``is_judged`` to false if the clients are not the simulator's own. The checkers do not
        know the writes of such clients, and so cannot check them.
        """
        self.plan = plan
        self._until = until
        self.schedule = Schedule(plan.seed, trace)
        self.failures: list[str] = []
        self.exemptions = ExemptionLog(plan.avoided)
        self.ledger = Ledger()
        self.data_loss = DataLoss(self)
        self.counts: Counter[str] = Counter()
        self.counters: Counter[str] = Counter()  # The sums of the node counters of all processes.
        self.faults: Counter[str] = Counter()
        # How often each fault point (a place in the code that can inject a fault) was triggered.
        self.points: Counter[str] = Counter()
        # Whether the fault points in the nodes' code may trigger. This is true only while the
        # workload runs.
        self.points_open = False
        self.operations = 0
        # Whether the faults have been healed, after which no new faults are injected.
        self.healed = False
        # The time that a workload has skipped by setting all clocks ahead, also for later machines.
        self.skipped_us = 0
        self.network = Network(self.schedule, plan)
        self.founding = _initial_topology(plan, self.schedule.random_for("topology").randbytes(24))
        self.topologies_seen = {topology_hash(self.founding): self.founding}  # By their hashes.
        # The first region's ring under the newest topology that any node has.
        self.ring = Ring(self.founding)
        # The rings of the other regions under the same topology.
        self.remote_rings = self._make_remote_rings()
        self.history = History(self)
        self.checks = InvariantChecker(self, self.history)
        self.observer: SimulationObserver = self.history if is_judged else SimulationObserver()
        self.availability = AvailabilityChecker(self)
        self.expiry = ExpiryChecker(self)
        self.servers = MachineChecker(self)
        self.lost_regions = LostRegionChecker(self)
        self.wiped_regions = WipedRegionChecker(self)
        self._names = plan.members
        # All machines by member id, including those that have left the cluster.
        self.all_machines: dict[int, Machine] = {
            one.id: self._make_founder(one.id) for one in self.founding.members
        }
        self.machines = dict(self.all_machines)  # The machines of the current members.
        # The membership changes that have been requested.
        self.membership_requests: list[MembershipRequest] = []
        # By partition: when its latest move began, and when the new owners took over.
        self.moved_at: dict[int, tuple[int, int]] = {}
        # By partition: the owners that a move has skipped, until they have handed over their data.
        self.skipped_owners: dict[int, set[int]] = {}
        # By partition: the last time that the partition moved to owners that all keep their data
        # only in memory, and those owners.
        self.without_disk: dict[int, tuple[int, tuple[int, ...]]] = {}
        # For each epoch: the hash of the topology, and when each machine applied it.
        self._topologies: dict[int, tuple[bytes, dict[Machine, int]]] = {}
        self.formatter: TraceFormatter | None = None
        if trace.keep:
            self.formatter = TraceFormatter(
                self, lambda text: trace.remark(self.schedule.now, text)
            )
        self.clients: list[SimulatedClient] = []
        self.liveness = LivenessChecker(self) if plan.prompt and not plan.transfers else None
        self.atomic = AtomicWorkload(self) if any(table.atomic for table in plan.tables) else None
        self.feeds = FeedsWorkload(self) if plan.feeds else None
        self.follow = FollowWorkload(self) if plan.followed else None
        self.collections = CollectionWorkload(self) if plan.backups else None
        self.rollbacks = RollbackChecker(self)
        self.lag = LagChecker(self)
        if is_judged and plan.regions:
            self.lag.start()
        self._healers: dict[int, Callable[[], None]] = {}
        self._last_healer = 0

    def _make_founder(self, member: int) -> Machine:
        machine = Machine(self, member, member in self.plan.volatile, self.founding)
        machine.founding = not self.plan.started_by_hand
        return machine

    def pick(self, number: int) -> Machine:
        """Return the member with this number, wrapping around if there are fewer members."""
        members = list(self.machines)
        return self.machines[members[(number - 1) % len(members)]]

    @property
    def running(self) -> "list[Process]":
        """The processes of all running members."""
        return [
            machine.process for machine in self.machines.values() if machine.process is not None
        ]

    def process(self, member: int) -> "Process":
        """Return the process of a member, which must be running."""
        process = self.all_machines[member].process
        assert process is not None
        return process

    def name_of(self, member: int) -> str:
        """Return a member's name, even if it has joined but not started yet."""
        if member in self.all_machines:
            return self.all_machines[member].name
        return next(
            candidate.name for candidate in self.ring.topology.members if candidate.id == member
        )

    # Membership and topology.

    def new_name(self) -> str:
        """Return a node name that has not been used before."""
        self._names += 1
        return NAMES[self._names - 1]

    def address_of(self, name: str) -> Address:
        """Return the address of the member with this name."""
        return _address_of(self.plan, name)

    def server_of(self, name: str) -> int:
        """Return the number of the machine that a node shares with others (``Plan.servers``)."""
        return self.plan.server_of(NUMBERS[name])

    def zone_of(self, name: str) -> str:
        return self.plan.zone_of(NUMBERS[name])

    def member_at(self, address: Address) -> int:
        """Return the id of the current or former member at an address, or 0 if there is none."""
        matches = [
            machine for machine in self.all_machines.values() if self._listens_at(machine, address)
        ]
        return matches[0].member if matches else 0

    def _listens_at(self, machine: Machine, address: Address) -> bool:
        if self.plan.servers:
            return self.address_of(machine.name) == address
        return HOSTS[machine.name] == address.host

    def on_topology(self, machine: Machine, topology: Topology) -> None:
        """Record that a node has applied a topology, and track the newest topology.

        If all nodes that had a topology lose their disks, the cluster starts again from the initial
        topology. It is then allowed to reuse an epoch.
        """
        machine.put_in_force(topology)
        if machine.is_declared_lost:
            # Topology changes in a region that was declared lost do not affect the surviving
            # cluster.
            return
        document = topology_hash(topology)
        self.topologies_seen[document] = topology
        known, holders = self._topologies.get(topology.epoch, (document, {}))
        if known != document:
            if not self.exemptions.use(self.data_loss.of_topology(topology.epoch)):
                self.fail(
                    f"forked: two different topologies have been applied for epoch {topology.epoch}"
                )
            else:
                self._replace_lost_topology(topology)
            holders = {}
        process = machine.process
        # A node whose store has failed holds the topology only in memory.
        if process is None or not process.store.failed:
            holders[machine] = self.schedule.now
        self._topologies[topology.epoch] = document, holders
        if topology.epoch > self.ring.epoch:
            last = {ring.region: ring for ring in (self.ring, *self.remote_rings)}
            for region in topology.regions:
                for number, entry in enumerate(entries_of(topology, region)):
                    if entry.epoch > self.ring.epoch:
                        self._follow_entry(last.get(region), number, entry, topology.epoch)
            self.servers.on_topology(topology)
            if self.plan.config.forget_after_s:
                check_forgotten_members(self, self.ring.topology, topology)
            gives_up = topology.removals != self.ring.topology.removals
            self.lost_regions.on_topology(self.ring.topology, topology)
            self.ring.apply_topology(topology)
            self.availability.past.on_topology(topology)
            # This topology declares a region lost. A node might have joined through that region
            # just before, without the surviving regions learning of it. Remove the machines of such
            # nodes from the simulation.
            if gives_up:
                self._remove_unknown_machines()
            self.remote_rings = self._make_remote_rings()
            for region in topology.regions:
                if region not in last:
                    self.wiped_regions.begin(region)
            self.count("topologies decided")
        self.lost_regions.heard(machine, topology)

    def _follow_entry(
        self, last: Ring | None, number: int, entry: PartitionEntry, epoch: int
    ) -> None:
        """Record the nodes that gain or lose a partition in a new topology.

        ``last`` is the region's ring under the previous topology.
        """
        # Some members have no simulated machine, because a joining node is started only when it
        # learns that its join succeeded.
        machines, now = self.all_machines, self.schedule.now
        write_replicas = () if last is None else last.write_replicas(number)
        for member in sorted({*entry.owners, *entry.others} ^ {*write_replicas}):
            if member in machines:
                machines[member].role_changed_at[number] = now
        assigned = (*entry.owners, *entry.others, *(entry.fallbacks or ()), *entry.keepers)
        for member in () if last is None else last.holders(number):
            if member in machines and member not in assigned:
                machines[member].released_in_epoch[number] = epoch
        if all(owner in machines and machines[owner].volatile for owner in entry.owners):
            self.without_disk[number] = now, entry.owners
        skipped = self.skipped_owners.setdefault(number, set())
        if entry.passed in write_replicas:
            skipped.add(entry.passed)
        if last is not None:
            skipped -= {*last.holders(number)} - {*entry.others, *entry.keepers}
        if entry.others:
            filled_from, _ = self.moved_at.get(number, (0, 0))
            self.moved_at[number] = (now if entry.next_owners else filled_from, now)

    def _make_remote_rings(self) -> list[Ring]:
        topology = self.ring.topology
        return [
            Ring(
                topology, next(member.id for member in topology.staying if member.region == region)
            )
            for region in topology.regions
            if region != self.ring.region
        ]

    def ring_of_member(self, member: int) -> Ring:
        """Return the ring of the region to which a current or former member belongs."""
        current = self.ring.member(member)
        region = current.region if current is not None else self.plan.region_of(member)
        return next((ring for ring in self.remote_rings if ring.region == region), self.ring)

    def owners_of(self, engine_key: bytes) -> tuple[int, ...]:
        """Return the owners of a key in all regions."""
        owners = self.ring.owners_of_engine_key(engine_key)
        for ring in self.remote_rings:
            # An owner might not have a simulated machine yet, because the first member of a region
            # owns all of the region's partitions even before it starts.
            owners += ring.owners_of_engine_key(engine_key)
        return tuple([owner for owner in owners if owner in self.all_machines])

    def has_missed_its_removal(self, machine: Machine, partition: int) -> bool:
        """Return whether a machine missed the topology that removed it from a partition.

        After that topology change, the other nodes removed tombstones without waiting for this
        machine. The records that remain on the machine can therefore include deleted values.
        """
        _, heard = self._topologies.get(
            machine.released_in_epoch.get(partition, 0), (b"", {machine: 0})
        )
        return machine not in heard

    def _replace_lost_topology(self, topology: Topology) -> None:
        """Switch to a new topology after all nodes have lost the previous newest one.

        Members that existed only in the lost topology are unknown to the cluster now, so they are
        shut down and wiped, as an operator would do.
        """
        self.lost_regions.on_topology(self.ring.topology, topology)
        self.ring.apply_topology(topology)
        self.availability.past.on_topology(topology)
        self._remove_unknown_machines()
        self.remote_rings = self._make_remote_rings()

    def _remove_unknown_machines(self) -> None:
        names = {member.id: member.name for member in self.ring.topology.members}
        strangers = [
            candidate
            for candidate in self.machines.values()
            if names.get(candidate.member) != candidate.name
        ]
        for machine in strangers:
            self.depart(machine)
            machine.should_run = False
            self.schedule.after(0, machine.kill)
            self.schedule.after(0, machine.wipe)

    def agrees_since(self, at: int) -> bool:
        """Return whether all running nodes have been using the newest topology since ``at``."""
        holders = self.holders_of_topology(self.ring.epoch)
        # Checking when a node applied the topology is not enough, so also check the version (epoch)
        # that the node has now. A node without a disk falls back to the initial topology when it
        # restarts.
        return all(
            process.node.ring.epoch == self.ring.epoch and holders.get(process.machine, 0) <= at
            for process in self.running
        )

    def holders_of_topology(self, epoch: int) -> dict[Machine, int]:
        """Return the machines that have stored the topology of an epoch, and when each did."""
        return self._topologies.get(epoch, (b"", {}))[1]

    def topology_for_new_disk(self, machine: Machine) -> Topology:
        """Return the topology with which an operator starts a node after replacing its disk.

        If every node has lost the topology that declared a region lost, this is a saved copy of it.
        """
        if self.ring.topology.removals and self.exemptions.use(self.data_loss.of_topology()):
            probe("simulator.only_record_of_lost_region_wiped")
            return self.ring.topology
        return machine.topology

    def depart(self, machine: Machine) -> None:
        """Record that a member has left the cluster and stopped."""
        self.machines.pop(machine.member, None)
        self.count("members left")
        if machine.is_forgotten:
            # It has accepted writes until it learned of its removal.
            self.data_loss.on_forgotten(machine)

    def add_client(
        self, knows_all: bool = False, only: int = 0, region: str | None = None
    ) -> SimulatedClient:
        """Start a client that knows the addresses of all members, some members, or one (``only``).

        The addresses are all in one region. This is ``region`` if it is given, and otherwise the
        client's own region.
        """
        client = SimulatedClient(self, FIRST_CLIENT + len(self.clients), knows_all, only, region)
        self.clients.append(client)
        client.call_session(lambda session: session.start())
        return client

    def start(self) -> None:
        """Start all nodes, either together or one after another as an operator would."""
        random = self.schedule.random_for("start")
        for machine in self.machines.values():
            if self.plan.started_by_hand:
                self.schedule.after(random.randrange(MANUAL_START_SPREAD_US), machine.start)
            else:
                machine.start()

    def new_progress(self, pause_us: int = 0) -> Progress:
        return Progress(self.schedule, self.plan, pause_us)

    # Failures and statistics.

    def fail(self, text: str) -> None:
        """Record a failure. ``text`` begins with the name of the checker and a colon."""
        self.schedule.note(f"FAILURE {text}")
        checker = checker_of(text)
        kept = sum(failure.startswith(checker) for failure in self.failures)
        if kept < FAILURES_KEPT:
            seconds, micros = divmod(self.schedule.now, 1_000_000)
            self.failures.append(f"{text} (at {seconds}.{micros:06d} s)")
        if checker == self._until:
            raise InvariantViolated

    def fail_unless(self, exemption: Exemption | None, subject: str, text: str) -> None:
        """Record a failure, unless an exemption excuses the key or table ``subject``."""
        if not self.exemptions.use(exemption, subject):
            self.fail(text)

    def observe(self, machine: Machine) -> None:
        self.availability.observe(machine)

    def count(self, what: str) -> None:
        self.counts[what] += 1

    def note_point(self, name: str, machine: str) -> None:
        """Record that a fault point (a place in the node's code) has injected its fault."""
        self.points[name] += 1
        self.schedule.note(f"fault point {name}: {machine}")
        if name in REQUEST_FAULTS:
            struck = next(one for one in self.all_machines.values() if one.name == machine)
            struck.troubles.note(REQUEST_FAULTS[name], self.schedule.now, self.schedule.now)

    def add_counters(self, process: "Process") -> None:
        process.env.counters.quarantined = process.store.buffer.quarantine_count
        self.counters.update(process.env.counters.snapshot())

    # Faults.

    def until_healed(self, duration: int, heal: Callable[[], None]) -> None:
        """Call ``heal`` after ``duration``, or earlier if all faults are healed before then."""
        self._last_healer += 1
        number = self._last_healer
        self._healers[number] = heal
        self.schedule.after(duration, self._heal_one, number)

    def _heal_one(self, number: int) -> None:
        heal = self._healers.pop(number, None)
        if heal is not None:
            heal()

    def heal(self, what: str = "everything") -> None:
        """Undo every fault, and start every machine that should run."""
        self.schedule.note(f"{what} is healed")
        self.points_open = False
        self.healed = True
        for number in list(self._healers):
            self._heal_one(number)
        for machine in [*self.machines.values(), *self.lost_regions.machines.values()]:
            machine.resume()
            machine.skew = 0
            if machine.process is not None:
                machine.process.dies = ALIVE
                if machine.process.store.failed:
                    machine.kill()
            machine.start()
        for machine in list(self.machines.values()):
            if machine.has_damaged_files and self.plan.faults:
                find_remaining_damage(machine)

    def read_behind(self, found: Found) -> list[Machine]:
        """Return the replicas that served a get, if the get's result was marked as incomplete.

        Otherwise the list is empty.
        """
        return [
            self.all_machines[member] for member in found.replicas if found.may_miss_acknowledged
        ]

    @property
    def writable(self) -> bool:
        """Whether every node that should run accepts writes, and no slow sync is in progress."""
        for machine in self.machines.values():
            process = machine.process
            if machine.should_run and (
                process is None or process.store.refusal or process.syncs_slowly
            ):
                return False
        return True

    @property
    def busy(self) -> bool:
        """Whether any client is waiting for a response."""
        return any(client.pending for client in self.clients)

    def stop(self) -> None:
        """Collect the counters of the processes that are still running at the end of the run."""
        for process in self.running:
            self.add_counters(process)
