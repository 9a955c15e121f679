"""The fault in which one machine's clock is wrong by seconds or months.

Unlike the other clock faults, this one does not widen what the checkers accept by the size of the
error, because the peers must correct it. They can only do so if the node reaches them. The fault
therefore ends early if the region shrinks below three members, or if one of its nodes is about to
give up waiting for its peers' clocks. ``clock_far_off`` covers those cases.
"""

from random import Random
from typing import Final

from kvorum.protocol.clock_monitor import TimeBasis
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.simulator.runtime.machine import Machine
from kvorum.simulator.simulation import World

MEMBERS_MIN: Final = 3
WATCH_INTERVAL_US: Final = SECOND // 10


def wrong_clock(world: World, fault: PlannedFault, random: Random) -> str:
    """Make a clock jump by the fault's ``amount``. The error outlasts restarts of the node."""
    machine = world.pick(fault.node)
    # Peers remember a clock after it was repaired, so a second machine would be a second fault.
    if world.expiry.wrong_member not in (0, machine.member) or not _can_correct(world, machine):
        return ""
    machine.clock_error = fault.amount
    world.expiry.on_wrong_clock(machine.member, fault.amount)

    def repair() -> None:
        if machine.clock_error > 0:
            # The node has taken its time from its peers, so it has followed one that is ahead.
            machine.was_clock_set_back |= any(one.skew > 0 for one in world.machines.values())
        machine.clock_error = 0

    def watch() -> None:
        if machine.clock_error and _can_correct(world, machine):
            world.schedule.after(WATCH_INTERVAL_US, watch)
        elif machine.clock_error:
            machine.note("its clock is repaired, because too few peers could correct it")
            world.count("wrong clocks repaired early")
            world.exemptions.avoid(Exemption.UNCORRECTABLE_CLOCKS)
            repair()

    watch()
    world.until_healed(fault.duration, repair)
    return f"{machine.name} by {fault.amount} us"


def start_with_wrong_clock(world: World, fault: PlannedFault, random: Random) -> str:
    """Restart a node with a wrong clock, so that it sees no jump."""
    machine = world.pick(fault.node)
    done = wrong_clock(world, fault, random)
    if done and machine.process is not None and not machine.paused:
        machine.kill()
        machine.start()
    return done


def _can_correct(world: World, machine: Machine) -> bool:
    region = machine.region
    if sum(member.region == region for member in world.ring.topology.staying) < MEMBERS_MIN:
        return False
    interval_us = world.plan.config.probe_interval_ms * 1000
    for process in world.running:
        clocks = process.node.peer_clocks
        is_last_interval = clocks.is_waiting and clocks.wait_left_us <= interval_us
        if process.machine.region == region and (
            is_last_interval or clocks.basis is TimeBasis.ASSUMED
        ):
            return False
    return True


CLOCK_FAULTS: Final = (wrong_clock, start_with_wrong_clock)
