"""The parts of a simulation that the judgment of calls depends on."""

from typing import Protocol

from kvorum.model.cluster.topology import Topology
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.runtime.node_world import NodeWorld
from kvorum.simulator.runtime.process import Process


class TableLosses(Protocol):
    def of_table(self, name: str) -> Exemption | None:
        """Return why all nodes may have lost the settings of a table, or None."""

    def of_denial(self, machine: Machine) -> Exemption | None:
        """Return why a node may deny that a table exists, or None."""


class Clocks(Protocol):
    @property
    def uncorrectable_clocks(self) -> Exemption | None:
        """Why a timestamp may be far ahead, or None."""


class JudgedWorld(NodeWorld, Protocol):
    """``World`` implements this, and documents the attributes."""

    founding: Topology
    machines: dict[int, Machine]

    @property
    def running(self) -> list[Process]:
        """The processes of all running members."""

    @property
    def expiry(self) -> Clocks:
        """What is known about the clocks."""

    @property
    def data_loss(self) -> TableLosses:
        """The losses that the faults so far excuse."""
