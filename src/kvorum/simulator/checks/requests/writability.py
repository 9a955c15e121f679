"""Checks that writes succeed as soon as a quorum has recovered, and after full recovery.

Before all faults are healed, a few members are made unavailable: killed, paused or isolated, but
never so many that a key loses the majority of its owners. All other members are healed and get time
to notice which members are unavailable. Then a new client, which knows all addresses, writes keys
for which a put must succeed. These are the keys with enough available replicas for ``w`` and enough
disks for their durability level. Owners always count as replicas, and fallback nodes count in a
table with a sloppy quorum unless the plan restricts the space for hints. If nodes share
machines, a whole machine is made unavailable, and each machine counts once.

Like any client, the checker retries a put that is refused because of temporary overload. It also
retries after a timeout if the plan's delays are long enough to cause one.
"""

from random import Random
from typing import TYPE_CHECKING, Final

from kvorum.base.config import NodeConfig
from kvorum.client.ops.requests import Put
from kvorum.errors import (
    KvorumError,
    Overloaded,
    QuorumNotMet,
    Throttled,
    TooLarge,
    TooManySiblings,
    UnknownTable,
)
from kvorum.model.cluster.ring import Ring
from kvorum.simulator.allowances import COMPLETION_TIMEOUT_US, FAILURE_DETECTION_US
from kvorum.simulator.checks.availability import needs
from kvorum.simulator.checks.availability.calls import disks_for
from kvorum.simulator.checks.availability.needs import Group, Replicas
from kvorum.simulator.checks.key_history import Write
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, TablePlan
from kvorum.simulator.workloads.key_value import SimulatedClient, WorkloadOperation

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.simulation import World

# The share of simulations in which some members stay unavailable while the others are healed.
PARTIAL_HEAL_SHARE: Final = 0.6
CONNECT_US: Final = SECOND // 2
TRIES: Final = 8
KEYS: Final = 2  # Number of keys that are written in each table.
# The default limit on the size of hints. It applies unless the simulation plan sets a lower one.
HINT_BYTES_MAX: Final = NodeConfig().hint_bytes_max
DEAD: Final = "dead"
STOPPED: Final = "stopped"
CUT_OFF: Final = "cut off"

# Errors for per-key limits, which also occur in a healthy cluster.
LIMIT_ERRORS: Final = (TooManySiblings, TooLarge)


