"""Measure the time and traffic that a new topology needs to reach a thousand members.

The membership protocol runs on virtual time, as in ``gossip.py``, but with real topologies. One
member learns that a new epoch has been chosen, in which as many partitions move as in a join. That
member either notifies all others, or notifies only one and leaves the rest to gossip.

The CPU time to plan such a join is measured separately, from the request to the proposed topology.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Annotated, Any, Final, NamedTuple

import msgspec
import typer
from rich.console import Console

from benchmarks.gossip import percentile
from benchmarks.harness.gossip_world import SECOND, GossipNode, GossipWorld
from benchmarks.harness.options import Results
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.placement import some_members
from kvorum.features.rebalancing.transitions import MoveTransitions, successor_of, transition_error
from kvorum.model.cluster.topology import (
    ENTROPY_BYTES,
    Member,
    PartitionEntry,
    Topology,
    encode_topology,
    make_topology,
)
from kvorum.model.placement.rebalance import PartitionPlacement, rebalance
from kvorum.model.placement.validate import check_plan
from kvorum.protocol.topology import sync
from kvorum.protocol.topology.diff import make_change
from kvorum.protocol.topology.sync import TopologySync
from kvorum.wire.codec import encode

N: Final = 3
WARM: Final = 20 * SECOND  # time for the initial gossip to reach all members
QUIET: Final = 10 * SECOND  # period in which the idle gossip traffic is measured
TIMEOUT: Final = 120 * SECOND
STEP: Final = SECOND // 50  # polling interval
PLANNED: Final = "Planning a join"
KNOWN: Final = "Propagating a new epoch to all members"
DIRECT: Final = "sent by the proposer"
GOSSIP: Final = "by gossip alone"


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    members: int = 1000
    partitions: int = 16_384
    epochs: int = 3  # epochs to propagate with each method
    seed: int = 1


def established_topology(members: int, partitions: int) -> Topology:
    """Return the topology of an established cluster, in which every member's disk id is known."""
    member_list = [
        msgspec.structs.replace(
            member,
            host=f"10.0.{member.id >> 8}.{member.id & 255}",
            port=7401,
            disk=f"{member.id:016x}",
        )
        for member in some_members(members, ("x", "y", "z"), (1,))
    ]
    founding = make_topology(tuple(member_list), N, 1, bytes(range(ENTROPY_BYTES)))
    placed = rebalance(member_list, N, [PartitionPlacement(())] * partitions)
    entries = tuple(
        PartitionEntry(placement.owners, fallbacks=placement.fallbacks) for placement in placed
    )
    return successor_of(founding, 1, partitions=entries)


def plan_join(topology: Topology) -> tuple[Topology, Topology]:
    """Return the topology that adds a member, and the next one, which starts moving data to it."""
    number = topology.members[-1].id + 1
    newcomer = Member(number, f"m{number}", "10.1.0.1", number, "x")
    joined = successor_of(topology, 1, [*topology.members, newcomer])
    present = [
        PartitionPlacement(entry.owners, entry.fallbacks or ()) for entry in joined.partitions
    ]
    targets = rebalance(joined.members, N, present)
    assert not check_plan(joined.members, N, present, targets)
    steps = MoveTransitions({}, (), ())
    entries = tuple(
        steps.next_entry(number, entry, targets[number], joined.epoch + 1)
        for number, entry in enumerate(joined.partitions)
    )
    return joined, successor_of(joined, 1, partitions=entries)


def measure_plan(plan: Plan) -> dict[str, Any]:
    """Return the CPU time to plan and validate a join, and the size of its largest change."""
    topology = established_topology(plan.members - 1, plan.partitions)
    began = time.process_time()
    joined, filling = plan_join(topology)
    planned = time.process_time()
    assert not transition_error(joined, filling)
    validated = time.process_time()
    return {
        "figure": PLANNED,
        "members": plan.members,
        "partitions": plan.partitions,
        "cpu_seconds": planned - began,
        "voter_cpu_seconds": validated - planned,
        "change_bytes": len(encode(make_change(joined.epoch, joined.members, filling))),
        "document_bytes": len(encode_topology(filling)),
    }


