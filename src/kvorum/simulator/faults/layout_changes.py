"""Conversions of the layout, which an operator starts, reverses and forgets at any time."""

from random import Random
from typing import Final

from kvorum.features.layout_conversion import LayoutConversion
from kvorum.simulator.plans.plan import PlannedFault
from kvorum.simulator.runtime.machine import ConversionPace, Machine
from kvorum.simulator.simulation import World
from kvorum.storage.stored_keys import Layout

STEP_RECORDS: Final = (1, 3, 10)
STEP_DELAYS_US: Final = (200, 10_000, 50_000)


def reverse_layout(machine: Machine, random: Random) -> str:
    """Make a running node convert to the layout that it is not heading for."""
    process = machine.process
    if process is None or machine.volatile:
        return ""
    machine.conversion_pace = ConversionPace(
        random.choice(STEP_RECORDS), random.choice(STEP_DELAYS_US)
    )
    layout = Layout.RING if process.store.identity.layout is Layout.TABLE else Layout.TABLE

    def request() -> None:
        try:
            process.node.feature(LayoutConversion).convert_to(layout)
        except OSError as error:
            machine.note(f"cannot convert: {error}")

    process.defer(request)
    return f"{machine.name} to {layout}"


def convert_layout(world: World, fault: PlannedFault, random: Random) -> str:
    return reverse_layout(world.pick(fault.node), random)
