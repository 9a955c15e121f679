"""The parts of a simulation that machines and their processes depend on.

The runtime knows nothing about checkers, workloads or planned faults. It reports its events to a
``SimulationObserver``, and otherwise uses only this interface.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology
from kvorum.simulator.exemptions import ExemptionLog
from kvorum.simulator.observer import SimulationObserver
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.reporter import Reporter
from kvorum.simulator.runtime.client_world import ClientWorld
from kvorum.simulator.runtime.ledger import Ledger

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process


class NodeWorld(ClientWorld, Reporter, Protocol):
    """The surroundings of a machine. ``World`` implements it, and documents the attributes."""

    plan: Plan
    ring: Ring
    observer: SimulationObserver
    all_machines: "dict[int, Machine]"
    points_open: bool
    skipped_us: int
    exemptions: ExemptionLog
    ledger: Ledger

    def topology_for_new_disk(self, machine: "Machine") -> Topology:
        """Return the topology with which an operator starts a node after replacing its disk."""

    def on_topology(self, machine: "Machine", topology: Topology) -> None:
        """Record that a node has applied a topology."""

    def observe(self, machine: "Machine") -> None:
        """Record the troubles of a machine whose state may have changed."""

    def depart(self, machine: "Machine") -> None:
        """Record that a member has left the cluster and stopped."""

    def add_counters(self, process: "Process") -> None:
        """Add the counters of a process that has ended to the totals of the run."""

    def note_point(self, name: str, machine: str) -> None:
        """Record that a fault point (a place in the node's code) has injected its fault."""

    def until_healed(self, duration: int, heal: Callable[[], None]) -> None:
        """Call ``heal`` after ``duration``, or earlier if all faults are healed before then."""