@contextmanager
def cached_topology_changes() -> Iterator[None]:
    """Cache topology changes across nodes, so that a thousand nodes can share one result."""
    originals = {name: getattr(sync, name) for name in ("apply_change", "make_change")}

    def cached(work: Callable[..., Any]) -> Callable[..., Any]:
        cache: dict[tuple[int, int], Any] = {}

        def run(*arguments: Any) -> Any:
            # Each epoch has exactly one topology, so the two epochs identify the call.
            key = (getattr(arguments[0], "epoch", arguments[0]), arguments[-1].epoch)
            if key not in cache:
                cache[key] = work(*arguments)
            return cache[key]

        return run

    for name, work in originals.items():
        setattr(sync, name, cached(work))
    try:
        yield
    finally:
        for name, work in originals.items():
            setattr(sync, name, work)


class SpreadingWorld(GossipWorld):
    """A gossip simulation whose members also track real topologies."""

    def __init__(self, topology: Topology, seed: int) -> None:
        self.topology = topology
        self.following: dict[int, TopologySync] = {}
        super().__init__(len(topology.members), seed)

    def following_for(self, node: GossipNode) -> TopologySync:
        core: Any = SimpleNamespace(
            env=node,
            confirmation=SimpleNamespace(epochs={}),
            ring=SimpleNamespace(topology=self.topology),
        )
        tracker = TopologySync(core)
        self.following[node.me] = tracker
        return tracker

    def spread(self, topology: Topology, sender: int, recipients: Sequence[int]) -> int:
        """Send a topology to ``recipients``. Return the microseconds until every member has it."""
        began = self.schedule.now
        self.nodes[sender].now = began
        self.following[sender].spread(topology, recipients)
        while any(self.following[member].newest.epoch < topology.epoch for member in self.nodes):
            assert self.schedule.now < began + TIMEOUT, "an epoch did not reach all members"
            self.run(STEP)
        return self.schedule.now - began


def measure_spreading(plan: Plan) -> list[dict[str, Any]]:
    """Propagate several epochs, first directly from the proposer and then by gossip alone."""
    topology = established_topology(plan.members, plan.partitions)
    world = SpreadingWorld(topology, plan.seed)
    random = world.schedule.random_for("senders")
    world.run(WARM)
    before = world.bytes_sent
    world.run(QUIET)
    idle = (world.bytes_sent - before) / QUIET  # per microsecond
    rows = []
    for method in (DIRECT, GOSSIP):
        times, sent = [], 0.0
        for _ in range(plan.epochs):
            topology = with_moved_partitions(topology, random)
            sender, first = random.sample(sorted(world.nodes), 2)
            others = [member for member in world.nodes if member != sender]
            before = world.bytes_sent
            duration = world.spread(topology, sender, others if method == DIRECT else [first])
            # Let duplicate requests for the topology finish.
            world.run(SECOND)
            sent += world.bytes_sent - before - idle * (duration + SECOND)
            times.append(duration)
        rows.append(
            {
                "figure": KNOWN,
                "way": method,
                "members": plan.members,
                "partitions": plan.partitions,
                "known_to_all_p50_seconds": percentile(times, 50),
                "bytes_per_node": sent / plan.epochs / plan.members,
                "idle_bytes_per_node_second": idle * SECOND / plan.members,
            }
        )
    return rows


def with_moved_partitions(topology: Topology, random: Random) -> Topology:
    """Return the next topology, in which as many partitions move as in a join."""
    entries = list(topology.partitions)
    for number in random.sample(range(len(entries)), N * len(entries) // len(topology.members) + 1):
        entry = entries[number]
        fallbacks = entry.fallbacks or ()
        wanted = (*entry.owners[:-1], fallbacks[0])
        entries[number] = msgspec.structs.replace(
            entry,
            owners=wanted,
            fallbacks=(*fallbacks[1:], entry.owners[-1]),
            epoch=topology.epoch + 1,
        )
    return successor_of(topology, 1, partitions=tuple(entries))


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    planned = [measure_plan(plan)]
    show(PLANNED, planned, console)
    with cached_topology_changes():
        known = measure_spreading(plan)
    show(KNOWN, known, console)
    append("spreading", planned + known, results)
    return planned + known


def command(
    members: Annotated[int, typer.Option(min=10, help="Number of members.")] = 1000,
    partitions: Annotated[int, typer.Option(min=1, help="Number of partitions.")] = 16_384,
    results: Results = RESULTS,
) -> None:
    """Measure how long it takes to plan a join and to propagate it in a large cluster."""
    run(Plan(members, partitions), Console(), results)