class WritabilityChecker:
    """Checks that puts succeed while a cluster recovers from its faults."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._random: Random = world.schedule.random_for("quorum")
        self._unavailable: list[Machine] = []
        self._failure_kind = ""
        self._cuts: list[tuple[int, int]] = []
        self._client: SimulatedClient | None = None

    def check_with_quorum(self) -> None:
        """Heal all but a minority of the members, and check that puts succeed."""
        world = self._world
        random = self._random
        machines = list(world.machines.values())
        spare = min(max((world.plan.n - 1) // 2, 1), len(machines) - 1)
        if spare < 1 or random.random() >= PARTIAL_HEAL_SHARE:
            return
        away = random.sample(machines, random.randint(1, spare))
        if world.plan.servers:
            server = world.server_of(away[0].name)
            away = [machine for machine in machines if world.server_of(machine.name) == server]
        # A node with damaged files counts as down until it has been refilled.
        if damaged := [machine for machine in machines if machine.has_damaged_files]:
            away = damaged
            if len(away) > spare:
                return
        self._failure_kind = random.choice((DEAD, STOPPED, CUT_OFF))
        if not self._choose(away):
            world.count("quorums healed: nobody entitled")
            return
        world.count("quorums healed")
        self._make_unavailable(away)
        world.heal("all else")
        limit = world.schedule.now + COMPLETION_TIMEOUT_US
        world.schedule.run_until(limit, lambda: world.writable)
        # Wait until all data in flight has arrived, because new responses would queue behind data
        # that was sent while the network was slow.
        settled_at = max(world.schedule.now, world.network.all_arrived_at)
        world.schedule.run_until(settled_at + FAILURE_DETECTION_US)
        client = self._connect()
        chosen = self._choose(away)
        self._put_all(client, chosen, strict=world.plan.patient)
        self._bring_back()

    def check_fully_healed(self) -> None:
        """Check that a put to each table succeeds after all faults have been healed."""
        # A node that ran with damaged files when the faults ended may have stopped since then.
        world = self._world
        world.schedule.run_until(world.schedule.now + COMPLETION_TIMEOUT_US, lambda: world.writable)
        chosen: dict[str, Write] = {}
        for write in self._choose([]):
            chosen.setdefault(write.table.name, write)
        self._put_all(self._client or self._connect(), list(chosen.values()), strict=False)

    # Methods that make members unavailable.

    def _make_unavailable(self, away: "list[Machine]") -> None:
        world = self._world
        # Leave out the machines that are not meant to run. They are gone permanently, and must not
        # be restarted later.
        self._unavailable = [machine for machine in away if machine.should_run]
        names = ", ".join(machine.name for machine in away)
        world.schedule.note(f"{names} stays unavailable: {self._failure_kind}")
        if self._failure_kind == CUT_OFF:
            # Also cut the unavailable members off from the test client, which is created later.
            client = FIRST_CLIENT + len(world.clients)
            hosts = [
                *world.machines,
                *(other_client.host for other_client in world.clients),
                client,
            ]
            for machine in away:
                for host in hosts:
                    if host != machine.member:
                        self._cuts += [(machine.member, host), (host, machine.member)]
            world.network.cut(self._cuts)
            return
        for machine in away:
            if machine.has_left:
                continue  # It is shutting down, and nothing would resume it afterwards.
            machine.should_run = False
            if self._failure_kind == STOPPED and machine.process is not None:
                machine.pause()
            else:
                machine.kill()

    def _bring_back(self) -> None:
        """Reconnect the members that this checker made unavailable, and let them run again.

        ``World.heal`` does not do this.
        """
        self._world.network.heal(self._cuts)
        for machine in self._unavailable:
            machine.should_run = True
        self._unavailable = []

    def _connect(self) -> SimulatedClient:
        world = self._world
        self._client = world.add_client(knows_all=True, region=world.ring.region)
        world.schedule.run_until(world.schedule.now + CONNECT_US)
        return self._client

    # Methods that choose the keys to write.

    def _choose(self, away: "list[Machine]") -> list[Write]:
        """Choose keys in each table that must be writable while these members are unavailable."""
        history = self._world.history
        gone = [machine.member for machine in away]
        entitled: dict[str, list[Write]] = {}
        for key in sorted(history.keys):
            write = history.keys[key].versions[0].write
            if self._may_be_put(self._world.ring, key, write.table, gone):
                entitled.setdefault(write.table.name, []).append(write)
        chosen: list[Write] = []
        for writes in entitled.values():
            chosen += self._random.sample(writes, min(KEYS, len(writes)))
        return chosen

    def _may_be_put(self, ring: Ring, key: bytes, table: TablePlan, gone: list[int]) -> bool:
        world = self._world
        if table.doomed:
            return False
        partition = ring.partition_of_engine_key(key)
        present = [one for one in ring.preference_list(partition) if self._comes_back(one, gone)]
        volatile = [one for one in present if world.all_machines[one].volatile]
        group = Group(frozenset(present), frozenset(), frozenset(volatile), ring.machines.count)
        # With little space for hints, fallback nodes may refuse the put.
        is_sloppy = table.sloppy and world.plan.config.hint_bytes_max == HINT_BYTES_MAX
        need = needs.Write(table.w, is_sloppy, disks=disks_for(table.durability, table.w))
        # While the partition moves, a strict put needs both the old and the new owners.
        others = () if table.sloppy else ring.others(partition)
        return all(
            need.is_met(Replicas(frozenset(owners), frozenset(present).difference(owners)), group)
            for owners in filter(None, (ring.owners(partition), others))
        )

    def _exemption(self, ring: Ring, write: Write, gone: list[int]) -> Exemption | None:
        """Return why a put may fail although a write quorum is available, if it may."""
        world = self._world
        if write.table.lww and world.expiry.uncorrectable_clocks:
            # The put needs a later timestamp than the stored value, which can be hours ahead.
            return world.expiry.uncorrectable_clocks
        partition = ring.partition_of_engine_key(write.key)
        listed = ring.preference_list(partition)
        present = [replica for replica in listed if self._comes_back(replica, gone)]
        # An empty replica must learn of past tombstone removals from another replica or region.
        lacks_region = bool(world.lost_regions.machines) or any(
            not any(self._comes_back(owner, gone) for owner in entries[partition].owners)
            for entries in ring.remote_entries
        )
        return Exemption.EMPTY_REPLICAS.when(
            all(self._is_new(replica, partition) for replica in present)
            and (len(present) == 1 < len(listed) or lacks_region)
        )

    def _comes_back(self, member: int, gone: list[int]) -> bool:
        """Return whether a member will be running after the first stage of healing.

        That stage heals all members except those in ``gone``. A machine may also have been
        destroyed permanently, and a member that has just joined may not have started yet.
        """
        machine = self._world.all_machines.get(member)
        return member not in gone and machine is not None and machine.should_run

    def _is_new(self, member: int, partition: int) -> bool:
        machine = self._world.all_machines[member]
        process = machine.process
        return (
            bool(self._world.ledger.losses(machine))
            or process is None
            or partition in process.node.partitions.initializing
        )

    # Methods that send the puts.

    def _put_all(self, client: SimulatedClient, chosen: list[Write], strict: bool) -> None:
        world = self._world
        for _ in range(TRIES):
            puts = [self._put(client, write) for write in chosen]
            world.schedule.run_until(
                world.schedule.now + COMPLETION_TIMEOUT_US, lambda: not client.pending
            )
            refused = [
                (write, error)
                for write, put in zip(chosen, puts, strict=True)
                if (error := put.error) is not None and not self._is_expected(write, error)
            ]
            if strict:
                for write, error in refused:
                    if not isinstance(error, Overloaded | Throttled):
                        self._fail(write, error)
            if not refused:
                return
            chosen = [write for write, _ in refused]
            # On a slow link, the next try would queue behind the data of this one.
            settled_at = max(world.schedule.now, world.network.all_arrived_at)
            world.schedule.run_until(settled_at + CONNECT_US)
        for write, error in refused:
            self._fail(write, error)

    def _put(self, client: SimulatedClient, like: Write) -> Put:
        """Send a put, either without a context or with a context that some client has kept."""
        world = self._world
        contexts = [
            source.contexts[like.name] for source in world.clients if like.name in source.contexts
        ]
        if world.lost_regions.machines:
            # Do not reuse contexts after a region was declared lost, because a context may come
            # from that region, which is now a separate cluster.
            contexts = []
        context = (
            self._random.choice(contexts) if contexts and self._random.random() < 0.5 else None
        )
        operation = WorkloadOperation(client, "blind", like.table, like.name.partition("/")[2])
        client.send_plain_put(operation, context, self._random)
        world.count("puts after a heal")
        request = operation.request
        assert isinstance(request, Put)
        return request

    def _is_expected(self, write: Write, error: KvorumError) -> bool:
        if isinstance(error, LIMIT_ERRORS):
            return True
        world, gone = self._world, [machine.member for machine in self._unavailable]
        if isinstance(error, UnknownTable):
            return world.exemptions.use(world.data_loss.of_table(write.table.name, gone))
        # Nodes with new disks call a table unknown only once the other members have confirmed that.
        available = [one.node for one in world.running if one.machine.member not in gone]
        if (
            isinstance(error, QuorumNotMet)
            and not any(node.registry.by_name(write.table.name) for node in available)
            and world.exemptions.use(world.data_loss.of_table(write.table.name, gone))
        ):
            return True
        rings = [world.ring, *self._rings_in_use(gone)]
        return any(world.exemptions.use(self._exemption(ring, write, gone)) for ring in rings)

    def _rings_in_use(self, gone: list[int]) -> list[Ring]:
        """Return the rings of the available nodes, if none of them knows the newest topology.

        It is possible that only an unavailable node has the newest topology. The available nodes
        are then right to route requests by the older topologies that they know.
        """
        newest = self._world.ring
        rings = [
            machine.process.node.partitions.ring
            for machine in self._world.machines.values()
            if machine.process is not None and machine.member not in gone
        ]
        if any(ring.epoch >= newest.epoch for ring in rings):
            return []
        return [ring for ring in rings if ring.region == newest.region]

    def _fail(self, write: Write, error: KvorumError) -> None:
        gone = [machine.member for machine in self._unavailable]
        rings = [self._world.ring, *self._rings_in_use(gone)]
        if not all(self._may_be_put(ring, write.key, write.table, gone) for ring in rings):
            # Do not report the failed put. The key's owners have changed, or some nodes cannot have
            # learned of an earlier change yet.
            return
        names = ", ".join(machine.name for machine in self._unavailable)
        situation = (
            f"{names} is {self._failure_kind} and all else is healed" if names else "all is healed"
        )
        self._world.fail(f"unavailable: a put to {write.name} fails although {situation}: {error}")
